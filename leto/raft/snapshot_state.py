"""The state of the snapshot operations in progress on a node.

The logic is in `leto.raft.snapshots`, `snapshot_sending` and `snapshot_receiving`.
"""

import attrs

from leto.raft.configuration import Configuration
from leto.raft.entries import SnapshotMark, SnapshotPart
from leto.raft.types import EntryId, NodeId, RequestId, Seq


@attrs.define
class OwnSnapshot:
    """A snapshot of the local state machine that the driver is writing."""

    last_included: EntryId
    configuration: Configuration
    needs_content: bool


@attrs.define
class IncomingSnapshot:
    """A leader's snapshot that has been received up to `next_offset`, with the CRC-32 so far."""

    snapshot: SnapshotMark
    next_offset: int = 0
    checksum: int = 0


@attrs.define
class SnapshotRecordWrite:
    """A pending write of snapshot metadata; for a received snapshot, also the sender."""

    seq: Seq
    snapshot: SnapshotMark
    received_from: NodeId | None = None
    transfer: int = 0


@attrs.define
class SnapshotState:
    """The snapshot operations in progress: taking, receiving, recording, restoring and reading."""

    requested_by: list[RequestId] = attrs.field(factory=list[RequestId])
    is_content_requested: bool = False  # one of those requests needs more than a checkpoint
    taking: OwnSnapshot | None = None
    receiving: IncomingSnapshot | None = None
    acceptable_bytes: int = 0  # the largest snapshot that this node receives on a full disk
    partial: SnapshotPart | None = None  # received before a restart; its transfer can resume
    recording: SnapshotRecordWrite | None = None
    to_restore: SnapshotMark | None = None  # recorded, but not yet loaded into the state machine
    restoring: SnapshotMark | None = None  # a RestoreSnapshot action is pending
    reading: dict[int, EntryId] = attrs.field(factory=dict[int, EntryId])  # keyed by transfer id
    needs_compaction: bool = False
    may_be_awaited: bool = False  # check after the next `Apply` whether other nodes need a snapshot
    # The stored snapshot or log is damaged. Nothing is read for followers until a snapshot that was
    # ordered after the damage was found has become current.
    is_storage_damaged: bool = False
    needs_replacement: bool = False  # that snapshot has not been ordered yet

    @property
    def needs_restore(self) -> bool:
        """True if the state machine must load a snapshot before it applies more entries."""
        return self.to_restore is not None or self.restoring is not None
