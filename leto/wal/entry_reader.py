"""Reading old entries from the WAL while the node is running.

A leader keeps only recent entries in memory (`leto.raft.log`), but a follower may need older ones.
This module keeps a sparse index from entry indexes to file positions, with one point for each
`INDEX_INTERVAL_BYTES` of log.

A read starts at an index point, so it may include earlier frames, and entries that were later
overwritten. Their term does not reveal them, because a split replaces entries with others of the
same term (`leto.raft.split`). But the first write after a truncation gets an index point, so a read
returns no entry from the next point's index on.

Invariants:
    1. Index points are sorted both by entry index and by position.
    2. An entry lies between the last point at or before its index and the next point, within one
       segment.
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
"""The distance between index points. One read covers this much, plus at most one frame.

Parsing that takes about 5 ms if all writes were small.
"""


@attrs.define
class _IndexPoint:
    """The position of a frame whose first entry has the index `index`."""

    index: Index
    segment: int
    offset: int


@attrs.define
class EntryPositions:
    """A sparse index from entry indexes to positions in the WAL's segment files."""

    _points: list[_IndexPoint] = attrs.field(factory=list[_IndexPoint])
    _next_offset: int = 0  # the first frame at or after this offset gets an index point
    _segment_ends: dict[int, int] = attrs.field(
        factory=dict[int, int]
    )  # The end offsets of the closed segments that have index points, by segment number.

    def record_write(self, write: Write, segment: int, offset: int) -> None:
        """Update the index for a write whose frame starts at `offset` in `segment`."""
        if write.truncate_from is not None:
            while self._points and self._points[-1].index >= write.truncate_from:
                self._points.pop()
            self._next_offset = 0
        if write.entries and offset >= self._next_offset:
            self._points.append(_IndexPoint(write.entries[0].id.index, segment, offset))
            self._next_offset = offset + INDEX_INTERVAL_BYTES

    def close_segment(self, end: Position) -> None:
        """Record where a segment ends, and make the next segment start with an index point."""
        if self._points and self._points[-1].segment == end.segment:
            self._segment_ends[end.segment] = end.offset
        self._next_offset = 0

    def forget_until(self, index: Index) -> None:
        """Drop the index points that are needed only for the entries up to `index`."""
        points = self._points
        del points[: max(_last_point_at_or_before(points, index + 1), 0)]
        self._segment_ends = {
            segment: end
            for segment, end in self._segment_ends.items()
            if points and segment >= points[0].segment
        }

    def step_for(self, request: ReadEntries, end: Position) -> ReadAt:
        """Return a disk read that covers the first requested entry. The log ends at `end`."""
        points = self._points
        position = _last_point_at_or_before(points, request.first.index)
        assert position >= 0, f"the log begins after {request.first}"
        point = points[position]
        end_offset = self._segment_ends.get(point.segment, end.offset)
        last_index = None
        if position + 1 < len(points):
            next_point = points[position + 1]
            last_index = next_point.index - 1
            if next_point.segment == point.segment:
                end_offset = next_point.offset
        size_bytes = end_offset - point.offset
        return ReadAt(segment_name(point.segment), point.offset, size_bytes, last_index=last_index)


def _last_point_at_or_before(points: list[_IndexPoint], index: Index) -> int:
    """Return the list position of the last point at or before `index`, or -1 if there is none."""
    return bisect_right(points, index, key=_index_of) - 1


def _index_of(point: _IndexPoint) -> Index:
    return point.index


def extract_entries(
    data: bytes, disk_read: ReadAt, request: ReadEntries
) -> tuple[Entry, ...] | Corrupt:
    """Parse the requested entries from `data`, the result of `disk_read`.

    Return as many consecutive ones as `data` contains, or `Corrupt` if even the first is missing.
    """
    segment = segment_number(disk_read.file)
    assert segment is not None, "entries must be read from a segment file"
    reader = SegmentReader(segment, begin=disk_read.offset)
    entries_by_index: dict[Index, Entry] = {}
    for frame in reader.feed(data):
        if isinstance(frame.record, Write):
            for entry in frame.record.entries:
                if entry.id.term == request.first.term:
                    entries_by_index[entry.id.index] = entry
    entries: list[Entry] = []
    for index in range(request.first.index, request.last_index + 1):
        if index not in entries_by_index:
            break
        entries.append(entries_by_index[index])
        if index == disk_read.last_index:
            break
    if not entries:
        reason = reader.error or f"entry {request.first} is missing"
        return Corrupt(disk_read.file, reader.end.offset, f"the log is damaged: {reason}")
    return tuple(entries)
