"""Reads on their way to an answer.

Responsible for holding them; `leto.raft.reads` is what they obey (§6.4).
"""

from typing import TypeAlias

import attrs

from leto.raft.types import Index, Micros, NodeId, RequestId


@attrs.define
class RemoteReader:
    """A follower that asked for a read index."""

    node_id: NodeId
    read_id: int


Reader: TypeAlias = RequestId | RemoteReader
"""What waits for a read index: a request of this node's own, or a follower."""


@attrs.define
class Confirmation:
    """Reads at `index`, once a quorum has acknowledged `round`."""

    round: int
    index: Index
    readers: list[Reader]
    broadcast_deadline: Micros | None  # when all followers are asked; None if they have been


@attrs.define
class ReadableAt:
    """A request that may be answered when `index` is applied."""

    index: Index
    request_id: RequestId
    commit_index: Index  # of this node, when the wait began
    deadline: Micros  # if nothing more is committed here by then: `index` may never be


@attrs.define
class FollowerReads:
    """A follower's requests: those asked about in one ReadIndex, and those to be asked next."""

    in_flight: list[RequestId] = attrs.field(factory=list[RequestId])
    waiting: list[RequestId] = attrs.field(factory=list[RequestId])
    read_id: int = 0  # the id of the outstanding ReadIndex, or 0
    retry_at: Micros = 0
    deadline: Micros = 0
