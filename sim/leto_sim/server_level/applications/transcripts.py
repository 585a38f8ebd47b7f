"""What redis-server has answered, once, to conversations with one client: `load_transcripts.txt`.

`python -m tests.support.conversations` had them, and chose those that differ most.
"""

import json
from collections.abc import Sequence
from functools import cache
from importlib.resources import files
from typing import Final

import attrs

from leto.kv import Kind, command_for
from leto.resp import Double, ErrorReply, Reply, Request, Simple, parse_double
from leto_sim.server_level.redis_client import flatten_reply

KEY_PREFIX: Final = b"@"
"""What the names of all keys begin with: each client has a word of its own in its place."""

_UNORDERED_COMMANDS: Final = frozenset(b"SMEMBERS SINTER SUNION SDIFF SPOP".split())
_TTL_COMMANDS: Final = frozenset(
    b"TTL PTTL EXPIRETIME PEXPIRETIME HTTL HPTTL HEXPIRETIME HPEXPIRETIME".split()
)
_TTL_TOLERANCE: Final = 0.1  # by such a part at most: clocks jump by days, and keys live for years
_NUMBER_IN_SCRIPTS_MAX: Final = 1 << 53
ANY: Final = Simple("?")
"""Stands where any value is right."""
FILE: Final = files(__package__).joinpath("conversations.txt")


@attrs.frozen
class Step:
    request: Request
    reply: Reply
    modifies_key: bool = False  # a key: a client that watches it notices

    @property
    def name(self) -> bytes:
        return self.request[0].upper()

    @property
    def is_cacheable(self) -> bool:
        """Whether its answer stays what it is until a key changes."""
        return (
            self.is_read and self.name not in _TTL_COMMANDS and ANY not in flatten_reply(self.reply)
        )

    @property
    def is_read(self) -> bool:
        command = command_for(self.request)
        return not isinstance(command, ErrorReply) and command.kind is Kind.READ

    @property
    def is_scriptable(self) -> bool:
        """Whether they may ask it, and hold the answer."""
        command = command_for(self.request)
        is_allowed = not isinstance(command, ErrorReply) and "noscript" not in command.flags
        numbers = [one for one in flatten_reply(self.reply) if isinstance(one, int)]
        return is_allowed and all(abs(one) <= _NUMBER_IN_SCRIPTS_MAX for one in numbers)

    def accepts(self, told: Reply) -> bool:
        """Whether redis-server might have answered so, in either version of the protocol."""
        ours, right = list(flatten_reply(told)), list(flatten_reply(self.reply))
        if self.name in _UNORDERED_COMMANDS:
            ours, right = sorted(ours, key=repr), sorted(right, key=repr)
        is_alike = _is_near if self.name in _TTL_COMMANDS else _is_equivalent
        return len(ours) == len(right) and all(map(is_alike, right, ours))


def _is_near(right: Reply, told: Reply) -> bool:
    if isinstance(right, int) and isinstance(told, int):
        return abs(right - told) <= abs(right) * _TTL_TOLERANCE
    return _is_equivalent(right, told)


def _is_equivalent(right: Reply, told: Reply) -> bool:
    if isinstance(told, ErrorReply) and isinstance(right, ErrorReply):
        return told.message.split(" ")[0] == right.message.split(" ")[0]
    return ANY in (right, told) or _normalize_number(right, told) == _normalize_number(told, right)


def _normalize_number(reply: Reply, other: Reply) -> Reply | float:
    """The newer protocol has numbers where the older one has text."""
    match reply, other:
        case Double(number=number), _:
            return number
        case bytes(), Double():
            return parse_double(reply)
        case _:
            return reply


@cache
def load_transcripts() -> Sequence[str]:
    """Each still as text: a run needs few of them."""
    return FILE.read_text(encoding="ascii").strip().split("\n\n")


def parse_transcript(conversation: str, prefix: bytes = KEY_PREFIX) -> Sequence[Step]:
    lines = [(json.loads(line.lstrip("*")), line[0] == "*") for line in conversation.splitlines()]
    return [
        Step(
            tuple(_apply_prefix(prefix, word) for word in request),
            _parse_reply(reply, prefix),
            touches,
        )
        for (*request, reply), touches in lines
    ]


def _apply_prefix(prefix: bytes, text: str) -> bytes:
    word = text.encode("latin-1")
    return prefix + word[len(KEY_PREFIX) :] if word.startswith(KEY_PREFIX) else word


def _parse_reply(value: object, prefix: bytes) -> Reply:
    match value:
        case str():
            return _apply_prefix(prefix, value)
        case {"is": str(text)}:
            return Simple(text)
        case {"error": str(text)}:
            return ErrorReply(text)
        case list():
            return tuple(_parse_reply(one, prefix) for one in value)
        case int() | None:
            return value
        case _:
            raise TypeError(f"no reply: {value!r}")
