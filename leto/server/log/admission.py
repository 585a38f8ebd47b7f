"""Why this node cannot take requests now: it boots, stops, does not lead, or has no room.

Responsible for the reasons that concern all reads, or all writes, whether they come from this node's clients or from another
node. What is wrong with a single request, the module says that serves the request.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from leto.raft.actions import RoleName
from leto.server.log import errors
from leto.wire import NO_CLUSTER, BatchRejected, ForwardedBatch, RejectionCode

if TYPE_CHECKING:
    from collections.abc import Callable

    from leto.raft.types import Micros, NodeId
    from leto.resp import ErrorReply
    from leto.server.host.turn import Turn
    from leto.server.log.batches import WriteBatcher
    from leto.server.log.cluster_view import ClusterView
    from leto.server.log.machine import LoggedMachine

_LEADER_FULL_BACKOFF_US: Final = 1_000_000
_STALL_RECOVERY_US: Final = (
    200_000  # by then the node has read what clients sent while it stood still
)


class AdmissionControl:
    """Judges whether this node takes reads and writes.

    Args:
        forwards: whether a follower sends writes on to the leader.
    """

    def __init__(
        self, turn: Turn, machine: LoggedMachine, batches: WriteBatcher, *, forwards_writes: bool
    ) -> None:
        self.cluster_view: ClusterView | None = None  # None while the node boots
        self.is_stopping = False
        self.forwards_writes = forwards_writes
        self._turn = turn
        self._machine = machine
        self._batches = batches
        self._has_diverged = False
        self._stall_recovery_until: Micros = 0  # see `on_stall`
        self._leader_full_until: Micros = 0  # the leader's disk is full; then this node asks again
        self._leader_full_error = errors.DISK_FULL
        # Given by a door that judges requests by users' rules, or keeps to a limit of memory.
        self.users_fingerprint: Callable[[], int] = _no_users
        self.available_memory_bytes: Callable[[], int | None] = _no_limit

    def on_boot(self, consensus: ClusterView) -> None:
        """The node has booted."""
        self.cluster_view = consensus

    def on_stall(self) -> None:
        """The process stood still for so long that clients have given up the requests that arrive now."""
        self._stall_recovery_until = self._turn.now + _STALL_RECOVERY_US

    def stop(self) -> None:
        """Refuse all requests from now on: the node stops."""
        self.is_stopping = True

    def set_diverged(self, *, has_diverged: bool) -> None:
        """Refuse all requests while this node's data differs from that of a majority."""
        self._has_diverged = has_diverged

    @property
    def is_state_usable(self) -> bool:
        """Whether the state machine is complete, and is not known to differ from those of a majority."""
        consensus = self.cluster_view
        is_whole = consensus is not None and not consensus.storage.is_restoring
        return is_whole and not self._has_diverged

    @property
    def is_level_known(self) -> bool:
        """Whether the state machine has its command level: not while it loads the log or a snapshot."""
        consensus = self.cluster_view
        return consensus is not None and consensus.has_replayed_log and self.is_state_usable

    def check_read(self) -> ErrorReply | None:
        """Why this node takes no reads now, or None."""
        if self.is_stopping:
            return errors.STOPPING
        return None if self.is_state_usable else errors.LOADING

    def check_leader_command(self) -> ErrorReply | None:
        """Why this node cannot act as the leader now, or None."""
        return self.redirect_to_leader() if self.is_not_leader else self.check_write()

    @property
    def is_not_leader(self) -> bool:
        """Whether this node has booted and does not lead."""
        consensus = self.cluster_view
        return consensus is not None and consensus.raft.role is not RoleName.LEADER

    @property
    def is_disk_full_follower(self) -> bool:
        """Whether this node gets no new entries: it is a follower, and its disk is full."""
        raft = self.cluster_view.raft if self.cluster_view is not None else None
        return raft is not None and not raft.has_disk_space and raft.role is not RoleName.LEADER

    def redirect_to_leader(self) -> ErrorReply:
        """The error that sends a client to the leader, or says that none is known."""
        return errors.not_leader(self.cluster_view.leader_address if self.cluster_view else None)

    def check_write(self, *, force_forward: bool = False) -> ErrorReply | None:
        """Why this node takes no writes now, or None.

        `is_passed_on`: the node forwards this write even if it refuses others.
        """
        consensus = self.cluster_view
        if consensus is None:
            return errors.STOPPING if self.is_stopping else errors.LOADING
        raft = consensus.raft
        if raft.role is not RoleName.LEADER and not (self.forwards_writes or force_forward):
            return self.redirect_to_leader()
        if self.is_stopping:
            return errors.STOPPING
        if self._turn.now < self._stall_recovery_until:
            return errors.STALLED
        if self.is_disk_full_follower and raft.leader is not None:
            return errors.LOCAL_DISK_FULL
        if consensus.identity.other_cluster_id != NO_CLUSTER:
            return errors.two_clusters(
                consensus.identity.cluster_id, consensus.identity.other_cluster_id
            )
        if self._has_diverged:
            return errors.LOADING
        # A batch is full and the disk hangs: more writes would only pile up.
        return errors.TOO_MUCH_UNCOMMITTED if self._batches.is_full and raft.disk_has_hung else None

    def check_space(self) -> ErrorReply | None:
        """Why this node takes no writes now that may make the data larger, or None."""
        full = self.cluster_view.raft.growth_refusal if self.cluster_view is not None else None
        if full is not None:
            return errors.from_refusal(full)
        if self._turn.now < self._leader_full_until:
            return self._leader_full_error
        bytes_left = self.available_memory_bytes()
        return errors.OUT_OF_MEMORY if bytes_left is not None and bytes_left < 0 else None

    # --- writes that come from another node, or go there --------------------------------

    @property
    def all_support_tickets(self) -> bool:
        """Whether every member's state machine knows tickets."""
        if self._machine.command_level >= self._machine.tickets_level:
            return True
        return self.cluster_view is not None and self.cluster_view.all_support_forwarding

    def check_forwarded_batch(self, sender: NodeId, batch: ForwardedBatch) -> BatchRejected | None:
        """Why this leader does not take a batch of another node now, or None."""
        consensus, number = self.cluster_view, batch.batch_id
        assert consensus is not None, "it has links"
        if consensus.raft.configuration.member(sender) is None:
            return BatchRejected(number, RejectionCode.FINAL, errors.NOT_A_MEMBER.message)
        if not self.all_support_tickets:
            return BatchRejected(number, RejectionCode.FINAL, self.redirect_to_leader().message)
        rejection = self.check_write()
        if rejection is not None:
            is_final = consensus.identity.other_cluster_id != NO_CLUSTER
            code = RejectionCode.FINAL if is_final else RejectionCode.LATER
            return BatchRejected(number, code, rejection.message)
        if batch.acl_fingerprint != self.users_fingerprint():
            return BatchRejected(number, RejectionCode.LATER, errors.USERS_CHANGED.message)
        rejection = self.check_space() if batch.may_grow else None
        if rejection is None:
            return None
        return BatchRejected(number, RejectionCode.GROWTH, rejection.message)

    def on_leader_full(self, error: ErrorReply) -> None:
        """The leader's disk is full: refuse writes here for a while, then forward them again."""
        self._leader_full_error, self._leader_full_until = (
            error,
            self._turn.now + _LEADER_FULL_BACKOFF_US,
        )


def _no_users() -> int:
    return 0


def _no_limit() -> None:
    return None
