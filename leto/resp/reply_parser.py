"""Reading replies: what a node hears when it is the client.

Responsible for cutting a stream of bytes back into the values of `replies`, in
RESP2 and RESP3, for a joining node and for simulated clients. It reads what
Leto sends; a type that Leto never sends is a violation like any other.

Invariants:
1. The replies depend on the bytes alone, not on how the stream was cut.
2. No input raises: the first violation sets `error`.
3. Memory is bounded by `ReplyLimits`; aggregates are read without recursion.
"""

import math
from typing import Final

import attrs

from leto.resp.doubles import DECIMAL, parse_double
from leto.resp.integers import parse_integer
from leto.resp.replies import (
    BigNumber,
    Double,
    ErrorReply,
    MapReply,
    Push,
    Reply,
    SetReply,
    Simple,
    Verbatim,
)
from leto.resp.stream import LINE_BYTES_MAX, StreamParser

_AGGREGATES: Final = (b"*", b"~", b"%", b">")
_BULKS: Final = (b"$", b"=")
_FORMAT_BYTES: Final = len(b"txt:")


@attrs.frozen(kw_only=True)
class ReplyLimits:
    """How much one server may make us hold."""

    line_bytes_max: int = LINE_BYTES_MAX
    bulk_bytes_max: int = 512 * 1024 * 1024
    members_max: int = 16 * 1024 * 1024  # of one reply, all its aggregates together
    nesting_max: int = 128  # scripts may answer a hundred tables inside each other
    reply_bytes_max: int = 1024 * 1024 * 1024  # all bulks of one reply


DEFAULT_LIMITS: Final = ReplyLimits()


@attrs.define
class _PartialAggregate:
    """An aggregate whose members are still arriving."""

    type_marker: bytes
    remaining_members: int
    members: list[Reply] = attrs.field(factory=list[Reply])

    def to_reply(self) -> Reply:
        if self.type_marker == b"%":
            return MapReply(tuple(zip(self.members[::2], self.members[1::2], strict=True)))
        members = tuple(self.members)
        if self.type_marker == b">":
            return Push(members)
        return SetReply(members) if self.type_marker == b"~" else members


class ReplyParser(StreamParser):
    """Cuts what one server sends into replies.

    Feed it bytes, then take replies until fewer come than were asked for, then
    look at `error`.

    Args:
        limits: how much the server may send.
        keeps_digits: whether each `Double` keeps its text, so that it is encoded again exactly as
            it came. Then numbers beyond the range of a double are accepted, too.
    """

    def __init__(self, limits: ReplyLimits = DEFAULT_LIMITS, *, keeps_digits: bool = False) -> None:
        super().__init__(limits.line_bytes_max)
        self._limits = limits
        self._keeps_digits = keeps_digits
        self._replies: list[Reply] = []
        # The reply that the buffer has cut in two: what is known of it.
        self._open_aggregates: list[_PartialAggregate] = []  # outermost first
        self._pending_bulk: tuple[bytes, int] | None = None  # mark and length of the bulk to come
        self._member_count = 0
        self._reply_bytes = 0

    @property
    def buffered_bytes(self) -> int:
        """Bytes held that no reply has carried away yet."""
        return self._unread_bytes + self._reply_bytes

    def take(self, limit: int) -> list[Reply]:
        """Return the next replies that are complete, in order, at most `limit`."""
        if self._join_fed_chunks():
            while len(self._replies) < limit and self._offset < len(self._buffer):
                if not self._parse_value():
                    break
        replies, self._replies = self._replies, []
        return replies

    def _parse_value(self) -> bool:
        """Consume one value or the opening of an aggregate; False if it has to wait."""
        if self._pending_bulk is not None:
            return self._parse_bulk(*self._pending_bulk)
        line = self._read_line("too big line")
        if line is None:
            return False
        mark, text = line[:1], line[1:]
        if mark in _BULKS:
            return self._parse_bulk_header(mark, text)
        if mark in _AGGREGATES:
            return self._parse_aggregate_header(mark, text)
        return self._parse_scalar(mark, text)

    def _parse_scalar(self, mark: bytes, text: bytes) -> bool:
        match mark:
            case b"+":
                return self._add_value(Simple(text.decode("utf-8", "surrogateescape")))
            case b"-":
                return self._add_value(ErrorReply(text.decode("utf-8", "surrogateescape")))
            case b":":
                number = parse_integer(text)
                return self._fail("invalid integer") if number is None else self._add_value(number)
            case b",":
                double = self._parse_double(text)
                return self._fail("invalid double") if double is None else self._add_value(double)
            case b"(":
                return self._add_value(BigNumber(text.decode("utf-8", "surrogateescape")))
            case b"_" if not text:
                return self._add_value(None)
            case _:
                return self._fail(f"unexpected reply type {mark!r}")

    def _parse_double(self, text: bytes) -> Double | None:
        number = math.nan if text.endswith(b"nan") else parse_double(text)
        if not self._keeps_digits:
            return None if number is None else Double(number)
        if number is None and DECIMAL.fullmatch(text):
            number = float(text)
        return None if number is None else Double(number, text)

    def _parse_bulk_header(self, mark: bytes, text: bytes) -> bool:
        length = parse_integer(text)
        if length == -1 and mark == b"$":
            return self._add_value(None)
        smallest = _FORMAT_BYTES if mark == b"=" else 0
        if length is None or not smallest <= length <= self._limits.bulk_bytes_max:
            return self._fail("invalid bulk length")
        if self._reply_bytes + length > self._limits.reply_bytes_max:
            return self._fail("too big reply")
        self._pending_bulk = mark, length
        return True

    def _parse_bulk(self, mark: bytes, length: int) -> bool:
        data = self._read_bytes(length)
        if data is None:
            return False
        self._pending_bulk = None
        self._reply_bytes += length
        is_text = mark == b"="
        return self._add_value(Verbatim(data[_FORMAT_BYTES:], data[:3]) if is_text else data)

    def _parse_aggregate_header(self, mark: bytes, text: bytes) -> bool:
        count = parse_integer(text)
        if count == -1 and mark == b"*":
            return self._add_value(None)
        if count is None or count < 0:
            return self._fail("invalid aggregate length")
        members = count * 2 if mark == b"%" else count
        self._member_count += members
        if self._member_count > self._limits.members_max:
            return self._fail("too many members")
        if len(self._open_aggregates) == self._limits.nesting_max:
            return self._fail("too deep nesting")
        aggregate = _PartialAggregate(mark, members)
        if not members:
            return self._add_value(aggregate.to_reply())
        self._open_aggregates.append(aggregate)
        return True

    def _add_value(self, value: Reply) -> bool:
        """Put a value where it belongs, and close every aggregate that it completes."""
        while self._open_aggregates:
            innermost = self._open_aggregates[-1]
            innermost.members.append(value)
            innermost.remaining_members -= 1
            if innermost.remaining_members:
                return True
            self._open_aggregates.pop()
            value = innermost.to_reply()
        self._replies.append(value)
        self._member_count = self._reply_bytes = 0
        return True

    def _fail(self, reason: str) -> bool:
        self._open_aggregates.clear()
        self._pending_bulk, self._reply_bytes = None, 0
        return super()._fail(reason)
