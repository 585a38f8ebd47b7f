"""Single commands on well-known keys (cases), with everything that redis-server did for each.

A case starts on an empty server, creates those of the `FIXTURES` that its command names, and sends
the command at a fixed time. `python -m tests.support.cases` recorded `cases.txt`. It chose the
commands so that each condition in Leto's code is true, false and at its boundary. It also lists
where Leto differs. Any 64 consecutive seeds of `kv-walk` replay all cases.

A line of the file has six columns, separated by tabs: the request, the version of RESP, and the
four texts of an `CaseOutcome`.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from importlib.resources import files
from typing import Final, NamedTuple, TypeAlias
from urllib.parse import quote_from_bytes, unquote_to_bytes
from zlib import crc32

import attrs

from leto.resp import RESP2, RESP3, Protocol, Request

FILE: Final = files(__package__).joinpath("cases.txt")
NOW_MS: Final = 1_800_000_000_000
FIXTURES_CREATED_MS: Final = NOW_MS - 20
ANY_REST: Final = "?"
"""The end of a recorded text whose rest is random, or differs between Redis and Leto."""

_MANY: Final = range(1, 26)
_LONG: Final = "long" * 15
_READ_STREAM: Final = (
    "XADD @ 1-1 f a; XADD @ 1-2 f b g c; XADD @ 2-1 h 1; XADD @ 3-1 f 2; XGROUP CREATE @ g1 0;"
    "XREADGROUP GROUP g1 ann COUNT 2 STREAMS @ >; XREADGROUP GROUP g1 eve COUNT 1 STREAMS @ >"
)
# For each type: an ordinary key, one that expires, the smallest and a large one. The fifth is
# missing. `@` stands for the key.
FIXTURES: Final = {
    "string1": "SET @ a",
    "string2": "SET @ 30 PX 1500",
    "string3": "SET @ ",
    "string4": "SET @ %ff%ff%00along%f0%0f%ff",
    "number1": "SET @ 1",
    "number2": "SET @ 9223372036854775806 PX 2000",
    "number3": "SET @ -9223372036854775807",
    "number4": "SET @ 2.5",
    "counter1": "PFADD @ a b c",
    "counter2": "PFADD @ a 1 2; PFCOUNT @; PEXPIRE @ 1020",
    "counter3": "PFADD @",
    "counter4": "PFADD @ " + " ".join(map(str, _MANY)),
    "hash1": "HSET @ f a g 2.5 n 1",
    "hash2": "HSET @ f 1 g b n 30; HPEXPIRE @ 1020 FIELDS 2 f n; PEXPIRE @ 2020",
    "hash3": "HSET @ f 9223372036854775807; HPEXPIRE @ 1519 FIELDS 1 f",
    "hash4": f"HSET @ g {_LONG} n -3 " + " ".join(f"{i} {_LONG}" for i in _MANY),
    "list1": "RPUSH @ a b a c a",
    "list2": "RPUSH @ 2 1 30; PEXPIRE @ 1020",
    "list3": "RPUSH @ a",
    "list4": "RPUSH @ " + " ".join(str(i % 9) for i in _MANY),
    "set1": "SADD @ a b c 1",
    "set2": "SADD @ 1 2 30; PEXPIRE @ 1520",
    "set3": "SADD @ a",
    "set4": f"SADD @ {_LONG} " + " ".join(map(str, _MANY)),
    "scores1": "ZADD @ -1.5 1 1 a 2 b 2 c inf 2",
    "scores2": "ZADD @ 0 a 0 b 0 c; PEXPIRE @ 2020",
    "scores3": "ZADD @ -inf a",
    "scores4": f"ZADD @ 300 {_LONG} " + " ".join(f"{i % 9} {i}" for i in _MANY),
    "stream1": _READ_STREAM,
    "stream2": f"{_READ_STREAM}; XGROUP CREATE @ g2 1-1; XDEL @ 1-2 3-1; PEXPIRE @ 1020",
    "stream3": "XADD @ 1-1 f a; XGROUP CREATE @ g1 0; XREADGROUP GROUP g1 ann STREAMS @ >;"
    "XTRIM @ MAXLEN 0",
    "stream4": "XADD @ 1-1 f a; XADD @ 2-18446744073709551615 f b; XGROUP CREATE @ g1 $;"
    "XADD @ 1800000000000-18446744073709551615 f c",
    "places1": "GEOADD @ 2.35 48.8 a 13.4 52.5 b 0 0 c 179.9 1 1",
    "places2": "GEOADD @ -179.9 0 a 0 85 b 170 84 2; PEXPIRE @ 1020",
    "places3": "GEOADD @ 2.35 48.8 a",
    "places4": "GEOADD @ "
    + " ".join(f"{i * 47 % 360 - 180} {i * 31 % 160 - 80} {i}" for i in _MANY),
}
_KEY: Final = re.compile(rb"[a-z]+[1-5]")
_LOOKUP: Final = re.compile(rb"(string|hash)\*.*")  # a pattern of SORT
_UNORDERED: Final = frozenset(
    b"""HGETALL HKEYS HVALS HSCAN HRANDFIELD SMEMBERS SINTER SUNION SDIFF SSCAN SPOP SRANDMEMBER
    ZSCAN ZRANDMEMBER""".split()
)
_READS: Final = {
    "+string": "GET @",
    "+list": "LRANGE @ 0 -1",
    "+set": "SMEMBERS @; SCARD @",
    "+hash": "HGETALL @; HLEN @; HPEXPIRETIME @ FIELDS 4 f g h n",
    "+zset": "ZRANGE @ 0 -1 WITHSCORES; ZMSCORE @ a b c 1 2",
    "+stream": "XINFO STREAM @ FULL",
}
# Each pattern's first group stays, and the rest is dropped: the lengths of strings, the texts of
# errors, the last digits of coordinates, and how many nodes a stream has in memory.
_DETAILS: Final = re.compile(
    rb"(\$)\d+\r\n|^(-[A-Z]+) [^\r]*|(\.\d{9})\d+|(radix-tree-)\w+\r\n:\d+", re.MULTILINE
)
_PLAIN_CHARACTERS: Final = "!#$&()*+,/:<=>@[]^{|}"
_TEXT_LENGTH_MAX: Final = 28

Send: TypeAlias = Callable[[int, Request], bytes]
"""A function that sends a request to a database, and returns the reply in RESP3."""


class CaseOutcome(NamedTuple):
    """What a command has done, as texts that are the same for Redis and Leto.

    Attributes:
        reply: The encoded reply, abbreviated.
        watch: `*` if the command aborts a transaction that watches its keys, and otherwise `-`.
        events: The keyspace notifications, each with the position of its key in the request.
        keys: A checksum of the values and expiry times of its keys afterwards.
    """

    reply: str
    watch: str
    events: str
    keys: str


@attrs.frozen
class Case:
    """A request, and the version of RESP in which it is answered."""

    request: Request
    protocol: Protocol = RESP3

    @property
    def keys(self) -> Sequence[bytes]:
        """The keys that the request names, or may look up by a pattern."""
        keys = [argument for argument in self.request if _KEY.fullmatch(argument)]
        for match in filter(None, map(_LOOKUP.fullmatch, self.request)):
            keys += (match[1] + b"1", match[1] + b"2")
        return [key for key in dict.fromkeys(keys) if key[:-1].decode() + "1" in FIXTURES]

    def setup_requests(self) -> Iterator[Request]:
        """Yield the requests that create the case's keys."""
        for key in self.keys:
            yield from _requests_for(key, FIXTURES.get(key.decode(), ""))

    def format_reply(self, encoded: bytes) -> str:
        """Return the reply's text for an `CaseOutcome`. A long one ends with its checksum."""
        text = _normalize(self.request, encoded)
        if len(text) <= _TEXT_LENGTH_MAX:
            return text
        return f"{text[: _TEXT_LENGTH_MAX // 2]}...{_checksum(text)}"

    def format_events(self, events: Sequence[tuple[bytes, bytes]]) -> str:
        """Return the text for an `CaseOutcome`, given the channel and key of each notification."""
        return " ".join(
            f"{channel.partition(b':')[2].decode()}@{self.request.index(key)}"
            for channel, key in events
        )

    def read_keys(self, send: Send) -> str:
        """Read the case's keys in the databases that it may change, and return all replies."""
        has_other_database = self.request[0] in (b"MOVE", b"COPY")
        return " ".join(
            text
            for db_index in ((0, 1) if has_other_database else (0,))
            for key in self.keys
            for text in _read_key(send, db_index, key)
        )

    def checksum_of_keys(self, send: Send) -> str:
        """Return the checksum of the case's keys, for an `CaseOutcome`."""
        return _checksum(self.read_keys(send))


def _read_key(send: Send, db_index: int, key: bytes) -> Iterator[str]:
    """Yield a key's type, its expiry time and its value."""
    type_name = send(db_index, (b"TYPE", key)).strip().decode()
    yield f"{key.decode()}: {type_name}"
    if type_name in _READS:
        for request in _requests_for(key, f"PEXPIRETIME @; {_READS[type_name]}"):
            encoded = send(db_index, request)
            if b"\r\nHYLL" in encoded:  # the same HyperLogLog has several encodings
                encoded = send(db_index, (b"PFCOUNT", key))
            yield _normalize(request, encoded)


@cache
def _requests_for(key: bytes, template: str) -> Sequence[Request]:
    """Parse requests that are separated by `;`, and in which `@` stands for the key."""
    texts = template.replace("@", key.decode()).split(";")
    return [parse_request(text.lstrip()) for text in texts if text]


def _normalize(request: Request, encoded: bytes) -> str:
    """Return a reply as one line, without the details in which servers may differ."""
    header, *values = _DETAILS.sub(rb"\1\2\3\4", encoded).split(b"\r\n")[:-1]
    if request[0] in _UNORDERED:
        values.sort()
    return format_request((header, *values))


def _checksum(text: str) -> str:
    return f"{crc32(text.encode()) >> 8:06x}"


def format_request(request: Request) -> str:
    """Join the arguments with spaces, and escape unusual bytes as in a URL."""
    return " ".join([quote_from_bytes(argument, _PLAIN_CHARACTERS) for argument in request])


def parse_request(text: str) -> Request:
    """Undo `format_request`."""
    return tuple(map(unquote_to_bytes, text.split(" ")))


def matches(recorded: str, actual: str) -> bool:
    """Return whether a text of an `CaseOutcome` agrees with the recorded one."""
    return actual.startswith(recorded[:-1]) if recorded.endswith(ANY_REST) else actual == recorded


@cache
def load_cases() -> Sequence[str]:
    """Return the lines of the file, unparsed, because a run uses only a few of them."""
    return FILE.read_text(encoding="ascii").splitlines()


def parse_case(line: str) -> tuple[Case, CaseOutcome]:
    """Parse a line of the file."""
    request, protocol, *texts = line.split("\t")
    return Case(parse_request(request), RESP2 if protocol == "2" else RESP3), CaseOutcome(*texts)
