"""An incremental parser for RESP2 and RESP3 replies, for when Leto is the client.

It turns a byte stream into the values of `leto.resp.replies`, for example for a joining node or a
simulated client. It supports only the types that Leto sends; any other type is a protocol error.

Invariants:
    1. The replies depend only on the bytes, not on how the stream was split into chunks.
    2. No input raises an exception. The first protocol error sets `error`.
    3. `ReplyLimits` bounds the memory use. Aggregates are parsed without recursion.
"""

import math
from typing import Final

import attrs

from leto.resp.doubles import DECIMAL, parse_double
from leto.resp.integers import parse_integer
from leto.resp.replies import (
    NULL_ARRAY,
    OK,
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
    """Limits on the size of the replies that are accepted from one server."""

    line_bytes_max: int = LINE_BYTES_MAX
    bulk_bytes_max: int = 512 * 1024 * 1024
    members_max: int = 16 * 1024 * 1024  # the total over all aggregates in one reply
    nesting_max: int = 128  # a script may return tables nested 100 deep
    reply_bytes_max: int = 1024 * 1024 * 1024  # the total over all bulk strings in one reply


DEFAULT_LIMITS: Final = ReplyLimits()


@attrs.define
class _PartialAggregate:
    """An aggregate whose members are still arriving."""

    type_marker: bytes
    remaining_members: int
    members: list[Reply] = attrs.field(factory=list[Reply])

    def to_reply(self) -> Reply:
        """Build the map, push, set or array from the collected members."""
        if self.type_marker == b"%":
            return MapReply(tuple(zip(self.members[::2], self.members[1::2], strict=True)))
        members = tuple(self.members)
        if self.type_marker == b">":
            return Push(members)
        return SetReply(members) if self.type_marker == b"~" else members


class ReplyParser(StreamParser):
    """An incremental parser for the replies from one server.

    Call `feed` with the received bytes. Then call `take` until it returns fewer replies than its
    limit, and check `error`.

    Args:
        limits: The size limits for replies.
        keeps_digits: Whether each `Double` keeps its original text, so that it is encoded again
            exactly as it was received. Numbers beyond the range of a double are then accepted too.
        keeps_null_arrays: Whether RESP2's null array becomes `NULL_ARRAY` instead of None.
    """

    def __init__(
        self,
        limits: ReplyLimits = DEFAULT_LIMITS,
        *,
        keeps_digits: bool = False,
        keeps_null_arrays: bool = False,
    ) -> None:
        """Create a parser. With `keeps_digits`, each parsed double also keeps its original text."""
        super().__init__(limits.line_bytes_max)
        self._limits = limits
        self._keeps_digits = keeps_digits
        self._null_array = NULL_ARRAY if keeps_null_arrays else None
        self._replies: list[Reply] = []
        # The state of the reply that is only partly parsed.
        self._open_aggregates: list[_PartialAggregate] = []  # outermost first
        # The type marker and length from a bulk string's header, until its data arrives.
        self._pending_bulk: tuple[bytes, int] | None = None
        self._member_count = 0
        self._reply_bytes = 0

    @property
    def buffered_bytes(self) -> int:
        """The number of received bytes that have not been returned in a reply yet."""
        return self._unread_bytes + self._reply_bytes

    def take(self, limit: int) -> list[Reply]:
        """Parse and return up to `limit` complete replies, in order."""
        if self._join_fed_chunks():
            while len(self._replies) < limit and self._offset < len(self._buffer):
                if not self._parse_value():
                    break
        replies, self._replies = self._replies, []
        return replies

    def _parse_value(self) -> bool:
        """Parse one value or header. Return False on an error, or if more bytes are needed."""
        if self._pending_bulk is not None:
            return self._parse_bulk(*self._pending_bulk)
        line = self._read_line("too big line")
        if line is None:
            return False
        type_marker, text = line[:1], line[1:]
        if type_marker in _BULKS:
            return self._parse_bulk_header(type_marker, text)
        if type_marker in _AGGREGATES:
            return self._parse_aggregate_header(type_marker, text)
        return self._parse_scalar(type_marker, text)

    def _parse_scalar(self, type_marker: bytes, text: bytes) -> bool:
        """Parse a value that consists of a single line. Return False if it is invalid."""
        match type_marker:
            case b"+" if text == b"OK":
                return self._add_value(OK)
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
                return self._fail(f"unexpected reply type {type_marker!r}")

    def _parse_double(self, text: bytes) -> Double | None:
        """Parse the text of a RESP3 double. Return None if it is invalid.

        With `_keeps_digits`, the result keeps the text for exact re-encoding, and a decimal number
        beyond the range of a double is accepted too.
        """
        number = math.nan if text.endswith(b"nan") else parse_double(text)
        if not self._keeps_digits:
            return None if number is None else Double(number)
        if number is None and DECIMAL.fullmatch(text):
            number = float(text)
        return None if number is None else Double(number, text)

    def _parse_bulk_header(self, type_marker: bytes, text: bytes) -> bool:
        """Parse the length of a bulk or verbatim string. Return False if it is invalid."""
        length = parse_integer(text)
        if length == -1 and type_marker == b"$":
            return self._add_value(None)
        length_min = _FORMAT_BYTES if type_marker == b"=" else 0
        if length is None or not length_min <= length <= self._limits.bulk_bytes_max:
            return self._fail("invalid bulk length")
        if self._reply_bytes + length > self._limits.reply_bytes_max:
            return self._fail("too big reply")
        self._pending_bulk = type_marker, length
        return True

    def _parse_bulk(self, type_marker: bytes, length: int) -> bool:
        """Parse the data of a bulk or verbatim string. Return False if more bytes are needed."""
        data = self._read_bytes(length)
        if data is None:
            return False
        self._pending_bulk = None
        self._reply_bytes += length
        is_verbatim = type_marker == b"="
        return self._add_value(Verbatim(data[_FORMAT_BYTES:], data[:3]) if is_verbatim else data)

    def _parse_aggregate_header(self, type_marker: bytes, text: bytes) -> bool:
        """Parse an aggregate's length and open the aggregate. Return False if it is invalid."""
        count = parse_integer(text)
        if count == -1 and type_marker == b"*":
            return self._add_value(self._null_array)
        if count is None or count < 0:
            return self._fail("invalid aggregate length")
        member_count = count * 2 if type_marker == b"%" else count
        self._member_count += member_count
        if self._member_count > self._limits.members_max:
            return self._fail("too many members")
        if len(self._open_aggregates) == self._limits.nesting_max:
            return self._fail("too deep nesting")
        aggregate = _PartialAggregate(type_marker, member_count)
        if not member_count:
            return self._add_value(aggregate.to_reply())
        self._open_aggregates.append(aggregate)
        return True

    def _add_value(self, value: Reply) -> bool:
        """Add a value to the innermost open aggregate, and close the aggregates that it completes.

        A complete top-level value becomes the next reply. Always return True, so that the parsing
        methods can return the result.
        """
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
        """Drop the partly parsed reply, record a protocol error, and return False."""
        self._open_aggregates.clear()
        self._pending_bulk, self._reply_bytes = None, 0
        return super()._fail(reason)
