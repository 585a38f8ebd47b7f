"""The decision whether this node can serve, which all kinds of clients follow.

A node can serve while it receives and applies the entries of a current leader. Two rules follow:

- Local reads need no leader, but wait until the node has *caught up* once since its start.
- With `overload-policy wait` and a `-leader-wait` above four seconds, the node *holds* the requests
  of applications while it cannot serve. If that lasts for `-leader-wait`, it is an *outage*, and
  `leto.server.clients.outages` closes their connections. Operators and other nodes keep the usual
  deadlines. A node that holds requests is not ready for a load balancer.

A follower with a full disk cannot serve either, although it passes reads and deletions on to its
leader. The exception is a leader that rejects new data too: no other node could then do more.

Invariant: a node that has caught up has every entry that it, or the member that it replaces, has
ever shown to a client.
"""

from collections.abc import Callable
from typing import Final

from leto.raft.types import Index, Micros
from leto.resp import ErrorReply
from leto.server.host.turn import Turn
from leto.server.log.admission import AdmissionControl
from leto.server.log.batches import WriteBatcher
from leto.server.log.errors import LOCAL_DISK_FULL
from leto.server.settings import Limits, OverloadPolicy
from leto.wire import NO_CLUSTER

SHORT_LEADER_WAIT_MAX_US: Final = 4_000_000
"""The longest `-leader-wait` after which applications still get an error reply."""


class Availability:
    """This node's ability to serve, and the times for which requests wait for it.

    Attributes:
        may_hold_requests: True if the node has started with the settings for holding requests.
        outage_after_us: How long it holds them.
        leader_wait_us: How long a request that is not held waits for a leader.
        short_wait_us: How long a request may wait, so that an error still comes in time.
        served_at: When a poll has last found that the node holds no requests.
        has_caught_up: True once `may_read_locally` will always return True.
        has_keys: Returns whether the database has keys. The key-value frontend sets it; no other
            frontend has local reads.
    """

    def __init__(
        self, turn: Turn, limits: Limits, admission: AdmissionControl, batches: WriteBatcher
    ) -> None:
        is_wait_long = limits.leader_wait_us > max(limits.reply_within_us, SHORT_LEADER_WAIT_MAX_US)
        self.short_wait_us = limits.reply_within_us * 3 // 4
        self.may_hold_requests = is_wait_long and limits.overload_policy is OverloadPolicy.WAIT
        self.outage_after_us = limits.leader_wait_us
        self.leader_wait_us = (
            self.short_wait_us if self.may_hold_requests else limits.leader_wait_us
        )
        self.served_at: Micros = 0
        self.has_caught_up = False
        self.has_keys: Callable[[], bool] = lambda: False
        self._turn = turn
        self._admission = admission
        self._batches = batches
        self._booted_at: Micros = 0
        # An index at which this node is a member. All that a predecessor has served precedes it.
        self._admitted_index: Index | None = None
        admission.awaits_next_leader = self.awaits_next_leader

    @property
    def holds_requests(self) -> bool:
        """True if applications get no errors in an outage. CONFIG SET can change the policy."""
        return self.may_hold_requests and self._admission.overload.policy is OverloadPolicy.WAIT

    @property
    def is_holding(self) -> bool:
        """True if requests are being held at this moment, because the node cannot serve."""
        return self.holds_requests and bool(self.find_obstacle())

    @property
    def lacks_space_for_log(self) -> bool:
        """True if this node has a leader, but no disk space for that leader's entries."""
        view = self._admission.cluster_view
        has_leader = view is not None and view.raft.leader is not None
        return has_leader and self._admission.is_disk_full_follower

    @property
    def misses_entries(self) -> bool:
        """True if the leader has committed entries for which this node has no disk space."""
        view = self._admission.cluster_view
        return view is not None and self.lacks_space_for_log and view.raft.lag > 0

    def awaits_next_leader(self) -> bool:
        """Return whether this leader holds writes until a node with disk space takes over."""
        view = self._admission.cluster_view
        is_forwarding = self.holds_requests and self._admission.forwards_writes
        return is_forwarding and view is not None and view.raft.is_leaving_full_disk

    def replaces_by_waiting(self, error: ErrorReply) -> bool:
        """Return whether an application's write is held instead of getting this error."""
        return error is LOCAL_DISK_FULL and self.is_holding

    def find_obstacle(self) -> str:
        """Return why this node cannot serve at this moment, or an empty string if it can."""
        admission, view = self._admission, self._admission.cluster_view
        if view is None or not admission.is_state_usable:
            return "this node is loading its data"
        if view.raft.disk_has_hung:
            return "the disk is not responding"
        if view.raft.leader is None:
            return "no leader is known"
        if view.identity.other_cluster_id != NO_CLUSTER:
            return "this node seems to belong to another cluster"
        if admission.is_disk_full_follower:
            is_cluster_full = view.raft.does_leader_lack_space
            return "" if is_cluster_full else "the disk is too full for the leader's entries"
        is_current = self._batches.applied_term == view.raft.current_term
        return "" if is_current else "this node has not caught up with its leader"

    # --- local reads ---

    def on_boot(self) -> None:
        """Start the time for which local reads wait for a leader."""
        self._booted_at = self._turn.now
        self.update_caught_up()

    def update_caught_up(self) -> None:
        """Set `has_caught_up` if the node has applied its stored log, and its own admission."""
        view = self._admission.cluster_view
        if view is None or not view.raft.was_admitted:
            return
        if self._admitted_index is None:
            self._admitted_index = view.raft.commit_index
        if view.has_replayed_log and view.raft.last_applied >= self._admitted_index:
            self.has_caught_up = True

    def may_read_locally(self) -> bool:
        """Return whether a read without a barrier may see the state machine now.

        Only a leader can tell a restarted node how much of its log is committed. If none appears,
        a member serves what it knows to be committed, which is normally its snapshot. But it does
        not serve an empty database, because all of the data may be in the rest of its log.
        """
        self.update_caught_up()
        if self.has_caught_up:
            return True
        view = self._admission.cluster_view
        if view is None or self._admitted_index is None or view.raft.leader is not None:
            return False
        has_waited = self._turn.now - self._booted_at >= self.short_wait_us
        return has_waited and view.raft.last_applied >= view.raft.commit_index and self.has_keys()
