"""SESSION: commands that are performed once, however often they come (§6.3).

Responsible for the command's words and its errors. The rules are those of
`leto.sessions.table`, which the machine holds beside the keyspace; executing a command
is the machine's business too.

A command says itself whose it is and which one, so it may come again on any connection, at
any node that leads by then: clients that keep a pool of connections need not know which one
they get. A result is remembered as its bytes in RESP3, which say exactly what it was.

From command level 6 on, a new session belongs to the user who opens it, and other users get
NOSESSION. Older sessions have no owner. The log names the user with `AS`, and a request without
`AS` is from the default user.

Servers put `AS` before SESSION at every level, although it decides nothing before level 6: a
follower cannot know which level the log will have when its request arrives there.
"""

from collections.abc import Callable, Sequence
from typing import TypeAlias

from leto.control_commands import EXACT_SESSION_REPLIES_LEVEL, SESSION_OWNERS_LEVEL
from leto.kv import errors
from leto.kv.acl import DEFAULT_USER
from leto.kv.commands.table import CommandGroup, Kind, command_for, help_or_error
from leto.kv.requests.classify import session_inner_request, session_routing_key
from leto.kv.requests.envelope import AS_USER, user_in
from leto.resp import (
    OK,
    RESP3,
    Double,
    ErrorReply,
    Reply,
    Request,
    decode_reply,
    encode_reply,
    parse_double,
    parse_integer,
)
from leto.sessions import Reply as SessionReply
from leto.sessions import SessionTable, Verdict

Execute: TypeAlias = Callable[[Request], Reply]
"""Executes a write of keys in the client's database, at the log's time."""

command = CommandGroup("session", level=1)
command("SESSION", "write; 0.1.0", "Perform commands exactly once")
command(
    "SESSION REGISTER [FOR key-name]",
    "denyoom; 0.1.0",
    "Open a session and return its id; with FOR, in the group that owns the key",
)
command(
    "SESSION PERFORM session number waiting-from command [arg ...]",
    "denyoom; 0.1.0",
    "Perform a write once, however often it is sent",
)
command("SESSION CLOSE session [FOR key-name]", "0.1.0", "Close a session")
command(
    "FORWARDED ticket command [arg ...]",
    "write denyoom noscript no_multi; 0.2.0",
    "Perform a write that a node of an earlier version passes on",
    level=2,
)


def with_user(user: bytes, request: Request) -> Request:
    """Put `AS user` before a SESSION command. Return any other request unchanged."""
    if user == DEFAULT_USER or request[0].upper() != b"SESSION":
        return request
    return (AS_USER, user, *request)


def sender_of(request: Request) -> bytes:
    """Return the user who sent a SESSION command or a script, given as the log has it."""
    user = user_in(request)
    return DEFAULT_USER if user is None else user


def session_reply(
    table: SessionTable, arguments: Request, execute: Execute, user: bytes, command_level: int
) -> Reply:
    """Execute a SESSION command of this user, at the log's command level."""
    match arguments[1].upper(), len(arguments):
        case b"REGISTER", 2:
            return table.register(owner=user if command_level >= SESSION_OWNERS_LEVEL else None)
        case b"PERFORM", count if count >= 6:  # noqa: PLR2004 - see its syntax
            reply = _perform(table, arguments, execute, user)
            return reply if command_level >= EXACT_SESSION_REPLIES_LEVEL else _rounded(reply)
        case b"CLOSE", 3:
            return _close(table, arguments[2], user)
        case _:
            return help_or_error(arguments)


def strip_routing_key(arguments: Request) -> Request:
    """SESSION REGISTER or CLOSE without `FOR key`, which only chooses the group."""
    return arguments[:-2] if session_routing_key(arguments) is not None else arguments


def parse_session_position(arguments: Request) -> tuple[int, int, int] | ErrorReply:
    """The session of SESSION PERFORM, the command's number, and the one that it still waits for.

    An error if the command is none for sessions, or these are no such numbers.
    """
    session_id, number, waiting_from = map(parse_integer, arguments[2:5])
    if session_id is None or number is None or waiting_from is None:
        return errors.NOT_AN_INTEGER
    if not 1 <= waiting_from <= number:
        return errors.INVALID_SESSION_NUMBERS
    performed = command_for(session_inner_request(arguments))
    if isinstance(performed, ErrorReply):
        return performed
    if performed.kind is not Kind.WRITE or performed.name in {"session", "forwarded"}:
        return errors.not_a_session_write(performed.name)
    return session_id, number, waiting_from


def _perform(table: SessionTable, arguments: Request, execute: Execute, user: bytes) -> Reply:
    place = parse_session_position(arguments)
    if isinstance(place, ErrorReply):
        return place
    request = session_inner_request(arguments)
    said = table.perform(*place, lambda: encode_reply(execute(request), RESP3), user=user)
    return _to_redis_reply(said, *place[:2])


def _rounded(reply: Reply) -> Reply:
    """Round the numbers in a reply to doubles, as sessions do below command level 6.

    A number beyond the range of a double keeps its digits.
    """
    if (
        isinstance(reply, tuple) and reply and isinstance(reply[0], Double)
    ):  # only INCREX has more digits
        return tuple([_rounded(member) for member in reply])
    if isinstance(reply, Double) and parse_double(reply.text or b"") is not None:
        return Double(reply.number)
    return reply


def apply_effects_in_session(
    table: SessionTable, words: Sequence[bytes], do: Callable[[], None], reply: bytes
) -> Reply:
    """Do what a script of a session has done at the leader, unless that is done: see `outcomes`.

    `words` are those of its `parse_session_position`, followed by the user unless that is the default user.
    """
    session_id, number, waiting_from = map(int, words[:3])
    (user,) = words[3:] or (DEFAULT_USER,)

    def perform() -> bytes:
        do()
        return reply

    return _to_redis_reply(
        table.perform(session_id, number, waiting_from, perform, user=user), session_id, number
    )


def _close(table: SessionTable, argument: bytes, user: bytes) -> Reply:
    session_id = parse_integer(argument)
    if session_id is None:
        return errors.NOT_AN_INTEGER
    verdict = table.close(session_id, user=user)
    return OK if verdict is Verdict.DONE else errors.no_session(session_id)


def _to_redis_reply(said: SessionReply, session_id: int, number: int) -> Reply:
    match said.verdict:
        case Verdict.DONE:
            return decode_reply(said.result)
        case Verdict.NO_SESSION:
            return errors.no_session(session_id)
        case Verdict.FORGOTTEN:
            return errors.reply_forgotten(number)
        case _:
            assert said.verdict is Verdict.TOO_MANY, "MALFORMED is said of bytes alone"
            return errors.too_many_unanswered(session_id)
