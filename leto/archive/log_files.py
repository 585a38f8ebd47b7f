"""The format of an archive's log files, which hold checksummed batches of committed entries.

A *run* is a sequence of files without a gap between them. A batch's *clock correction* is the
offset from the entries' timestamps to Unix time.

    file:   "leto-archive 1 <first index of the run>" | newline | batch | batch | ...
    batch:  checksum (4 bytes) | size (8) | last index (8) | clock correction (8) | entries

The entries of a file are consecutive. A file is only appended to, and never again after a failure
or a restart. So a reader ignores everything from the first bad batch on: either that is a torn
write and the next file repeats the entries, or the replay notices that they are missing.
"""

import re
from collections.abc import Iterator
from struct import Struct
from typing import Final
from zlib import crc32

import attrs

from leto.checksums import join_parts
from leto.raft.entries import Entry
from leto.raft.types import Index
from leto.wire.values import U32, Parts, Reader, put_entries, read_entries

_FILE_HEADER: Final = re.compile(rb"leto-archive 1 (\d{1,20})\n")
_BATCH_FIELDS: Final = Struct(">QQq")  # size of the entries, last index, clock correction
_BATCH_HEADER_BYTES: Final = U32.size + _BATCH_FIELDS.size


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


@attrs.frozen
class LogEnd:
    """The extent of an archive's latest run, from `run_first_index` to `last_index`."""

    run_first_index: Index
    last_index: Index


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


def decode_batches(content: bytes, after_index: Index = 0) -> Iterator[Batch]:
    """Yield the intact batches of a file that have an entry after `after_index`."""
    for last_index, correction_ms, body in _intact_batches(content):
        if last_index > after_index:
            yield Batch(read_entries(Reader(bytes(body))), correction_ms)


def find_log_end(content: bytes) -> LogEnd | None:
    """Return the extent of the run that ends with this file, or None if it has no intact batch."""
    header = _FILE_HEADER.match(content)
    last_indexes = [last_index for last_index, _, _ in _intact_batches(content)]
    return LogEnd(int(header[1]), last_indexes[-1]) if header and last_indexes else None


def _intact_batches(content: bytes) -> Iterator[tuple[Index, int, memoryview]]:
    """Yield the last index, correction and encoded entries of each batch before any bad one."""
    header = _FILE_HEADER.match(content)
    if header is None:
        return
    view, offset = memoryview(content), header.end()
    while offset + _BATCH_HEADER_BYTES <= len(content):
        (checksum,) = U32.unpack_from(content, offset)
        size_bytes, last_index, correction_ms = _BATCH_FIELDS.unpack_from(
            content, offset + U32.size
        )
        end_offset = offset + _BATCH_HEADER_BYTES + size_bytes
        if end_offset > len(content) or crc32(view[offset + U32.size : end_offset]) != checksum:
            return
        yield last_index, correction_ms, view[offset + _BATCH_HEADER_BYTES : end_offset]
        offset = end_offset
