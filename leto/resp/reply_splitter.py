"""Replies as they came, for a node that passes them on to its clients.

Responsible for finding where each reply ends. What it says is `reply_parser`'s business.

Invariants:
1. The replies, joined, are the bytes that were fed, up to the end of the last whole one.
2. No input raises: the first violation sets `error`.
3. No byte is looked at again for each piece that arrives.
"""

from typing import Final

from leto.resp.integers import parse_integer
from leto.resp.replies import Reply
from leto.resp.reply_parser import ReplyLimits, ReplyParser
from leto.resp.stream import LINE_BYTES_MAX, StreamParser

_SCALARS: Final = b"+-:,_("
_NULL: Final = ord("_")
_NUMBER: Final = ord(":")
_STRING: Final = ord("$")
_ARRAY: Final = ord("*")
_BULKS: Final = b"$="
_VALUES_PER_MEMBER: Final = {
    ord("*"): 1,
    ord("~"): 1,
    ord(">"): 1,
    ord("%"): 2,
}  # for each that is announced


class ReplySplitter(StreamParser):
    """Cuts what one server sends into the bytes of each reply."""

    def __init__(self) -> None:
        super().__init__(LINE_BYTES_MAX)
        self._partial_reply: list[bytes] = []  # of an aggregate that the buffer has cut in two
        self._remaining_values = 1  # values, until that is whole

    def take(self) -> list[bytes]:
        """Return the next replies that are complete, in order."""
        replies: list[bytes] = []
        if not self._join_fed_chunks():
            return replies
        buffer, first = self._buffer, self._offset
        while self._offset < len(buffer):
            at = self._offset
            end = buffer.find(b"\r\n", at) + 2
            if end < 2:  # noqa: PLR2004 - there is none
                if self._is_line_too_big(-1):
                    self._fail("too big line")
                break
            if buffer[at] not in _SCALARS:
                end = self._read_length_header(buffer[at], buffer[at + 1 : end - 2], end)
                if self.error is not None:
                    break
                if end > len(buffer):
                    self._needed_bytes = end - at
                    break
            self._offset = end
            self._remaining_values -= 1
            if not self._remaining_values:
                replies.append(buffer[first:end])
                first, self._remaining_values = end, 1
        if self._partial_reply and replies:
            replies[0] = b"".join((*self._partial_reply, replies[0]))
            self._partial_reply.clear()
        if first < self._offset:
            self._partial_reply.append(buffer[first : self._offset])
        return replies

    def _read_length_header(self, mark: int, announced: bytes, end: int) -> int:
        """Where a bulk ends of which the line ends there; or count an aggregate's members."""
        count = parse_integer(announced)
        if count is None or (mark not in _BULKS and mark not in _VALUES_PER_MEMBER):
            self._fail(f"unexpected reply {chr(mark)!r}")
            return end
        if mark in _BULKS:
            return end + count + 2 if count >= 0 else end
        self._remaining_values += max(count, 0) * _VALUES_PER_MEMBER[mark]
        return end


_NO_LIMITS: Final = ReplyLimits(
    line_bytes_max=1 << 40, members_max=1 << 40, bulk_bytes_max=1 << 40, reply_bytes_max=1 << 40
)


def _decode_fast_path(data: bytes, at: int, into: list[Reply]) -> int:
    """Read a number, a string, a null or an array of these; return where it ends, or -1 for other replies."""
    mark, end = data[at], data.find(b"\r\n", at)
    after = end + 2
    if mark == _NULL:
        into.append(None)
        return after
    if mark not in (_NUMBER, _STRING, _ARRAY):
        return -1
    number = int(data[at + 1 : end])
    if mark == _NUMBER:
        into.append(number)
        return after
    if number < 0:
        return -1
    if mark == _STRING:
        into.append(data[after : after + number])
        return after + number + 2
    members: list[Reply] = []
    for _ in range(number):
        after = _decode_fast_path(data, after, members)
        if after < 0:
            return -1
    into.append(tuple(members))
    return after


def decode_reply(data: bytes) -> Reply:
    """What one whole reply says, that a node has written itself."""
    if data[:1] == b":":  # most scripts answer with a number
        return int(data[1:])
    read: list[Reply] = []
    if _decode_fast_path(data, 0, read) >= 0:
        return read[0]
    parser = ReplyParser(_NO_LIMITS, keeps_digits=True)
    parser.feed(data)
    (reply,) = parser.take(1)
    return reply
