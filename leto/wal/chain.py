"""Replay of consecutive WAL segments during recovery.

The chain checks that each segment continues the previous one, replays the records into a
`LogImage`, and tracks bad frames. `leto.wal.recovery` does the reading, and explains how a torn
tail is distinguished from corruption.
"""

from collections.abc import Container

import attrs

from leto.raft.actions import Write
from leto.raft.types import Index
from leto.wal.corruption import Corrupt
from leto.wal.entry_reader import EntryPositions
from leto.wal.frames import SegmentReader, segment_name
from leto.wal.image import LogImage
from leto.wal.records import NOWHERE, ClusterJoined, Position, SegmentHead
from leto.wire.values import ClusterId


@attrs.define
class Segment:
    """A segment file of the log, with the highest entry index that was written to it."""

    number: int
    highest_index: Index = 0
    recyclable_bytes: int = 0  # the file's size once it is full, if it is worth recycling
    end_offset: int = attrs.field(default=0, eq=False)  # where its frames end, once it is closed


@attrs.frozen
class Damage:
    """An error found in the log during recovery, with its position."""

    at: Position
    reason: str

    def __str__(self) -> str:
        return f"{segment_name(self.at.segment)} at offset {self.at.offset}: {self.reason}"

    @property
    def as_corrupt(self) -> Corrupt:
        """This problem as a corruption report for the operator."""
        return Corrupt(segment_name(self.at.segment), self.at.offset, self.reason)


@attrs.define
class SegmentChain:
    """The state of recovery after the segments that have been read so far."""

    head: SegmentHead | None = None  # of the last segment, with the latest cluster id
    image: LogImage | None = None  # set when the first head is read
    segments: list[Segment] = attrs.field(factory=list[Segment])
    last_sequence: int = 0  # the sequence number of the last good frame
    end: Position = NOWHERE  # the end of the good frames in the last closed segment
    damage: Damage | None = None  # the first bad frame since the last valid head
    torn: Damage | None = None  # the first such frame that is not just an end marker
    furthest_synced: Position = NOWHERE  # the highest sync mark since the last valid head
    entry_positions: EntryPositions = attrs.field(factory=EntryPositions)

    def enter_segment(
        self, segment: int, head: SegmentHead, sequence: int, existing_segments: Container[int]
    ) -> Damage | None:
        """Continue with the segment whose first record is `head`; return any damage found.

        `head` is a checkpoint of the log's state, and says where the previous segment ended.
        `sequence` is the sequence number of its frame, and `existing_segments` has the numbers of
        all segment files in the directory. A valid head proves that any earlier bad frame was a
        harmless torn tail, so those are forgotten.
        """
        previous_segment = head.previous.segment
        if self.segments and self.segments[-1].number == previous_segment:
            damage = self._check_continuation(segment, head, sequence)
            if damage is not None:
                return damage
        elif previous_segment in existing_segments:
            reason = f"it cannot be read, but {segment_name(segment)} continues it"
            return self.damage or Damage(Position(previous_segment, 0), reason)
        else:  # the first segment, or compaction has deleted its predecessor
            self.image = LogImage.from_head(head)
            self.segments.clear()
            self.entry_positions = EntryPositions()
        self.head = head
        self.segments.append(Segment(segment))
        self.last_sequence = sequence
        self.damage, self.torn, self.furthest_synced = None, None, NOWHERE
        return None

    def replay(self, position: Position, record: ClusterJoined | Write) -> Damage | None:
        """Replay the record at `position`; return the damage if it is inconsistent with the log.

        `self.head` holds the cluster id, and `self.image` the log's state after the records so far.
        """
        assert self.head is not None, "a SegmentHead must have been read first"
        assert self.image is not None, "the first SegmentHead creates the image"
        self.last_sequence += 1
        if record.cluster_id is not None:
            self.head = attrs.evolve(self.head, cluster_id=ClusterId(record.cluster_id))
        if isinstance(record, ClusterJoined):
            return None
        reason = self.image.replay(record)
        self.entry_positions.record_write(record, position.segment, position.offset)
        if record.entries:
            newest = self.segments[-1]
            newest.highest_index = max(newest.highest_index, record.entries[-1].id.index)
        return None if reason is None else Damage(position, reason)

    def close_segment(self, reader: SegmentReader) -> None:
        """Record where a fully read segment ends, and its first bad frame, if any.

        `furthest_synced` is the highest position that any frame header reports as durable; a bad
        frame before it is corruption. `damage` is the first place where parsing stopped. `torn` is
        the first such place that held a broken frame, and not just the zeros that end a segment
        (`is_blank`).
        """
        if self.segments and self.segments[-1].number == reader.segment:
            self.end = reader.end
            self.segments[-1].end_offset = reader.end.offset
            self.entry_positions.close_segment(reader.end)
        self.furthest_synced = max(self.furthest_synced, reader.furthest_synced)
        if reader.error is not None:
            damage = Damage(reader.end, reader.error)
            self.damage = self.damage or damage
            self.torn = self.torn or (None if reader.is_blank else damage)

    def check_complete(self) -> Damage | None:
        """Return an error if the replayed log is corrupt, or None if at most its tail is torn.

        It is corrupt if entries are missing, or if a later frame says that a bad frame had been
        synced.
        """
        if self.damage is not None and self.furthest_synced > self.damage.at:
            return self.damage
        missing_reason = None if self.image is None else self.image.check_missing_entries()
        if missing_reason is not None:
            return Damage(Position(self.segments[0].number, 0), missing_reason)
        return None

    def _check_continuation(self, segment: int, head: SegmentHead, sequence: int) -> Damage | None:
        """Return an error unless `head`, a segment's first record, continues the previous segment.

        `head.previous` must be where that segment ended, and the checkpoint in `head` must equal
        the replayed state (`self.image`).
        """
        assert self.image is not None, "the first SegmentHead creates the image"
        if head.previous > self.end:
            return self.damage or Damage(self.end, "the segment ends too early")
        is_contiguous = head.previous == self.end and sequence > self.last_sequence
        if not is_contiguous or self.image.contradicts(head):
            return Damage(Position(segment, 0), "its head contradicts the segment before it")
        return None
