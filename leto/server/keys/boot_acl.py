"""The provisional ACL users of a restarted node, which apply until it knows a leader.

After a restart, a node does not know how much of its log is committed, and without a quorum it
never finds out. The users in its snapshot may be stale, because later changes are in the log. So
the node applies all user changes in its log, committed or not, to a copy of the snapshot's users.
These are the users that `RAFT RECOVER` on this node would produce. Until the log has been scanned,
clients get LOADING.

The node switches to the state machine's users once it knows a leader and has applied the entries
that contain those changes, or when a read barrier shows that it has all acknowledged changes.

Invariant: a change that was never committed allows no linearizable read and no write. Writes carry
the fingerprint of the provisional users, so the leader rejects them unless it has the same users.
"""

from collections.abc import Iterator
from typing import Final

from leto.control_commands import LEVEL
from leto.kv import CHANGE_USERS, KeyValueMachine, unwrap_envelope
from leto.kv.control import CONTROL_HANDLERS
from leto.kv.sharding.changes import CHANGE_SHARD_MAP
from leto.kv.sharding.shared_state import CHANGE_SHARED_STATE
from leto.raft.entries import Command, Entry, Restored
from leto.raft.types import Index
from leto.resp import Request
from leto.server.clients.auth import AccessControl
from leto.server.host.host import Host
from leto.server.host.timers import Timer
from leto.server.log.cluster_view import ClusterView
from leto.server.log.entries import batch_spans, decode_requests
from leto.server.log.log import ReplicatedLog
from leto.steps import Steps

_POLL_INTERVAL_US: Final = 10_000
_USER_CHANGES: Final = (CHANGE_USERS, CHANGE_SHARED_STATE)
# The other two decide whether a shard's overrides survive the adoption of other users.
_REPLAYED_COMMANDS: Final = (*_USER_CHANGES, CHANGE_SHARD_MAP, LEVEL)
_MARKERS: Final = [b"\r\n%b\r\n" % name for name in _REPLAYED_COMMANDS]
_BYTES_PER_STEP: Final = 4 << 20  # scanning this much takes about a millisecond


class BootAcl:
    """The users from the snapshot, updated with the changes in this node's own log."""

    def __init__(
        self,
        host: Host,
        log: ReplicatedLog,
        access_control: AccessControl,
        machine: KeyValueMachine,
        cluster_view: ClusterView,
        restored: Restored,
    ) -> None:
        """Prepare to derive users from the machine's and the log that was `restored` from disk."""
        self._access_control = access_control
        self._reads = log.reads
        self._batches = log.batches
        self._raft = cluster_view.raft
        self._machine = machine
        snapshot = restored.snapshot
        self._snapshot_index: Index = 0 if snapshot is None else snapshot.last_included.index
        self._changes: list[tuple[Index, Request]] = []  # found by `scan_log`, not yet used
        self._last_change_index: Index = 0
        self._has_scanned_log = False
        self._has_admitted = False
        self._timers = host.timers
        self._poll_timer = Timer(host.timers, self._on_poll_timer)

    def scan_log(self, entries: tuple[Entry, ...]) -> Steps[None]:
        """Scan the log for user changes, yielding every few megabytes; then admit clients."""
        searched_bytes = 0
        for entry in entries:
            if isinstance(entry.payload, Command):
                entry_data = entry.payload.data
                if any(marker in entry_data for marker in _MARKERS):
                    self._changes += [
                        (entry.id.index, change) for change in _user_changes_in(entry_data)
                    ]
                searched_bytes += len(entry_data)
            if searched_bytes > _BYTES_PER_STEP:
                searched_bytes = 0
                yield
        self._has_scanned_log = True
        self._admit_clients_if_ready()

    def on_restored(self) -> None:
        """Try to admit clients in the next turn, when the snapshot's users are available."""
        self._timers.call_in(0, self._admit_clients_if_ready)

    @property
    def _is_caught_up(self) -> bool:
        """True if a leader is known and all user changes that the scan found have been applied."""
        raft = self._raft
        # A later leader may have truncated the last changes, so do not wait for them.
        required_index = min(self._last_change_index, raft.last_log.index)
        return raft.leader is not None and raft.last_applied >= required_index

    def _admit_clients_if_ready(self) -> None:
        """Start admitting clients once the log is scanned and the snapshot is restored.

        If the log has unapplied user changes, install provisional users that include them.
        """
        last_applied = self._raft.last_applied
        if self._has_admitted or not self._has_scanned_log or last_applied < self._snapshot_index:
            return
        self._has_admitted = True
        indexed_changes, self._changes = self._changes, []
        unapplied_changes = [change for index, change in indexed_changes if index > last_applied]
        self._last_change_index = max(
            [index for index, change in indexed_changes if change[0] in _USER_CHANGES], default=0
        )
        if self._last_change_index > last_applied and not self._is_caught_up:
            provisional = self._machine.copy_shared_state()
            for change in unapplied_changes:
                CONTROL_HANDLERS[change[0]](provisional, change[1:])
            self._access_control.use_users(provisional.users, is_boot_acl=True)
            self._poll_timer.set_in(_POLL_INTERVAL_US)
            self._reads.before_next_reads = self._switch_and_recheck
        self._access_control.start_admitting_clients()

    def switch_if_caught_up(self) -> None:
        """Switch from the provisional to the state machine's users if the node has caught up.

        The poll timer runs exactly as long as the provisional users are in force.
        """
        if self._poll_timer.deadline is not None and self._is_caught_up:
            self._switch()

    def _switch(self) -> None:
        """Use the state machine's users from now on."""
        self._poll_timer.set(None)
        self._reads.before_next_reads = None
        self._access_control.use_users(self._machine.users)

    def _switch_and_recheck(self) -> None:
        """Switch to the state machine's users, and recheck all connections and queued writes."""
        self._switch()
        self._access_control.on_users_changed(None)  # the change has no log timestamp
        self._batches.on_users_changed()

    def _on_poll_timer(self) -> None:
        """Switch to the state machine's users if the node has caught up, or else poll again."""
        if self._is_caught_up:
            self._switch_and_recheck()
        else:
            self._poll_timer.set_in(_POLL_INTERVAL_US)


def _user_changes_in(data: bytes) -> Iterator[Request]:
    """Yield the control commands in a log entry's data that may affect the users.

    An entry holds batches of encoded requests. A user change is an internal command, so it counts
    only if it had an envelope, which only the server can add.
    """
    for _incarnation, _batch_id, start, end, _partial_count in batch_spans(data):
        for request in decode_requests(data, start, end):
            command = unwrap_envelope(request)
            if request is not command and command[0] in _REPLAYED_COMMANDS:
                yield command
