"""A test driver that runs the write-ahead log on a simulated disk, and checks it by a model.

The driver keeps the model's state after each write. A recovery must return one of those states,
and none from before the last acknowledged write. If a file is damaged, recovery may instead report
corruption, and may lose only the frames whose damage looks like a torn write (`leto.wal.recovery`).
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Final
from zlib import crc32

import attrs

from leto.raft.actions import Write
from leto.raft.configuration import Configuration
from leto.raft.entries import SnapshotMark, SnapshotPart
from leto.raft.types import NodeId
from leto.server.world import FileFound
from leto.wal import (
    Corrupt,
    DiskOperation,
    Owner,
    Position,
    Recovered,
    SnapshotReader,
    SyncDirectory,
    SyncFile,
    WriteAheadLog,
    create_log,
    open_log,
    segment_name,
)
from leto.wire import ClusterId
from leto_sim.checkers.requests import ACKNOWLEDGED_SURVIVES
from leto_sim.reports.trace import Journal
from leto_sim.systems.layers.wal.model import StoredState, content_of
from leto_sim.systems.servers.damage import NO_DAMAGE_RESTORED
from leto_sim.systems.servers.disk import SimulatedDirectory
from leto_sim.systems.servers.file_damage import Damage, recover_log
from leto_sim.world.result import PropertyViolated

RECOVERS: Final = "a node can start after any crash"
READS_WHAT_WAS_WRITTEN: Final = "storage returns only what was written"
_OWNER: Final = Owner(NodeId(7), "walker")


@attrs.frozen(kw_only=True)
class Sizes:
    """The sizes of the log's files, reads and writes."""

    segment_bytes: int = 1 << 20
    preallocate_bytes: int = 1024
    read_bytes: int = 1 << 20
    chunk_bytes: int = 100


class LogDriver:
    """One node's data directory, its open log, and a queue of the disk steps that it has issued."""

    log: WriteAheadLog

    def __init__(self, sizes: Sizes, initial_state: StoredState, journal: Journal) -> None:
        """Start with an empty directory. `initial_state` is what a newly created log will hold."""
        self.directory = SimulatedDirectory()
        self.sizes = sizes
        self.has_space = True
        self.is_open = False  # the steps that open the log are complete
        self._journal = journal
        self._queue: deque[DiskOperation | Callable[[], None]] = deque()
        self._states = [initial_state]  # the model's state after each write
        self._incarnation = 0  # the last one that was opened
        self._had_peers = False  # according to an acknowledged write
        # Positions in `_states`: the last acknowledged one, the last one that a later frame proves
        # to be durable, and the last one that a later segment proves to be durable.
        self._acknowledged_state_index = self._proven_by_frame = self._proven_by_segment = 0
        self._last_frame = Position(0, 0)  # the start of the last durable frame

    @property
    def latest_state(self) -> StoredState:
        """The state once all issued writes are durable."""
        return self._states[-1]

    @property
    def possible_states(self) -> list[StoredState]:
        """The states that a crash may leave: the last acknowledged one, and all later ones."""
        return self._states[self._acknowledged_state_index :]

    # --- The disk queue ---

    def submit(
        self, steps: Iterable[DiskOperation], then: Callable[[], None] | None = None
    ) -> None:
        """Queue disk operations (`steps`), and a function `then` to call when they are complete."""
        self._queue += steps
        if then is not None:
            self._queue.append(then)

    def run_disk_steps(self, steps_max: int = 1 << 30) -> None:
        """Perform up to `steps_max` queued disk operations and callbacks; by default all."""
        while self._queue and steps_max:
            step, steps_max = self._queue.popleft(), steps_max - 1
            if callable(step):
                step()
            else:
                self.directory.perform(step)
                self._journal.log_event(type(step).__name__, lambda step=step: f"{step!r:.70}")  # type: ignore[misc]

    def append(
        self,
        make_steps: Callable[[], Iterable[DiskOperation]],
        write: Write | None = None,
        then: Callable[[], None] | None = None,
        *,
        is_synced: bool = True,
    ) -> None:
        """Queue the disk steps of a log call, and update the model when they are durable.

        A durable frame or segment proves that earlier writes were durable too, which limits what
        recovery may lose after damage.

        Args:
            make_steps: The log call, which returns its disk steps.
            write: Its effect on the stored state, if any. It is acknowledged after the steps.
            then: A function to call after the steps.
            is_synced: False if the steps lack their sync, so that nothing is acknowledged.
        """
        start, acknowledged, state_index_before = (
            self.log.end,
            self._acknowledged_state_index,
            len(self._states) - 1,
        )
        steps, end = make_steps(), self.log.end
        if write is not None and end != start:
            self._states.append(self.latest_state.after(write))
        state_index_after = len(self._states) - 1

        def on_durable() -> None:
            """Record which model states are now provably durable, and acknowledge the write.

            A new segment proves all states before this call durable. A new frame in the same
            segment proves those that had been acknowledged when the frame was built.
            """
            if end.segment != start.segment:
                self._proven_by_segment, self._last_frame = (
                    state_index_before,
                    Position(end.segment, 0),
                )
            elif end != start and is_synced:
                self._proven_by_frame, self._last_frame = acknowledged, start
            if write is not None and is_synced:
                self._acknowledged_state_index = state_index_after
                self._had_peers |= _has_peers(self._states[state_index_after])
                self.log.synced(end)
            if then is not None:
                then()

        self.submit(steps, on_durable)

    def write(self, write: Write, then: Callable[[], None] | None = None) -> None:
        """Queue a write. When it is durable, preallocate space, as a server does, and call `then`.

        As a server must, first tell the log if the write gives this node peers.
        """

        def on_written() -> None:
            """Queue the preallocation of log space if the disk has any, and call `then`."""
            if self.has_space:
                size_bytes, is_idle = self.sizes.preallocate_bytes, not self._queue
                self.submit(self.log.operations_to_preallocate(size_bytes, is_idle=is_idle))
            if then is not None:
                then()

        self._record_peers(write)
        self.append(lambda: self.log.operations_for(write), write, on_written)

    def write_without_sync(self, write: Write) -> None:
        """Queue a write that is acknowledged only with the next `sync` or `write`."""
        self._record_peers(write)
        self.append(lambda: self.log.operations_to_append(write), write, is_synced=False)

    def sync(self) -> None:
        """Queue the sync of a group of writes, and acknowledge them after it."""
        self.append(self.log.operations_to_sync, Write(seq=0))

    def _record_peers(self, write: Write) -> None:
        if _has_peers(self.latest_state.after(write)):
            self.log.record_has_peers()

    # --- Crashes and recovery ---

    def interrupt(self, directory: SimulatedDirectory, rng: Random) -> None:
        """Perform a part of the next step in `directory`, as if the process died during it."""
        if self._queue and not callable(step := self._queue[0]):
            directory.perform_partly(step, rng)

    def fail_next_sync(self, rng: Random) -> None:
        """Perform the queued steps up to a sync, and let that one fail. The node must then stop."""
        while self._queue:
            if isinstance(step := self._queue[0], SyncFile | SyncDirectory):
                self._journal.log_event(f"{type(step).__name__} fails")
                self.directory.fail(step, rng)
                self._queue.clear()
            self.run_disk_steps(1)

    def start(self) -> SnapshotPart | None:
        """Recover the log, check its state, and queue the disk steps that open it.

        Return the partly received snapshot, if there is one.

        If the directory has no log (no `head`), create one; `founding` is the snapshot of a node
        that bootstraps a cluster. Fail the test unless the opened log has the expected state and
        owner, and a higher incarnation number (count of starts) than before.
        """
        self._queue.clear()
        self.is_open = False
        recovered, segment_bytes = self.recover(self.directory), self.sizes.segment_bytes
        assert recovered is not None, "nothing is damaged"
        if recovered.head is None:
            state = self._states[0]
            opened = create_log(
                recovered,
                _OWNER,
                cluster_id=ClusterId(state.cluster_id),
                founding=state.snapshot,
                segment_bytes=segment_bytes,
            )
        else:
            state, opened = _state_of(recovered), open_log(recovered, segment_bytes=segment_bytes)
        log = self.log = opened.log
        restored = opened.restored
        if (restored.hard_state, restored.snapshot, restored.entries, log.cluster_id) != (
            attrs.astuple(state, recurse=False)
        ) or (log.identity, restored.incarnation > self._incarnation) != (_OWNER, True):
            explanation = f"incarnation {self._incarnation} left {state}, but the node restarts with {restored}"
            raise PropertyViolated(READS_WHAT_WAS_WRITTEN, explanation)

        def on_opened() -> None:
            """Mark the log as open, and reset the model's states to the recovered one."""
            log.synced(log.end)
            self.is_open, self._incarnation, self._states = True, restored.incarnation, [state]
            self._acknowledged_state_index = self._proven_by_frame = self._proven_by_segment = 0

        self.submit(opened.steps, on_opened)
        return restored.part

    def recover(
        self,
        directory: SimulatedDirectory,
        damage: Damage | None = None,
        listing: Sequence[FileFound] = (),
    ) -> Recovered | None:
        """Run recovery on a directory, and fail the test if the result is not allowed.

        Return the recovered state, or None if recovery reported the injected `damage` as
        corruption. `listing` replaces the directory's current one.
        """
        sizes = self.sizes
        outcome = recover_log(
            directory, listing, chunk_bytes=sizes.chunk_bytes, read_bytes=sizes.read_bytes
        )
        if isinstance(outcome, Recovered) and outcome.head and outcome.head.snapshot:
            outcome = self._load_snapshot(directory, outcome.head.snapshot) or outcome
        if isinstance(outcome, Corrupt):
            if damage is None:
                raise PropertyViolated(
                    RECOVERS, f"no file is damaged, but recovery reports {outcome}"
                )
            return None
        self._check_recovered(outcome, damage)
        return outcome

    def _load_snapshot(
        self, directory: SimulatedDirectory, snapshot_metadata: SnapshotMark
    ) -> Corrupt | None:
        """Read a snapshot, and check that it is either intact or reported as corrupt."""
        reader, content = SnapshotReader(snapshot_metadata, self.sizes.read_bytes), b""
        while reader.step is not None:
            chunk = directory.perform(reader.step) or b""
            content += chunk
            if corruption := reader.feed(chunk):
                return corruption
        if content != content_of(snapshot_metadata.last_included, snapshot_metadata.size_bytes):
            raise PropertyViolated(
                NO_DAMAGE_RESTORED, f"snapshot {snapshot_metadata.last_included} is wrong"
            )
        return None

    def _check_recovered(self, recovered: Recovered, damage: Damage | None) -> None:
        """Fail unless the recovered state is one that was written, and is recent enough.

        Without injected `damage`, also check the `had_peers` flag and any partly received snapshot.

        `head` is the recovered metadata, or None if no log was found, which is allowed only if the
        log has never been opened (`_incarnation` is 0).
        """
        head, partial_snapshot = recovered.head, recovered.part
        if head is None:
            if self._incarnation:
                raise PropertyViolated(ACKNOWLEDGED_SURVIVES, "the directory looks empty")
            return
        state, oldest = _state_of(recovered), self._oldest_allowed(damage)
        if state not in self._states[oldest:]:
            property_name = (
                ACKNOWLEDGED_SURVIVES if state in self._states else READS_WHAT_WAS_WRITTEN
            )
            explanation = (
                f"recovery returns {state}, but the durable state was {self._states[oldest]}"
            )
            raise PropertyViolated(
                property_name if damage is None else NO_DAMAGE_RESTORED, explanation
            )
        if damage is not None:
            return
        if self._had_peers and not head.had_peers:
            raise PropertyViolated(ACKNOWLEDGED_SURVIVES, "the node forgets that it had peers")
        if partial_snapshot and partial_snapshot.checksum != crc32(
            content_of(partial_snapshot.last_included, partial_snapshot.size_bytes)
        ):
            raise PropertyViolated(
                READS_WHAT_WAS_WRITTEN,
                f"the node resumes a snapshot transfer from corrupt data: {partial_snapshot}",
            )

    def _oldest_allowed(self, damage: Damage | None) -> int:
        """Return the index in `_states` of the oldest state that recovery may return.

        Without damage, that is the last acknowledged state. Damage can look like a torn write, so
        then recovery must only keep what later data proves to have been durable: a later frame if
        the last frame is still recognizable, and otherwise a later segment.
        """
        last_frame = self._last_frame
        if damage is None:
            return self._acknowledged_state_index
        spares_last_frame = (
            damage.file != segment_name(last_frame.segment) or damage.end <= last_frame.offset
        )
        if damage.is_one_bit or spares_last_frame:
            return max(self._proven_by_frame, self._proven_by_segment)
        return self._proven_by_segment


def _state_of(recovered: Recovered) -> StoredState:
    """Convert the result of a recovery to the model's representation."""
    head = recovered.head
    assert head is not None, "the directory has a log"
    return StoredState(
        hard_state=head.hard_state,
        snapshot=head.snapshot,
        entries=recovered.entries,
        cluster_id=head.cluster_id,
    )


def _has_peers(state: StoredState) -> bool:
    """Return whether an entry or the snapshot has a configuration with several members."""
    payloads = [entry.payload for entry in state.entries]
    if state.snapshot is not None:
        payloads.append(state.snapshot.configuration)
    return any(type(item) is Configuration and len(item.members) > 1 for item in payloads)
