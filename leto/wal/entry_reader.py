"""Reads old entries back from the log's files, while the node runs.

A leader keeps only its newest entries in memory (`leto.raft.log`), and followers may need older ones.
Responsible for remembering where in the files the entries are, and for finding entries in the bytes that
were read there. It reads nothing itself.

The node remembers one place for each `INDEX_INTERVAL_BYTES` of the log, not one for each entry. A read
begins at such a place. So it also brings frames before the wanted ones, and entries that another leader
has replaced since: a term and an index name one entry (§3.5), so these are recognised by their term.

Invariants:
    1. The marks are in the order of their indexes, and of their places.
    2. An entry is between the last mark at or before its index and the next mark, in one segment.
"""

from bisect import bisect_right
from typing import Final

import attrs

from leto.raft.actions import ReadEntries, Write
from leto.raft.entries import Entry
from leto.raft.types import Index
from leto.wal.corruption import Corrupt
from leto.wal.disk_ops import ReadAt
from leto.wal.frames import SegmentReader, segment_name, segment_number
from leto.wal.records import Position

INDEX_INTERVAL_BYTES: Final = 64 << 10
"""One order reads this much, and at most one frame more: some 5 ms of parsing if all writes were small."""


@attrs.define
class _IndexPoint:
    """A place in the log: the frame there begins with the entry at `index`."""

    index: Index
    segment: int
    offset: int


@attrs.define
class EntryPositions:
    """Where the entries of the log are. Written by its own methods only."""

    _points: list[_IndexPoint] = attrs.field(factory=list[_IndexPoint])
    _next_offset: int = 0  # the first frame from here on in the newest segment gets a mark
    _segment_ends: dict[int, int] = attrs.field(
        factory=dict[int, int]
    )  # of older segments with marks

    def record_write(self, write: Write, segment: int, offset: int) -> None:
        """The frame of this write begins there."""
        if write.truncate_from is not None:
            while self._points and self._points[-1].index >= write.truncate_from:
                self._points.pop()
            self._next_offset = 0
        if write.entries and offset >= self._next_offset:
            self._points.append(_IndexPoint(write.entries[0].id.index, segment, offset))
            self._next_offset = offset + INDEX_INTERVAL_BYTES

    def close_segment(self, end: Position) -> None:
        """The segment ends there, and the log goes on in the next one."""
        if self._points and self._points[-1].segment == end.segment:
            self._segment_ends[end.segment] = end.offset
        self._next_offset = 0

    def forget_until(self, index: Index) -> None:
        """Nothing will read the entries up to `index` any more."""
        marks = self._points
        del marks[: max(_last_point_at_or_before(marks, index + 1), 0)]
        self._segment_ends = {
            n: end for n, end in self._segment_ends.items() if marks and n >= marks[0].segment
        }

    def step_for(self, order: ReadEntries, end: Position) -> ReadAt:
        """The step that reads at least the first of these entries. The log ends at `end`."""
        marks = self._points
        at = _last_point_at_or_before(marks, order.first.index)
        assert at >= 0, f"the log begins after {order.first}"
        mark = marks[at]
        until = self._segment_ends.get(mark.segment, end.offset)
        if at + 1 < len(marks) and marks[at + 1].segment == mark.segment:
            until = marks[at + 1].offset
        return ReadAt(segment_name(mark.segment), mark.offset, until - mark.offset)


def _last_point_at_or_before(marks: list[_IndexPoint], index: Index) -> int:
    """The position of the last mark at or before `index`; -1 if there is none."""
    return bisect_right(marks, index, key=_index_of) - 1


def _index_of(mark: _IndexPoint) -> Index:
    return mark.index


def extract_entries(data: bytes, step: ReadAt, order: ReadEntries) -> tuple[Entry, ...] | Corrupt:
    """The first of the ordered entries, as many as `step` has read; or why the first is not there."""
    segment = segment_number(step.file)
    assert segment is not None, "entries are in segments"
    reader = SegmentReader(segment, begin=step.offset)
    found: dict[Index, Entry] = {}
    for frame in reader.feed(data):
        if isinstance(frame.record, Write):
            for entry in frame.record.entries:
                if entry.id.term == order.first.term:
                    found[entry.id.index] = entry
    entries: list[Entry] = []
    for index in range(order.first.index, order.last_index + 1):
        if index not in found:
            break
        entries.append(found[index])
    if not entries:
        what = reader.error or f"entry {order.first} is missing"
        return Corrupt(step.file, reader.end.offset, f"the log is damaged: {what}")
    return tuple(entries)
