"""What may be seen of a node from outside: a view, not a copy.

Responsible for what metrics, pages, drivers and checkers read. Every property
is computed when it is asked for, so that it costs nothing until then.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final, Protocol

import attrs

from leto.raft.actions import Refusal, RoleName
from leto.raft.configuration import Configuration, Member
from leto.raft.entries import HardState, SnapshotMark
from leto.raft.forced_recovery import without_quorum_since
from leto.raft.progress import Mode
from leto.raft.reads import pending_read_ids
from leto.raft.replication import check_disk_space
from leto.raft.roles import Follower, Leader
from leto.raft.state import State
from leto.raft.types import EntryId, Index, Micros, NodeId, Term


class FollowerView(Protocol):
    """What may be looked at of a follower, as its leader sees it now."""

    @property
    def match_index(self) -> Index:
        """Up to where the leader knows the logs to match."""
        ...

    @property
    def next_index(self) -> Index:
        """From where on entries are to be sent."""
        ...

    @property
    def mode(self) -> Mode:
        """How entries reach the follower."""
        ...

    @property
    def acked_round(self) -> int:
        """The latest round that the follower has acknowledged."""
        ...

    @property
    def appends_in_flight(self) -> int:
        """How many AppendEntries with entries are not acknowledged yet."""
        ...

    @property
    def bytes_in_flight(self) -> int:
        """The bytes of their entries."""
        ...


_NO_FOLLOWERS: Final[Mapping[NodeId, FollowerView]] = MappingProxyType({})


@attrs.frozen(kw_only=True)
class FollowerStatus:
    """A follower as its leader sees it."""

    node_id: NodeId
    match_index: Index
    next_index: Index
    mode: Mode
    last_ack_at: Micros
    acked_round: int = 0
    appends_in_flight: int = 0  # AppendEntries with entries, not acknowledged yet
    bytes_in_flight: int = 0


@attrs.frozen
class SnapshotProgress:
    """A leader's snapshot, of which the first bytes are here."""

    last_included: EntryId
    received_bytes: int
    size_bytes: int


@attrs.frozen
class Status:
    """A read-only view of a node; it changes as the node does."""

    _state: State

    @property
    def node_id(self) -> NodeId:
        """The id of this node."""
        return self._state.node_id

    @property
    def role(self) -> RoleName:
        """The node's role."""
        return self._state.role.name

    @property
    def summary(self) -> tuple[RoleName, Term, Index, Index]:
        """Role, term, commit index and applied index, for programs that look after every event."""
        state = self._state
        return (
            state.role.name,
            state.hard_state.current_term,
            state.commit_index,
            state.last_applied,
        )

    @property
    def hard_state(self) -> HardState:
        """The state on the node's disk, once all writes are done (§3.8)."""
        return self._state.hard_state

    @property
    def current_term(self) -> Term:
        """The latest term that the node has seen."""
        return self._state.hard_state.current_term

    @property
    def voted_for(self) -> NodeId | None:
        """The candidate that the node voted for in that term."""
        return self._state.hard_state.voted_for

    @property
    def leader(self) -> NodeId | None:
        """The leader of that term, if known."""
        return self._state.leader

    @property
    def is_without_quorum(self) -> bool:
        """Whether the node has heard of no quorum for so long that an operator may give the quorum up."""
        return without_quorum_since(self._state) is not None

    @property
    def leader_seen_at(self) -> Micros | None:
        """When a follower last heard its leader, by the follower's clock; None without a live leader."""
        role = self._state.role
        return role.leader_seen_at if isinstance(role, Follower) else None

    @property
    def is_ready(self) -> bool:
        """Whether the node leads and has committed an entry of its own term."""
        role = self._state.role
        return isinstance(role, Leader) and self._state.commit_index >= role.noop_index

    @property
    def commit_index(self) -> Index:
        """The last index that the node knows to be committed."""
        return self._state.commit_index

    @property
    def last_applied(self) -> Index:
        """The last index that the state machine has applied."""
        return self._state.last_applied

    @property
    def lag(self) -> int:
        """How many entries the node knows to be committed, and has not applied yet."""
        role, state = self._state.role, self._state
        told = role.leader_commit if isinstance(role, Follower) else 0
        return max(told, state.commit_index) - state.last_applied

    @property
    def last_log(self) -> EntryId:
        """The last entry of its log."""
        return self._state.log.last

    @property
    def first_index(self) -> Index:
        """The first index that its log still holds, or will."""
        return self._state.log.first_index

    @property
    def log_bytes(self) -> int:
        """The size of the log."""
        return self._state.log.size_bytes

    @property
    def log_memory_bytes(self) -> int:
        """The size of the entries in memory: all of them, unless `Config.log_memory_bytes` is set."""
        return self._state.log.memory_bytes

    @property
    def durable_index(self) -> Index:
        """The last index that is on the node's disk."""
        return self._state.write_queue.durable_index

    @property
    def writes_outstanding(self) -> int:
        """How many writes are not durable yet."""
        return self._state.write_queue.issued_seq - self._state.write_queue.written_seq

    @property
    def snapshot(self) -> SnapshotMark | None:
        """The snapshot that counts."""
        return self._state.snapshot

    @property
    def configuration(self) -> Configuration:
        """The effective configuration."""
        return self._state.configurations.effective

    @property
    def configuration_index(self) -> Index:
        """Where the effective configuration stands in the log; 0 if it founded the cluster."""
        return self._state.configurations.effective_index

    @property
    def committed_configuration(self) -> Configuration:
        """The latest configuration that the node knows to be committed."""
        return self._state.configurations.as_of(self._state.commit_index)

    @property
    def possible_members(self) -> Mapping[NodeId, Member]:
        """All that may be members: the latest removals may be rolled back (§4.1)."""
        return self._state.configurations.possible_members(self._state.commit_index)

    @property
    def was_admitted(self) -> bool:
        """Whether a configuration that is committed for certain holds, or held, this node."""
        return self._state.was_admitted

    @property
    def followers_by_id(self) -> Mapping[NodeId, FollowerView]:
        """A leader's own records of its followers. They change with the next event."""
        role = self._state.role
        return role.progress if isinstance(role, Leader) else _NO_FOLLOWERS

    @property
    def followers(self) -> tuple[FollowerStatus, ...]:
        """A copy of what a leader knows of its followers."""
        role = self._state.role
        if not isinstance(role, Leader):
            return ()
        return tuple(
            FollowerStatus(
                node_id=progress.node_id,
                match_index=progress.match_index,
                next_index=progress.next_index,
                mode=progress.mode,
                last_ack_at=progress.last_ack_at,
                acked_round=progress.acked_round,
                appends_in_flight=progress.appends_in_flight,
                bytes_in_flight=progress.bytes_in_flight,
            )
            for progress in role.progress.values()
        )

    @property
    def incarnation(self) -> int:
        """The number of this start of the node."""
        return self._state.incarnation

    @property
    def uncommitted_bytes(self) -> int:
        """The size of the entries that are not known to be committed."""
        state = self._state
        first = max(state.commit_index, state.log.before_log.index) + 1
        return state.log.size_of(first, until=state.log.last.index)

    @property
    def proposals_outstanding(self) -> int:
        """How many proposals of its own clients are not answered yet."""
        return len(self._state.proposals)

    @property
    def reads_outstanding(self) -> int:
        """How many reads of its own clients are not answered yet."""
        return len(pending_read_ids(self._state))

    @property
    def transfer_target(self) -> NodeId | None:
        """The node to which this leader hands leadership over at the moment."""
        role = self._state.role
        hand_over = role.leadership_transfer if isinstance(role, Leader) else None
        return None if hand_over is None else hand_over.to

    @property
    def is_transferring_for_full_disk(self) -> bool:
        """Whether the leader hands over by itself, because full disks prevent commits."""
        role = self._state.role
        hand_over = role.leadership_transfer if isinstance(role, Leader) else None
        return hand_over is not None and hand_over.request_id is None

    @property
    def leased_until(self) -> Micros | None:
        """Until when the leader may answer reads alone, by its own clock and its last calculation (§6.4.1)."""
        state, role = self._state, self._state.role
        if not isinstance(role, Leader) or role.has_sent_timeout_now:
            return None
        return role.leased_until if state.now < role.leased_until else None

    @property
    def promised_until(self) -> Micros:
        """Until when the node grants no vote, by its own clock (§6.4.1)."""
        return self._state.promised_until

    @property
    def snapshot_arriving(self) -> SnapshotProgress | None:
        """How far a leader's snapshot has arrived."""
        receiving = self._state.snapshots.receiving
        if receiving is None:
            return None
        mark = receiving.snapshot
        return SnapshotProgress(mark.last_included, receiving.next_offset, mark.size_bytes)

    @property
    def has_disk_space(self) -> bool:
        """Whether its disk takes more commands."""
        return self._state.has_disk_space

    @property
    def growth_refusal(self) -> Refusal | None:
        """Why the leader takes only commands that make room; None if it takes all."""
        role = self._state.role
        return check_disk_space(self._state, role) if isinstance(role, Leader) else None

    @property
    def disk_has_hung(self) -> bool:
        """Whether the node is silent because a write has taken too long, as of the last event."""
        return self._state.disk_has_hung

    @property
    def has_failed(self) -> bool:
        """Whether the disk has failed, so that the node is silent for good."""
        return self._state.failed

    # Names from earlier releases.
    @property
    def has_disk_room(self) -> bool:
        return self.has_disk_space

    @property
    def heard_at(self) -> Micros | None:
        return self.leader_seen_at

    @property
    def is_withdrawing(self) -> bool:
        return self.is_transferring_for_full_disk

    @property
    def standing(self) -> tuple[RoleName, Term, Index, Index]:
        return self.summary
