"""The base class of the parsers: a buffer for a stream that arrives in chunks.

It joins chunks so that each byte is copied a bounded number of times, reads lines and fixed-length
strings, and records the first protocol error. Subclasses interpret what it reads.
"""

from typing import Final

from leto.ropes import LONG_BYTES, FixedSizeBuffer

LINE_BYTES_MAX = 64 * 1024  # PROTO_INLINE_MAX_SIZE in Redis

_CRLF_BYTES: Final = 2  # the terminator after a bulk string


class StreamParser:
    """A buffer for the unparsed bytes of one stream, with primitives for reading them."""

    def __init__(self, line_bytes_max: int) -> None:
        self.error: str | None = None  # the first protocol error; nothing is parsed after it
        self._line_bytes_max = line_bytes_max
        self._unjoined_chunks: list[
            bytes
        ] = []  # chunks that have not been joined to the buffer yet
        self._unjoined_bytes = 0
        self._buffer = b""
        self._offset = 0  # the position of the first unparsed byte in the buffer
        self._needed_bytes = 0  # parsing cannot continue until there are this many unread bytes
        # Collects a long bulk string, which precedes the bytes in the buffer.
        self._large_bulk: FixedSizeBuffer | None = None

    def feed(self, data: bytes) -> None:
        """Add received bytes to the stream, without parsing them or joining them to the buffer."""
        if self.error is not None:
            return
        if self._large_bulk is not None and self._large_bulk.missing_bytes:
            data = self._large_bulk.consume(data)
            if not data:
                return
        if self._unjoined_chunks or self._offset < len(self._buffer):
            self._unjoined_chunks.append(data)
            self._unjoined_bytes += len(data)
        else:
            self._buffer, self._offset = data, 0

    @property
    def _unread_bytes(self) -> int:
        """The number of bytes that were fed and have not been consumed yet."""
        large_bulk_bytes = self._large_bulk.received_bytes if self._large_bulk is not None else 0
        return large_bulk_bytes + len(self._buffer) - self._offset + self._unjoined_bytes

    @property
    def is_inside_bulk(self) -> bool:
        """True while the parser is waiting for the rest of a bulk string."""
        return self._unread_bytes < self._needed_bytes

    def _join_fed_chunks(self) -> bool:
        """Join the chunks that were fed to the unparsed rest of the buffer.

        Return False, and join nothing, if there are still too few bytes for parsing to continue.
        After a protocol error the buffer stays empty.
        """
        if self._needed_bytes and self._unread_bytes < self._needed_bytes:
            return False
        if self._unjoined_chunks:
            if self._offset < len(self._buffer):
                self._unjoined_chunks.insert(0, self._buffer[self._offset :])
            self._buffer = b"".join(self._unjoined_chunks)
            self._offset = self._unjoined_bytes = 0
            self._unjoined_chunks.clear()
        self._needed_bytes = 0
        return True

    def _read_line(self, too_long_reason: str) -> bytes | None:
        """Consume and return a line. Return None if it is incomplete or too long.

        As in Redis, a line ends at CR, and the next byte is skipped without being checked. A line
        that is too long is a protocol error, with `too_long_reason` as its message.
        """
        end = self._buffer.find(b"\r", self._offset)
        if self._is_line_too_big(end):
            self._fail(too_long_reason)
            return None
        if end < 0 or end + 2 > len(self._buffer):
            return None
        line = self._buffer[self._offset : end]
        self._offset = end + 2
        return line

    def _read_bytes(self, count: int) -> bytes | None:
        """Consume and return `count` bytes. Return None if they have not all arrived yet.

        As in Redis, the two terminator bytes after them are skipped without being checked. An
        incomplete long string gets a preallocated buffer, which `feed` fills.
        """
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
        """Return whether the current line, which ends at offset `end`, exceeds the length limit.

        A negative `end` means that the line is incomplete and extends to the end of the buffer.
        """
        return (end if end >= 0 else len(self._buffer)) - self._offset > self._line_bytes_max

    def _fail(self, reason: str) -> bool:
        """Record a protocol error and drop the buffer. Return False, for the caller to return."""
        self.error = f"Protocol error: {reason}"
        self._buffer, self._offset, self._large_bulk = b"", 0, None
        return False
