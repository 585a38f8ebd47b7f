"""What is wrong with the arguments of `replicate`, said where it is called and in its words.

Responsible for that alone: whatever passes here can still fail for what the machine or the cluster is.
"""

from collections.abc import Sequence
from os import PathLike
from typing import Final

from leto.raft import Config
from leto.replicated import Machine
from leto.replicated.machine import context_of
from leto.server.addresses import Address, parse_address
from leto.server.settings import DEFAULT_RAFT_CONFIG, InvalidSettings, Settings, is_valid_name
from leto_adapters.certificates import Tls
from leto_adapters.version import running_version

_STATE_MACHINE_METHODS: Final = ("apply", "snapshot", "restore")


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
    program_version: int,
) -> Settings:
    """The settings that these arguments mean.

    Raises:
        InvalidSettings: one makes no sense; the message says which, and what would.
    """
    _check_machine(machine)
    if not isinstance(name, str) or not is_valid_name(name):
        raise _invalid_argument("name", name, "a short name that no other node has, such as 'a'")
    if not isinstance(directory, str | PathLike) or not str(directory):
        raise _invalid_argument("directory", directory, "the path of the node's data")
    listens = _parse_address_argument("address", address)
    reached = listens if advertise is None else _parse_address_argument("advertise", advertise)
    if not reached.has_specific_host:
        raise InvalidSettings(
            f"address={address!r} is where the node listens: say with advertise='host:port' where"
            " the other nodes find it"
        )
    if config is not None and not isinstance(config, Config):
        raise _invalid_argument("config", config, "a leto.raft.Config")
    if tls is not None and not isinstance(tls, Tls):
        raise _invalid_argument("tls", tls, "a leto_adapters.certificates.Tls")
    if patience_s is not None and not isinstance(patience_s, int | float):
        raise _invalid_argument("patience_s", patience_s, "a number of seconds, or None")
    if timeout_s is not None and (not isinstance(timeout_s, int | float) or timeout_s <= 0):
        raise _invalid_argument("timeout_s", timeout_s, "a number of seconds, or None")
    if not isinstance(pass_over, Sequence) or not all(type(one) is int for one in pass_over):
        raise _invalid_argument("pass_over", pass_over, "a list of indexes")
    return Settings(
        name=name,
        listen=str(listens),
        peer_bind=str(listens),
        advertise=None if advertise is None else str(reached),
        join=_parse_join(join),
        raft=config or DEFAULT_RAFT_CONFIG,
        version=running_version(),
        pass_over=tuple(pass_over),
        program_version=program_version,
    )


def _check_machine(machine: object) -> None:
    if isinstance(machine, type):
        raise _invalid_argument("machine", machine, f"an object: {machine.__name__}()")
    if isinstance(machine, Machine) and context_of(machine).caller is not None:
        raise _invalid_argument("machine", machine, "a new object: this one was replicated before")
    lacking = [one for one in _STATE_MACHINE_METHODS if not callable(getattr(machine, one, None))]
    if lacking and not isinstance(machine, Machine):
        raise _invalid_argument("machine", machine, f"a Machine, or have {', '.join(lacking)}")


def _parse_join(join: object) -> str | None:
    if join is None:
        return None
    addresses = join.split(",") if isinstance(join, str) else join
    if not isinstance(addresses, Sequence) or not addresses:
        raise _invalid_argument("join", join, "the address of a member, or those of all nodes")
    parsed = [
        _parse_address_argument("join", one.strip() if isinstance(one, str) else one)
        for one in addresses
    ]
    if not all(one.has_specific_host for one in parsed):
        raise _invalid_argument("join", join, "addresses at which other nodes are found")
    return ",".join(map(str, parsed))


def _parse_address_argument(argument: str, given: object) -> Address:
    address = parse_address(given) if isinstance(given, str) else None
    if address is None:
        raise _invalid_argument(argument, given, "a text of host and port, such as '10.0.0.1:7001'")
    return address


def _invalid_argument(argument: str, given: object, wanted: str) -> InvalidSettings:
    return InvalidSettings(f"{argument}={given!r:.200}: it must be {wanted}")
