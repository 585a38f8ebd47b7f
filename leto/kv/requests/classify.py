"""Properties of a request that the server needs before it appends the request to the log.

These functions also look inside requests that wrap another one, such as SESSION PERFORM.

A server rejects a SESSION around another SESSION, FORWARDED or an unknown command. But release 0.8
logs such a request, and a script in an old log may call one. Its slot, its command level, its ACL
check, `runs_script` and `may_grow` then decide which error it gets, and whether its transaction
runs, so those must keep their results. They find the innermost command by its index, because a
client chooses the depth.
"""

from typing import Final

from leto.kv.commands.request_keys import keys_with_access
from leto.kv.commands.table import command_for, find_command
from leto.kv.requests.envelope import WATCH, skip_envelope, split_database, unwrap_envelope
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


def is_session_perform(request: Request, start: int) -> bool:
    """Return whether the words from `start` on are a SESSION PERFORM that wraps something."""
    return _is_session_prefix(request, start) and request[start + 1].upper() == b"PERFORM"


def skip_session_performs(request: Request, start: int) -> int:
    """Return the index after all prefixes of SESSION PERFORM at `start`."""
    while is_session_perform(request, start):
        start += SESSION_PREFIX_LENGTH
    return start


def skip_sessions(request: Request) -> int:
    """Return the index after all leading prefixes of SESSION, whatever their subcommands are."""
    start = 0
    while _is_session_prefix(request, start):
        start += SESSION_PREFIX_LENGTH
    return start


def _is_session_prefix(request: Request, start: int) -> bool:
    return len(request) > start + SESSION_PREFIX_LENGTH and request[start].upper() == b"SESSION"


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
        start = skip_sessions(request)
        return start > 0 and runs_script(request[start:])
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
        if command.name == "session|perform" and len(request) > SESSION_PREFIX_LENGTH:
            start = 0
            while is_session_perform(request, start):
                start = skip_envelope(request, start + SESSION_PREFIX_LENGTH)
            return start < len(request) and may_grow(request[start:])
    return "denyoom" in command.flags
