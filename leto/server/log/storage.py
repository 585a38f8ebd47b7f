"""Performs the core's orders for the disk: writes of the log, and snapshots.

Responsible for turning each `Write` into a disk job, and its end into a `Written`; and for copying snapshots between the state
machine, the disk and the peers without delaying other work: chunks are small, at most two are under way, and there
is a pause after each. `leto.wal` knows the formats.

Invariants:
    1. The core gets `Written` when all steps of that write, and of all earlier ones, are done.
    2. While `is_restoring`, the state machine has neither its old content nor all of the new one, and must not be read.
"""

from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import TypeAlias

import attrs

from leto.machine import SnapshotUnreadable
from leto.raft.actions import (
    Compact,
    ReadEntries,
    ReadSnapshotChunk,
    RestoreSnapshot,
    TakeSnapshot,
    Write,
)
from leto.raft.entries import SnapshotMark
from leto.raft.events import EntriesRead, Event, SnapshotChunkRead, SnapshotRestored, Written
from leto.raft.types import EntryId, Micros
from leto.server.host.disk_queue import DiskQueue
from leto.server.host.disk_space import DiskSpace
from leto.server.host.timers import Timer, Timers
from leto.server.host.turn import Turn
from leto.server.log.machine import LoggedMachine
from leto.server.settings import Limits
from leto.wal import (
    Corrupt,
    Position,
    ReadAt,
    SnapshotReader,
    SnapshotVerifier,
    SnapshotWriter,
    WriteAheadLog,
    extract_entries,
    read_chunk,
)

CHUNKS_IN_FLIGHT_MAX = 2

# How much the state machine restores in one turn. That takes 2 ms with small strings, and up to 10 ms with small
# collections. Reads wait for the end of the restore, but the node has to answer its peers.
RESTORED_BYTES_PER_TURN = 128 << 10


RestoreSteps: TypeAlias = Generator[ReadAt | None, bytes, None]
"""Fills the state machine: yields the next read, or None to continue in the next turn."""


@attrs.define
class _SnapshotInProgress:
    """A snapshot that is being written. Written by `Storage` only."""

    writer: SnapshotWriter
    chunks: Iterator[bytes]
    in_flight: int = 0
    is_exhausted: bool = False


@attrs.define(eq=False)
class Storage:
    """The node's log and snapshots on the disk."""

    _disk_queue: DiskQueue
    log: WriteAheadLog
    _machine: LoggedMachine
    _turn: Turn
    _timers: Timers
    _disk_space: DiskSpace
    _limits: Limits
    _emit_event: Callable[[Event], None]
    _on_corruption: Callable[[str], None]
    _on_restored: Callable[[EntryId], None]
    writes_in_flight: int = 0
    is_restoring: bool = False
    saved_at_ms: int = 0  # the time of the last snapshot, or of the node's start
    snapshot_started_at: Micros | None = None  # the start of the snapshot that is being taken
    last_snapshot_duration_us: Micros = 0  # the duration of the last snapshot
    snapshots_sent_count: int = 0  # snapshots for followers that had missed too much of the log
    _snapshot: _SnapshotInProgress | None = None
    _verifier: SnapshotVerifier = attrs.field(factory=SnapshotVerifier)
    _chunk_timer: Timer = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.saved_at_ms = self._turn.unix_ms
        self._chunk_timer = Timer(self._timers, self._write_next_chunk)

    # --- the log -----------------------------------------------------------------

    def write(self, write: Write) -> None:
        """Perform a write; give `Written` to the core when it is durable."""
        steps = self.log.steps_for(write)
        self.writes_in_flight += 1
        self._disk_queue.submit(steps, partial(self._on_written, write.seq, self.log.end))

    def _on_written(self, seq: int, end: Position, _data: tuple[bytes, ...]) -> None:
        self.writes_in_flight -= 1
        self.log.synced(end)
        self._emit_event(Written(seq))
        if self._disk_space.has_space:
            is_idle = self.writes_in_flight == 0
            ahead = self.log.steps_to_preallocate(self._limits.log_ahead_bytes, is_idle=is_idle)
            if ahead:
                self._disk_queue.submit(ahead, _ignore_result)

    def compact(self, order: Compact) -> None:
        """Delete the files that are not needed any more."""
        steps = self.log.steps_for_compaction(order, has_space=self._disk_space.has_space)
        if steps:
            self._disk_queue.submit(steps, _ignore_result)

    def stop(self) -> None:
        """Mark the end of the log, so that the next start notices any damage."""
        self._disk_queue.submit(self.log.steps_to_stop(), _ignore_result)

    # --- snapshots out -----------------------------------------------------------

    def take_snapshot(self, order: TakeSnapshot) -> None:
        """Freeze the state machine, and write it a chunk at a time."""
        if not self._disk_space.has_space and (steps := self.log.steps_before_snapshot()):
            self._disk_queue.submit(steps, _ignore_result)
        self.snapshot_started_at = self._turn.now
        self._snapshot = _SnapshotInProgress(
            self.log.snapshots.take(order.last_included),
            self._machine.snapshot(self._limits.snapshot_chunk_bytes),
        )
        self._chunk_timer.set_in(0)

    @property
    def is_taking_snapshot(self) -> bool:
        """Whether a snapshot is being written."""
        return self._snapshot is not None

    @property
    def next_snapshot_bytes(self) -> int:
        """The most that the next snapshot will write, or the current one has yet to write."""
        last_bytes, data_bytes = self.log.snapshots.size_bytes, self._machine.memory_bytes
        if self._snapshot is not None:
            return max(0, (data_bytes or last_bytes) - self._snapshot.writer.size_bytes)
        # A program's own machine does not say how large it is.
        return min(data_bytes, last_bytes + self.log.file_bytes) if data_bytes else last_bytes

    @property
    def freed_by_snapshot_bytes(self) -> int:
        """How much space a snapshot would free: the log's files, and data that was deleted since the last snapshot."""
        deleted_bytes = self.log.snapshots.size_bytes - self._machine.memory_bytes
        return self.log.file_bytes + max(0, deleted_bytes)

    def _write_next_chunk(self) -> None:
        """Write the next chunk, unless too many are under way."""
        taking = self._snapshot
        if taking is None or taking.is_exhausted or taking.in_flight >= CHUNKS_IN_FLIGHT_MAX:
            return
        chunk = next(taking.chunks, None)
        if chunk is None:
            taking.is_exhausted = True
            self._finish_snapshot_if_done(taking)
            return
        taking.in_flight += 1

        def kept(_data: tuple[bytes, ...]) -> None:
            taking.in_flight -= 1
            self._finish_snapshot_if_done(taking)
            if self._chunk_timer.deadline is None:
                self._chunk_timer.set_in(0)

        self._disk_queue.submit(taking.writer.append(chunk), kept)
        # The pause begins at the end of this turn, so other clients are served however long a chunk takes.
        interval_us = self._limits.snapshot_chunk_interval_us
        self._timers.call_in(0, lambda: self._chunk_timer.set_in(interval_us))

    def _finish_snapshot_if_done(self, taking: _SnapshotInProgress) -> None:
        if taking.is_exhausted and taking.in_flight == 0:
            self._snapshot = None
            self.saved_at_ms = self._turn.unix_ms
            if self.snapshot_started_at is not None:
                self.last_snapshot_duration_us, self.snapshot_started_at = (
                    self._turn.now - self.snapshot_started_at,
                    None,
                )
            self._emit_event(taking.writer.taken)

    def read_chunk(self, order: ReadSnapshotChunk) -> None:
        """Read a piece of a snapshot for a follower, unless it is damaged."""
        self.snapshots_sent_count += order.offset == 0

        def read(data: tuple[bytes, ...]) -> None:
            mark = self.log.snapshots.mark_of(order.last_included)
            assert mark is not None, "nothing is compacted that a transfer still reads"
            damage = self._verifier.check(order, mark, data[0])
            if damage is not None:
                self._on_corruption(str(damage))
                return
            self._emit_event(
                SnapshotChunkRead(transfer=order.transfer, offset=order.offset, data=data[0])
            )

        self._disk_queue.submit((read_chunk(order),), read)

    def read_entries(self, order: ReadEntries) -> None:
        """Read entries for a follower that are not in memory any more, unless the log is damaged."""
        step = self.log.step_for_entries(order)

        def read(data: tuple[bytes, ...]) -> None:
            entries = extract_entries(data[0], step, order)
            if isinstance(entries, Corrupt):
                self._on_corruption(str(entries))
            else:
                self._emit_event(EntriesRead(order.read, entries))

        self._disk_queue.submit((step,), read)

    # --- snapshots in ------------------------------------------------------------

    def restore_snapshot(self, order: RestoreSnapshot) -> None:
        """Fill the state machine, a piece at a time; then give `SnapshotRestored` to the core."""
        self.is_restoring = True
        self._resume_restore(self._restore(order.snapshot))

    def _restore(self, mark: SnapshotMark) -> RestoreSteps:
        reader = SnapshotReader(mark, self._limits.snapshot_piece_bytes)
        damage: Corrupt | None = None
        failure: Exception | None = None
        self._machine.begin_restore()
        try:
            while reader.step is not None:
                piece = yield reader.step
                damage = reader.feed(piece)
                if damage is not None:
                    self._on_corruption(str(damage))
                    return
                for at in range(0, len(piece), RESTORED_BYTES_PER_TURN):
                    yield None
                    self._machine.restore_chunk(piece[at : at + RESTORED_BYTES_PER_TURN])
            self._machine.finish_restore()
        except Exception as error:  # noqa: BLE001 - to the machine, damaged bytes may mean anything
            failure = error
        if failure is not None:
            # Read the rest, too: the checksum shows whether the file is damaged, or this is a bug.
            while damage is None and reader.step is not None:
                damage = reader.feed((yield reader.step))
            if damage is None and not isinstance(failure, SnapshotUnreadable):
                raise failure
            self._on_corruption(f"{reader.file}: {failure}" if damage is None else str(damage))
            return
        self.is_restoring = False
        self._on_restored(mark.last_included)
        self._emit_event(SnapshotRestored(mark.last_included))

    def _resume_restore(self, restoring: RestoreSteps, piece: bytes | None = None) -> None:
        try:
            step = next(restoring) if piece is None else restoring.send(piece)
        except StopIteration:
            return
        if step is None:
            self._timers.call_in(0, lambda: self._resume_restore(restoring))
        else:
            self._disk_queue.submit((step,), lambda data: self._resume_restore(restoring, data[0]))


def _ignore_result(_data: tuple[bytes, ...]) -> None:
    """No part of the node waits for this job."""
