"""How segments continue each other: from frames to one log, or to an objection.

Responsible for going on from segment to segment, for replaying what they say into an
image, and for judging a bad frame by what follows it (`leto.wal.recovery` tells how a
torn tail differs from corruption). It reads nothing.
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
    """A segment that is there, and the highest index of any entry in it."""

    number: int
    highest_index: Index = 0
    full_bytes: int = 0  # of its file, if that is worth being used again


@attrs.frozen
class Damage:
    """A place in the log, and what is wrong there."""

    at: Position
    reason: str

    def __str__(self) -> str:
        return f"{segment_name(self.at.segment)} at offset {self.at.offset}: {self.reason}"

    @property
    def as_corrupt(self) -> Corrupt:
        """Describe the bad frame as corruption, for the operator."""
        return Corrupt(segment_name(self.at.segment), self.at.offset, self.reason)


@attrs.define
class SegmentChain:
    """The log as far as it was read. Written by its own methods only."""

    head: SegmentHead | None = None  # of the last segment, with the cluster named since
    image: LogImage | None = None  # there is one as soon as there is a head
    segments: list[Segment] = attrs.field(factory=list[Segment])
    last_sequence: int = 0  # the number of its last frame
    end: Position = NOWHERE  # of the last segment that was closed
    damage: Damage | None = None  # the first bad frame since the last good head
    torn: Damage | None = None  # the first of those bad frames that is not blank
    furthest_synced: Position = NOWHERE  # the furthest sync mark since then
    entry_positions: EntryPositions = attrs.field(factory=EntryPositions)  # where the entries are

    def enter_segment(
        self, segment: int, head: SegmentHead, sequence: int, found: Container[int]
    ) -> Damage | None:
        """Go on with the segment that begins with this head; `found` are those that exist."""
        previous = head.previous.segment
        if self.segments and self.segments[-1].number == previous:
            rejection = self._check_continuation(segment, head, sequence)
            if rejection is not None:
                return rejection
        elif previous in found:
            reason = f"it cannot be read, but {segment_name(segment)} continues it"
            return self.damage or Damage(Position(previous, 0), reason)
        else:  # the first one, or compaction deleted what was between
            self.image = LogImage.from_head(head)
            self.segments.clear()
            self.entry_positions = EntryPositions()
        self.head = head
        self.segments.append(Segment(segment))
        self.last_sequence = sequence
        self.damage, self.torn, self.furthest_synced = None, None, NOWHERE
        return None

    def replay(self, at: Position, record: ClusterJoined | Write) -> Damage | None:
        """Let the next record of the segment count."""
        assert self.head is not None, "a segment begins with a head"
        assert self.image is not None, "a head begins an image"
        self.last_sequence += 1
        if record.cluster_id is not None:
            self.head = attrs.evolve(self.head, cluster_id=ClusterId(record.cluster_id))
        if isinstance(record, ClusterJoined):
            return None
        reason = self.image.replay(record)
        self.entry_positions.record_write(record, at.segment, at.offset)
        if record.entries:
            newest = self.segments[-1]
            newest.highest_index = max(newest.highest_index, record.entries[-1].id.index)
        return None if reason is None else Damage(at, reason)

    def close_segment(self, reader: SegmentReader) -> None:
        """The segment has been read to its end."""
        if self.segments and self.segments[-1].number == reader.segment:
            self.end = reader.end
            self.entry_positions.close_segment(reader.end)
        self.furthest_synced = max(self.furthest_synced, reader.furthest_synced)
        if reader.error is not None:
            rejection = Damage(reader.end, reader.error)
            self.damage = self.damage or rejection
            self.torn = self.torn or (None if reader.is_blank else rejection)

    def check_complete(self) -> Damage | None:
        """What is wrong with the log as a whole, now that all of it has been read."""
        if self.damage is not None and self.furthest_synced > self.damage.at:
            return self.damage
        lacking = None if self.image is None else self.image.check_missing_entries()
        if lacking is not None:
            return Damage(Position(self.segments[0].number, 0), lacking)
        return None

    def _check_continuation(self, segment: int, head: SegmentHead, sequence: int) -> Damage | None:
        assert self.image is not None, "a head begins an image"
        if head.previous > self.end:
            return self.damage or Damage(self.end, "the segment ends too early")
        continues = head.previous == self.end and sequence > self.last_sequence
        if not continues or self.image.contradicts(head):
            return Damage(Position(segment, 0), "its head contradicts the segment before it")
        return None
