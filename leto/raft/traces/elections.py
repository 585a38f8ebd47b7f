"""Trace records for elections and role changes (§3.4, §9.6)."""

from typing import TypeAlias

import attrs

from leto.raft.traces.reasons import Reason
from leto.raft.types import EntryId, Index, Micros, NodeId


@attrs.define
class ElectionTimedOut:
    """The election timeout expired, and this node starts a campaign (§3.4)."""


@attrs.define
class LeaderDied:
    """The leader's process died; this node will campaign at `campaign_at`, by its own clock."""

    leader: NodeId
    campaign_at: Micros


@attrs.define
class CampaignPutOff:
    """The election timeout expired, but this node postponed its campaign."""

    reason: Reason


@attrs.define
class PreVoteAsked:
    """This node sent PreVote to the other voters (§9.6)."""

    last: EntryId


@attrs.define
class PreVoteGranted:
    """This node would vote for the candidate."""

    candidate: NodeId


@attrs.define
class PreVoteRefused:
    """This node would not vote for the candidate."""

    candidate: NodeId
    reason: Reason


@attrs.define
class PreVoteCounted:
    """A voter granted its pre-vote; `grants` is the total so far, including this node's own."""

    voter: NodeId
    grants: int


@attrs.define
class VoteAsked:
    """This node sends RequestVote to the other voters, once its own vote is durable (§3.4)."""

    last: EntryId
    is_transfer: bool


@attrs.define
class VoteGranted:
    """This node voted for the candidate; the response is sent once the vote is durable."""

    candidate: NodeId


@attrs.define
class VoteRefused:
    """This node denied the candidate its vote."""

    candidate: NodeId
    reason: Reason


@attrs.define
class VoteCounted:
    """A voter has voted for this node; `votes` is the total so far."""

    voter: NodeId
    votes: int


@attrs.define
class BecameFollower:
    """This node became a follower of `leader`, which is None if no leader is known yet."""

    leader: NodeId | None


@attrs.define
class BecamePreCandidate:
    """This node became a pre-candidate."""


@attrs.define
class BecameCandidate:
    """This node became a candidate in a new term."""


@attrs.define
class BecameLeader:
    """This node became the leader; the first entry of its term is at `noop_index`."""

    noop_index: Index


@attrs.define
class SteppedDown:
    """This node stepped down as leader."""

    reason: Reason


@attrs.define
class MessageIgnored:
    """This node ignored a message without responding."""

    sender: NodeId
    message: str  # the name of the message's class
    reason: Reason


ElectionStep: TypeAlias = (
    ElectionTimedOut
    | LeaderDied
    | CampaignPutOff
    | PreVoteAsked
    | PreVoteGranted
    | PreVoteRefused
    | PreVoteCounted
    | VoteAsked
    | VoteGranted
    | VoteRefused
    | VoteCounted
    | BecameFollower
    | BecamePreCandidate
    | BecameCandidate
    | BecameLeader
    | SteppedDown
    | MessageIgnored
)
