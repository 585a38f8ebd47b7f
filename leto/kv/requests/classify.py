"""Properties of a request that the server needs before it appends the request to the log.

These functions also look inside requests that wrap another one, such as SESSION PERFORM.
"""

from typing import Final

from leto.kv.commands.request_keys import keys_with_access
from leto.kv.commands.table import command_for, find_command
from leto.kv.requests.envelope import WATCH, split_database, unwrap_envelope
from leto.kv.requests.transactions import TRANSACTION, decode_requests
from leto.resp import ErrorReply, Request

ARGUMENTS_MAX: Final = 100_000
"""The limit on the number of arguments for commands that cannot be split into steps."""

SESSION_PREFIX_LENGTH: Final = 5
"""The number of words before the command in `SESSION PERFORM session number waiting-from`."""

_LENGTHS_WITH_KEY: Final = {b"REGISTER": 4, b"CLOSE": 5}


def session_inner_request(request: Request) -> Request:
    """Return the command inside SESSION PERFORM. It is empty for other subcommands.

    It is also empty if that command is unknown, or wraps yet another one, because no session
    executes it. So a caller's recursion ends here, and a client's word is never taken for a prefix
    or a control command of the log.
    """
    if len(request) <= SESSION_PREFIX_LENGTH:
        return ()
    command = find_command(request[SESSION_PREFIX_LENGTH])
    is_executable = command is not None and command.group != "session"
    return request[SESSION_PREFIX_LENGTH:] if is_executable else ()


def session_routing_key(request: Request) -> bytes | None:
    """Return the key after FOR in SESSION REGISTER or SESSION CLOSE, or None if there is none.

    In a sharded cluster, that key selects the shard that holds the session.
    """
    length_with_key = _LENGTHS_WITH_KEY.get(request[1].upper())
    return (
        request[-1] if len(request) == length_with_key and request[-2].upper() == b"FOR" else None
    )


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


def keys_named_by_read(request: Request) -> list[tuple[int, bytes]]:
    """Return the database and name of each key in a read, a WATCH or a transaction of reads."""
    db_index, command_request = split_database(request)[0], unwrap_envelope(request)
    if command_request[0] == WATCH:
        return [(db_index, key) for key in command_request[1:]]
    if command_request[0] == TRANSACTION:
        keys = [(int(index), key) for index, key, _ in decode_requests(command_request[1])]
        for queued_request in decode_requests(command_request[2]):
            keys += keys_named_by_read(queued_request)
        return keys
    command = command_for(command_request)
    found = None if isinstance(command, ErrorReply) else keys_with_access(command, command_request)
    return [(db_index, key) for key, _ in found or ()]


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
