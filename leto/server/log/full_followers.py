"""The snapshots that bring deletions to followers whose disks are full.

Such a follower stores no commands, so it never reaches the entry that deletes the data. The Raft
core offers it the leader's snapshot instead. This module decides when the leader takes a new one
for that purpose, and which size the follower accepts.

Invariants:
    1. These snapshots take at most a tenth of the leader's time, and at most a hundredth while the
       data is known not to shrink, and commits do not depend on them.
    2. While data in memory does not shrink, each snapshot doubles the pause before the next.
"""

from functools import partial
from typing import Final

from leto.raft.actions import Outcome, SnapshotDone
from leto.raft.types import Index, Micros
from leto.server.host.disk_space import SNAPSHOT_REQUEST_INTERVAL_US
from leto.server.host.host import Host
from leto.server.log.machine import LoggedMachine
from leto.server.log.machine_files import as_machine_files
from leto.server.log.raft_driver import RaftDriver
from leto.server.log.storage import Storage

_PAUSE_PER_DURATION: Final = 10
# Even then, data may have been deleted: files can keep their size.
_UNCHANGED_SIZE_PAUSE_FACTOR: Final = 10
_DOUBLINGS_MAX: Final = 6
_NEGLIGIBLE_BYTES: Final = 16 * 1024  # a few blocks of a disk


class FullFollowers:
    """Both sides of the policy for snapshots to full followers."""

    def __init__(
        self, host: Host, machine: LoggedMachine, raft_driver: RaftDriver, storage: Storage
    ) -> None:
        self._turn = host.turn
        self._disk_space = host.disk_space
        self._machine = machine
        self._machine_files = as_machine_files(machine)
        self._raft_driver = raft_driver
        self._status = raft_driver.status
        self._storage = storage
        # When the last such snapshot ended, or else when a follower became full; None if none is.
        self._paused_at: Micros | None = None
        self._last_duration_us: Micros = 0
        self._last_data_bytes: int | None = None  # the size of the data in that snapshot
        self._futile_count = 0  # how many such snapshots were taken of data that had not shrunk

    def acceptable_snapshot_bytes(self) -> int:
        """Return the size of the largest snapshot that this node takes while its disk is full."""
        if self._disk_space.has_space:
            return 0
        received_bytes = self._status.received_snapshot_bytes
        if self._machine_files is not None:
            # The machine builds new files from the snapshot before it deletes its old ones.
            return (self._disk_space.usable_bytes + received_bytes) // 2
        log = self._storage.log
        replaced_bytes = log.snapshots.size_bytes + log.file_bytes
        return self._disk_space.acceptable_snapshot_bytes(replaced_bytes, received_bytes)

    def take_snapshot_if_useful(self) -> None:
        """Take a snapshot if that may free one of this node's followers. Call this periodically."""
        status, now = self._status, self._turn.now
        match_indexes = [each.match_index for each in status.followers if each.is_disk_full]
        if not match_indexes:
            self._paused_at, self._last_duration_us, self._last_data_bytes = None, 0, None
            self._futile_count = 0
            return
        if self._paused_at is None:
            self._paused_at = now  # the follower's own snapshot may be enough
        if min(match_indexes) >= status.last_applied or self._storage.is_taking_snapshot:
            return
        files = self._machine_files
        data_bytes = self._machine.memory_bytes if files is None else files.measure_size()
        needed_bytes = self._storage.estimate_snapshot_bytes() if files is None else data_bytes
        is_due = now - self._paused_at >= self._pause_us(data_bytes)
        if is_due and self._disk_space.has_space_for_snapshot(needed_bytes):
            self._futile_count += not self._has_shrunk(data_bytes)
            self._paused_at, self._last_data_bytes = now, data_bytes
            on_done = partial(self._on_done, now, status.last_applied)
            self._raft_driver.request_snapshot(on_done, needs_content=True)

    def _pause_us(self, data_bytes: int) -> Micros:
        """Return how long to wait after the last snapshot, now that the data has this size.

        An object reports the size 0, so it may have shrunk at any time.
        """
        last_bytes, pause_us = self._last_data_bytes, _PAUSE_PER_DURATION * self._last_duration_us
        if not self._has_shrunk(data_bytes):
            if data_bytes and self._status.growth_refusal is None:
                doublings = self._futile_count if self._machine_files is None else 0
                factor = _UNCHANGED_SIZE_PAUSE_FACTOR << min(doublings, _DOUBLINGS_MAX)
                return factor * max(pause_us, SNAPSHOT_REQUEST_INTERVAL_US // 2)
        elif last_bytes:
            pause_us = pause_us * data_bytes // last_bytes  # the next one takes less time
        return max(pause_us, SNAPSHOT_REQUEST_INTERVAL_US)

    def _has_shrunk(self, data_bytes: int) -> bool:
        """Return whether the data is noticeably smaller than in the last snapshot, if there is one.

        Data that merely fluctuates causes few snapshots, because each must undercut the last.
        """
        last_bytes = self._last_data_bytes
        if last_bytes is None:
            return True
        return data_bytes < last_bytes - min(_NEGLIGIBLE_BYTES, last_bytes // 8)

    def _on_done(self, requested_at: Micros, applied_index: Index, outcome: Outcome) -> None:
        if not isinstance(outcome, SnapshotDone) or outcome.last_included.index < applied_index:
            # The request has shared a snapshot of older data, which may have been much larger.
            self._last_data_bytes = None
        self._paused_at = self._turn.now
        self._last_duration_us = self._turn.now - requested_at
