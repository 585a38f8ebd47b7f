"""Trace records for ReadIndex and leases (§6.4)."""

from typing import TypeAlias

import attrs

from leto.raft.types import Index, Micros, NodeId, RequestId


@attrs.define
class ReadsIssued:
    """The leader started heartbeat `round` for reads at `index`; `reads` counts them (§6.4)."""

    round: int
    index: Index
    reads: int


@attrs.define
class ReadsConfirmed:
    """A quorum acknowledged `round`, which confirms the batch of reads."""

    round: int
    index: Index
    reads: int


@attrs.define
class ReadReleased:
    """The state machine has reached `index`, so the read is answered."""

    request_id: RequestId
    index: Index


@attrs.define
class ReadIndexAsked:
    """This follower requested a read index from the leader; `reads` is the batch's size."""

    leader: NodeId
    reads: int


@attrs.define
class LeaseExtended:
    """The leader's lease now lasts until `until`, by its own clock (§6.4.1)."""

    until: Micros


@attrs.define
class LeaseVoided:
    """The leader sent TimeoutNow, and has no lease for the rest of the term."""


ReadStep: TypeAlias = (
    ReadsIssued | ReadsConfirmed | ReadReleased | ReadIndexAsked | LeaseExtended | LeaseVoided
)
