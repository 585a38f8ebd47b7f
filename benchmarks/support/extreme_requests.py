"""Random requests with extreme arguments, generated from the syntax in the command table.

A new command is covered as soon as it is declared. The requests use the keys that `fill_requests`
creates: a small and a large value of each type.
"""

from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from leto.kv.commands.syntax import Argument
from leto.kv.commands.table import Command, all_commands
from leto.resp import Request

_TYPES: Final = ("string", "list", "set", "hash", "sorted-set", "geo", "stream", "hyperloglog")
_BATCH_ELEMENTS: Final = 1_000
_SMALL_ELEMENTS: Final = 3

_NUMBERS: Final = (
    *(0, 0, 1, 1, 2, -1, -1, 100),
    *(10**6, -(10**6), 500_000_000, 4_000_000_000, 2**63 - 1, -(2**63) + 1),
)
_OFFSETS: Final = "0 1 1000 30000000 500000000 4000000000"
_IDS: Final = "0 0-1 1-1 2-1 > > - + * *"
# Values that get a request past its parser, by the argument's name, or by command and name.
_WORDS: Final = {
    "offset": _OFFSETS,
    "setbit value": "0 1",
    "bit": "0 1",
    "encoding": "u8 i64 u1",
    "group": "group",
    "consumer": "consumer",
    "id": _IDS,
    "xadd id": "*",
    "xclaim id": "1-1",
    "stream start": "- - 0",
    "stream end": "+",
    "min-idle-time": "0",
    "min": "-inf 0 - 0",
    "max": "+inf -1 + 1000000",
    "start": "0 0 1 -1",
    "stop": "-1 -1 -2 1000000",
    "end": "-1 -2 500000000",
    "member": "1 2 new",
    "field": "1 2 new",
    "cursor": "0",
    "timeout": "0.001",
    "stream milliseconds": "1",  # BLOCK
    "longitude": "0 1",
    "latitude": "0 1",
    "radius": "1 20000000",
    "pattern": "* *1*",
    "by-pattern": "* nosort string:large string:*",
    "get-pattern": "# string:* hash:*->1",
    "db": "0 1",
    "destination-db": "0 1",
}
_COUNTS: Final = frozenset({"numkeys", "numfields", "numids", "num-vertices"})


def data_commands() -> list[Command]:
    """Return every command and subcommand that works on keys, except those that run scripts."""
    return [
        command
        for command in all_commands()
        if command.runs_in_machine
        and not command.subcommands
        and command.group not in {"scripting", "session", "pubsub"}
    ]


def fill_requests(element_count: int, string_bytes: int) -> Iterator[Request]:
    """Yield the requests that create the keys `TYPE:small` and `TYPE:large` of each type."""
    yield b"SET", b"string:small", b"1"
    yield b"SETRANGE", b"string:large", b"%d" % (string_bytes - 1), b"\xff"
    for size, count in ((b"small", _SMALL_ELEMENTS), (b"large", element_count)):
        yield b"DEL", b"stream:" + size
        for first in range(0, count, _BATCH_ELEMENTS):
            names = [b"%d" % index for index in range(first, min(first + _BATCH_ELEMENTS, count))]
            pairs = [arg for name in names for arg in (name, name)]
            places = [arg for name in names for arg in (b"0." + name, b"0.5", name)]
            yield b"RPUSH", b"list:" + size, *names
            # The member `large` lets the patterns of SORT find the large string.
            yield b"SADD", b"set:" + size, b"large", *names
            yield b"HSET", b"hash:" + size, *pairs
            yield b"ZADD", b"sorted-set:" + size, *pairs
            yield b"GEOADD", b"geo:" + size, *places
            yield b"PFADD", b"hyperloglog:" + size, *names
            for name in names:
                yield b"XADD", b"stream:" + size, name + b"-1", b"field", name
        yield b"XGROUP", b"CREATE", b"stream:" + size, b"group", b"0"
        read = b"XREADGROUP GROUP group consumer COUNT %d STREAMS stream:%b >" % (count // 2, size)
        yield tuple(read.split())


class RequestGenerator:
    """A source of requests that mostly follow their command's syntax.

    Args:
        rng: Makes all choices.
        repeats_max: How often a repeatable argument may be given.
    """

    def __init__(self, rng: Random, repeats_max: int) -> None:
        self._rng = rng
        self._repeats_max = repeats_max

    def request(self, command: Command) -> Request:
        """Return a random request for this command."""
        repeats = self._rng.choice([1, 1, 2, self._repeats_max])
        name = command.name.upper().encode().split(b"|")
        return (*name, *self._sequence(command, command.arguments, repeats))

    def _sequence(self, command: Command, parts: Sequence[Argument], repeats: int) -> list[bytes]:
        args: list[bytes] = []
        for part in parts:
            if part.is_optional and self._rng.random() < 1 / 2:
                continue
            token = [part.token.encode()] if part.token else []
            value = self._value(command, part, repeats)
            if not part.is_multiple:
                args += token + value
            elif part.is_optional and part.token != "WEIGHTS":  # noqa: S105 - a keyword
                args += (token + value) * repeats
            else:
                args += token + value * repeats
        return args

    def _value(self, command: Command, part: Argument, repeats: int) -> list[bytes]:
        rng = self._rng
        if part.kind == "pure-token":
            return []
        if part.kind == "block":
            return self._sequence(command, part.parts, repeats)
        if part.kind == "oneof":
            return self._sequence(command, [rng.choice(part.parts)], repeats)
        if part.kind == "key":
            return [self._key(command, part)]
        if part.name in _COUNTS:
            return [b"%d" % repeats]
        for name in (f"{command.name} {part.name}", f"{command.group} {part.name}", part.name):
            if name in _WORDS:
                return [rng.choice(_WORDS[name].split()).encode()]
        return [b"%d" % rng.choice(_NUMBERS)]

    def _key(self, command: Command, part: Argument) -> bytes:
        rng = self._rng
        if part.name in {"destination", "newkey"}:
            return b"copy:%d" % rng.randrange(100)
        type_name = "string" if command.group == "bitmap" else command.group
        if command.name.startswith("sort"):
            type_name = rng.choice(["list", "set", "sorted-set"])
        elif type_name not in _TYPES:
            type_name = rng.choice(_TYPES)
        return f"{type_name}:{rng.choice(['large', 'large', 'large', 'small'])}".encode()
