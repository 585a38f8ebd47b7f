"""Facts that a driver tells a `Node`: the only way anything enters.

Never mutated; `define` rather than `frozen` on the hot ones.
"""

from enum import Enum
from typing import TypeAlias

import attrs

from leto.raft.configuration import ConfigurationChange
from leto.raft.entries import Entry
from leto.raft.messages import Message
from leto.raft.types import EntryId, Index, NodeId, RequestId, Seq, Term


@attrs.define
class TimerFired:
    """`Node.deadline` has come. Firing early or twice does no harm."""


@attrs.define
class MessageReceived:
    """A peer's message arrived: once, twice, late or out of order."""

    sender: NodeId
    message: Message


@attrs.define
class Proposal:
    """A command to replicate, and the name its one answer will bear."""

    request_id: RequestId
    data: bytes
    checksum: int | None = None  # see `Command`


@attrs.define
class CommandsProposed:
    """Clients want these commands replicated, in this order.

    If none of them adds to the data, `may_grow` is False: they are what makes room on a full disk,
    which keeps a reserve for them.
    """

    proposals: tuple[Proposal, ...]
    may_grow: bool = True
    term: Term = 0  # the only one in which they may be appended; 0: any
    awaited_by: tuple[NodeId, ...] = ()  # followers that are told at once when they are committed


class ReadPolicy(Enum):
    """What a read is to rest on. All but `STALE` are linearizable."""

    INDEX = "index"  # a quorum confirms the leader after the read was requested (§6.4)
    LEASE = "lease"  # the promise that a quorum gave the leader (§6.4.1); else as INDEX
    STALE = "stale"  # what is applied here, however old


@attrs.define
class ReadRequested:
    """A client wants to read (§6.4)."""

    request_id: RequestId
    policy: ReadPolicy = ReadPolicy.INDEX


@attrs.define
class ChangeRequested:
    """The host asks for these changes of the configuration, all at once (chapter 4)."""

    request_id: RequestId
    changes: tuple[ConfigurationChange, ...]


@attrs.define
class TransferRequested:
    """The host asks for another leader (§3.10): this one, or the best one."""

    request_id: RequestId
    to: NodeId | None = None


@attrs.define
class ConfigurationForced:
    """An operator says that only these members are left, and takes the blame.

    For a cluster that has lost its quorum for good: what the lost nodes alone
    had committed is lost with them.
    """

    request_id: RequestId
    survivors: tuple[NodeId, ...]


@attrs.define
class PeerGone:
    """A peer's process has died: its link was closed from there, and dialling was refused.

    A link that this side closed, or that merely broke, is no such fact.
    """

    node_id: NodeId


@attrs.define
class DiskSpaceChanged:
    """The disk has room for more commands again, or none beyond its reserve.

    Then `has_reserve` tells if commands that make room may use that.
    """

    has_room: bool
    has_reserve: bool = False


@attrs.define
class SnapshotRequested:
    """The host asks for a snapshot now, whatever the policy says."""

    request_id: RequestId


@attrs.define
class Written:
    """Every `Write` up to `seq` is durable."""

    seq: Seq


@attrs.define
class WriteFailed:
    """A write failed. The node falls silent for good: never retry fsync on a file."""

    reason: str


@attrs.define
class Applied:
    """The state machine has applied every entry up to `index`."""

    index: Index


@attrs.define(kw_only=True)
class SnapshotTaken:
    """The state machine's content as of `last_included` is durable beside the log.

    It counts only once a `Write` has named it.
    """

    last_included: EntryId
    size_bytes: int
    checksum: int  # CRC-32 of the content


@attrs.define
class SnapshotRestored:
    """The state machine holds what the snapshot that was named holds."""

    last_included: EntryId


@attrs.define(kw_only=True)
class SnapshotChunkRead:
    """The content that a `ReadSnapshotChunk` asked for."""

    transfer: int
    offset: int
    data: bytes


@attrs.define
class EntriesRead:
    """Entries have been read from the disk, as `ReadEntries` has ordered."""

    read: int  # of the order
    entries: tuple[Entry, ...]


@attrs.define(kw_only=True)
class SplitApplied:
    """In place of `Applied`: the entry at `index` has made this node a voter of a new cluster.

    The driver has applied no later entry. It passes no more messages between this node and the old cluster, and none to
    the new one before the next `Write` is durable. See `leto.raft.split`.
    """

    index: Index
    cluster_id: int
    first_command: bytes  # of the new cluster's log; equal on all its nodes


CompletionEvent: TypeAlias = (
    Written
    | Applied
    | SplitApplied
    | SnapshotTaken
    | SnapshotRestored
    | SnapshotChunkRead
    | EntriesRead
)
"""What a driver tells only when the node has ordered it."""

Event: TypeAlias = (
    TimerFired
    | MessageReceived
    | CommandsProposed
    | ReadRequested
    | ChangeRequested
    | TransferRequested
    | ConfigurationForced
    | SnapshotRequested
    | PeerGone
    | DiskSpaceChanged
    | Written
    | WriteFailed
    | Applied
    | SplitApplied
    | SnapshotTaken
    | SnapshotRestored
    | SnapshotChunkRead
    | EntriesRead
)


# Names from earlier releases.
DiskRoomChanged = DiskSpaceChanged
Divided = SplitApplied
