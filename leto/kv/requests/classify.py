"""Properties of a request that the server needs before it appends the request to the log.
The *command level* is the cluster-wide feature version. `SESSION PERFORM` wraps a write so that it
runs exactly once, and an *envelope* is the prefixes (database, user) before a command in the log.

These functions also look inside requests that wrap another one, such as SESSION PERFORM.
"""

from typing import Final

from leto.kv.commands.table import command_for, find_command
from leto.kv.generic.dumps import level_of_dump
from leto.kv.requests.envelope import AS_USER, unwrap_envelope
from leto.levels import CONTROL_COMMANDS_LEVEL
from leto.resp import ErrorReply, Request

_LENGTHS_WITH_KEY: Final = {b"REGISTER": 4, b"CLOSE": 5}


def session_inner_request(request: Request) -> Request:
    """Return the command inside SESSION PERFORM. It is empty for other subcommands."""
    return request[len(("SESSION", "PERFORM", "session", "number", "waiting-from")) :]


def session_routing_key(request: Request) -> bytes | None:
    """Return the key after FOR in SESSION REGISTER or SESSION CLOSE, or None if there is none.

    In a sharded cluster, that key selects the shard that holds the session.
    """
    length_with_key = _LENGTHS_WITH_KEY.get(request[1].upper())
    return (
        request[-1] if len(request) == length_with_key and request[-2].upper() == b"FOR" else None
    )


def required_command_level(request: Request) -> int:
    """Return the command level that all nodes must support before this request may be logged.

    The level depends on the command, and for some commands on their options.
    """
    if request[0] == AS_USER:
        return CONTROL_COMMANDS_LEVEL
    command = command_for(request)
    if isinstance(command, ErrorReply):
        return 1
    subcommand = command.subcommand_of(request)
    match subcommand.name, request:
        case "session|perform", _ if inner_request := session_inner_request(request):
            return required_command_level(inner_request)
        case ("restore", (_, _, _, dump, *_)) | ("function|restore", (_, _, dump, *_)):
            return max(command.level, level_of_dump(dump))
    if subcommand.option_levels is not None:
        return max(subcommand.level, subcommand.option_levels.required_level(request))
    return max(command.level, subcommand.level)


def restore_payload_of(request: Request) -> bytes | None:
    """Return the payload of a RESTORE request, also inside SESSION PERFORM, or else None."""
    request = unwrap_envelope(request)
    command = find_command(request[0])
    if command is None:
        return None
    if command.name == "session" and (inner_request := session_inner_request(request)):
        return restore_payload_of(inner_request)
    return (
        request[3]
        if command.name == "restore" and command.accepts_arg_count(len(request))
        else None
    )


def runs_script(request: Request) -> bool:
    """Return whether a request is a scripting command, or a SESSION PERFORM of one."""
    command = find_command(request[0])
    if command is None:
        return False
    if command.name == "session":
        inner_request = session_inner_request(request)
        return bool(inner_request) and runs_script(inner_request)
    return command.group == "scripting" and command.accepts_arg_count(len(request))


def may_grow(request: Request) -> bool:
    """Return whether a request can add data, according to its command's `denyoom` flag.

    Scripts do not have this flag. Each command that they call is checked instead.
    """
    request = unwrap_envelope(request)
    command = command_for(request)
    if isinstance(command, ErrorReply):
        return False
    if command.subcommands:
        command = command.subcommand_of(request)
        if command.name == "session|perform" and (inner_request := session_inner_request(request)):
            return may_grow(inner_request)
    return "denyoom" in command.flags
