"""Replies: the values a server answers with, and their bytes in RESP2 and RESP3.

Responsible for the closed set of reply values and for writing them; reading
them back is `reply_parser`'s work. Both protocols carry the same values: where
RESP2 has no shape for one (maps, sets, doubles, verbatim text, the null), it gets the
shape that Redis gives it there.

Invariant: a status or an error is one line. Whatever text goes in, no CR or LF
comes out, so no client's data can forge a reply.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Final, Literal, TypeAlias, assert_never

import attrs

from leto.resp.doubles import format_double
from leto.ropes import LONG_BYTES
from leto.steps import ELEMENTS_AT_ONCE, Incremental, Steps

Protocol: TypeAlias = Literal[2, 3]
RESP2: Final = 2
RESP3: Final = 3

_ONE_LINE: Final = str.maketrans("\r\n", "  ")


def _to_single_line(text: str) -> str:
    return text.translate(_ONE_LINE)


@attrs.frozen
class Simple:
    """A status line."""

    text: str = attrs.field(converter=_to_single_line)
    # Statuses are few and sent often: written once, when they are made.
    encoded: bytes = attrs.field(init=False, eq=False, repr=False)

    def __attrs_post_init__(self) -> None:
        encoded = b"+%b\r\n" % self.text.encode("utf-8", "surrogateescape")
        object.__setattr__(self, "encoded", encoded)


@attrs.frozen
class ErrorReply:
    """An error line: its code, a space, and a text for humans.

    Bytes of a client that are no UTF-8 stand in it as surrogate escapes, and
    leave as they came.
    """

    message: str = attrs.field(converter=_to_single_line)


@attrs.frozen
class Verbatim:
    """Text meant for a human's eyes (INFO); a bulk string in RESP2."""

    text: bytes
    form: bytes = b"txt"  # three letters


@attrs.frozen
class BigNumber:
    """An integer of any size, as its digits; a bulk string in RESP2."""

    text: str = attrs.field(converter=_to_single_line)


@attrs.frozen
class MapReply:
    """Pairs in order; in RESP2 a flat array, or an array of pairs."""

    pairs: tuple[tuple["Reply", "Reply"], ...]
    is_nested: bool = attrs.field(default=False, eq=False)  # in RESP2

    @classmethod
    def of(cls, fields: Mapping[bytes, "Reply"]) -> "MapReply":
        """Make a map whose keys are bulk strings."""
        return cls(tuple(fields.items()))


@attrs.frozen
class PairsReply:
    """Pairs in order, each an array of its own; in RESP2 one flat array."""

    pairs: tuple[tuple["Reply", "Reply"], ...]


@attrs.frozen
class SetReply:
    """Members in the order they are sent; in RESP2 an array."""

    members: tuple["Reply", ...]


@attrs.frozen
class Push:
    """What no request has asked for; in RESP2 an array like any other."""

    members: tuple["Reply", ...]


@attrs.frozen
class NullArray:
    """No array where there could be one; in RESP3 the null like any other."""


@attrs.frozen
class Double:
    """A floating-point number; a bulk string in RESP2."""

    number: float
    text: bytes | None = attrs.field(default=None, eq=False)  # None: in the fewest digits


Reply: TypeAlias = (
    Simple
    | ErrorReply
    | bytes
    | int
    | tuple["Reply", ...]
    | MapReply
    | PairsReply
    | SetReply
    | Double
    | BigNumber
    | Verbatim
    | NullArray
    | Push
    | None
)
"""A bulk string is `bytes`, an array a `tuple`, the null `None`."""

_Atom: TypeAlias = Simple | ErrorReply | Double | BigNumber | Verbatim | NullArray
_Aggregate: TypeAlias = tuple["Reply", ...] | MapReply | PairsReply | SetReply | Push

_FEW_MEMBERS: Final = 16
_SCALAR_TYPES: Final = (bytes, Simple, int)  # once: a union would be made anew for each reply

OK: Final = Simple("OK")
PONG: Final = Simple("PONG")
NULL_ARRAY: Final = NullArray()


def encode_reply(reply: Reply, protocol: Protocol) -> bytes:
    """Write one reply."""
    if isinstance(reply, Simple):  # the frequent ones first: isinstance is faster than match
        return reply.encoded
    if isinstance(reply, bytes):
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    if reply is None:
        return b"$-1\r\n" if protocol == RESP2 else b"_\r\n"
    if isinstance(reply, int):
        return b":%d\r\n" % reply
    match reply:
        case ErrorReply(message=message):
            return b"-%b\r\n" % message.encode("utf-8", "surrogateescape")
        case Verbatim(text=text, form=form):
            if protocol == RESP2:
                return b"$%d\r\n%b\r\n" % (len(text), text)
            return b"=%d\r\n%b:%b\r\n" % (len(text) + 4, form, text)
        case BigNumber(text=digits):
            text = digits.encode("utf-8", "surrogateescape")
            return b"$%d\r\n%b\r\n" % (len(text), text) if protocol == RESP2 else b"(%b\r\n" % text
        case NullArray():
            return b"*-1\r\n" if protocol == RESP2 else b"_\r\n"
        case Double(number=number, text=written):
            text = written or format_double(number)
            return b"$%d\r\n%b\r\n" % (len(text), text) if protocol == RESP2 else b",%b\r\n" % text
        case _:
            header, members = _header_and_members(reply, protocol)
            return header + b"".join([encode_reply(member, protocol) for member in members])


def reply_size_bytes(reply: Reply) -> int:
    """About how many bytes the reply takes: those of its strings."""
    if isinstance(reply, bytes):
        return len(reply)
    if isinstance(reply, tuple):
        return sum(map(reply_size_bytes, reply))
    if isinstance(reply, MapReply | PairsReply):
        return sum([reply_size_bytes(key) + reply_size_bytes(value) for key, value in reply.pairs])
    return sum(map(reply_size_bytes, reply.members)) if isinstance(reply, SetReply) else 0


def is_large_reply(reply: Reply) -> bool:
    """Tell if it has more members or bytes than one step writes; of a few, one alone may have them."""
    if isinstance(reply, _SCALAR_TYPES):
        return isinstance(reply, bytes) and len(reply) > LONG_BYTES
    members: tuple[object, ...]
    match reply:
        case tuple():
            if len(reply) <= _FEW_MEMBERS:
                return any(map(is_large_reply, reply)) or reply_size_bytes(reply) > LONG_BYTES
            members = reply
        case MapReply(pairs=pairs) | PairsReply(pairs=pairs):
            members = pairs
        case SetReply(members=found):
            members = found
        case _:
            return False
    return len(members) > ELEMENTS_AT_ONCE or reply_size_bytes(reply) > LONG_BYTES


def encode_in_steps(reply: Reply, protocol: Protocol) -> Iterator[bytes]:
    """Write one reply, however long: a piece in each step. Long strings are pieces, and not copied."""
    if not is_large_reply(reply):
        yield encode_reply(reply, protocol)
        return
    if isinstance(reply, bytes):
        yield from (b"$%d\r\n" % len(reply), reply, b"\r\n")
        return
    assert not isinstance(reply, int | _Atom | None), "these are short"
    header, members = _header_and_members(reply, protocol)
    yield header
    rest = iter(members)
    while some := list(islice(rest, ELEMENTS_AT_ONCE)):
        is_one_step = len(some) > _FEW_MEMBERS and reply_size_bytes(tuple(some)) <= LONG_BYTES
        for group in (some,) if is_one_step else _batch_members(some):
            if len(group) == 1:
                yield from encode_in_steps(group[0], protocol)
            else:
                yield b"".join([encode_reply(member, protocol) for member in group])


def _batch_members(members: list[Reply]) -> Iterator[list[Reply]]:
    """Cut members so that each group is short, or one long member."""
    group: list[Reply] = []
    room_bytes = LONG_BYTES  # left in the group
    for member in members:
        size_bytes, stands_alone = reply_size_bytes(member), is_large_reply(member)
        if group and (size_bytes > room_bytes or stands_alone):
            yield group
            group, room_bytes = [], LONG_BYTES
        group.append(member)
        room_bytes = -1 if stands_alone else room_bytes - size_bytes
    yield group


class IncrementalAggregate(Incremental[Reply]):
    """A long aggregate in `parts`, which are made when they are written.

    All members at once would take much memory, and a while to be freed. Either the parts are taken
    or the steps, which make one reply of them.
    """

    __slots__ = ("parts",)

    def __init__(self, parts: Iterator[Reply], steps: Steps[Reply]) -> None:
        super().__init__(steps)
        self.parts = parts


def encode_parts(parts: Iterable[Reply], protocol: Protocol) -> Steps[list[bytes]]:
    """Write aggregates of one kind as a single one, in pieces."""
    written = [b""]
    mark, count = b"*", 0
    for part in parts:
        assert not isinstance(part, bytes | int | _Atom | None), "it has members"
        header, members = _header_and_members(part, protocol)
        mark, count = header[:1], count + int(header[1:])
        written.append(b"".join([encode_reply(member, protocol) for member in members]))
        yield
    written[0] = b"%b%d\r\n" % (mark, count)
    return written


def _header_and_members(reply: _Aggregate, protocol: Protocol) -> tuple[bytes, Iterable[Reply]]:
    """Return what stands before the members, and these."""
    match reply:
        case tuple():
            return b"*%d\r\n" % len(reply), reply
        case MapReply(pairs=pairs, is_nested=is_nested):
            if is_nested and protocol == RESP2:
                return b"*%d\r\n" % len(pairs), pairs
            header = (
                b"*%d\r\n" % (2 * len(pairs)) if protocol == RESP2 else b"%%%d\r\n" % len(pairs)
            )
            return header, chain.from_iterable(pairs)
        case PairsReply(pairs=pairs):
            if protocol == RESP3:
                return b"*%d\r\n" % len(pairs), pairs
            return b"*%d\r\n" % (2 * len(pairs)), chain.from_iterable(pairs)
        case Push(members=members):
            return b"%b%d\r\n" % (b"*" if protocol == RESP2 else b">", len(members)), members
        case SetReply(members=members):
            return b"%b%d\r\n" % (b"*" if protocol == RESP2 else b"~", len(members)), members
        case _:
            assert_never(reply)
