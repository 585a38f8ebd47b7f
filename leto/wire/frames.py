"""Framing of the byte stream between two nodes.

A frame has a header (magic, type, body size and CRC-32) and a body. `leto.wire.messages` defines
the types. A body may contain one *long string*, a client's value of a megabyte or more. That string
is received into its own buffer and checksummed as it arrives, so that it is not copied again.

Invariants:
    1. A frame is returned only if it is complete and its checksum matches.
    2. After the first error no more frames are returned. The connection must be closed, because the
       start of the next frame is unknown.
    3. At most one frame and one chunk of input are buffered. Memory for a large frame is allocated
       only after part of it has arrived.
"""

from collections.abc import Mapping
from struct import Struct
from typing import Final
from zlib import crc32

import attrs

from leto.checksums import Checksummed, Part, crc32_of_parts, join_parts, raw_parts
from leto.ropes import LONG_BYTES, Body, FixedSizeBuffer, Rope

FRAME_BYTES_MAX: Final = 64 << 20
"""The maximum size of a frame's body. A larger frame is rejected as soon as its header arrives."""

FRAME_MAGIC: Final = b"LR"  # the first bytes of every frame
_MAGIC: Final = int.from_bytes(FRAME_MAGIC)
# Magic, type, body size: the checksum also covers these.
_CHECKSUMMED_HEADER: Final = Struct(">HHI")
_HEADER: Final = Struct(">HHII")  # the same fields, followed by the checksum
_CHECKSUMMED_HEADER_BYTES: Final = _CHECKSUMMED_HEADER.size
_HEADER_BYTES: Final = _HEADER.size


@attrs.define
class Frame:
    """A received frame. Treat it as immutable.

    Attributes:
        type: The frame type, which identifies the message class.
        body: The body, without the long string if there is one.
        long: A long string that was received separately, or None.
        long_at: The offset in `body` at which the long string belongs.
    """

    type: int
    body: bytes
    long: Checksummed | None = None
    long_at: int = 0


def encode_frame(frame_type: int, parts: list[Part]) -> Body:
    """Encode a frame whose body is the concatenated `parts`. A large frame is a `Rope`."""
    size_bytes = sum(map(len, parts))
    header_checksum = crc32(_CHECKSUMMED_HEADER.pack(_MAGIC, frame_type, size_bytes))
    if size_bytes > LONG_BYTES:
        header = _HEADER.pack(
            _MAGIC, frame_type, size_bytes, crc32_of_parts(parts, header_checksum)
        )
        return Rope([header, *raw_parts(parts)])
    body = join_parts(parts)
    return _HEADER.pack(_MAGIC, frame_type, size_bytes, crc32(body, header_checksum)) + body


@attrs.define(kw_only=True, eq=False)
class _LongFrame:
    """A partly received frame whose body consists of a head, a long string and a tail.

    The string is copied and checksummed as it arrives. `_checksum` is the CRC-32 of the frame's
    header, and `_wanted_checksum` is the expected CRC-32 of the whole frame.
    """

    type: int
    _head: bytes
    _long: FixedSizeBuffer
    _tail_bytes: int
    _checksum: int
    _wanted_checksum: int
    _tail: bytes = b""
    _long_checksum: int = 0  # the CRC-32 of the long string so far

    @property
    def is_complete(self) -> bool:
        """True if the whole frame has arrived."""
        return not self._long.missing_bytes and len(self._tail) == self._tail_bytes

    @property
    def frame(self) -> Frame | None:
        """The complete frame, or None if its checksum does not match."""
        long = Checksummed(self._long.getvalue(), self._long_checksum)
        if crc32_of_parts((self._head, long, self._tail), self._checksum) != self._wanted_checksum:
            return None
        return Frame(self.type, self._head + self._tail, long, len(self._head))

    def consume(self, data: bytes) -> bytes:
        """Consume the bytes that belong to this frame; return the bytes that follow the frame."""
        rest = self._long.consume(data)
        chunk = data[: len(data) - len(rest)] if rest else data
        self._long_checksum = crc32(chunk, self._long_checksum)
        missing_bytes = self._tail_bytes - len(self._tail)
        self._tail += rest[:missing_bytes]
        return rest[missing_bytes:]


class FrameReader:
    """An incremental parser for the frames of one connection.

    Args:
        body_bytes_max: The maximum size of a frame's body.
        long_at: For each frame type that can contain a long string, the string's offset in the
            body. The four bytes before that offset must be its size. Such a string is returned in
            `Frame.long`, which avoids a copy.

    Attributes:
        error: A description of the first protocol error, or None. If it is set, close the
            connection.
    """

    __slots__ = (
        "_body_bytes_max",
        "_buffer",
        "_long_at",
        "_long_frame",
        "_wanted_bytes",
        "error",
    )

    def __init__(
        self,
        body_bytes_max: int = FRAME_BYTES_MAX,
        long_at: Mapping[int, int] | None = None,
    ) -> None:
        """Start with an empty buffer."""
        self._body_bytes_max = body_bytes_max
        self._long_at: Mapping[int, int] = {} if long_at is None else long_at
        # An incomplete frame with a very large value, which has a buffer of its own.
        self._long_frame: _LongFrame | None = None
        self._buffer = bytearray()
        self._wanted_bytes = _HEADER_BYTES  # the input needed before more can be parsed
        self.error: str | None = None

    def feed(self, data: bytes) -> list[Frame]:
        """Consume bytes from the connection. O(bytes).

        Args:
            data: The next bytes of the stream, which may be split anywhere.

        Returns:
            The frames that are now complete, in order. Check `error` afterwards.
        """
        frames: list[Frame] = []
        if self.error is not None:
            return frames
        if self._long_frame is not None:
            data = self._long_frame.consume(data)
            if not self._long_frame.is_complete:
                return frames
            frame = self._long_frame.frame
            if frame is None:
                self.error = _checksum_error(self._long_frame.type)
                return frames
            self._long_frame = None
            frames.append(frame)
        if not self._buffer:  # fast path: parse complete frames without buffering them
            consumed = self._extract_frames(data, frames)
            if consumed < len(data):
                self._buffer += data[consumed:]
            return frames
        self._buffer += data
        if len(self._buffer) >= self._wanted_bytes:
            with memoryview(self._buffer) as view:
                consumed = self._extract_frames(view, frames)
            del self._buffer[:consumed]
        return frames

    def _extract_frames(self, data: bytes | memoryview, frames: list[Frame]) -> int:
        """Append the complete frames in `data` to `frames`; return the bytes consumed.

        Stop at an incomplete frame, or at a bad one, which sets `error`.
        """
        offset = 0
        size = len(data)
        while size - offset >= _HEADER_BYTES:
            magic, frame_type, body_bytes, checksum = _HEADER.unpack_from(data, offset)
            if magic != _MAGIC or body_bytes > self._body_bytes_max:
                self.error = self._header_error(magic, body_bytes)
                return offset
            start = offset + _HEADER_BYTES
            end = start + body_bytes
            if end > size:
                self._wanted_bytes = end - offset
                if body_bytes > LONG_BYTES and self._start_long_frame(data, offset, body_bytes):
                    return size
                return offset
            body = bytes(data[start:end])
            if crc32(body, crc32(data[offset : offset + _CHECKSUMMED_HEADER_BYTES])) != checksum:
                self.error = _checksum_error(frame_type)
                return offset
            frames.append(Frame(frame_type, body))
            offset = end
        self._wanted_bytes = _HEADER_BYTES
        return offset

    def _start_long_frame(self, data: bytes | memoryview, offset: int, body_bytes: int) -> bool:
        """Start to receive the incomplete frame at `offset` into its own buffer, if it qualifies.

        A frame qualifies if it contains one very large client value. Its body then has a head,
        whose last four bytes are the value's size, the value, and a tail. `_long_at` has the head's
        size for each frame type. Return whether the frame qualified, in which case the rest of
        `data` has been consumed.
        """
        _, frame_type, _, checksum = _HEADER.unpack_from(data, offset)
        start = offset + _HEADER_BYTES
        head_bytes = self._long_at.get(frame_type, 0)
        if len(data) < start + head_bytes:
            self._wanted_bytes = _HEADER_BYTES + head_bytes
            return False
        head = bytes(data[start : start + head_bytes])
        long_bytes = int.from_bytes(head[-4:])
        tail_bytes = body_bytes - head_bytes - long_bytes
        if long_bytes <= LONG_BYTES or tail_bytes < 0:
            return False
        self._long_frame = _LongFrame(
            type=frame_type,
            head=head,
            long=FixedSizeBuffer(long_bytes),
            tail_bytes=tail_bytes,
            checksum=crc32(data[offset : offset + _CHECKSUMMED_HEADER_BYTES]),
            wanted_checksum=checksum,
        )
        self._long_frame.consume(bytes(data[start + head_bytes :]))
        self._wanted_bytes = _HEADER_BYTES  # for the next frame
        return True

    def _header_error(self, magic: int, body_bytes: int) -> str:
        """Return the error message for a header with a wrong magic or an oversized body."""
        if magic != _MAGIC:
            return f"this is not a Leto frame: it begins with {magic:#06x}"
        return f"a frame of {body_bytes} bytes exceeds the limit of {self._body_bytes_max}"


def _checksum_error(frame_type: int) -> str:
    return f"the checksum of a frame of type {frame_type} does not match"
