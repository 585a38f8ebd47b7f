"""The keys of a request, with the kind of access to each, according to its command's key specs."""

from functools import cache

from leto.kv.commands.key_specs import OVERWRITE_ACCESS, READ_ACCESS, access_flags_reply
from leto.kv.commands.table import Command
from leto.resp import Reply, Request


def keys_with_flags(command: Command, request: Request) -> list[tuple[bytes, Reply]] | None:
    """Return each key of a request with its flags as a reply, or None if numkeys is invalid."""
    keys = keys_with_access(command, request)
    return None if keys is None else [(key, access_flags_reply(access)) for key, access in keys]


def keys_with_access(command: Command, request: Request) -> list[tuple[bytes, str]] | None:
    """Return each key of a request with its access flags, such as `RW access update`.

    Return None if the request's numkeys exceeds its arguments.
    """
    command = command.subcommand_of(request)
    option_lengths = _option_lengths(command)
    result: list[tuple[bytes, str]] = []
    for spec in command.key_specs:
        keys = spec.find_keys(request, option_lengths)
        if keys is None:
            return None
        access = _access_of(command, request, spec.access)
        result += [(key, access) for key in keys]
    return result


@cache
def _option_lengths(command: Command) -> dict[bytes, int]:
    """Return the number of arguments in each option of a command, including its keyword."""
    return {
        argument.token.encode(): argument.arg_count_if_given
        for option in command.arguments
        for argument in (option, *option.parts)
        if argument.token
    }


def _access_of(command: Command, request: Request, access: str) -> str:
    """Return a key's access flags, narrowed for SET without GET and for a read-only BITFIELD."""
    if command.name == "set" and b"GET" not in map(bytes.upper, request[3:]):
        return OVERWRITE_ACCESS
    if command.name == "bitfield" and {b"SET", b"INCRBY"}.isdisjoint(map(bytes.upper, request)):
        return READ_ACCESS
    return access
