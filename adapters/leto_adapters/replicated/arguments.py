"""Validation of the arguments of `replicate`.

Errors are raised at the call, before the node starts, and name the Python argument rather than a
server flag. Problems with the data directory or the cluster are found later.
"""

from collections.abc import Sequence
from os import PathLike, fspath
from pathlib import Path
from typing import Final

import attrs

from leto.raft import Config
from leto.raft.config import MIB, with_defaults
from leto.raft.configuration import MemberRole
from leto.replicated import Machine
from leto.server.addresses import Address, parse_address
from leto.server.settings import (
    DEFAULT_RAFT_CONFIG,
    PRIORITY_MAX,
    InvalidSettings,
    Settings,
    is_valid_name,
)
from leto_adapters.archive.settings import ArchiveSettings, archive_settings_from
from leto_adapters.network.certificates import Tls
from leto_adapters.replicated.disk_machine import DiskMachine
from leto_adapters.replicated.node import replace_flags_with_arguments
from leto_adapters.replicated.objects import DiskObject, ReplicatedObject, is_replicated
from leto_adapters.startup.option_values import WrongOption
from leto_adapters.version import running_version

_STATE_MACHINE_METHODS: Final = ("apply", "snapshot", "restore")
_DISK_MACHINE_METHODS: Final = ("open", "apply", "commit", "sync", "freeze", "install", "close")

DISK_RAFT_CONFIG: Final = attrs.evolve(
    DEFAULT_RAFT_CONFIG, snapshot_after_entries=10_000, snapshot_after_bytes=16 * MIB
)
"""The default for state machines on disk, whose checkpoints are cheap enough to be frequent."""


def build_settings(
    machine: object,
    *,
    name: object,
    directory: object,
    address: object,
    advertise: object,
    join: object,
    config: object,
    patience_s: object,
    timeout_s: object,
    tls: object,
    pass_over: object,
    initial: object,
    secret: object,
    repair: object,
    program_version: int,
) -> Settings:
    """Validate the arguments of `replicate` and convert them to server settings.

    `machine` is the state machine to replicate, and `program_version` the version of its commands.
    `patience_s` limits the wait to join the cluster, and `timeout_s` the wait for each later call.
    `pass_over` lists the indexes of log entries to skip because no node can apply them.

    Raises:
        InvalidSettings: An argument is invalid. The message names it and says what is expected.
    """
    _check_machine(machine)
    is_on_disk = isinstance(machine, DiskObject | DiskMachine)
    if not isinstance(name, str) or not is_valid_name(name):
        raise _invalid_argument("name", name, "a short name that no other node has, such as 'a'")
    if not isinstance(directory, str | PathLike) or not str(directory):
        raise _invalid_argument("directory", directory, "the path of the node's data")
    listen_address, advertised_address = _parse_own_addresses(address, advertise)
    raft_config = _build_raft_config(machine, config, is_on_disk=is_on_disk)
    if tls is not None and not isinstance(tls, Tls):
        raise _invalid_argument("tls", tls, "a leto_adapters.certificates.Tls")
    _check_timeouts(patience_s, timeout_s)
    if not isinstance(pass_over, Sequence) or not all(type(index) is int for index in pass_over):
        raise _invalid_argument("pass_over", pass_over, "a list of indexes")
    join_addresses = _parse_join(join)
    if initial is not None:
        _check_initial(initial, join_addresses, is_on_disk=is_on_disk)
    if not isinstance(repair, bool):
        raise _invalid_argument("repair", repair, "True or False")
    if secret is not None and not (isinstance(secret, str) and secret):
        raise InvalidSettings("secret=: it must be a text that is not empty")
    return Settings(
        secret=secret or "",
        requirepass=secret or "",
        name=name,
        listen=str(listen_address),
        peer_bind=str(listen_address),
        advertise=None if advertise is None else str(advertised_address),
        join=join_addresses,
        raft=raft_config,
        version=running_version(),
        pass_over=tuple(pass_over),
        program_version=program_version,
        repairs=repair,
    )


def with_priority_and_role(settings: Settings, priority: object, role: object) -> Settings:
    """Validate these two arguments of `replicate`, and return the settings with them.

    Raises:
        InvalidSettings: An argument is invalid.
    """
    if priority is not None and (type(priority) is not int or not 0 <= priority <= PRIORITY_MAX):
        raise InvalidSettings(
            f"priority={priority!r:.200}: it must be a whole number from 0 to {PRIORITY_MAX}"
        )
    if role not in (None, "voter", "learner"):
        raise InvalidSettings(f"role={role!r:.200}: it must be 'voter' or 'learner'")
    return attrs.evolve(
        settings, priority=priority, role=None if role is None else MemberRole(role)
    )


def parse_http(http: object, settings: Settings) -> Address | None:
    """Return the address in the argument `http`, or raise `InvalidSettings`."""
    address = None if http is None else _parse_address_argument("http", http)
    if address == settings.peer_bind_address:
        raise _invalid_argument("http", http, "another port than that of address=")
    return address


def parse_archive(archive: object, keep: object, directory: Path) -> ArchiveSettings | None:
    """Return the settings for `archive` and `archive_keep`, or raise `InvalidSettings`."""
    if archive is not None and not isinstance(archive, str | PathLike):
        raise _invalid_argument("archive", archive, "the path of a directory")
    if not isinstance(keep, str):
        raise _invalid_argument("archive_keep", keep, "a duration with a unit, such as '7d'")
    flags = {"archive": fspath(archive or ""), "archive-keep": keep, "raftdir": str(directory)}
    try:
        return archive_settings_from(flags)
    except WrongOption as error:
        raise InvalidSettings(replace_flags_with_arguments(str(error))) from None


def _parse_own_addresses(address: object, advertise: object) -> tuple[Address, Address]:
    """Return the address at which the node listens, and the one at which its peers find it."""
    listen_address = _parse_address_argument("address", address)
    advertised_address = (
        listen_address if advertise is None else _parse_address_argument("advertise", advertise)
    )
    if not advertised_address.has_specific_host:
        raise InvalidSettings(
            f"address={address!r} names no specific host, so other nodes cannot connect to it:"
            " also pass advertise='host:port' with the address that they should use"
        )
    return listen_address, advertised_address


def _build_raft_config(machine: object, config: object, *, is_on_disk: bool) -> Config:
    """Validate the `config` argument, and adapt it or the default to the kind of `machine`."""
    if config is not None and not isinstance(config, Config):
        raise _invalid_argument("config", config, "a leto.raft.Config")
    defaults = DISK_RAFT_CONFIG if is_on_disk else DEFAULT_RAFT_CONFIG
    raft_config = attrs.evolve(
        with_defaults(config or Config(), defaults),
        snapshots_on_demand=is_on_disk,
        has_initial_state=not isinstance(machine, Machine),  # a `Machine` logs its initial state
    )
    if is_on_disk and not raft_config.log_memory_bytes:
        return attrs.evolve(raft_config, log_memory_bytes=DISK_RAFT_CONFIG.log_memory_bytes)
    return raft_config


def _check_machine(machine: object) -> None:
    """Raise `InvalidSettings` unless `machine` is a new replicated object or a state machine."""
    if isinstance(machine, type):
        raise _invalid_argument("machine", machine, f"an object: {machine.__name__}()")
    if isinstance(machine, ReplicatedObject) and is_replicated(machine):
        raise _invalid_argument(
            "machine", machine, "a new object; this one has already been replicated"
        )
    if isinstance(machine, Machine | DiskObject | DiskMachine):
        return
    is_meant_for_disk = hasattr(machine, "freeze") and not hasattr(machine, "snapshot")
    missing_methods = [
        method
        for method in (_DISK_MACHINE_METHODS if is_meant_for_disk else _STATE_MACHINE_METHODS)
        if not callable(getattr(machine, method, None))
    ]
    if missing_methods:
        raise _invalid_argument(
            "machine", machine, f"a Machine, or have {', '.join(missing_methods)}"
        )


def _check_timeouts(join_timeout_s: object, call_timeout_s: object) -> None:
    """Raise `InvalidSettings` if the argument `patience_s` or `timeout_s` is invalid."""
    if join_timeout_s is not None and not isinstance(join_timeout_s, int | float):
        raise _invalid_argument("patience_s", join_timeout_s, "a number of seconds, or None")
    if call_timeout_s is not None and (
        not isinstance(call_timeout_s, int | float) or call_timeout_s <= 0
    ):
        raise _invalid_argument("timeout_s", call_timeout_s, "a number of seconds, or None")


def _check_initial(initial: object, join_addresses: str | None, *, is_on_disk: bool) -> None:
    """Raise `InvalidSettings` unless this node can bootstrap a cluster from the file `initial`."""
    if not isinstance(initial, str | PathLike):
        raise _invalid_argument("initial", initial, "the path of a file with existing data")
    if not is_on_disk:
        raise InvalidSettings(
            "initial= is only for a state machine on disk: for any other state machine, pass the"
            " initial data to its constructor"
        )
    if join_addresses is not None and "," not in join_addresses:
        raise InvalidSettings(
            "initial= is only for a new cluster, but join= has only one address, so this node"
            " would join an existing cluster and copy its data. Leave out join=, or set it to the"
            " addresses of all nodes of the new cluster"
        )


def _parse_join(join: object) -> str | None:
    """Validate the `join` argument and return its addresses as one comma-separated string."""
    if join is None:
        return None
    addresses = join.split(",") if isinstance(join, str) else join
    if not isinstance(addresses, Sequence) or not addresses:
        raise _invalid_argument(
            "join", join, "the address of one member, or the addresses of all nodes"
        )
    parsed = [
        _parse_address_argument("join", address.strip() if isinstance(address, str) else address)
        for address in addresses
    ]
    if not all(address.has_specific_host for address in parsed):
        raise _invalid_argument("join", join, "addresses at which other nodes can be reached")
    return ",".join(map(str, parsed))


def _parse_address_argument(argument: str, value: object) -> Address:
    """Parse `value` as `host:port`, or raise `InvalidSettings` for the named `argument`."""
    address = parse_address(value) if isinstance(value, str) else None
    if address is None:
        raise _invalid_argument(argument, value, "a 'host:port' string, such as '10.0.0.1:7001'")
    return address


def _invalid_argument(argument: str, value: object, expected: str) -> InvalidSettings:
    return InvalidSettings(f"{argument}={value!r:.200}: it must be {expected}")
