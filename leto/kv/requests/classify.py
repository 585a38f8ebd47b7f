"""What a request would do, beside what its command says: needed before it is in the log.

Responsible for looking into requests that have another one inside.
"""

from itertools import pairwise
from typing import Final

from leto.control_commands import CONTROL_COMMANDS_LEVEL, SHARDING_LEVEL
from leto.kv.commands.table import NEWEST_OPTIONS_LEVEL, Command, command_for
from leto.kv.generic.dumps import level_of_dump
from leto.kv.requests.envelope import AS_USER, unwrap_envelope
from leto.kv.types.bits import NEWEST_OPERATIONS
from leto.kv.types.conditions import VALUE_CONDITIONS
from leto.kv.types.streams.commands import has_newest_options
from leto.kv.types.streams.xread import has_claim_option
from leto.resp import ErrorReply, Request

_AGGREGATE_COUNT: Final = (b"AGGREGATE", b"COUNT")
_LENGTHS_WITH_KEY: Final = {b"REGISTER": 4, b"CLOSE": 5}


def session_inner_request(request: Request) -> Request:
    """The command that SESSION PERFORM is to perform; empty for other subcommands."""
    return request[len(("SESSION", "PERFORM", "session", "number", "waiting-from")) :]


def session_routing_key(request: Request) -> bytes | None:
    """The key after FOR in SESSION REGISTER and SESSION CLOSE, if there is one."""
    length = _LENGTHS_WITH_KEY.get(request[1].upper())
    return request[-1] if len(request) == length and request[-2].upper() == b"FOR" else None


def required_command_level(request: Request) -> int:
    """The command level of the nodes that may find this request in their log."""
    if request[0] == AS_USER:
        return CONTROL_COMMANDS_LEVEL
    command = command_for(request)
    if isinstance(command, ErrorReply):
        return 1
    asked = command.subcommand_of(request)
    match asked.name, request:
        case "session|perform", _ if performed := session_inner_request(request):
            return required_command_level(performed)
        case "session|register" | "session|close", _ if session_routing_key(request) is not None:
            return SHARDING_LEVEL
        case ("restore", (_, _, _, dump, *_)) | ("function|restore", (_, _, dump, *_)):
            return max(command.level, level_of_dump(dump))
        case "set", _ if len(request) > 3:  # noqa: PLR2004 - with options
            words = {word.upper() for word in request[3:]}
            return 1 if words.isdisjoint(VALUE_CONDITIONS) else 2 if b"IFEQ" in words else 4
        case "xadd" | "xtrim", _ if has_newest_options(request):
            return NEWEST_OPTIONS_LEVEL
        case "xreadgroup", _ if has_claim_option(request):
            return NEWEST_OPTIONS_LEVEL
        case "bitop", (_, operation, *_) if operation.upper() in NEWEST_OPERATIONS:
            return NEWEST_OPTIONS_LEVEL
        case "geosearchstore", _ if b"BYPOLYGON" in map(bytes.upper, request[3:]):
            return NEWEST_OPTIONS_LEVEL
        case "zinterstore" | "zunionstore", _ if _AGGREGATE_COUNT in pairwise(
            map(bytes.upper, request[4:])
        ):
            return NEWEST_OPTIONS_LEVEL
    return max(command.level, asked.level)


def restore_payload_of(request: Request) -> bytes | None:
    """The dump that a request restores, if it does."""
    request = unwrap_envelope(request)
    command = command_for(request)
    if isinstance(command, ErrorReply):
        return None
    if command.name == "session" and (performed := session_inner_request(request)):
        return restore_payload_of(performed)
    return request[3] if command.name == "restore" else None


def runs_script(request: Request) -> bool:
    """Whether it is a script or function, or a session's command that is one."""
    command = command_for(request)
    if isinstance(command, Command) and command.name == "session":
        performed = session_inner_request(request)
        return bool(performed) and runs_script(performed)
    return isinstance(command, Command) and command.group == "scripting"


def may_grow(request: Request) -> bool:
    """Whether it may make the data larger, by what Redis's flag `denyoom` says of its command.

    Scripts have no such flag: their commands do, one by one.
    """
    request = unwrap_envelope(request)
    command = command_for(request)
    if isinstance(command, ErrorReply):
        return False
    if command.subcommands:
        command = command.subcommand_of(request)
        if command.name == "session|perform" and (performed := session_inner_request(request)):
            return may_grow(performed)
    return "denyoom" in command.flags
