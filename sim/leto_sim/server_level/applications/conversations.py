"""What redis-server has answered, once, to conversations with one client: `conversations.txt`.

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
from leto_sim.server_level.redis_client import flat

KEYS: Final = b"@"
"""What the names of all keys begin with: each client has a word of its own in its place."""

_SETS: Final = frozenset(b"SMEMBERS SINTER SUNION SDIFF SPOP".split())
_TIMES: Final = frozenset(
    b"TTL PTTL EXPIRETIME PEXPIRETIME HTTL HPTTL HEXPIRETIME HPEXPIRETIME".split()
)
_TIMES_DIFFER: Final = 0.1  # by such a part at most: clocks jump by days, and keys live for years
_NUMBER_IN_SCRIPTS_MAX: Final = 1 << 53
ANY: Final = Simple("?")
"""Stands where any value is right."""
FILE: Final = files(__package__).joinpath("conversations.txt")


@attrs.frozen
class Step:
    request: Request
    reply: Reply
    touches: bool = False  # a key: a client that watches it notices

    @property
    def name(self) -> bytes:
        return self.request[0].upper()

    @property
    def is_lasting(self) -> bool:
        """Whether its answer stays what it is until a key changes."""
        return self.is_read and self.name not in _TIMES and ANY not in flat(self.reply)

    @property
    def is_read(self) -> bool:
        command = command_for(self.request)
        return not isinstance(command, ErrorReply) and command.kind is Kind.READ

    @property
    def is_for_scripts(self) -> bool:
        """Whether they may ask it, and hold the answer."""
        command = command_for(self.request)
        is_allowed = not isinstance(command, ErrorReply) and "noscript" not in command.flags
        numbers = [one for one in flat(self.reply) if isinstance(one, int)]
        return is_allowed and all(abs(one) <= _NUMBER_IN_SCRIPTS_MAX for one in numbers)

    def accepts(self, told: Reply) -> bool:
        """Whether redis-server might have answered so, in either version of the protocol."""
        ours, right = list(flat(told)), list(flat(self.reply))
        if self.name in _SETS:
            ours, right = sorted(ours, key=repr), sorted(right, key=repr)
        is_alike = _is_near if self.name in _TIMES else _is_alike
        return len(ours) == len(right) and all(map(is_alike, right, ours))


def _is_near(right: Reply, told: Reply) -> bool:
    if isinstance(right, int) and isinstance(told, int):
        return abs(right - told) <= abs(right) * _TIMES_DIFFER
    return _is_alike(right, told)


def _is_alike(right: Reply, told: Reply) -> bool:
    if isinstance(told, ErrorReply) and isinstance(right, ErrorReply):
        return told.message.split(" ")[0] == right.message.split(" ")[0]
    return ANY in (right, told) or _number_or(right, told) == _number_or(told, right)


def _number_or(reply: Reply, other: Reply) -> Reply | float:
    """The newer protocol has numbers where the older one has text."""
    match reply, other:
        case Double(number=number), _:
            return number
        case bytes(), Double():
            return parse_double(reply)
        case _:
            return reply


@cache
def conversations() -> Sequence[str]:
    """Each still as text: a run needs few of them."""
    return FILE.read_text(encoding="ascii").strip().split("\n\n")


def read(conversation: str, prefix: bytes = KEYS) -> Sequence[Step]:
    lines = [(json.loads(line.lstrip("*")), line[0] == "*") for line in conversation.splitlines()]
    return [
        Step(tuple(_with(prefix, word) for word in request), _reply(reply, prefix), touches)
        for (*request, reply), touches in lines
    ]


def _with(prefix: bytes, text: str) -> bytes:
    word = text.encode("latin-1")
    return prefix + word[len(KEYS) :] if word.startswith(KEYS) else word


def _reply(value: object, prefix: bytes) -> Reply:
    match value:
        case str():
            return _with(prefix, value)
        case {"is": str(text)}:
            return Simple(text)
        case {"error": str(text)}:
            return ErrorReply(text)
        case list():
            return tuple(_reply(one, prefix) for one in value)
        case int() | None:
            return value
        case _:
            raise TypeError(f"no reply: {value!r}")
