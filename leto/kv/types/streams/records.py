"""What streams keep in order: ids, and byte strings that begin with one.

Responsible for how ids are read, written and counted on, and for sequences of records: the
entries of a stream, and what its groups have delivered. What follows a record's id is not its
business.

An id is kept as 16 bytes, its milliseconds and its number among those of one millisecond, both
big-endian: so ids and records compare as bytes do.
"""

import re
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Final, NamedTuple, TypeAlias

from leto.kv.errors import INVALID_STREAM_ID, required

StreamId: TypeAlias = bytes

ID_BYTES: Final = 16
NUMBER_MAX: Final = 2**64 - 1  # of either number
FIRST_ID: Final[StreamId] = bytes(ID_BYTES)  # of no entry
LAST_ID: Final[StreamId] = b"\xff" * ID_BYTES
AFTER_LAST_ID: Final = LAST_ID + b"\xff"  # greater than every record
RECORD_OVERHEAD_BYTES: Final = 50  # of a bytes object and its place in a block

_ID: Final = struct.Struct(">QQ")
_NUMBER: Final = re.compile(rb"\+?[0-9]{1,100}")
_BLOCK_RECORDS: Final = 100


def make_id(time_ms: int, number: int) -> StreamId:
    """Write an id."""
    return _ID.pack(time_ms, number)


def id_time_ms(stream_id: StreamId) -> int:
    """The milliseconds of an id."""
    time_ms, _ = _ID.unpack_from(stream_id)
    return int(time_ms)


def format_id(record: bytes) -> bytes:
    """Write an id, or that of a record, as clients read it."""
    return b"%d-%d" % _ID.unpack_from(record)


def parse_id(text: bytes, missing_number: int = 0) -> StreamId | None:
    """Read an id as clients write it, perhaps without the second number; None if it is none."""
    time_ms, dash, number = text.partition(b"-")
    numbers = [time_ms, number] if dash else [time_ms]
    if not all(map(_NUMBER.fullmatch, numbers)):
        return None
    values = [int(time_ms), int(number) if dash else missing_number]
    return None if max(values) > NUMBER_MAX else _ID.pack(*values)


def read_id(text: bytes) -> StreamId:
    """Read an id in a request; the command ends with an error if the text is not an id."""
    return required(parse_id(text), INVALID_STREAM_ID)


def next_id(stream_id: StreamId) -> StreamId:
    """Return the id behind this one; behind the last one, what is greater than all records."""
    if stream_id == LAST_ID:
        return AFTER_LAST_ID
    return (int.from_bytes(stream_id, "big") + 1).to_bytes(ID_BYTES, "big")


def previous_id(stream_id: StreamId) -> StreamId:
    """Return the id before this one, which is that of an entry."""
    return (int.from_bytes(stream_id, "big") - 1).to_bytes(ID_BYTES, "big")


class _Block(NamedTuple):
    """Some records in a row. It never changes: copies of a sequence share it."""

    records: tuple[bytes, ...]
    size_bytes: int


def _make_block(records: tuple[bytes, ...]) -> _Block:
    return _Block(records, sum(map(len, records)) + len(records) * RECORD_OVERHEAD_BYTES)


def _first_id(block: _Block) -> StreamId:
    return block.records[0][:ID_BYTES]


class Records:
    """Records in the order of their ids, at most one of each.

    To add at the end, to take from the beginning and to copy costs little, however many there are.
    How they are spread over blocks follows from their history, so no reply may show it.
    """

    __slots__ = ("blocks", "count", "size_bytes")

    def __init__(self) -> None:
        self.blocks: list[_Block] = []  # none without records
        self.count = 0
        self.size_bytes = 0

    def __len__(self) -> int:
        """How many records there are."""
        return self.count

    def __iter__(self) -> Iterator[bytes]:
        """List all records."""
        for block in self.blocks:
            yield from block.records

    @property
    def first_id(self) -> StreamId:
        """The least id, `FIRST_ID` without records."""
        return _first_id(self.blocks[0]) if self.blocks else FIRST_ID

    @property
    def last_id(self) -> StreamId:
        """The greatest id, `FIRST_ID` without records."""
        return self.blocks[-1].records[-1][:ID_BYTES] if self.blocks else FIRST_ID

    def get(self, stream_id: StreamId) -> bytes | None:
        """Return the record with that id, None if there is none."""
        return self._locate(stream_id)[2]

    def between(self, first: StreamId, end: StreamId) -> Iterator[bytes]:
        """List the records from an id on, up to `end`, which is not included."""
        for number in range(self._locate(first)[0], len(self.blocks)):
            records = self.blocks[number].records
            yield from records[bisect_left(records, first) : bisect_left(records, end)]
            if records[-1] >= end:
                return

    def between_reversed(self, first: StreamId, end: StreamId) -> Iterator[bytes]:
        """List what `between` does, the last first."""
        for number in range(min(self._locate(end)[0], len(self.blocks) - 1), -1, -1):
            records = self.blocks[number].records
            yield from reversed(records[bisect_left(records, first) : bisect_left(records, end)])
            if records[0] < first:
                return

    def count_before(self, stream_id: StreamId) -> int:
        """Count the records with lesser ids."""
        number, place, _ = self._locate(stream_id)
        return sum([len(block.records) for block in self.blocks[:number]]) + place

    def put(self, record: bytes) -> None:
        """Add a record, in place of the one with its id."""
        stream_id = record[:ID_BYTES]
        if stream_id > self.last_id:
            self._append(record)
            return
        number, place, old = self._locate(stream_id)
        records = self.blocks[number].records
        self._replace_block(
            number, (*records[:place], record, *records[place + (old is not None) :])
        )

    def _append(self, record: bytes) -> None:
        record_bytes = len(record) + RECORD_OVERHEAD_BYTES
        if self.blocks and len(self.blocks[-1].records) < _BLOCK_RECORDS:
            records, size_bytes = self.blocks[-1]
            self.blocks[-1] = _Block((*records, record), size_bytes + record_bytes)
        else:
            self.blocks.append(_Block((record,), record_bytes))
        self.count += 1
        self.size_bytes += record_bytes

    def remove(self, stream_id: StreamId) -> bytes | None:
        """Take the record with that id away and return it, None if there is none."""
        number, place, record = self._locate(stream_id)
        if record is not None:
            records = self.blocks[number].records
            self._replace_block(number, records[:place] + records[place + 1 :])
        return record

    def pop_first(self, count: int) -> "Records":
        """Take the first records away, `count` or all, and return them."""
        whole = 0  # blocks
        left = count
        while whole < len(self.blocks) and left >= len(self.blocks[whole].records):
            left -= len(self.blocks[whole].records)
            whole += 1
        taken = Records()
        taken.blocks = self.blocks[:whole]
        del self.blocks[:whole]
        if left and self.blocks:
            records, size_bytes = self.blocks[0]
            part = _make_block(records[:left])
            taken.blocks.append(part)
            self.blocks[0] = _Block(records[left:], size_bytes - part.size_bytes)
        taken.count = sum([len(block.records) for block in taken.blocks])
        taken.size_bytes = sum([block.size_bytes for block in taken.blocks])
        self.count -= taken.count
        self.size_bytes -= taken.size_bytes
        return taken

    def copy(self) -> "Records":
        """Return an independent copy."""
        copy = Records()
        copy.blocks, copy.count, copy.size_bytes = self.blocks.copy(), self.count, self.size_bytes
        return copy

    def _locate(self, stream_id: StreamId) -> tuple[int, int, bytes | None]:
        """Return which block has the record with that id, or would; its place there; and it."""
        if not self.blocks:
            return 0, 0, None
        number = max(bisect_right(self.blocks, stream_id, key=_first_id) - 1, 0)
        records = self.blocks[number].records
        place = bisect_left(records, stream_id)
        is_there = place < len(records) and records[place].startswith(stream_id)
        return number, place, records[place] if is_there else None

    def _replace_block(self, number: int, records: tuple[bytes, ...]) -> None:
        """Let a block have these records instead of its own; a long one becomes two."""
        old = self.blocks[number]
        half = len(records) // 2 if len(records) > 2 * _BLOCK_RECORDS else len(records)
        new = [_make_block(part) for part in (records[:half], records[half:]) if part]
        self.blocks[number : number + 1] = new
        self.count += len(records) - len(old.records)
        self.size_bytes += sum([block.size_bytes for block in new]) - old.size_bytes
