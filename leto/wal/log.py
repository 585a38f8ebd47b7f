"""The write-ahead log: what the node orders to be durable, as steps for a disk.

Responsible for turning each `Write` into one frame and one sync, for rolling segments,
and for deleting those that are needed no more. It performs nothing: a world does, in
order, and the caller says when the steps were done (`synced`). What a log holds
after a crash is `leto.wal.recovery`.

A sync takes half the time if the file does not grow with it. So a segment is filled with
zeros ahead of the log, a piece at a time, and one that is full and needed no more becomes the
next one. Nothing relies on that: a file that ends too early grows.

Invariants:
    1. One record is one frame: all of it or nothing of it counts.
    2. A segment is durable to its end before the first byte of the next is written: the
       job that begins a segment syncs the old one first. So a torn tail lies in one
       segment, and the existence of a segment proves the one before it.
    3. A segment's directory entry is durable before the job that began it is done; and so is
       that of the next one, whose file is made when the head is durable, and not before.
    4. A segment that an earlier life of the node wrote is never written again: each boot
       begins a new one, whose head says where the log ended. So a tail that was
       dropped stays dropped. Of a segment whose head was torn the file is used again: each
       life numbers its frames far above those that the one before may have left there.
    5. A segment is deleted only if no entry in it, or before it, is above `before_log`, and
       a later segment is known to be durable. Its head repeats whatever else the
       deleted ones said.
    6. A segment that becomes the next one has lost its old name durably before it is written,
       and gets its new one when nothing is found in it any more.
"""

from collections import deque
from typing import Final

import attrs

from leto.raft.actions import Compact, ReadEntries, Write
from leto.raft.entries import HardState, Restored, SnapshotMark
from leto.raft.types import BEFORE_LOG, Index
from leto.ropes import Body, join_short
from leto.wal.chain import Segment
from leto.wal.disk_ops import (
    Delete,
    ReadAt,
    Rename,
    Step,
    SyncDirectory,
    SyncFile,
    Truncate,
    WriteAt,
)
from leto.wal.frames import END_MARKER, SPARE_NAME, encode_frame, segment_name
from leto.wal.records import FORMAT, ClusterJoined, Owner, Position, Record, SegmentHead
from leto.wal.recovery import Recovered
from leto.wal.snapshots import SnapshotFiles, received_name
from leto.wire.values import NO_CLUSTER, ClusterId

SEGMENT_BYTES: Final = 64 << 20
"""When a segment is full. The log keeps at most twice this much more than it needs.

As much as the log grows from one snapshot to the next: so a segment is free when one is wanted.
"""

PREALLOCATE_BYTES: Final = 256 << 10
"""How much is filled with zeros at a time: a millisecond of the disk's, for hundreds of writes."""

_ROLL_MIN_BYTES: Final = 64 << 10

_INCARNATION_SEQUENCE_GAP: Final = 1 << 32
"""More frames than a life can have had in flight when it ended."""


@attrs.frozen
class Opened:
    """A log that goes on where it was found.

    `steps` must have been done before the node starts with `restored`: they make
    durable what was read, and its incarnation.
    """

    log: "WriteAheadLog"
    restored: Restored
    steps: tuple[Step, ...]


class WriteAheadLog:
    """The log of a running node. Made by `open_log`."""

    def __init__(self, head: SegmentHead, recovered: Recovered, segment_bytes: int) -> None:
        """Go on behind what was recovered, with what `head` says."""
        # What the head of the next segment will say: of this what changes with most writes is
        # kept beside it until then.
        self._head = head
        self._last_index = head.last_index
        self._hard_state = head.hard_state
        self._snapshot = head.snapshot
        self._segments = deque(recovered.segments)
        self._entry_positions = recovered.entry_positions
        self._sequence = recovered.last_sequence + _INCARNATION_SEQUENCE_GAP
        self._end = recovered.end
        self._synced = recovered.end  # before anything else is written
        self._segment_bytes = segment_bytes
        self._frame_bytes = 0  # of the last frame
        self._file_bytes = 0  # of the newest segment
        self._next_segment_bytes = (
            recovered.next_segment_bytes
        )  # of the file that is prepared for the next segment
        self.snapshots = SnapshotFiles.after_recovery(head.snapshot, recovered.part)

    @property
    def identity(self) -> Owner:
        """The node to which this log belongs."""
        return self._head.identity

    @property
    def cluster_id(self) -> ClusterId:
        """The cluster that the node belongs to, or NO_CLUSTER."""
        return self._head.cluster_id

    @property
    def incarnation(self) -> int:
        """The number of this life of the node."""
        return self._head.incarnation

    @property
    def had_peers(self) -> bool:
        """Whether the node once had other members beside it."""
        return self._head.had_peers

    def record_has_peers(self) -> None:
        """The node has other members beside it: each later segment says so."""
        if not self._head.had_peers:
            self._head = attrs.evolve(self._head, had_peers=True)

    @property
    def end(self) -> Position:
        """Where the log ends, once all steps so far are done."""
        return self._end

    @property
    def file_bytes(self) -> int:
        """What the segments of this life hold."""
        return sum([segment.full_bytes for segment in self._segments]) + self._end.offset

    def steps_for(self, write: Write) -> tuple[Step, ...]:
        """The steps that make the write durable. Tell `synced(end)` when they are done."""
        steps: tuple[Step, ...] = ()
        if write.chunk is not None:
            steps += self.snapshots.steps_for_chunk(write.chunk)
        if write.snapshot is not None:
            steps += self.snapshots.finish(write.snapshot)
        if write.chunk is None or _needs_log_record(write):
            steps += self._append(write)
            self._track_write(write)
        return steps

    def steps_for_cluster(self, cluster_id: ClusterId) -> tuple[Step, ...]:
        """The steps that make durable which cluster the node belongs to."""
        steps = self._append(ClusterJoined(cluster_id))
        self._head = attrs.evolve(self._head, cluster_id=cluster_id)
        return steps

    def steps_for_compaction(self, compact: Compact, *, has_space: bool = True) -> tuple[Step, ...]:
        """The steps that delete what is needed no more (invariant 5). Often there are none.

        One full segment becomes the next one, if the disk `has_room` for it. If it has none, the
        newest segment goes too, once all its entries are needed no more.
        """
        self._entry_positions.forget_until(compact.before_log.index)
        steps = self.snapshots.delete_older_than(compact.last_included)
        newest = self._segments[-1]
        if (
            not has_space
            and newest.highest_index <= compact.before_log.index
            and self._end.offset >= _ROLL_MIN_BYTES
        ):
            steps += self._roll_segment()
            self._synced = self._end  # by the steps so far, before any that follow
        following = segment_name(self._end.segment + 1)
        if not has_space and self._next_segment_bytes:  # of a segment that was to be used again
            self._next_segment_bytes = 0
            steps += (Truncate(following, 0),)
        reuse: tuple[Step, ...] = ()
        while self._is_superseded(self._segments[0], compact.before_log.index):
            segment = self._segments.popleft()
            if has_space and segment.full_bytes > self._next_segment_bytes:
                self._next_segment_bytes = segment.full_bytes
                # Under a name that no recovery reads until its old frames cannot be found there.
                steps += (Rename(segment_name(segment.number), SPARE_NAME),)
                reuse = (
                    *(WriteAt(SPARE_NAME, 0, END_MARKER), SyncFile(SPARE_NAME)),
                    *(Rename(SPARE_NAME, following), SyncDirectory()),
                )
            else:
                steps += (Delete(segment_name(segment.number)),)
        return (*steps, SyncDirectory(), *reuse) if steps else ()

    def step_for_entries(self, order: ReadEntries) -> ReadAt:
        """The step that reads old entries; `extract_entries` finds them in its result."""
        return self._entry_positions.step_for(order, self._end)

    def steps_before_snapshot(self) -> tuple[Step, ...]:
        """The steps after which a snapshot can let go of all that the log holds now.

        For a full disk: else a single later entry would keep a whole segment.
        """
        if self._end.offset < _ROLL_MIN_BYTES:
            return ()
        self._segments[-1].full_bytes = self._end.offset
        return self._roll_segment()

    def steps_to_preallocate(self, chunk_bytes: int, *, is_idle: bool) -> tuple[Step, ...]:
        """The steps that fill the next piece of the segment with zeros. Mostly there are none.

        They hold up the writes behind them, so it is done early if the disk `is_idle`. Large
        frames gain nothing: the zeros would cost more than a file that grows.
        """
        start = self._file_bytes
        if (
            start - self._end.offset >= chunk_bytes // (2 if is_idle else 4)
            or start >= self._segment_bytes
            or self._frame_bytes > chunk_bytes // 4
        ):
            return ()
        self._file_bytes += chunk_bytes
        file = segment_name(self._end.segment)
        return WriteAt(file, start, bytes(chunk_bytes)), SyncFile(file)

    def steps_to_stop(self) -> tuple[Step, ...]:
        """The steps after which no bit of the log can turn unnoticed; nothing is written behind.

        They begin a segment, whose head says how far the log went.
        """
        old = self._end
        begin = self._roll_segment()
        return (*begin, _truncate_at(old), _truncate_at(self._end))

    def synced(self, end: Position) -> None:
        """The steps up to those after which `end` was the log's end are done."""
        self._synced = max(self._synced, end)

    def _is_superseded(self, segment: Segment, before_log: Index) -> bool:
        return segment.number < self._synced.segment and segment.highest_index <= before_log

    def _append(self, record: Record) -> tuple[Step, ...]:
        if self._end.offset >= self._segment_bytes:
            self._segments[-1].full_bytes = self._file_bytes
            return self._roll_segment(record)
        file, offset = segment_name(self._end.segment), self._end.offset
        return (
            *self._write_frames(file, offset, self._encode_next_frame(record, END_MARKER)),
            SyncFile(file),
        )

    def _write_frames(self, file: str, offset: int, *frames: Body) -> list[WriteAt]:
        """Write what goes to the end of the log, and ends with `END_MARKER`."""
        writes: list[WriteAt] = []
        for data in join_short(frames):
            writes.append(WriteAt(file, offset, data))
            offset += len(data)
        self._file_bytes = max(self._file_bytes, offset)
        return writes

    def _roll_segment(self, *records: Record) -> tuple[Step, ...]:
        """Open a new segment with the records, once the old one is durable (invariant 2)."""
        old = self._end.segment
        return (SyncFile(segment_name(old)), *self.begin_segment(old + 1, *records))

    def begin_segment(self, number: int, *records: Record) -> tuple[Step, ...]:
        """The steps of a new segment: its head, then the records; the old one is durable."""
        self._head = attrs.evolve(
            self._head,
            format=FORMAT,
            previous=self._end,
            last_index=self._last_index,
            hard_state=self._hard_state,
            snapshot=self._snapshot,
        )
        self._entry_positions.close_segment(self._end)
        # Whatever is written from now on is written after the old segment was synced.
        self._synced = max(self._synced, self._end)
        self._segments.append(Segment(number))
        self._end = Position(number, 0)
        frames = [self._encode_next_frame(record) for record in (self._head, *records)]
        file, following = segment_name(number), segment_name(number + 1)
        self._file_bytes, self._next_segment_bytes = self._next_segment_bytes, 0
        made = WriteAt(following, 0, b""), SyncDirectory()
        return (
            *self._write_frames(file, 0, *frames, END_MARKER),
            SyncFile(file),
            SyncDirectory(),
            *made,
        )

    def _encode_next_frame(self, record: Record, behind: bytes = b"") -> Body:
        self._sequence += 1
        data = encode_frame(self._end.segment, self._sequence, self._synced, record, behind)
        self._frame_bytes = len(data) - len(behind)
        self._end = Position(self._end.segment, self._end.offset + self._frame_bytes)
        return data

    def _track_write(self, write: Write) -> None:
        """What the head of the next segment will say."""
        if write.hard_state is not None:
            self._hard_state = write.hard_state
        if write.truncate_from is not None:
            self._last_index = write.truncate_from - 1
        if write.cluster_id is not None:
            self._head = attrs.evolve(self._head, cluster_id=ClusterId(write.cluster_id))
        if write.entries:
            self._last_index = write.entries[-1].id.index
            newest = self._segments[-1]
            newest.highest_index = max(newest.highest_index, self._last_index)
        self._entry_positions.record_write(
            write, self._end.segment, self._end.offset - self._frame_bytes
        )
        if write.snapshot is not None:
            self._last_index = max(self._last_index, write.snapshot.before_log.index)
            self._snapshot = write.snapshot


def _needs_log_record(write: Write) -> bool:
    return bool(
        write.entries
        or write.hard_state is not None
        or write.truncate_from is not None
        or write.snapshot is not None
    )


def open_log(recovered: Recovered, *, segment_bytes: int = SEGMENT_BYTES) -> Opened:
    """Go on with a log that holds a node, in its next incarnation."""
    head = recovered.head
    assert head is not None, "an empty directory holds no node: create_log"
    return _start_incarnation(
        attrs.evolve(head, incarnation=head.incarnation + 1), recovered, segment_bytes
    )


def create_log(
    recovered: Recovered,
    identity: Owner,
    *,
    cluster_id: ClusterId = NO_CLUSTER,
    founding: SnapshotMark | None = None,
    segment_bytes: int = SEGMENT_BYTES,
) -> Opened:
    """Begin the log of a new node, in a directory that holds none.

    A founded node has its cluster and `founding`, the mark of a snapshot at index 0, in
    its very first frame: there is no node that is founded by half. A blank one has neither.
    The snapshot may be that of a backup: then its file is there already.
    """
    assert recovered.head is None, f"the directory holds {recovered.head}"
    last_included = BEFORE_LOG if founding is None else founding.last_included
    head = SegmentHead(
        identity=identity,
        cluster_id=cluster_id,
        incarnation=1,
        hard_state=HardState(current_term=last_included.term),
        snapshot=founding,
        last_index=last_included.index,
    )
    return _start_incarnation(head, recovered, segment_bytes)


def _start_incarnation(head: SegmentHead, recovered: Recovered, segment_bytes: int) -> Opened:
    log = WriteAheadLog(head, recovered, segment_bytes)
    restored = Restored(
        node_id=head.identity.node_id,
        incarnation=head.incarnation,
        hard_state=head.hard_state,
        snapshot=head.snapshot,
        entries=recovered.entries,
        part=recovered.part,
    )
    return Opened(
        log,
        restored,
        (
            *_sync_recovered(recovered),
            *_trim_partial_snapshot(recovered),
            *log.begin_segment(recovered.next_segment),
            *_delete_leftovers(recovered),
        ),
    )


def _sync_recovered(recovered: Recovered) -> tuple[Step, ...]:
    """Make durable what was read: after a mere kill it may exist in the system's memory only."""
    if recovered.end.segment == 0:
        return (SyncDirectory(),)
    return SyncFile(segment_name(recovered.end.segment)), SyncDirectory()


def _trim_partial_snapshot(recovered: Recovered) -> tuple[Step, ...]:
    """Cut off what of a received part may be torn: no reader may find it behind the rest."""
    if recovered.part is None:
        return ()
    file = received_name(recovered.part.last_included)
    return Truncate(file, recovered.part.size_bytes), SyncFile(file)


def _delete_leftovers(recovered: Recovered) -> tuple[Step, ...]:
    """Give back the room behind the log's old end, and delete what no frame names."""
    steps = () if recovered.end.segment == 0 else (_truncate_at(recovered.end),)
    if not recovered.leftovers:
        return steps
    return (*steps, *map(Delete, recovered.leftovers), SyncDirectory())


def _truncate_at(end: Position) -> Truncate:
    return Truncate(segment_name(end.segment), end.offset)
