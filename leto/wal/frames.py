"""The layout of WAL segment files: a sequence of checksummed frames.

A frame is a header followed by one record. The header has the record's size and checksum, the
frame's sequence number (which increases across all segments), and a *sync mark*: the position up to
which the log was known to be durable when the frame was written. The header has its own checksum,
seeded with the segment number. Therefore:

    1. A frame from another segment, such as one left in a recycled file, is never valid here.
    2. A valid header can be trusted even if its record is torn: its size locates the next frame,
       and its sync mark is accurate.

After a bad frame, the reader returns no more frames, but keeps scanning for headers. A sync mark
beyond the bad frame proves that the frame was once durable, and only later frames can have such a
mark. The scan skips a damaged record by its size, and gets past a damaged header by searching for
the magic bytes. `leto.wal.recovery` uses the result to distinguish corruption from a torn tail.

`END_MARKER` follows the last frame, so that old data in a recycled file does not look like a torn
frame. The scan continues after it too, to detect a synced frame that was replaced with zeros.

A misdirected write can leave a copy of an earlier frame in the scanned area. A header whose
sequence number is not higher than an earlier one's is such a copy, and its size is ignored. A
header with a higher number can only cause frames with lower sync marks to be skipped.
"""

from collections.abc import Callable
from functools import lru_cache
from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

import attrs

from leto.checksums import crc32_of_parts, join_parts, raw_parts
from leto.ropes import LONG_BYTES, Body, Rope
from leto.wal.records import NOWHERE, Position, Record, decode_record, encode_record
from leto.wire.values import U32, U64, MalformedError

FRAME_MAGIC: Final = b"\x1eLeW"
# Magic, record size, sequence number, sync mark (segment, offset), record checksum.
_CHECKSUMMED_HEADER: Final = Struct(">4sIQQQI")
_HEADER: Final = Struct(_CHECKSUMMED_HEADER.format + "I")  # followed by the header's checksum
HEADER_BYTES: Final = _HEADER.size

END_MARKER: Final = bytes(len(FRAME_MAGIC))
"""The zeros written after the last frame, which the next frame overwrites."""

_PREFIX: Final = "wal-"
_SUFFIX: Final = ".log"
_NUMBER_DIGITS: Final = 16


@lru_cache(maxsize=1024)  # called often with the same few arguments
def segment_name(segment: int) -> str:
    """Return the file name of the segment with this number."""
    return f"{_PREFIX}{segment:0{_NUMBER_DIGITS}x}{_SUFFIX}"


SPARE_NAME: Final = "wal-spare"
"""The temporary name of a segment file that is being recycled. Recovery ignores its content."""


@lru_cache(maxsize=1024)
def segment_number(file_name: str) -> int | None:
    """Return the segment number in a file name, or None if it is not the name of a segment."""
    digits = file_name.removeprefix(_PREFIX).removesuffix(_SUFFIX)
    if len(digits) != _NUMBER_DIGITS or not set(digits) <= set("0123456789abcdef"):
        return None
    segment = int(digits, 16)
    return segment if file_name == segment_name(segment) else None


def encode_frame(
    segment: int, sequence: int, synced: Position, record: Record, suffix: bytes = b""
) -> Body:
    """Encode a record as a frame for `segment`, followed by `suffix`.

    `synced` is the position up to which the log is known to be durable. A large frame is returned
    as a `Rope`, to avoid copying it.
    """
    parts = encode_record(record)
    body_bytes = sum(map(len, parts))
    header_fields = segment, sequence, synced
    if body_bytes > LONG_BYTES:
        return Rope(
            [
                _encode_header(*header_fields, body_bytes, crc32_of_parts(parts)),
                *raw_parts(parts),
                suffix,
            ]
        )
    body = join_parts(parts)
    return b"".join((_encode_header(*header_fields, body_bytes, crc32(body)), body, suffix))


def _encode_header(
    segment: int, sequence: int, synced: Position, body_bytes: int, body_checksum: int
) -> bytes:
    """Encode a frame header, and append its checksum, which is seeded with the segment number."""
    fields = body_bytes, sequence, synced.segment, synced.offset, body_checksum
    header = _CHECKSUMMED_HEADER.pack(FRAME_MAGIC, *fields)
    return header + U32.pack(crc32(header, _checksum_seed(segment)))


@lru_cache(maxsize=64)
def _checksum_seed(segment: int) -> int:
    """Return the initial CRC-32 value for the header checksums in a segment."""
    return crc32(U64.pack(segment))


@attrs.define
class Frame:
    """A decoded frame, with its sync mark in `synced`. Treat it as immutable."""

    sequence: int
    offset: int  # the frame's position in its segment
    synced: Position
    record: Record


class _Header(NamedTuple):
    body_bytes: int
    sequence: int
    synced: Position
    body_checksum: int


class SegmentReader:
    """An incremental parser for the frames of one segment. The input may be split anywhere.

    Attributes:
        error: Why parsing stopped at `end`, or None if it has not stopped.
        furthest_synced: The highest sync mark of any valid header, including those after a bad
            frame.
    """

    def __init__(
        self, segment: int, decode: Callable[[bytes], Record] = decode_record, *, begin: int = 0
    ) -> None:
        """Prepare to parse the segment with the number `segment`, from the frame at offset `begin`.

        `decode` parses a record or raises `MalformedError`. After a bad frame, the reader only
        scans for later frame headers, to learn how far the log was once durable
        (`furthest_synced`).
        """
        self.segment = segment
        self._decode = decode
        self._segment_checksum = _checksum_seed(segment)
        self.error: str | None = None
        self.is_unknown_format = False  # the bad frame is intact, but from another version
        self.is_blank = False  # parsing stopped at an end marker, not at a bad frame
        self.is_not_a_log = False  # the file does not start with even a torn frame
        self.furthest_synced = NOWHERE
        self.last_sequence = 0
        self._buffer = bytearray()
        self._buffer_start_offset = begin  # the segment offset of the buffer's first byte
        self._good_end_offset = begin
        self._skip_bytes = 0  # the rest of a record that the scan skips, not yet fed
        self._seen_sequence = 0  # the highest sequence number that the scan has seen

    @property
    def end(self) -> Position:
        """The position after the last good frame."""
        return Position(self.segment, self._good_end_offset)

    def feed(self, data: bytes) -> list[Frame]:
        """Consume the next bytes of the segment, and return the frames they complete. O(bytes).

        After a bad frame, the bytes are only scanned for headers that say how far the log was
        durable.
        """
        self._buffer += data
        frames: list[Frame] = []
        consumed = 0
        while self.error is None:
            frame = self._next_frame(consumed)
            if frame is None:
                break
            frames.append(frame)
            consumed = self._good_end_offset - self._buffer_start_offset
        self._discard_bytes(consumed)
        if self.error is not None:
            self._scan_sync_marks()
        return frames

    def finish(self) -> None:
        """Signal the end of the file. Any non-zero bytes that remain are a torn frame."""
        if self.error is None and any(self._buffer):
            self._set_error(0, "the file ends inside a frame")
            self._scan_sync_marks()

    def resume(self) -> None:
        """Clear the error and expect input from `end` again, to follow a segment that has grown."""
        self.error, self.is_blank = None, False
        self._buffer.clear()
        self._buffer_start_offset, self._skip_bytes = self._good_end_offset, 0

    def _next_frame(self, offset: int) -> Frame | None:
        """Parse the frame at `offset` in the buffer; return None if it is incomplete or bad.

        A bad frame or an end marker also sets `error`.
        """
        if self._buffer.startswith(END_MARKER, offset):
            self.error, self.is_blank = "there are zeros in place of a frame", True
            return None
        if len(self._buffer) - offset < HEADER_BYTES:
            return None
        header = self._parse_header(offset)
        if header is None:
            self._set_error(offset, "the header of a frame is damaged")
            return None
        body_offset = offset + HEADER_BYTES
        end = body_offset + header.body_bytes
        if end > len(self._buffer):
            return None
        with memoryview(self._buffer) as view:
            body = bytes(view[body_offset:end])
        record = self._parse_record(header, body)
        if record is None:
            return None
        frame = Frame(header.sequence, self._good_end_offset, header.synced, record)
        self._good_end_offset += end - offset
        self.last_sequence = header.sequence
        self.furthest_synced = max(self.furthest_synced, header.synced)
        return frame

    def _set_error(self, offset: int, error: str) -> None:
        """Record a bad frame at `offset` in the buffer, and detect a file that is not a log.

        A log starts with the magic bytes or, after a torn write, with some of them followed by
        zeros.
        """
        self.error = error
        first_bytes = bytes(self._buffer[offset : offset + len(FRAME_MAGIC)])
        torn_prefixes = (
            FRAME_MAGIC[:count] + END_MARKER for count in range(1, len(FRAME_MAGIC) + 1)
        )
        self.is_not_a_log = self._good_end_offset == 0 and not any(
            prefix.startswith(first_bytes) for prefix in torn_prefixes
        )

    def _parse_header(self, offset: int) -> _Header | None:
        """Parse the header at `offset` in the buffer; return None if it is invalid."""
        buffer = self._buffer
        magic, body_bytes, sequence, synced_segment, synced_offset, body_checksum, checksum = (
            _HEADER.unpack_from(buffer, offset)
        )
        covered = buffer[offset : offset + _CHECKSUMMED_HEADER.size]
        if magic != FRAME_MAGIC or crc32(covered, self._segment_checksum) != checksum:
            return None
        return _Header(body_bytes, sequence, Position(synced_segment, synced_offset), body_checksum)

    def _parse_record(self, header: _Header, body: bytes) -> Record | None:
        """Check a frame's sequence number and checksum, and decode it; on failure, set `error`."""
        if self.last_sequence and header.sequence != self.last_sequence + 1:
            self.error = f"frame {header.sequence} follows frame {self.last_sequence}"
        elif crc32(body) != header.body_checksum:
            self.error = "the checksum of a frame does not match"
        else:
            try:
                return self._decode(body)
            except MalformedError as malformed:
                self.error = f"a frame cannot be read: {malformed}"
                self.is_unknown_format = True
        return None

    def _scan_sync_marks(self) -> None:
        """Scan the bytes after a bad frame for valid headers, and update `furthest_synced`.

        Each header says how far the log was durable when it was written. That tells recovery
        whether the bad frame is corruption or a torn tail. Only the bytes that may start an
        incomplete header stay in the buffer.
        """
        offset = min(self._skip_bytes, len(self._buffer))
        self._seen_sequence = max(self._seen_sequence, self.last_sequence)
        self._skip_bytes -= offset
        while (magic_offset := self._buffer.find(FRAME_MAGIC, offset)) >= 0:
            if len(self._buffer) - magic_offset < HEADER_BYTES:
                self._discard_bytes(magic_offset)
                return
            header = self._parse_header(magic_offset)
            if header is None:
                offset = magic_offset + 1
                continue
            if header.sequence <= self._seen_sequence:
                offset = magic_offset + 1  # a stale copy: its size could skip a real header
                continue
            self._seen_sequence = header.sequence
            self.furthest_synced = max(self.furthest_synced, header.synced)
            offset = magic_offset + HEADER_BYTES + header.body_bytes
        self._skip_bytes += max(0, offset - len(self._buffer))
        # Keep the last bytes, which may be the start of the magic.
        self._discard_bytes(
            min(len(self._buffer), max(offset, len(self._buffer) - len(FRAME_MAGIC) + 1))
        )

    def _discard_bytes(self, count: int) -> None:
        """Remove the first `count` bytes from the buffer."""
        del self._buffer[:count]
        self._buffer_start_offset += count
