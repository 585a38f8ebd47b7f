"""Stream ids, and an ordered container for records that start with an id.

A *record* is a byte string: a 16-byte big-endian id followed by a payload, so records sort by id.

This module ignores the payload. Streams use records for their entries and for the pending entries
of consumer groups.

An id consists of the milliseconds and the sequence number, 8 bytes each.
"""

import re
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Final, TypeAlias

import attrs

from leto.kv.errors import INVALID_STREAM_ID, required

StreamId: TypeAlias = bytes

ID_BYTES: Final = 16
ID_PART_MAX: Final = 2**64 - 1  # for both the milliseconds and the sequence number
FIRST_ID: Final[StreamId] = bytes(ID_BYTES)  # 0-0, which no entry can have
LAST_ID: Final[StreamId] = b"\xff" * ID_BYTES
AFTER_LAST_ID: Final = LAST_ID + b"\xff"  # greater than every record
RECORD_OVERHEAD_BYTES: Final = 50  # a bytes object and its slot in a block

_ID: Final = struct.Struct(">QQ")
_NUMBER: Final = re.compile(rb"\+?[0-9]{1,100}")
_BLOCK_RECORDS: Final = 100


def make_id(time_ms: int, sequence: int) -> StreamId:
    """Pack milliseconds and a sequence number into a stream id."""
    return _ID.pack(time_ms, sequence)


def id_time_ms(stream_id: StreamId) -> int:
    """Return the milliseconds part of an id."""
    time_ms, _ = _ID.unpack_from(stream_id)
    return int(time_ms)


def format_id(record: bytes) -> bytes:
    """Format an id, or the id of a record, as `<milliseconds>-<sequence>`."""
    return b"%d-%d" % _ID.unpack_from(record)


def parse_id(text: bytes, default_sequence: int = 0) -> StreamId | None:
    """Parse `<milliseconds>[-<sequence>]` into an id, or return None if the text is invalid."""
    time_ms, dash, sequence = text.partition(b"-")
    parts = [time_ms, sequence] if dash else [time_ms]
    if not all(map(_NUMBER.fullmatch, parts)):
        return None
    values = [int(time_ms), int(sequence) if dash else default_sequence]
    return None if max(values) > ID_PART_MAX else _ID.pack(*values)


def read_id(text: bytes) -> StreamId:
    """Parse an id in a request, or raise `CommandError` if it is invalid."""
    return required(parse_id(text), INVALID_STREAM_ID)


def next_id(stream_id: StreamId) -> StreamId:
    """Return the successor of an id. The successor of `LAST_ID` is `AFTER_LAST_ID`."""
    if stream_id == LAST_ID:
        return AFTER_LAST_ID
    return (int.from_bytes(stream_id, "big") + 1).to_bytes(ID_BYTES, "big")


def previous_id(stream_id: StreamId) -> StreamId:
    """Return the predecessor of an id, which must be greater than `FIRST_ID`."""
    return (int.from_bytes(stream_id, "big") - 1).to_bytes(ID_BYTES, "big")


@attrs.frozen
class _Block:
    """An immutable run of consecutive records, which copies of a `Records` can share."""

    records: tuple[bytes, ...]
    size_bytes: int


def _make_block(records: tuple[bytes, ...]) -> _Block:
    return _Block(records, sum(map(len, records)) + len(records) * RECORD_OVERHEAD_BYTES)


def _first_id(block: _Block) -> StreamId:
    return block.records[0][:ID_BYTES]


class Records:
    """A sequence of records with unique ids, sorted by id and stored in copy-on-write blocks.

    Appending, removing from the front and copying are cheap even with many records. The block
    boundaries depend on the history of changes and can differ between nodes, so no reply may depend
    on them.
    """

    __slots__ = ("blocks", "count", "size_bytes")

    def __init__(self) -> None:
        self.blocks: list[_Block] = []  # no block is empty
        self.count = 0
        self.size_bytes = 0

    def __len__(self) -> int:
        """Return the number of records."""
        return self.count

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over all records in id order."""
        for block in self.blocks:
            yield from block.records

    @property
    def first_id(self) -> StreamId:
        """The lowest id, or `FIRST_ID` if there are no records."""
        return _first_id(self.blocks[0]) if self.blocks else FIRST_ID

    @property
    def last_id(self) -> StreamId:
        """The highest id, or `FIRST_ID` if there are no records."""
        return self.blocks[-1].records[-1][:ID_BYTES] if self.blocks else FIRST_ID

    def get(self, stream_id: StreamId) -> bytes | None:
        """Return the record with this id, or None."""
        return self._locate(stream_id)[2]

    def between(self, first: StreamId, end: StreamId) -> Iterator[bytes]:
        """Yield the records with ids in `[first, end)`, in ascending order."""
        for block_index in range(self._locate(first)[0], len(self.blocks)):
            records = self.blocks[block_index].records
            yield from records[bisect_left(records, first) : bisect_left(records, end)]
            if records[-1] >= end:
                return

    def between_reversed(self, first: StreamId, end: StreamId) -> Iterator[bytes]:
        """Yield the records with ids in `[first, end)`, in descending order."""
        for block_index in range(min(self._locate(end)[0], len(self.blocks) - 1), -1, -1):
            records = self.blocks[block_index].records
            yield from reversed(records[bisect_left(records, first) : bisect_left(records, end)])
            if records[0] < first:
                return

    def count_before(self, stream_id: StreamId) -> int:
        """Return the number of records whose ids are less than `stream_id`."""
        block_index, record_index, _ = self._locate(stream_id)
        if 2 * block_index <= len(self.blocks):
            return sum([len(block.records) for block in self.blocks[:block_index]]) + record_index
        # Consumers are usually near the end of a long stream, so count from there.
        tail_count = sum([len(block.records) for block in self.blocks[block_index:]])
        return self.count - tail_count + record_index

    def put(self, record: bytes) -> None:
        """Insert a record in id order, replacing any record with the same id."""
        stream_id = record[:ID_BYTES]
        if stream_id > self.last_id:
            self._append(record)
            return
        block_index, record_index, existing_record = self._locate(stream_id)
        records = self.blocks[block_index].records
        self._replace_block(
            block_index,
            (
                *records[:record_index],
                record,
                *records[record_index + (existing_record is not None) :],
            ),
        )

    def _append(self, record: bytes) -> None:
        """Add a record whose id is higher than all others, starting a new block if necessary."""
        record_bytes = len(record) + RECORD_OVERHEAD_BYTES
        if self.blocks and len(self.blocks[-1].records) < _BLOCK_RECORDS:
            last = self.blocks[-1]
            self.blocks[-1] = _Block(last.records + (record,), last.size_bytes + record_bytes)  # noqa: RUF005 - faster than unpacking
        else:
            self.blocks.append(_Block((record,), record_bytes))
        self.count += 1
        self.size_bytes += record_bytes

    def remove(self, stream_id: StreamId) -> bytes | None:
        """Remove and return the record with this id, or return None if there is none."""
        block_index, record_index, record = self._locate(stream_id)
        if record is not None:
            records = self.blocks[block_index].records
            self._replace_block(block_index, records[:record_index] + records[record_index + 1 :])
        return record

    def pop_first(self, count: int) -> Records:
        """Remove the first `count` records, or all if there are fewer, and return them."""
        full_blocks = 0  # blocks that are removed completely
        remaining = count
        while full_blocks < len(self.blocks) and remaining >= len(self.blocks[full_blocks].records):
            remaining -= len(self.blocks[full_blocks].records)
            full_blocks += 1
        popped = Records()
        popped.blocks = self.blocks[:full_blocks]
        del self.blocks[:full_blocks]
        if remaining and self.blocks:
            records, size_bytes = self.blocks[0].records, self.blocks[0].size_bytes
            partial_block = _make_block(records[:remaining])
            popped.blocks.append(partial_block)
            self.blocks[0] = _Block(records[remaining:], size_bytes - partial_block.size_bytes)
        popped.count = sum([len(block.records) for block in popped.blocks])
        popped.size_bytes = sum([block.size_bytes for block in popped.blocks])
        self.count -= popped.count
        self.size_bytes -= popped.size_bytes
        return popped

    def copy(self) -> Records:
        """Return an independent copy."""
        copy = Records()
        copy.blocks, copy.count, copy.size_bytes = self.blocks.copy(), self.count, self.size_bytes
        return copy

    def _locate(self, stream_id: StreamId) -> tuple[int, int, bytes | None]:
        """Find an id by binary search: return its block index, its index there, and its record.

        If the id is absent, the record is None and the indices give the insertion point.
        """
        if not self.blocks:
            return 0, 0, None
        block_index = max(bisect_right(self.blocks, stream_id, key=_first_id) - 1, 0)
        records = self.blocks[block_index].records
        record_index = bisect_left(records, stream_id)
        exists = record_index < len(records) and records[record_index].startswith(stream_id)
        return block_index, record_index, records[record_index] if exists else None

    def _replace_block(self, block_index: int, records: tuple[bytes, ...]) -> None:
        """Replace one block's records. An oversized block is split, and an empty one removed."""
        old_block = self.blocks[block_index]
        split_index = len(records) // 2 if len(records) > 2 * _BLOCK_RECORDS else len(records)
        new_blocks = [
            _make_block(part) for part in (records[:split_index], records[split_index:]) if part
        ]
        self.blocks[block_index : block_index + 1] = new_blocks
        self.count += len(records) - len(old_block.records)
        self.size_bytes += sum([block.size_bytes for block in new_blocks]) - old_block.size_bytes
