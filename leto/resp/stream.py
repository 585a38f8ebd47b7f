"""What both parsers share: a buffer over a stream that arrives in pieces.

Responsible for joining pieces without copying any byte more often than a
constant, for cutting lines, and for the state "the peer left the protocol".
What lines and byte counts mean is up to the parser on top.
"""

from typing import Final

from leto.ropes import LONG_BYTES, FixedSizeBuffer

LINE_BYTES_MAX = 64 * 1024  # PROTO_INLINE_MAX_SIZE in Redis

_CRLF_BYTES: Final = 2  # behind a string


class StreamParser:
    """Holds the unread bytes of one stream."""

    def __init__(self, line_bytes_max: int) -> None:
        self.error: str | None = None  # the first violation; after it nothing is read
        self._line_bytes_max = line_bytes_max
        self._fed: list[bytes] = []  # not yet joined to the buffer
        self._fed_bytes = 0
        self._buffer = b""
        self._offset = 0  # everything before it in the buffer is consumed
        self._needed_bytes = 0  # from `_offset`: with fewer, nothing more can be read
        self._large_bulk: FixedSizeBuffer | None = (
            None  # a string that stands before the rest of the buffer
        )

    def feed(self, data: bytes) -> None:
        """Receive the next bytes of the stream; cheap, whatever their number."""
        if self.error is not None:
            return
        if self._large_bulk is not None and self._large_bulk.missing_bytes:
            data = self._large_bulk.consume(data)
            if not data:
                return
        if self._fed or self._offset < len(self._buffer):
            self._fed.append(data)
            self._fed_bytes += len(data)
        else:
            self._buffer, self._offset = data, 0

    @property
    def _unread_bytes(self) -> int:
        long_bytes = self._large_bulk.received_bytes if self._large_bulk is not None else 0
        return long_bytes + len(self._buffer) - self._offset + self._fed_bytes

    @property
    def is_inside_bulk(self) -> bool:
        """Whether a long string has begun to come, and has not ended."""
        return self._unread_bytes < self._needed_bytes

    def _join_fed_chunks(self) -> bool:
        """Make one buffer of what was fed; False while it cannot complete anything.

        Behind a violation the buffer is empty, and stays so.
        """
        if self._needed_bytes and self._unread_bytes < self._needed_bytes:
            return False
        if self._fed:
            if self._offset < len(self._buffer):
                self._fed.insert(0, self._buffer[self._offset :])
            self._buffer = b"".join(self._fed)
            self._offset = self._fed_bytes = 0
            self._fed.clear()
        self._needed_bytes = 0
        return True

    def _read_line(self, too_big: str) -> bytes | None:
        """Consume a line up to its CR and the byte after it, as Redis does."""
        end = self._buffer.find(b"\r", self._offset)
        if self._is_line_too_big(end):
            self._fail(too_big)
            return None
        if end < 0 or end + 2 > len(self._buffer):
            return None
        line = self._buffer[self._offset : end]
        self._offset = end + 2
        return line

    def _read_bytes(self, count: int) -> bytes | None:
        """Consume `count` bytes and the two that close them, as Redis does, whatever those are."""
        if self._large_bulk is not None:
            data, self._large_bulk = self._large_bulk.getvalue(), None
            self._offset += _CRLF_BYTES
            return data
        end = self._offset + count
        if end + _CRLF_BYTES > len(self._buffer):
            self._needed_bytes = count + _CRLF_BYTES
            if count > LONG_BYTES:
                self._large_bulk = FixedSizeBuffer(count)
                self._buffer, self._offset = (
                    self._large_bulk.consume(self._buffer[self._offset :]),
                    0,
                )
            return None
        data = self._buffer[self._offset : end]
        self._offset = end + _CRLF_BYTES
        return data

    def _is_line_too_big(self, end: int) -> bool:
        """Judge a line that ends at `end`, or has not ended yet if that is negative."""
        return (end if end >= 0 else len(self._buffer)) - self._offset > self._line_bytes_max

    def _fail(self, reason: str) -> bool:
        """Record a violation and let go of the stream; False, for the callers to return."""
        self.error = f"Protocol error: {reason}"
        self._buffer, self._offset, self._large_bulk = b"", 0, None
        return False
