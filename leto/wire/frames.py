"""Frames: how a stream of bytes between two nodes is cut into pieces that can be trusted.

Responsible for the header (mark, type, length, checksum) and for finding frames in
bytes that arrive cut anywhere. It does not know what the types mean: that is
`leto.wire.messages`.

Invariants:
    1. A frame is delivered whole and with a matching checksum, or not at all.
    2. After the first bad byte nothing is delivered any more: `error` says why, and
       the link must be closed, since it is unknown where the next frame begins.
    3. No more than one frame and one piece of input are ever held; a header that
       announces a large frame gets no memory for it before a part of that has come.
"""

from collections.abc import Mapping
from struct import Struct
from typing import Final
from zlib import crc32

import attrs

from leto.checksums import Checksummed, Part, crc32_of_parts, join_parts, raw_parts
from leto.ropes import LONG_BYTES, Body, FixedSizeBuffer, Rope

FRAME_BYTES_MAX: Final = 64 << 20
"""The largest body that is accepted. Larger ones are refused at the header."""

FRAME_MAGIC: Final = b"LR"  # how everything begins that one node says to another
_MAGIC: Final = int.from_bytes(FRAME_MAGIC)
_CHECKSUMMED_HEADER: Final = Struct(
    ">HHI"
)  # magic, type, length of the body: the checksum covers these too
_HEADER: Final = Struct(">HHII")  # and the checksum
_NO_TYPES: Final[Mapping[int, int]] = {}
_CHECKSUMMED_HEADER_BYTES: Final = _CHECKSUMMED_HEADER.size
_HEADER_BYTES: Final = _HEADER.size


@attrs.define
class Frame:
    """A piece of the stream: what sort it is, and its content. Never mutated.

    A long string may be kept apart from the body, in which its place is `long_at`.
    """

    type: int
    body: bytes
    long: Checksummed | None = None
    long_at: int = 0


def encode_frame(frame_type: int, parts: list[Part]) -> Body:
    """The bytes of a frame whose body is the parts, joined; in parts if it is long."""
    size_bytes = sum(map(len, parts))
    covered = crc32(_CHECKSUMMED_HEADER.pack(_MAGIC, frame_type, size_bytes))
    if size_bytes > LONG_BYTES:
        header = _HEADER.pack(_MAGIC, frame_type, size_bytes, crc32_of_parts(parts, covered))
        return Rope([header, *raw_parts(parts)])
    body = join_parts(parts)
    return _HEADER.pack(_MAGIC, frame_type, size_bytes, crc32(body, covered)) + body


@attrs.define(kw_only=True, eq=False)
class _LongFrame:
    """A frame that has not all come: the long string in it is copied and summed up as it comes.

    Its body is a head, the string and a tail. `checksum` covers the header, and `wanted_checksum` all.
    """

    type: int
    _head: bytes
    _long: FixedSizeBuffer
    _tail_bytes: int
    _checksum: int
    _wanted_checksum: int
    _tail: bytes = b""
    _long_checksum: int = 0  # of the part that has come

    @property
    def is_complete(self) -> bool:
        """Whether all of it has come."""
        return not self._long.missing_bytes and len(self._tail) == self._tail_bytes

    @property
    def frame(self) -> Frame | None:
        """What has come; None if it was damaged on its way."""
        long = Checksummed(self._long.getvalue(), self._long_checksum)
        if crc32_of_parts((self._head, long, self._tail), self._checksum) != self._wanted_checksum:
            return None
        return Frame(self.type, self._head + self._tail, long, len(self._head))

    def consume(self, data: bytes) -> bytes:
        """Consume the bytes that belong to this frame; return the bytes that follow the frame."""
        rest = self._long.consume(data)
        piece = data[: len(data) - len(rest)] if rest else data
        self._long_checksum = crc32(piece, self._long_checksum)
        missing_bytes = self._tail_bytes - len(self._tail)
        self._tail += rest[:missing_bytes]
        return rest[missing_bytes:]


class FrameReader:
    """Finds the frames in the bytes of one connection.

    Args:
        body_bytes_max: of a frame.
        long_at: where in the body of a frame of some type a long string can stand, behind four bytes
            that say how long it is. It is not copied again when the body is read.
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
        long_at: Mapping[int, int] = _NO_TYPES,
    ) -> None:
        self._body_bytes_max = body_bytes_max
        self._long_at = long_at
        self._long_frame: _LongFrame | None = None
        self._buffer = bytearray()
        self._wanted_bytes = _HEADER_BYTES  # with fewer there is nothing to look at
        self.error: str | None = None  # written here only, once

    def feed(self, data: bytes) -> list[Frame]:
        """The frames that these bytes complete, in order. O(bytes)."""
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
        if not self._buffer:  # frames that come whole are not copied before they are cut out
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
        """Take in what has come of a frame with a long string, if it is one."""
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
        self._wanted_bytes = _HEADER_BYTES  # of the next frame
        return True

    def _header_error(self, magic: int, body_bytes: int) -> str:
        if magic != _MAGIC:
            return f"this is not a frame of Leto's: it begins with {magic:#06x}"
        return f"a frame of {body_bytes} bytes exceeds the limit of {self._body_bytes_max}"


def _checksum_error(frame_type: int) -> str:
    return f"the checksum of a frame of type {frame_type} does not match"
