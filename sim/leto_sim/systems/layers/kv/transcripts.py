"""Recorded sessions of one client with redis-server, stored in `conversations.txt`.

A transcript is one such session, and a step is one request with its reply.

`python -m tests.support.conversations` recorded them, and kept the most diverse ones.
"""

import json
from collections.abc import Sequence
from functools import cache
from importlib.resources import files
from typing import Final

import attrs

from leto.kv import Kind, command_for
from leto.resp import Double, ErrorReply, Reply, Request, Simple, parse_double
from leto_sim.systems.servers.clients.redis_client import flatten_reply

KEY_PREFIX: Final = b"@"
"""The start of every key in a transcript. Each replay substitutes its own prefix."""

_UNORDERED_COMMANDS: Final = frozenset(b"SMEMBERS SINTER SUNION SDIFF SPOP".split())
_TTL_COMMANDS: Final = frozenset(
    b"TTL PTTL EXPIRETIME PEXPIRETIME HTTL HPTTL HEXPIRETIME HPEXPIRETIME".split()
)
_TTL_TOLERANCE: Final = 0.1  # relative: clocks jump by days, but keys live for years
_NUMBER_IN_SCRIPTS_MAX: Final = 1 << 53
ANY: Final = Simple("?")
"""A placeholder that matches any reply."""
FILE: Final = files(__package__).joinpath("conversations.txt")


@attrs.frozen
class TranscriptStep:
    """One request of a transcript, with redis-server's reply."""

    request: Request
    reply: Reply
    modifies_key: bool = False  # the step aborts transactions that watch its key

    @property
    def name(self) -> bytes:
        """The name of the request's command, in upper case."""
        return self.request[0].upper()

    @property
    def is_read(self) -> bool:
        """True if the request is a known read-only command."""
        command = command_for(self.request)
        return not isinstance(command, ErrorReply) and command.kind is Kind.READ

    @property
    def is_scriptable(self) -> bool:
        """True if scripts may call the command, and Lua's numbers can represent its reply."""
        command = command_for(self.request)
        is_allowed = not isinstance(command, ErrorReply) and "noscript" not in command.flags
        numbers = [item for item in flatten_reply(self.reply) if isinstance(item, int)]
        return is_allowed and all(abs(item) <= _NUMBER_IN_SCRIPTS_MAX for item in numbers)

    def accepts(self, actual: Reply) -> bool:
        """Return whether `actual` matches the recorded reply, in either RESP2 or RESP3."""
        actual_values, expected_values = (
            list(flatten_reply(actual)),
            list(flatten_reply(self.reply)),
        )
        if self.name in _UNORDERED_COMMANDS:
            actual_values, expected_values = (
                sorted(actual_values, key=repr),
                sorted(expected_values, key=repr),
            )
        matches = _is_near if self.name in _TTL_COMMANDS else _is_equivalent
        return len(actual_values) == len(expected_values) and all(
            map(matches, expected_values, actual_values)
        )


def _is_near(expected: Reply, actual: Reply) -> bool:
    """Return whether two replies match, with a tolerance for TTL values."""
    if isinstance(expected, int) and isinstance(actual, int):
        return abs(expected - actual) <= abs(expected) * _TTL_TOLERANCE
    return _is_equivalent(expected, actual)


def _is_equivalent(expected: Reply, actual: Reply) -> bool:
    """Return whether two values match. Errors are compared only by their error code."""
    if isinstance(actual, ErrorReply) and isinstance(expected, ErrorReply):
        return actual.message.split(" ")[0] == expected.message.split(" ")[0]
    return ANY in (expected, actual) or _normalize_number(expected, actual) == _normalize_number(
        actual, expected
    )


def _normalize_number(reply: Reply, compared_reply: Reply) -> Reply | float:
    """Convert `reply` to a float if either value is a double, which RESP2 sends as a string."""
    match reply, compared_reply:
        case Double(number=number), _:
            return number
        case bytes(), Double():
            return parse_double(reply)
        case _:
            return reply


@cache
def load_transcripts() -> Sequence[str]:
    """Return the transcripts as unparsed text, because a run uses only a few of them."""
    return FILE.read_text(encoding="ascii").strip().split("\n\n")


def parse_transcript(text: str, prefix: bytes = KEY_PREFIX) -> Sequence[TranscriptStep]:
    """Parse one transcript, and start its keys with `prefix`.

    Each line is a JSON array of the arguments and the reply. A leading `*` marks a step that
    modifies a key.
    """
    lines = [(json.loads(line.lstrip("*")), line[0] == "*") for line in text.splitlines()]
    return [
        TranscriptStep(
            tuple(_apply_prefix(prefix, arg) for arg in request),
            _parse_reply(reply, prefix),
            modifies_key,
        )
        for (*request, reply), modifies_key in lines
    ]


def _apply_prefix(prefix: bytes, text: str) -> bytes:
    """Encode a transcript's string, and replace a leading `KEY_PREFIX` with `prefix`."""
    value = text.encode("latin-1")
    return prefix + value[len(KEY_PREFIX) :] if value.startswith(KEY_PREFIX) else value


def _parse_reply(value: object, prefix: bytes) -> Reply:
    """Convert a recorded reply from its JSON form, and start the keys in it with `prefix`."""
    match value:
        case str():
            return _apply_prefix(prefix, value)
        case {"is": str(text)}:
            return Simple(text)
        case {"error": str(text)}:
            return ErrorReply(text)
        case list():
            return tuple(_parse_reply(item, prefix) for item in value)
        case int() | None:
            return value
        case _:
            raise TypeError(f"no reply: {value!r}")
