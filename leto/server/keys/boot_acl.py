"""The users by which a restarted node judges its clients until it knows a leader.

After a restart, a node does not know how much of its log is committed. Without a majority it never
learns that. The users of its snapshot may be outdated: the log has the later changes. So the node adds
all changes of users in its log to the users of its snapshot, committed or not. These are the users that
`RAFT RECOVER` on this node would make true. Until the node has found them, it answers LOADING.

Responsible for finding these changes, and for the moment from which the state machine's own users count:
the node knows a leader, and has applied the entries in which it found changes.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from leto.kv import CHANGE_USERS, unwrap_envelope
from leto.kv.acl import Users
from leto.raft.entries import Command, Entry, Restored
from leto.resp import Request
from leto.server.clients.auth import AccessControl
from leto.server.host.host import Host
from leto.server.host.timers import Timer
from leto.server.log.cluster_view import ClusterView
from leto.server.log.entries import batch_spans, decode_requests
from leto.steps import Steps

if TYPE_CHECKING:
    from leto.raft.types import Index

_POLL_INTERVAL_US: Final = 10_000
_CHANGE_USERS_MARKER: Final = b"\r\n" + CHANGE_USERS + b"\r\n"
_BYTES_PER_STEP: Final = 4 << 20  # to search them takes a millisecond


class BootAcl:
    """The users of the snapshot, with the changes that the node's own log holds."""

    def __init__(
        self,
        host: Host,
        access_control: AccessControl,
        users: Users,
        consensus: ClusterView,
        restored: Restored,
    ) -> None:
        self._access_control = access_control
        self._raft = consensus.raft
        self._users = users  # the state machine's
        mark = restored.snapshot
        self._snapshot_index: Index = 0 if mark is None else mark.last_included.index
        self._changes: list[tuple[Index, Request]] = []  # until the node admits clients
        self._last_change_index: Index = 0
        self._has_scanned_log = False
        self._has_admitted = False
        self._timers = host.timers
        self._poll_timer = Timer(host.timers, self._on_poll_timer)

    def scan_log(self, entries: tuple[Entry, ...]) -> Steps[None]:
        """Search the log for changes of users, a part in each step. Then admit clients."""
        searched_bytes = 0
        for entry in entries:
            if isinstance(entry.payload, Command):
                data = entry.payload.data
                if _CHANGE_USERS_MARKER in data:
                    self._changes += [(entry.id.index, change) for change in _user_changes_in(data)]
                searched_bytes += len(data)
            if searched_bytes > _BYTES_PER_STEP:
                searched_bytes = 0
                yield
        self._has_scanned_log = True
        self._admit_clients_if_ready()

    def on_restored(self) -> None:
        """The state machine has been restored from a snapshot: it has its users in the next turn."""
        self._timers.call_in(0, self._admit_clients_if_ready)

    @property
    def _is_caught_up(self) -> bool:
        """Whether the state machine's users count from now on."""
        raft = self._raft
        # A later leader may have cut off the last changes: the node does not wait for them.
        until = min(self._last_change_index, raft.last_log.index)
        return raft.leader is not None and raft.last_applied >= until

    def _admit_clients_if_ready(self) -> None:
        """Admit clients, unless the log or the snapshot has yet to be read."""
        applied = self._raft.last_applied
        if self._has_admitted or not self._has_scanned_log or applied < self._snapshot_index:
            return
        self._has_admitted = True
        found, self._changes = self._changes, []
        changes = [change for index, change in found if index > applied]
        self._last_change_index = found[-1][0] if found else 0
        if changes and not self._is_caught_up:
            users = self._users.copy()
            for change in changes:
                users.change(change)
            self._access_control.use_users(users, is_boot_acl=True)
            self._poll_timer.set_in(_POLL_INTERVAL_US)
        self._access_control.start_admitting_clients()

    def switch_if_caught_up(self) -> None:
        """Let the state machine's users count, if they do by now."""
        if self._poll_timer.deadline is not None and self._is_caught_up:
            self._poll_timer.set(None)
            self._access_control.use_users(self._users)

    def _on_poll_timer(self) -> None:
        """Judge all connections again once the state machine's users count."""
        self._poll_timer.set_in(_POLL_INTERVAL_US)
        self.switch_if_caught_up()
        if self._poll_timer.deadline is None:
            self._access_control.on_users_changed(None)


def _user_changes_in(data: bytes) -> Iterator[Request]:
    """The changes of users in an entry of the log, as `Users.change` takes them."""
    for _life, _number, start, end in batch_spans(data):
        for request in decode_requests(data, start, end):
            command = unwrap_envelope(request)
            if request is not command and command[0] == CHANGE_USERS:
                yield command[1:]
