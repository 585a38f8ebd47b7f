"""The roles of a node (figure 3.3).

Responsible for what each role knows, and for which role may follow which. How a node
changes its role is in `role_changes`; what a role *does* in `election`, `replication`,
`reads` and their neighbours.

Role-only data lives in the role, so that nothing of a lost leadership can
survive it.
"""

from collections import deque
from collections.abc import Mapping
from typing import Final, TypeAlias

import attrs

from leto.raft.actions import RoleName
from leto.raft.messages import AppendEntries
from leto.raft.progress import Progress
from leto.raft.read_queue import Confirmation, Reader
from leto.raft.types import Index, Micros, NodeId, RequestId, Seq


@attrs.define(kw_only=True)
class PreVoteRound:
    """The voters that would vote for this node, by one round of pre-votes (§9.6)."""

    round: int
    grants: set[NodeId]  # counted, never iterated


@attrs.define(kw_only=True)
class Follower:
    """Follows the leader of the term, once it is known."""

    leader: NodeId | None
    deadline: Micros  # of its patience; then it campaigns
    leader_seen_at: Micros | None = None  # when the leader last spoke
    matched_index: Index = 0  # up to here the log is known to be the leader's
    leader_commit: Index = 0  # as the leader has said; its entries may not have come yet
    acked_round: int = 0  # the latest round acknowledged
    acked_index: Index = 0  # the match index of the latest response
    is_ack_pending: bool = False  # entries were appended whose durability is to be told
    postponed_since: Micros | None = None  # when it might not campaign, and would have else
    ahead_since: Micros | None = None  # when it rejected a candidate whose log was behind
    deferred_since: Micros | None = None  # when it let others campaign first, to apply its log
    takeover_deadline: Micros = 0  # its leader has asked it to, and it has yet to apply its log
    pre_vote: PreVoteRound | None = None  # taken because its leader asked for it,
    pre_vote_deadline: Micros = 0  # and over then
    name = RoleName.FOLLOWER

    @property
    def leaderless_since(self) -> Micros | None:
        """Since when it would campaign, if it might; None while it may still hear of a leader."""
        heard_at, since = self.leader_seen_at, self.postponed_since
        return since if since is None or heard_at is None or heard_at < since else None


@attrs.define(kw_only=True)
class PreCandidate:
    """Asks whether it could win before it disturbs a leader (§9.6)."""

    pre_vote: PreVoteRound
    since: Micros  # when it lost its leader
    deadline: Micros
    name = RoleName.PRE_CANDIDATE


@attrs.frozen(kw_only=True)
class Recovery:
    """An operator's order to go on with these alone, while they are asked for their votes."""

    request_id: RequestId
    survivors: tuple[NodeId, ...]  # the candidate itself among them
    leaderless_since: Micros  # when the candidate lost its leader


@attrs.define(kw_only=True)
class Candidate:
    """Asks for votes (§3.4): every voter's, or those of the survivors of a lost quorum."""

    deadline: Micros
    own_vote_seq: Seq  # the write that makes its own vote durable
    votes: set[NodeId] = attrs.field(factory=set[NodeId])  # counted, never iterated
    recovery: Recovery | None = None  # until it is carried out
    name = RoleName.CANDIDATE


@attrs.define
class LeadershipTransfer:
    """A transfer of leadership under way (§3.10)."""

    request_id: RequestId | None  # None without a request
    to: NodeId
    deadline: Micros
    has_sent_timeout_now: bool = False  # TimeoutNow is on its way


@attrs.define(kw_only=True)
class Leader:
    """Leads the term."""

    noop_index: Index  # of the entry that opened the term (§6.4)
    heartbeat_deadline: Micros
    progress: dict[NodeId, Progress]  # by id, the leader's own excepted
    round: int = 0
    last_append: AppendEntries | None = None  # sent: the next follower is often to be told the same
    commit_notify_deadline: Micros | None = (
        None  # when followers that lack the commit index are told of it
    )
    # What may have consequences, so that they are looked for only then.
    # A durable index that counts has grown, or which voters count has changed.
    may_commit: bool = True
    is_any_disk_full: bool = False  # a follower has said that its disk is
    is_freeing_space: bool = (
        False  # while disks were too full for others, it has taken such commands
    )
    is_changing_membership: bool = (
        True  # the configuration is joint, or a removed node has not left yet
    )
    # Reads (§6.4): those that wait for a round to begin, and those whose round runs.
    waiting_reads: list[Reader] = attrs.field(factory=list[Reader])
    confirmation: Confirmation | None = None
    confirmers: tuple[NodeId, ...] = ()  # the first to confirm the last ones, enough for a quorum
    # Leases (§6.4.1): until when each round holds if it is acknowledged, and the
    # latest of those that a quorum has acknowledged.
    leased_rounds: deque[tuple[int, Micros]] = attrs.field(factory=deque[tuple[int, Micros]])
    leased_until: Micros = 0
    leadership_transfer: LeadershipTransfer | None = None
    has_sent_timeout_now: bool = False  # to take over, in this term: no leases any more
    disk_full_transfer_at: Micros | None = None  # unless there is room on a quorum's disks before
    joint_request: RequestId | None = None  # to be answered once the joint configuration is left
    name = RoleName.LEADER


Role: TypeAlias = Follower | PreCandidate | Candidate | Leader

LEGAL_TRANSITIONS: Final[Mapping[type[Role], frozenset[type[Role]]]] = {  # figure 3.3, plus §9.6
    Follower: frozenset({Follower, PreCandidate, Candidate}),  # to candidate: TimeoutNow (§3.10)
    PreCandidate: frozenset({Follower, PreCandidate, Candidate}),
    Candidate: frozenset({Follower, PreCandidate, Leader}),
    Leader: frozenset({Follower}),
}
