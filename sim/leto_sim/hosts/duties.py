"""Checks of a Raft driver's duties whose neglect breaks no safety property, but stops progress.

A driver that sends other bytes than a snapshot's cannot work, so that is a violation. One that
neglects the timer or a completion event may only be slow, so that is a notice.
"""

import zlib
from collections.abc import Iterator, Sequence
from typing import Final

from leto.raft import Config
from leto.raft import actions as act
from leto.raft import events as ev
from leto.raft.messages import InstallSnapshot
from leto.raft.status import Status
from leto_sim.hosts.process import Process
from leto_sim.hosts.storage.disk import DiskState
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND

SNAPSHOT_IS_SENT: Final = "a follower is sent the bytes that SnapshotTaken has described"
NEGLECTED_DUTY: Final = "raft"
"""The start of the topic of each notice about a driver's duty."""

_OVERDUE_US: Final = 5 * SECOND
_COMPLETIONS: Final[dict[type, tuple[type, ...]]] = {  # the usual one comes first
    act.Write: (ev.Written, ev.WriteFailed),
    act.Apply: (ev.Applied, ev.SplitApplied),
    act.TakeSnapshot: (ev.SnapshotTaken,),
    act.RestoreSnapshot: (ev.SnapshotRestored,),
    act.ReadSnapshotChunk: (ev.SnapshotChunkRead, ev.ReadFailed),
    act.ReadEntries: (ev.EntriesRead, ev.ReadFailed),
}


class DriverDuties:
    """The checks of the driver of one incarnation of a node.

    They measure time only while the driver passes events and its disk is healthy, because a pause
    or a disk fault is not the driver's mistake.

    Attributes:
        event_types: The types of the events that the driver has passed to the node.
    """

    def __init__(self, process: Process, status: Status, config: Config) -> None:
        self.event_types: set[type] = set()
        self._process, self._status, self._config = process, status, config
        self._last_event_at = process.kernel.scheduler.now
        self._active_us = 0
        self._timer_served_at = 0  # this and the next are values of `_active_us`
        self._first_returned_at: dict[type, int] = {}  # by the type of the action
        self._checksums: dict[tuple[int, int], int] = {}  # by transfer, and size of the prefix

    def on_handled(self, event: ev.Event, actions: Sequence[act.Action]) -> None:
        """Check an event that the node has handled, and the actions that it has returned."""
        self._advance_time()
        self.event_types.add(type(event))
        self._check_timer(event)
        for action in actions:
            self._first_returned_at.setdefault(type(action), self._active_us)
            if type(action) is act.Send and type(action.message) is InstallSnapshot:
                self._check_chunk(action.message)

    def has_returned_long_ago(self, action_type: type) -> bool:
        """Return whether the driver has had ample time to complete an action of this type."""
        returned_at = self._first_returned_at.get(action_type, self._active_us)
        return self._active_us - returned_at > _OVERDUE_US

    def _advance_time(self) -> None:
        now, disk = self._process.kernel.scheduler.now, self._process.disk
        if disk is None or disk.state is DiskState.HEALTHY:
            self._active_us += min(now - self._last_event_at, self._config.heartbeat_interval_us)
        self._last_event_at = now

    def _check_timer(self, event: ev.Event) -> None:
        """Give a notice if a leader gets other events for an election timeout, but no timer."""
        if type(event) is ev.TimerFired or self._status.role is not act.RoleName.LEADER:
            self._timer_served_at = self._active_us
        elif self._active_us - self._timer_served_at > self._config.election_timeout_max_us:
            self._process.kernel.notices[f"{NEGLECTED_DUTY} TimerFired"] = (
                "a busy leader got no TimerFired for an election timeout, so it sent no heartbeats,"
                " and no follower could catch up: check Node.deadline before you read more input"
            )

    def _check_chunk(self, chunk: InstallSnapshot) -> None:
        """Raise a violation if a whole transfer differs from the snapshot's size or checksum."""
        prefix_checksum = self._checksums.get((chunk.transfer, chunk.offset)) if chunk.offset else 0
        if prefix_checksum is None:
            return  # the follower has resumed an earlier transfer
        end, snapshot = chunk.offset + len(chunk.data), chunk.snapshot
        checksum = self._checksums[chunk.transfer, end] = zlib.crc32(chunk.data, prefix_checksum)
        is_last = end >= snapshot.size_bytes or not chunk.data
        if is_last and (end, checksum) != (snapshot.size_bytes, snapshot.checksum):
            name = self._process.name
            explanation = (
                f"{name} sends {end} bytes with the CRC-32 {checksum}, but the snapshot at"
                f" {snapshot.last_included} has {snapshot.size_bytes} with {snapshot.checksum}"
            )
            raise PropertyViolated(SNAPSHOT_IS_SENT, explanation, node=name)


def missing_completions(drivers: Sequence[DriverDuties]) -> Iterator[tuple[str, str]]:
    """Yield a topic and a notice for each type of action that is overdue, and was never completed.

    One completion in the whole run shows that the driver has the code for it.
    """
    for action, completions in _COMPLETIONS.items():
        is_overdue = any(driver.has_returned_long_ago(action) for driver in drivers)
        if is_overdue and all(driver.event_types.isdisjoint(completions) for driver in drivers):
            event = completions[0].__name__
            notice = (
                f"the driver got {action.__name__}, but never reported {event}, for which the node"
                " waits: report it when the action is done"
            )
            yield f"{NEGLECTED_DUTY} {event}", notice
