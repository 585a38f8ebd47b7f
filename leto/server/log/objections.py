"""Why this node cannot take requests now: it boots, stops, does not lead, or has no room.

Responsible for the reasons that concern all reads, or all writes, whether they come from this node's clients or from another
node. What is wrong with a single request, the module says that serves the request.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from leto.raft.actions import RoleName
from leto.server.log import errors
from leto.wire import NO_CLUSTER, BatchRefused, ForwardedBatch, RefusalCode

if TYPE_CHECKING:
    from collections.abc import Callable

    from leto.raft.types import Micros, NodeId
    from leto.resp import ErrorReply
    from leto.server.host.turn import Turn
    from leto.server.log.batches import Batches
    from leto.server.log.consensus import Consensus
    from leto.server.log.machine import LoggedMachine

_FULL_FOR_US: Final = 1_000_000
_WAKES_FOR_US: Final = 200_000  # by then the node has read what clients sent while it stood still


class Objections:
    """Judges whether this node takes reads and writes.

    Args:
        forwards: whether a follower sends writes on to the leader.
    """

    def __init__(
        self, turn: Turn, machine: LoggedMachine, batches: Batches, *, forwards: bool
    ) -> None:
        self.consensus: Consensus | None = None  # None while the node boots
        self.is_stopping = False
        self.forwards = forwards
        self._turn = turn
        self._machine = machine
        self._batches = batches
        self._is_distrusted = False
        self._wakes_until: Micros = 0  # see `wake`
        self._full_until: Micros = 0  # the leader's disk is full; then this node asks again
        self._full = errors.DISK_FULL
        # Given by a door that judges requests by users' rules, or keeps to a limit of memory.
        self.fingerprint_of_users: Callable[[], int] = _no_users
        self.memory_left: Callable[[], int | None] = _no_limit

    def booted(self, consensus: Consensus) -> None:
        """The node has booted."""
        self.consensus = consensus

    def wake(self) -> None:
        """The process stood still for so long that clients have given up the requests that arrive now."""
        self._wakes_until = self._turn.now + _WAKES_FOR_US

    def stop(self) -> None:
        """Refuse all requests from now on: the node stops."""
        self.is_stopping = True

    def distrust(self, *, is_wrong: bool) -> None:
        """Refuse all requests while this node's data differs from that of a majority."""
        self._is_distrusted = is_wrong

    @property
    def holds_what_others_do(self) -> bool:
        """Whether the state machine is complete, and is not known to differ from those of a majority."""
        consensus = self.consensus
        is_whole = consensus is not None and not consensus.storage.is_restoring
        return is_whole and not self._is_distrusted

    @property
    def knows_level(self) -> bool:
        """Whether the state machine has its command level: not while it loads the log or a snapshot."""
        consensus = self.consensus
        return consensus is not None and consensus.has_read_its_log and self.holds_what_others_do

    def to_reads(self) -> ErrorReply | None:
        """Why this node takes no reads now, or None."""
        if self.is_stopping:
            return errors.STOPPING
        return None if self.holds_what_others_do else errors.LOADING

    def to_orders(self) -> ErrorReply | None:
        """Why this node cannot act as the leader now, or None."""
        return self.who_leads() if self.is_elsewhere else self.to_writes()

    @property
    def is_elsewhere(self) -> bool:
        """Whether this node has booted and does not lead."""
        consensus = self.consensus
        return consensus is not None and consensus.raft.role is not RoleName.LEADER

    @property
    def is_cut_off(self) -> bool:
        """Whether this node gets no new entries: it is a follower, and its disk is full."""
        raft = self.consensus.raft if self.consensus is not None else None
        return raft is not None and not raft.has_disk_room and raft.role is not RoleName.LEADER

    def who_leads(self) -> ErrorReply:
        """The error that sends a client to the leader, or says that none is known."""
        return errors.not_leader(self.consensus.leader_address if self.consensus else None)

    def to_writes(self, *, is_passed_on: bool = False) -> ErrorReply | None:
        """Why this node takes no writes now, or None.

        `is_passed_on`: the node forwards this write even if it refuses others.
        """
        consensus = self.consensus
        if consensus is None:
            return errors.STOPPING if self.is_stopping else errors.LOADING
        raft = consensus.raft
        if raft.role is not RoleName.LEADER and not (self.forwards or is_passed_on):
            return self.who_leads()
        if self.is_stopping:
            return errors.STOPPING
        if self._turn.now < self._wakes_until:
            return errors.STOOD_STILL
        if self.is_cut_off and raft.leader is not None:
            return errors.DISK_FULL_HERE
        if consensus.identity.rival != NO_CLUSTER:
            return errors.two_clusters(consensus.identity.cluster_id, consensus.identity.rival)
        if self._is_distrusted:
            return errors.LOADING
        # A batch is full and the disk hangs: more writes would only pile up.
        return errors.TOO_MUCH if self._batches.is_full and raft.disk_has_hung else None

    def to_growth(self) -> ErrorReply | None:
        """Why this node takes no writes now that may make the data larger, or None."""
        full = self.consensus.raft.growth_refusal if self.consensus is not None else None
        if full is not None:
            return errors.of_refusal(full)
        if self._turn.now < self._full_until:
            return self._full
        bytes_left = self.memory_left()
        return errors.OUT_OF_MEMORY if bytes_left is not None and bytes_left < 0 else None

    # --- writes that come from another node, or go there --------------------------------

    @property
    def knows_tickets(self) -> bool:
        """Whether every member's state machine knows tickets."""
        if self._machine.command_level >= self._machine.tickets_level:
            return True
        return self.consensus is not None and self.consensus.all_take_writes

    def to_forwarded(self, sender: NodeId, batch: ForwardedBatch) -> BatchRefused | None:
        """Why this leader does not take a batch of another node now, or None."""
        consensus, number = self.consensus, batch.number
        assert consensus is not None, "it has links"
        if consensus.raft.configuration.member(sender) is None:
            return BatchRefused(number, RefusalCode.FINAL, errors.NOT_A_MEMBER.message)
        if not self.knows_tickets:
            return BatchRefused(number, RefusalCode.FINAL, self.who_leads().message)
        objection = self.to_writes()
        if objection is not None:
            is_final = consensus.identity.rival != NO_CLUSTER
            code = RefusalCode.FINAL if is_final else RefusalCode.LATER
            return BatchRefused(number, code, objection.message)
        if batch.users != self.fingerprint_of_users():
            return BatchRefused(number, RefusalCode.LATER, errors.USERS_CHANGED.message)
        objection = self.to_growth() if batch.may_grow else None
        if objection is None:
            return None
        return BatchRefused(number, RefusalCode.GROWTH, objection.message)

    def leader_is_full(self, error: ErrorReply) -> None:
        """The leader's disk is full: refuse writes here for a while, then forward them again."""
        self._full, self._full_until = error, self._turn.now + _FULL_FOR_US


def _no_users() -> int:
    return 0


def _no_limit() -> None:
    return None
