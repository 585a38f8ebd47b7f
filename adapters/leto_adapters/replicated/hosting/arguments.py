"""Validation of an embedded node's arguments, and their conversion to the server's settings.

Errors are raised at the call, before the node starts, and spell an option as the embedder does.
Problems with the data directory or the cluster are found later.
"""

from __future__ import annotations  # noqa: TID251 - reading an annotation would run a lazy import

from collections.abc import Iterator
from functools import partial
from os import PathLike, fspath
from pathlib import Path
from typing import Final

import attrs

from leto.raft import Config
from leto.raft.config import MIB, with_defaults
from leto.raft.configuration import MemberRole
from leto.replicated import Machine
from leto.server.addresses import Address
from leto.server.admin.condition import Condition, Severity
from leto.server.admin.embedder import Embedder
from leto.server.host.protection import Protection
from leto.server.settings import (
    DEFAULT_RAFT_CONFIG,
    InvalidSettings,
    Settings,
    is_valid_name,
)
from leto.server.wording import Wording
from leto.sessions.idempotency_keys import NAME_TTL_MS
from leto_adapters.archive.settings import parse_archive
from leto_adapters.network.secret_keys import check_python_has_keys
from leto_adapters.node_options import (
    VALUE_TYPES,
    NodeOptions,
)
from leto_adapters.replicated.checks import (
    check_new,
    check_secret,
    check_timeouts,
    invalid_argument,
    load_tls,
    parse_address_argument,
    parse_join,
)
from leto_adapters.replicated.disk.directory import RESTORED_FILE
from leto_adapters.replicated.disk.machine import DiskMachine
from leto_adapters.replicated.objects import DiskObject
from leto_adapters.runtime.directory import has_log
from leto_adapters.startup.option_values import WrongOption, load_secrets
from leto_adapters.version import running_version
lazy from leto_adapters.assembly import Services

_STATE_MACHINE_METHODS: Final = ("apply", "snapshot", "restore")
_DISK_MACHINE_METHODS: Final = ("open", "apply", "commit", "sync", "freeze", "install", "close")

DISK_RAFT_CONFIG: Final = attrs.evolve(
    DEFAULT_RAFT_CONFIG, snapshot_after_entries=10_000, snapshot_after_bytes=16 * MIB
)
"""The default for state machines on disk, whose checkpoints are cheap enough to be frequent."""


@attrs.frozen(kw_only=True)
class NodePlan:
    """All that an embedded node needs in order to start, except for its state machine."""

    settings: Settings
    embedder: Embedder
    services: Services
    directory: Path
    initial: Path | None
    http_address: Address | None
    join_timeout_s: float | None  # limits the wait for admission
    timeout_s: float | None  # limits each later call
    reloads_on_sighup: bool = False  # only for a command, which has its process to itself
    key_ttl_ms: int

    def check_protection(self) -> None:
        """Raise `InvalidSettings` if the node is on a network without a secret or certificates."""
        tls = self.services.tls
        certificate_ports = tls.certificate_ports if tls else ()
        Protection(self.settings, certificate_ports).check_addresses()
        check_python_has_keys(self.settings, certificate_ports)

    def check_may_omit_join(self) -> None:
        """Raise `InvalidSettings` if each host with these arguments would start its own cluster."""
        settings, wording = self.settings, self.settings.wording
        own_address = settings.advertised or settings.listen_address
        is_local = own_address.is_loopback and settings.listen_address.is_loopback
        if not is_local and is_new_node(self.directory):
            raise InvalidSettings(
                f"the new node in {self.directory} needs {wording.option('join')}, the addresses of"
                f" all hosts. For a cluster of one, pass {wording.setting('join', own_address)}"
            )


def is_new_node(directory: Path) -> bool:
    """Return whether a data directory has neither a log nor a restored backup."""
    return not (has_log(directory) or any(directory.glob(RESTORED_FILE)))


def plan_node(
    machine: object,
    options: NodeOptions,
    embedder: Embedder,
    *,
    name: object,
    directory: object,
    address: object,
    join: object,
    patience_s: float | None = None,
    timeout_s: float | None = None,
    key_ttl_s: float = NAME_TTL_MS // 1000,
    program_version: int = 0,
) -> NodePlan:
    """Validate arguments that have the meanings of those of `replicate`, and return the plan.

    Raises:
        InvalidSettings: An argument is invalid. The message names it and says what is expected.
    """
    wording = embedder.wording
    _check_machine(machine)
    _check_options(options, wording)
    check_timeouts(patience_s, timeout_s)
    _check_key_ttl(key_ttl_s, wording)
    is_on_disk = isinstance(machine, DiskObject | DiskMachine)
    if not isinstance(name, str) or not is_valid_name(name):
        expected = "a short name that no other node has, such as 'a'"
        raise invalid_argument("name", name, expected, wording)
    if not isinstance(directory, str | PathLike) or not str(directory):
        raise invalid_argument("directory", directory, "the path of the node's data", wording)
    listen_address, advertised_address = _parse_own_addresses(address, options.advertise, wording)
    join_addresses = parse_join(join, wording)
    if join_addresses == str(advertised_address):  # a cluster of one lists itself
        join_addresses = None
    if options.initial is not None:
        _check_initial(join_addresses, is_on_disk=is_on_disk)
    try:
        services = _build_services(options, Path(directory), wording)
        secrets = services.read_secrets() if services.read_secrets else (options.secret or "",)
    except WrongOption as error:
        raise InvalidSettings(str(error)) from None
    warnings = (*embedder.warnings, *_warn_of_secret(name, options, wording))
    return NodePlan(
        settings=Settings(
            name=name,
            listen=str(listen_address),
            peer_bind=str(listen_address),
            advertise=None if options.advertise is None else str(advertised_address),
            join=join_addresses,
            secret=secrets[0],
            also_secrets=secrets[1:],
            secret_optional=options.secret_optional,
            protected_mode=not options.secret_optional,
            # A node without the secret could not log in to join, or to be repaired.
            requirepass="" if options.secret_optional else secrets[0],
            raft=_build_raft_config(machine, options.config, is_on_disk=is_on_disk),
            priority=options.priority,
            role=None if options.role is None else MemberRole(options.role),
            repairs=options.repair,
            pass_over=tuple(options.pass_over),
            version=running_version(),
            program_version=program_version,
            wording=wording,
        ),
        embedder=attrs.evolve(embedder, warnings=warnings),
        services=services,
        directory=Path(directory),
        initial=None if options.initial is None else Path(options.initial),
        http_address=_parse_http(options.http, listen_address, wording),
        join_timeout_s=patience_s,
        timeout_s=timeout_s,
        key_ttl_ms=round(key_ttl_s * 1000),
    )


def _check_options(options: NodeOptions, wording: Wording) -> None:
    """Raise `InvalidSettings` if the value of an option has the wrong type."""
    values = attrs.asdict(options, recurse=False)
    for name, value_type in VALUE_TYPES.items():
        if values[name] is not None and not value_type.accepts(values[name]):
            raise invalid_argument(name, values[name], value_type.expected, wording)
    if options.archive == "":  # an unset variable must not turn it off
        raise invalid_argument("archive", "", VALUE_TYPES["archive"].expected, wording)
    check_secret(options.secret, options.secret_file, wording)


def _build_services(options: NodeOptions, directory: Path, wording: Wording) -> Services:
    """Return the node's services, or raise `WrongOption` or `InvalidSettings`."""
    read_secrets = None
    if options.secret_file is not None:
        read_secrets = partial(load_secrets, Path(options.secret_file).absolute(), wording)
    archive = parse_archive(fspath(options.archive or ""), options.archive_keep, directory, wording)
    return Services(tls=load_tls(options.tls), read_secrets=read_secrets, archive=archive)


def _warn_of_secret(name: str, options: NodeOptions, wording: Wording) -> Iterator[Condition]:
    """Yield a warning if the secret protects less than it seems to."""
    if options.secret_optional:
        yield Condition(
            "secret_optional",
            Severity.WARNING,
            f"{name} accepts nodes and commands without the secret: once all nodes have it, remove"
            f" {wording.option('secret_optional')}",
        )


def _parse_http(http: str | None, listen_address: Address, wording: Wording) -> Address | None:
    address = None if http is None else parse_address_argument("http", http, wording)
    if address == listen_address:
        expected = f"another port than that of {wording.option('address')}"
        raise invalid_argument("http", http, expected, wording)
    return address


def _parse_own_addresses(
    address: object, advertise: str | None, wording: Wording
) -> tuple[Address, Address]:
    """Return the address at which the node listens, and the one at which its peers find it."""
    listen_address = advertised_address = parse_address_argument("address", address, wording)
    if advertise is not None:
        advertised_address = parse_address_argument("advertise", advertise, wording)
    if not advertised_address.has_specific_host:
        raise InvalidSettings(
            f"{wording.setting('address', repr(address))} names no specific host, so other nodes"
            f" cannot connect to it: also pass {wording.setting('advertise', repr('host:port'))}"
            " with the address that they should use"
        )
    return listen_address, advertised_address


def _build_raft_config(machine: object, config: object, *, is_on_disk: bool) -> Config:
    """Validate the `config` argument, and adapt it or the default to the kind of `machine`."""
    if config is not None and not isinstance(config, Config):
        raise invalid_argument("config", config, "a leto.raft.Config")
    defaults = DISK_RAFT_CONFIG if is_on_disk else DEFAULT_RAFT_CONFIG
    raft_config = attrs.evolve(
        with_defaults(config or Config(), defaults),
        snapshots_on_demand=is_on_disk,
        has_initial_state=not isinstance(machine, Machine),  # a `Machine` logs its initial state
        # Its code changes with each deploy, and need not be able to apply the old entries.
        sends_snapshot_to_new_members=isinstance(machine, Machine),
    )
    if is_on_disk and not raft_config.log_memory_bytes:
        return attrs.evolve(raft_config, log_memory_bytes=DISK_RAFT_CONFIG.log_memory_bytes)
    return raft_config


def _check_machine(machine: object) -> None:
    """Raise `InvalidSettings` unless `machine` is a new replicated object or a state machine."""
    if isinstance(machine, type):
        raise invalid_argument("machine", machine, f"an object: {machine.__name__}()")
    check_new(machine)
    if isinstance(machine, Machine | DiskObject | DiskMachine):
        return
    is_meant_for_disk = hasattr(machine, "freeze") and not hasattr(machine, "snapshot")
    missing_methods = [
        method
        for method in (_DISK_MACHINE_METHODS if is_meant_for_disk else _STATE_MACHINE_METHODS)
        if not callable(getattr(machine, method, None))
    ]
    if missing_methods:
        raise invalid_argument(
            "machine", machine, f"a Machine, or have {', '.join(missing_methods)}"
        )


def _check_key_ttl(seconds: object, wording: Wording) -> None:
    seconds_max = NAME_TTL_MS // 1000
    if seconds is True or not isinstance(seconds, int | float) or not 1 <= seconds <= seconds_max:
        raise invalid_argument(
            "key_ttl_s", seconds, f"1 to {seconds_max} seconds (a week)", wording
        )


def _check_initial(join_addresses: str | None, *, is_on_disk: bool) -> None:
    """Raise `InvalidSettings` unless this node can bootstrap a cluster from the file `initial`."""
    if not is_on_disk:
        raise InvalidSettings(
            "initial= is only for a state machine on disk: for any other state machine, pass the"
            " initial data to its constructor"
        )
    if join_addresses is not None and "," not in join_addresses:
        raise InvalidSettings(
            "initial= is only for a new cluster, but join= has only one address, so this node"
            " would join an existing cluster and copy its data. Set join= to the addresses of all"
            " nodes of the new cluster, including this one"
        )
