"""What a log holds after a crash: found by reading, never by guessing.

Responsible for reading the segments in order, for telling a torn tail from corruption,
and for what the snapshot files must look like. It performs no read: it says which one is
next (`step`) and is fed the bytes, so boot runs through the same door as everything.

How a tail is told from corruption. The good frames of a segment end at the first bad one.
Three things may be behind that place:

    1. A later segment whose head says that the log ended right there. Then the bad frame
       was a torn tail, judged and dropped by an earlier boot: go on with that segment.
    2. A later segment whose head says that the log went on beyond. That head was written
       after the old segment was synced to its end, so the frame was durable: corruption.
    3. No head that is good. Then all that follows belongs to the same unsynced tail, or
       was durable and is damaged. Each frame's sync mark says how far the log was durable
       when it was written; so if any header behind the place has a mark beyond it, what is
       bad was durable: corruption. Otherwise nothing says that it was, and all from there
       on is dropped: of several writes in flight a power cut may keep the second and lose
       the first, which is not a corruption.

What this cannot see is damage to the last frames that were synced, as long as no later
frame bears witness: no checksum can tell them from a torn tail. Two frames is the most
that the node has in flight; and a node that is stopped begins a segment as its last act,
whose head bears witness to all of them.

That a segment was begun is told by the file of the next one, which is made as soon as the
head is durable, and before anything is answered that the segment holds: so a head that is bad,
or a file that is empty or gone, was durable if there is a later file. The last file holds
nothing yet, or the torn head of a segment; anything else is not a log of ours.

A segment that does not continue the one before it, because compaction has deleted what
lies between (deletions reach the disk in any order), begins the log anew: its head
repeats what matters, and the image says at the end whether an entry is missing.
"""

from collections.abc import Iterable
from typing import Final

import attrs

from leto.raft.entries import Entry, SnapshotMark, SnapshotPart
from leto.wal.chain import Damage, Segment, SegmentChain
from leto.wal.corruption import UPGRADE_REMEDY, Corrupt
from leto.wal.disk_ops import ReadAt
from leto.wal.entry_reader import EntryPositions
from leto.wal.frames import SPARE_NAME, Frame, SegmentReader, segment_name, segment_number
from leto.wal.partial_snapshot import PartialSnapshotReader, find_partial_snapshot
from leto.wal.records import NEXT_FILE_SINCE_FORMAT, NOWHERE, Position, SegmentHead
from leto.wal.snapshots import (
    has_file,
    is_finished_snapshot,
    is_snapshot_file,
    received_name,
    snapshot_name,
)

LOG_READ_BYTES: Final = 256 << 10
"""How much is read at a time: some 20 ms of parsing, if every write was small. A node that reads
its log serves no client yet."""


@attrs.frozen(kw_only=True)
class Recovered:
    """What the directory holds.

    `head` says what the log amounts to at its end; None if there is no node here.
    """

    head: SegmentHead | None = None
    entries: tuple[Entry, ...] = ()  # those after the snapshot's `before_log`
    end: Position = NOWHERE
    last_sequence: int = 0  # the number of the log's last frame
    segments: tuple[Segment, ...] = ()
    entry_positions: EntryPositions = attrs.field(
        factory=EntryPositions, eq=False
    )  # where the entries are
    next_segment: int = 1
    next_segment_bytes: int = 0  # that its file has already
    part: SnapshotPart | None = None  # of a snapshot that was being received
    leftovers: tuple[str, ...] = ()  # files of ours that nothing names, but for that part
    dropped_tail: str | None = None  # what was torn and where, for the operator


class Recovery:
    """Reads a node's log, piece by piece.

    Perform `step`, `feed` its result, until `outcome` says what there is.
    """

    def __init__(
        self,
        files: Iterable[tuple[str, int]],
        *,
        chunk_bytes: int,
        piece_bytes: int = LOG_READ_BYTES,
    ) -> None:
        """The files of the directory, each with its name and its size in bytes.

        `chunk_bytes` is the size of the chunks in which snapshots are received.
        """
        self._files: Final = dict(files)
        self._read_bytes = piece_bytes
        self._chunk_bytes = chunk_bytes
        numbers = (segment_number(name) for name in self._files)
        self._segment_numbers = sorted(number for number in numbers if number is not None)
        self._to_read = iter(self._segment_numbers)
        self._chain = SegmentChain()
        self._reader = SegmentReader(0)
        self._size_bytes = self._offset = 0
        self._part: tuple[PartialSnapshotReader, Recovered] | None = (
            None  # when all else has been read
        )
        self.outcome: Recovered | Corrupt | None = None  # written once
        self._open_next_segment()

    @property
    def step(self) -> ReadAt | None:
        """The next read; None when there is an outcome."""
        if self.outcome is not None:
            return None
        if self._part is not None:
            return self._part[0].step
        size_bytes = min(self._read_bytes, self._size_bytes - self._offset)
        return ReadAt(segment_name(self._reader.segment), self._offset, size_bytes)

    @property
    def entries(self) -> tuple[Entry, ...]:
        """Those that have been read so far: of a damaged log, those before the damage."""
        return () if self._chain.image is None else tuple(self._chain.image.entries)

    def feed(self, data: bytes) -> None:
        """The result of the last `step`."""
        if self._part is not None:
            self._feed_partial_snapshot(*self._part, data)
            return
        self._offset += len(data)
        for frame in self._reader.feed(data):
            rejection = self._replay_frame(frame)
            if rejection is not None:
                self.outcome = rejection.as_corrupt
                return
        is_unused = self._reader.is_blank and self._reader.end.offset == 0
        if not data or self._offset >= self._size_bytes or is_unused:
            self._close_segment()

    def _open_next_segment(self) -> None:
        """Turn to the next segment that has any bytes; conclude if there is none."""
        for number in self._to_read:
            self._size_bytes = self._files[segment_name(number)]
            self._reader, self._offset = SegmentReader(number), 0
            if self._size_bytes > 0:
                return
        self._find_partial_snapshot(self._build_outcome())

    def _find_partial_snapshot(self, recovered: Recovered | Corrupt) -> None:
        if isinstance(recovered, Corrupt) or recovered.head is None:
            self.outcome = recovered
            return
        last_included = find_partial_snapshot(self._files, recovered.head.snapshot)
        size_bytes = 0 if last_included is None else self._files[received_name(last_included)]
        if last_included is None or size_bytes <= self._chunk_bytes:
            self.outcome = recovered
            return
        reader = PartialSnapshotReader(
            last_included,
            size_bytes,
            chunk_bytes=self._chunk_bytes,
            read_bytes=self._read_bytes,
        )
        self._part = reader, recovered

    def _feed_partial_snapshot(
        self, reader: PartialSnapshotReader, recovered: Recovered, data: bytes
    ) -> None:
        reader.feed(data)
        if reader.step is not None:
            return
        part = reader.part
        kept = () if part is None else (received_name(part.last_included),)
        leftovers = tuple(name for name in recovered.leftovers if name not in kept)
        self.outcome = attrs.evolve(recovered, part=part, leftovers=leftovers)

    def _close_segment(self) -> None:
        self._reader.finish()
        self._chain.close_segment(self._reader)
        place, reason = self._reader.end, self._reader.error or ""
        if self._reader.is_unknown_format:
            self.outcome = Corrupt(
                segment_name(place.segment), place.offset, reason, UPGRADE_REMEDY
            )
        elif self._reader.is_not_a_log:
            self.outcome = Corrupt(segment_name(place.segment), 0, "this is not a log")
        else:
            self._open_next_segment()

    def _replay_frame(self, frame: Frame) -> Damage | None:
        """Let the frame count, unless something speaks against it."""
        at = Position(self._reader.segment, frame.offset)
        is_head = isinstance(frame.record, SegmentHead)
        if is_head != (frame.offset == 0):
            return Damage(at, "a segment has one head, and begins with it")
        if isinstance(frame.record, SegmentHead):
            return self._chain.enter_segment(
                at.segment, frame.record, frame.sequence, self._segment_numbers
            )
        return self._chain.replay(at, frame.record)

    def _build_outcome(self) -> Recovered | Corrupt:
        chain = self._chain
        rejection = chain.check_complete() or self._check_lost_segment()
        if rejection is not None:
            return rejection.as_corrupt
        if chain.head is None and (widow := self._find_finished_snapshot()) is not None:
            return Corrupt(widow, 0, "there is a snapshot, but no log that names it")
        mark = None if chain.image is None else chain.image.snapshot
        next_segment = max([chain.end.segment + 1, *self._segment_numbers])
        return self._check_snapshot_file(mark) or Recovered(
            head=self._final_head(),
            entries=self.entries,
            end=chain.end,
            last_sequence=chain.last_sequence,
            segments=tuple(chain.segments),
            entry_positions=chain.entry_positions,
            next_segment=next_segment,
            next_segment_bytes=self._files.get(segment_name(next_segment), 0),
            leftovers=self._find_leftovers(mark, next_segment),
            dropped_tail=None if chain.torn is None else str(chain.torn),
        )

    def _check_lost_segment(self) -> Damage | None:
        """One that was durable, since the file after it was made, and is not there to be read."""
        head, newest = self._chain.head, max(self._segment_numbers, default=0)
        is_witness = head is None or head.format >= NEXT_FILE_SINCE_FORMAT
        if not is_witness or newest <= self._chain.end.segment + 1:
            return None
        reason = f"the log went on here before {segment_name(newest)} was made, and cannot be read"
        return Damage(Position(newest - 1, 0), reason)

    def _final_head(self) -> SegmentHead | None:
        """What the head of the next segment has to say."""
        head, image = self._chain.head, self._chain.image
        if head is None or image is None:
            return None
        return attrs.evolve(
            head,
            hard_state=image.hard_state,
            snapshot=image.snapshot,
            last_index=image.last_index,
            had_peers=head.had_peers or image.had_peers,
            previous=self._chain.end,
        )

    def _find_finished_snapshot(self) -> str | None:
        """A file of a name that a snapshot gets when a log is there to name it."""
        return next(filter(is_finished_snapshot, sorted(self._files)), None)

    def _check_snapshot_file(self, mark: SnapshotMark | None) -> Corrupt | None:
        if mark is None or not has_file(mark):
            return None
        name = snapshot_name(mark.last_included)
        if name not in self._files:
            return Corrupt(name, 0, "the log names this snapshot, but there is no such file")
        size_bytes = self._files[name]
        if size_bytes != mark.size_bytes:
            reason = f"it has {size_bytes} bytes where the log says {mark.size_bytes}"
            return Corrupt(name, min(size_bytes, mark.size_bytes), reason)
        return None

    def _find_leftovers(self, mark: SnapshotMark | None, next_segment: int) -> tuple[str, ...]:
        named = {segment_name(segment.number) for segment in self._chain.segments}
        named.add(segment_name(next_segment))
        if mark is not None:
            named.add(snapshot_name(mark.last_included))
        return tuple(
            sorted(
                name for name in self._files if _is_wal_or_snapshot_file(name) and name not in named
            )
        )


def _is_wal_or_snapshot_file(name: str) -> bool:
    return segment_number(name) is not None or is_snapshot_file(name) or name == SPARE_NAME
