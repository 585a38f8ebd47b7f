"""Trace records for membership (chapter 4), leadership transfers (§3.10) and disk failure."""

from typing import TypeAlias

import attrs

from leto.raft.types import Index, NodeId


@attrs.define
class ConfigurationAppended:
    """A configuration took effect (§4.1); if it is joint, `outgoing` has the old voters."""

    index: Index
    voters: tuple[NodeId, ...]
    outgoing: tuple[NodeId, ...]


@attrs.define
class ConfigurationCommitted:
    """The effective configuration is known to be committed."""

    index: Index


@attrs.define
class ConfigurationRolledBack:
    """The configuration at `index` was truncated; the one at index `effective` applies again."""

    index: Index
    effective: Index


@attrs.define
class MemberPromoted:
    """A joining member has caught up, and the leader makes it a voter (§4.2.1)."""

    member: NodeId


@attrs.define
class SurvivorsAsked:
    """A forced recovery started: this node asks all survivors, and only them, for their votes."""

    survivors: tuple[NodeId, ...]


@attrs.define
class QuorumGivenUp:
    """A forced recovery made these survivors the whole cluster."""

    survivors: tuple[NodeId, ...]


@attrs.define
class TransferStarted:
    """The leader started a transfer to `target`, and rejects new proposals meanwhile (§3.10)."""

    target: NodeId


@attrs.define
class TransferAsked:
    """The target has the whole log, so the leader sent it TimeoutNow."""

    target: NodeId


@attrs.define
class TransferGivenUp:
    """The transfer timed out; this node remains the leader."""

    target: NodeId


@attrs.define
class DiskFailed:
    """A write failed, and the node has stopped permanently."""

    cause: str


ClusterStep: TypeAlias = (
    ConfigurationAppended
    | ConfigurationCommitted
    | ConfigurationRolledBack
    | MemberPromoted
    | SurvivorsAsked
    | QuorumGivenUp
    | TransferStarted
    | TransferAsked
    | TransferGivenUp
    | DiskFailed
)
