"""Trace records for taking, sending and receiving snapshots (chapter 5)."""

from typing import TypeAlias

import attrs

from leto.raft.types import EntryId, NodeId


@attrs.define
class SnapshotOrdered:
    """This node requested a snapshot of the state machine at `last_included`."""

    last_included: EntryId


@attrs.define
class SnapshotNamed:
    """The snapshot's metadata is durable, so this snapshot is now the current one."""

    last_included: EntryId


@attrs.define
class SnapshotSendStarted:
    """The follower needs entries that were compacted, so the leader sends this snapshot."""

    follower: NodeId
    last_included: EntryId


@attrs.define
class SnapshotSent:
    """The snapshot is durable on the follower."""

    follower: NodeId
    last_included: EntryId


@attrs.define
class SnapshotSendAbandoned:
    """The leader abandoned the transfer, because it timed out and a newer snapshot exists."""

    follower: NodeId
    last_included: EntryId


@attrs.define
class SnapshotReceiveStarted:
    """This node started to receive a snapshot, of which it already had `offset` bytes."""

    leader: NodeId
    last_included: EntryId
    offset: int


@attrs.define
class SnapshotSpoiled:
    """The received snapshot has a wrong checksum, so the transfer starts over."""

    leader: NodeId
    last_included: EntryId


@attrs.define
class SnapshotInstalled:
    """The snapshot was received completely; it replaces the log once its metadata is durable."""

    leader: NodeId
    last_included: EntryId


SnapshotStep: TypeAlias = (
    SnapshotOrdered
    | SnapshotNamed
    | SnapshotSendStarted
    | SnapshotSent
    | SnapshotSendAbandoned
    | SnapshotReceiveStarted
    | SnapshotSpoiled
    | SnapshotInstalled
)
