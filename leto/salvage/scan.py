"""A scan of one node's write-ahead log that continues past damaged frames.

The log consists of segment files, and each of those of checksummed *frames* with one record each. A
segment's first record, its *head*, names the node and says where the previous segment ended.

Besides the entries, the scan records which entry precedes which. An index alone does not say that:
in `5@1, damaged frame, 6@3` nothing seems to be missing, but the damaged frame may have replaced
5@1 by 5@2. So the scan knows an entry's predecessor only if no frame is missing between the two.
"""

from collections.abc import Iterator

import attrs

from leto.raft.actions import Write
from leto.raft.entries import Entry, SnapshotMark
from leto.raft.errors import LetoError
from leto.raft.types import EntryId, Index
from leto.wal import LOG_READ_BYTES, Frame, Owner, Position, SegmentHead, SegmentReader
from leto.wal.frames import FRAME_MAGIC, HEADER_BYTES
from leto.wire.values import NO_CLUSTER, U32


class CannotSalvage(LetoError):
    """The error for logs that must not be combined. The message suggests a remedy."""


@attrs.define
class LogScan:
    """The intact contents of one node's log. Pass all segments to `add_segment`, then `finish`.

    Attributes:
        owner: The node that wrote the log, or None if every segment head is damaged.
        cluster_id: The node's latest cluster, or `NO_CLUSTER` if that is unknown.
        entries: Every intact entry, including those that were truncated later.
        predecessors: The id of the entry before an entry, where the log proves it.
        snapshots: The metadata of every snapshot that the log mentions.
        damaged_at: The position at which each damaged stretch of the log begins.
        is_end_damaged: Whether there is damage behind the last intact entry.
    """

    owner: Owner | None = None
    cluster_id: int = NO_CLUSTER
    entries: dict[EntryId, Entry] = attrs.field(factory=dict[EntryId, Entry])
    predecessors: dict[EntryId, EntryId] = attrs.field(factory=dict[EntryId, EntryId])
    snapshots: list[SnapshotMark] = attrs.field(factory=list[SnapshotMark])
    damaged_at: list[Position] = attrs.field(factory=list[Position])
    is_end_damaged: bool = False
    # The entries that the node's log is known to hold at this point of the scan.
    _current_ids: dict[Index, EntryId] = attrs.field(factory=dict[Index, EntryId])
    _segments: list[_Segment] = attrs.field(factory=list["_Segment"])

    def add_segment(self, segment_number: int, content: bytes) -> None:
        """Find the intact frames of a segment file. Add the segments in ascending order.

        Raises:
            CannotSalvage: A newer release has written the segment.
        """
        self._segments.append(_read_segment(segment_number, content))

    def finish(self) -> None:
        """Replay the intact frames of all segments, which sets the public attributes."""
        end_offset_by_segment = {
            frame.record.previous.segment: frame.record.previous.offset
            for segment in self._segments
            for frame, _ in segment.frames[:1]
            if isinstance(frame.record, SegmentHead)
        }
        previous_end: Position | None = None
        for segment in self._segments:
            previous_end = self._replay_segment(
                segment, end_offset_by_segment.get(segment.number), previous_end
            )
        self._segments.clear()

    def _replay_segment(
        self, segment: _Segment, end_offset: int | None, previous_end: Position | None
    ) -> Position | None:
        """Replay a segment's frames, and return the position after the last replayed frame.

        `end_offset` is the segment's end according to the next segment's head, if that is intact.
        What lies behind it is a torn tail, which the node dropped and never acknowledged.
        """
        expected_offset = 0
        expected_sequence = segment.frames[0][0].sequence if segment.frames else 0
        for frame, frame_end_offset in segment.frames:
            if end_offset is not None and frame.offset >= end_offset:
                break
            if (frame.offset, frame.sequence) != (expected_offset, expected_sequence):
                self._note_damage(Position(segment.number, expected_offset))
            if isinstance(frame.record, SegmentHead) and frame.record.previous != previous_end:
                self._current_ids.clear()  # the previous segment is compacted, lost or damaged
            self._replay_frame(frame)
            expected_offset, expected_sequence = frame_end_offset, frame.sequence + 1
            previous_end = Position(segment.number, frame_end_offset)
        if segment.ends_with_damage if end_offset is None else expected_offset < end_offset:
            self._note_damage(Position(segment.number, expected_offset))
        return previous_end

    def _note_damage(self, position: Position) -> None:
        """Record missing frames, which may have replaced any entry that was seen before them."""
        self.damaged_at.append(position)
        self.is_end_damaged = True
        self._current_ids.clear()

    def _replay_frame(self, frame: Frame) -> None:
        """Take the owner, the cluster, the entries and the snapshot metadata from a frame."""
        record = frame.record
        if isinstance(record, Write):
            self._replay_write(record)
            return
        if self.cluster_id not in {NO_CLUSTER, record.cluster_id}:
            # The node has moved to a new shard in a damaged frame. It is not known which of the
            # earlier entries belong to that shard's log.
            self.entries.clear()
            self.predecessors.clear()
        self.cluster_id = record.cluster_id
        if isinstance(record, SegmentHead):
            self.owner = record.identity
            self._note_snapshot(record.snapshot)

    def _replay_write(self, write: Write) -> None:
        """Record a write's entries with their predecessors, and its snapshot metadata.

        `_current_ids` maps each index to the entry that the log is known to hold there at this
        point of the scan. A write with a cluster id moves the node to a new shard.
        """
        if write.cluster_id is not None:
            self.cluster_id = write.cluster_id
            self._forget_old_shard(write.entries[0].id)
        if write.truncate_from is not None:
            self._current_ids = {
                index: entry_id
                for index, entry_id in self._current_ids.items()
                if index < write.truncate_from
            }
        for entry in write.entries:
            self.entries[entry.id] = entry
            self._current_ids[entry.id.index] = entry.id
            if (predecessor := self._current_ids.get(entry.id.index - 1)) is not None:
                self.predecessors[entry.id] = predecessor
            self.is_end_damaged = False
        self._note_snapshot(write.snapshot)

    def _forget_old_shard(self, first_id: EntryId) -> None:
        """Drop the entries that cannot precede `first_id`, the first entry of a new shard.

        The old shard continues its own log after the split entry, with the same ids.
        """
        for entry_id in list(self.entries):
            if entry_id.index >= first_id.index or entry_id.term > first_id.term:
                del self.entries[entry_id]
                self.predecessors.pop(entry_id, None)

    def _note_snapshot(self, snapshot: SnapshotMark | None) -> None:
        """Record a snapshot's metadata, which also proves the ids of two entries of the log.

        These are the last compacted entry (`before_log`) and the last entry that the snapshot
        covers.
        """
        if snapshot is None:
            return
        if snapshot not in self.snapshots[-1:]:
            self.snapshots.append(snapshot)
        for entry_id in (snapshot.before_log, snapshot.last_included):
            self._current_ids[entry_id.index] = entry_id


@attrs.define
class _Segment:
    """The intact frames of a segment file, each with the offset at which it ends."""

    number: int
    frames: list[tuple[Frame, int]]
    ends_with_damage: bool = False


def _read_segment(segment_number: int, content: bytes) -> _Segment:
    """Parse a segment file, and resume at the next intact frame after each damaged one."""
    segment = _Segment(segment_number, [])
    for start_offset in _offsets_to_resume_at(segment, content):
        reader, offset = SegmentReader(segment_number, begin=start_offset), start_offset
        frames: list[Frame] = []
        while reader.error is None and offset < len(content):
            frames += reader.feed(content[offset : offset + LOG_READ_BYTES])
            offset += LOG_READ_BYTES
        reader.finish()
        if reader.is_unknown_format:
            raise CannotSalvage(f"{reader.error}: use the release that has written this log")
        if frames and segment.frames and frames[0].sequence <= segment.frames[-1][0].sequence:
            continue  # a stale copy of earlier frames
        end_offsets = [*[frame.offset for frame in frames], reader.end.offset][1:]
        segment.frames += zip(frames, end_offsets, strict=True)
        segment.ends_with_damage = reader.error is not None and not reader.is_blank
    return segment


def _offsets_to_resume_at(segment: _Segment, content: bytes) -> Iterator[int]:
    """Yield 0, then the offset of each intact header after the frames that `segment` has so far.

    The caller adds frames to `segment` between two offsets. The record after an intact header is
    skipped by its size, because a client's value in it may look like a frame.
    """
    yield 0
    offset = 0
    while True:
        parsed_bytes = segment.frames[-1][1] if segment.frames else 0
        offset = content.find(FRAME_MAGIC, max(offset, parsed_bytes))
        if offset < 0 or offset + HEADER_BYTES > len(content):
            return
        header_reader = SegmentReader(segment.number, begin=offset)
        header_reader.feed(content[offset : offset + HEADER_BYTES])
        if header_reader.error is not None:
            offset += 1
            continue
        yield offset
        offset += HEADER_BYTES + U32.unpack_from(content, offset + len(FRAME_MAGIC))[0]
