"""The format of an archive's log files, which hold checksummed batches of committed entries.

A *run* is a sequence of entries without a gap. A batch's *clock correction* is the offset from the
entries' timestamps to Unix time.

    file:   "leto-archive 1 <first index of the run>" | newline | batch | batch | ...
    batch:  checksum (4 bytes) | size (8) | last index (8) | clock correction (8) | entries

The entries of a file are consecutive. A file is only appended to, and never again after a failure
or a restart. Each batch is synced before the next is written. So a crash can leave a *torn end*: a
last batch that is cut short, or has zeros at its end or in a whole sector. That loses nothing,
because the node archives those entries again in its next file. Any other bad batch is *damage*. A
reader reports it, and continues with the next intact batch.
"""

import re
from collections.abc import Callable
from itertools import pairwise
from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

import attrs

from leto.checksums import join_parts
from leto.raft.entries import Entry
from leto.raft.types import Index
from leto.wire.values import U32, Parts, Reader, put_entries, read_entries

_SECTOR_BYTES: Final = 512
_FILE_HEADER: Final = re.compile(rb"leto-archive 1 (\d{1,20})\n")
_TORN_FILE_HEADER: Final = re.compile(rb"leto-archive 1 \d{0,20}")
_BATCH_FIELDS: Final = Struct(">QQq")  # size of the entries, last index, clock correction
_BATCH_HEADER_BYTES: Final = U32.size + _BATCH_FIELDS.size
_SIZE_AND_CORRECTION: Final = Struct(">4xQ8xq")
# A batch's header, followed by the number of its entries, and the term and index of the first one.
_BATCH_START: Final = Struct(">IQQqIQQ")
# The size and the last index of a batch: both are small, and neither is zero.
_PLAUSIBLE_FIELDS: Final = re.compile(rb"\0{3}(?!\0{5}).{5}\0(?!\0{7})", re.DOTALL)


@attrs.frozen
class Batch:
    """Consecutive committed entries.

    Attributes:
        entries: The entries.
        correction_ms: The offset from timestamps to Unix time after the last entry.
    """

    entries: tuple[Entry, ...]
    correction_ms: int

    @property
    def size_bytes(self) -> int:
        """An estimate of the memory that the entries occupy."""
        return sum([entry.size_bytes for entry in self.entries])


class StoredBatch(NamedTuple):
    """An intact batch in a file, whose entries have not been decoded yet."""

    first_index: Index
    last_index: Index
    correction_ms: int
    body: memoryview

    def decode(self) -> Batch:
        """Decode the entries."""
        return Batch(read_entries(Reader(bytes(self.body))), self.correction_ms)


@attrs.frozen
class LogEnd:
    """The extent of an archive's latest run, from `run_first_index` to `last_index`."""

    run_first_index: Index
    last_index: Index


@attrs.frozen(kw_only=True)
class LogFile:
    """The contents of a log file.

    Attributes:
        batches: All intact batches, including those that follow damage.
        damaged_offsets: The position of each stretch of damage.
        is_end_damaged: Whether there is damage after the last intact batch, so that the index of
            the file's last entry is unknown.
        intact_end: The extent of the run up to the first damage; None if no batch precedes it.
    """

    batches: tuple[StoredBatch, ...]
    damaged_offsets: tuple[int, ...]
    is_end_damaged: bool
    intact_end: LogEnd | None


def encode_file_header(run_first_index: Index) -> bytes:
    """Return the first line of a file that belongs to the run from `run_first_index` on."""
    return b"leto-archive 1 %d\n" % run_first_index


def encode_batch(batch: Batch) -> bytes:
    """Encode a non-empty batch, with its checksum."""
    parts: Parts = []
    put_entries(parts, batch.entries)
    body = join_parts(parts)
    fields = _BATCH_FIELDS.pack(len(body), batch.entries[-1].id.index, batch.correction_ms)
    return U32.pack(crc32(body, crc32(fields))) + fields + body


def scan_log_file(content: bytes) -> LogFile:
    """Verify the checksums in a log file, and return its intact batches and its damage."""
    view, header = memoryview(content), _FILE_HEADER.match(content)
    batches: list[StoredBatch] = []
    offset = 0 if header is None else _read_batches(view, header.end(), batches)
    intact_end = None
    if header is not None and batches:
        # The header has no checksum, so do not trust an impossible index.
        intact_end = LogEnd(min(int(header[1]), batches[0].first_index), batches[-1].last_index)
    damaged_offsets: list[int] = []
    is_end_damaged = False
    while offset < len(content):
        next_offset = _find_next_batch(view, offset, batches[-1].last_index + 1 if batches else 0)
        if next_offset is None:
            is_end_damaged = not (_is_cut_short(content, offset) or _lacks_sector(content, offset))
            if is_end_damaged:
                damaged_offsets.append(offset)
            break
        damaged_offsets.append(offset)
        offset = _read_batches(view, next_offset, batches)
    return LogFile(
        batches=tuple(batches),
        damaged_offsets=tuple(damaged_offsets),
        is_end_damaged=is_end_damaged,
        intact_end=intact_end,
    )


def read_first_batch(read: Callable[[int], bytes]) -> tuple[Index, StoredBatch] | None:
    """Return where a file's run begins, and its first batch; None if that is not intact.

    `read` returns the next bytes of the file, up to the given number.
    """
    start = read(_SECTOR_BYTES)
    header = _FILE_HEADER.match(start)
    if header is None or len(start) < header.end() + _BATCH_HEADER_BYTES:
        return None
    size_bytes, _ = _SIZE_AND_CORRECTION.unpack_from(start, header.end())
    batch = _read_batch(memoryview(start + read(size_bytes)), header.end())
    return None if batch is None else (int(header[1]), batch)


def list_corrections(content: bytes) -> list[int] | None:
    """Return the unverified clock corrections in a file, or None if it is evidently damaged."""
    corrections_ms: list[int] = []
    offset, last_offset = content.find(b"\n") + 1, len(content) - _BATCH_HEADER_BYTES
    while offset <= last_offset:
        size_bytes, correction_ms = _SIZE_AND_CORRECTION.unpack_from(content, offset)
        corrections_ms.append(correction_ms)
        offset += _BATCH_HEADER_BYTES + size_bytes
    return corrections_ms if offset == len(content) else None


def _read_batches(view: memoryview, offset: int, batches: list[StoredBatch]) -> int:
    """Append the consecutive intact batches at `offset` to `batches`, and return their end."""
    while (batch := _read_batch(view, offset)) is not None:
        batches.append(batch)
        offset += _BATCH_HEADER_BYTES + len(batch.body)
    return offset


def _read_batch(view: memoryview, offset: int) -> StoredBatch | None:
    """Return the batch at `offset`, or None if it is not intact."""
    if offset + _BATCH_START.size > len(view):
        return None
    checksum, size_bytes, last_index, correction_ms, count, _term, first_index = (
        _BATCH_START.unpack_from(view, offset)
    )
    end = offset + _BATCH_HEADER_BYTES + size_bytes
    if first_index + count != last_index + 1 or end > len(view):
        return None
    if crc32(view[offset + U32.size : end]) != checksum:
        return None
    return StoredBatch(
        first_index, last_index, correction_ms, view[offset + _BATCH_HEADER_BYTES : end]
    )


def _find_next_batch(view: memoryview, bad_offset: int, bad_index: Index) -> int | None:
    """Return the offset of the first intact batch after a bad one that starts with `bad_index`."""
    position = bad_offset + U32.size + 1
    while match := _PLAUSIBLE_FIELDS.search(view, position):
        batch = _read_batch(view, match.start() - U32.size)
        # A client's value inside the bad batch may look like a batch. It must not replace it.
        if batch is not None and batch.first_index > bad_index:
            return match.start() - U32.size
        position = match.start() + 1
    return None


def _lacks_sector(content: bytes, offset: int) -> bool:
    """Return whether a sector from `offset` on is empty, as if only later ones were written."""
    boundaries = range(offset - offset % _SECTOR_BYTES + _SECTOR_BYTES, len(content), _SECTOR_BYTES)
    return any(
        not content[start:end].strip(b"\0") for start, end in pairwise([offset, *boundaries])
    )


def _is_cut_short(content: bytes, offset: int) -> bool:
    """Return whether the bad bytes from `offset` to the end are only the start of a write."""
    written = content[offset:].rstrip(b"\0")
    if offset == 0:
        return b"leto-archive 1 ".startswith(written) or bool(_TORN_FILE_HEADER.fullmatch(written))
    if len(written) < _BATCH_START.size:
        return True
    checksum, size_bytes, last_index, correction_ms, count, _term, first_index = (
        _BATCH_START.unpack_from(written)
    )
    if first_index + count != last_index + 1 or _BATCH_HEADER_BYTES + size_bytes <= len(written):
        return False
    # The batch seems to be cut short. But it is complete if only its size is wrong.
    body = content[offset + _BATCH_HEADER_BYTES :]
    corrected_fields = _BATCH_FIELDS.pack(len(body), last_index, correction_ms)
    return int(checksum) != crc32(body, crc32(corrected_fields))
