"""What a request would do, beside what its command says: needed before it is in the log.

Responsible for looking into requests that have another one inside.
"""

from itertools import pairwise
from typing import Final

from leto.kv.commands.table import NEWEST_OPTIONS_LEVEL, Command, command_for
from leto.kv.keys.dumps import level_of_dump
from leto.kv.requests.envelope import AS_USER, command_in
from leto.kv.types.bits import NEWEST_OPERATIONS
from leto.kv.types.matching import MATCHING
from leto.kv.types.streams.commands import has_newest_options
from leto.kv.types.streams.reading import claims
from leto.log_words import GROUPS_LEVEL, SERVER_WORDS_LEVEL
from leto.resp import ErrorReply, Request

_AGGREGATE_COUNT: Final = (b"AGGREGATE", b"COUNT")
_LENGTHS_WITH_KEY: Final = {b"REGISTER": 4, b"CLOSE": 5}


def performed_by(request: Request) -> Request:
    """The command that SESSION PERFORM is to perform; empty for other subcommands."""
    return request[len(("SESSION", "PERFORM", "session", "number", "waiting-from")) :]


def key_of_session(request: Request) -> bytes | None:
    """The key after FOR in SESSION REGISTER and SESSION CLOSE, if there is one."""
    length = _LENGTHS_WITH_KEY.get(request[1].upper())
    return request[-1] if len(request) == length and request[-2].upper() == b"FOR" else None


def level_of(request: Request) -> int:
    """The command level of the nodes that may find this request in their log."""
    if request[0] == AS_USER:
        return SERVER_WORDS_LEVEL
    command = command_for(request)
    if isinstance(command, ErrorReply):
        return 1
    asked = command.asked(request)
    match asked.name, request:
        case "session|perform", _ if performed := performed_by(request):
            return level_of(performed)
        case "session|register" | "session|close", _ if key_of_session(request) is not None:
            return GROUPS_LEVEL
        case ("restore", (_, _, _, dump, *_)) | ("function|restore", (_, _, dump, *_)):
            return max(command.level, level_of_dump(dump))
        case "set", _ if len(request) > 3:  # noqa: PLR2004 - with options
            words = {word.upper() for word in request[3:]}
            return 1 if words.isdisjoint(MATCHING) else 2 if b"IFEQ" in words else 4
        case "xadd" | "xtrim", _ if has_newest_options(request):
            return NEWEST_OPTIONS_LEVEL
        case "xreadgroup", _ if claims(request):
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


def dump_in(request: Request) -> bytes | None:
    """The dump that a request restores, if it does."""
    request = command_in(request)
    command = command_for(request)
    if isinstance(command, ErrorReply):
        return None
    if command.name == "session" and (performed := performed_by(request)):
        return dump_in(performed)
    return request[3] if command.name == "restore" else None


def runs_script(request: Request) -> bool:
    """Whether it is a script or function, or a session's command that is one."""
    command = command_for(request)
    if isinstance(command, Command) and command.name == "session":
        performed = performed_by(request)
        return bool(performed) and runs_script(performed)
    return isinstance(command, Command) and command.group == "scripting"


def may_grow(request: Request) -> bool:
    """Whether it may make the data larger, by what Redis's flag `denyoom` says of its command.

    Scripts have no such flag: their commands do, one by one.
    """
    request = command_in(request)
    command = command_for(request)
    if isinstance(command, ErrorReply):
        return False
    if command.subcommands:
        command = command.asked(request)
        if command.name == "session|perform" and (performed := performed_by(request)):
            return may_grow(performed)
    return "denyoom" in command.flags
