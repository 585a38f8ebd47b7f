"""The persistent state of a node: log entries, term and vote, and snapshot metadata (§3.8).

This module only defines the values. `leto.raft.write_queue` decides when they are written, and
`leto.wal` defines the format on disk.
"""

from typing import Final, TypeAlias

import attrs

from leto.raft.configuration import Configuration
from leto.raft.types import BEFORE_LOG, EntryId, NodeId, Term

ENTRY_OVERHEAD_BYTES = 64
"""The estimated size of an entry apart from its command, in memory and on the wire.

It makes empty commands count towards the size limits.
"""

CHECKPOINT_CHECKSUM: Final = 1
"""The checksum in the metadata of a checkpoint, whose size is 0.

The CRC-32 of empty content is 0, so no follower can install a checkpoint as an empty snapshot.
"""


@attrs.frozen
class Noop:
    """The payload of the entry that a leader appends at the start of its term (§3.6.2, §6.4)."""


@attrs.define(unsafe_hash=True)
class Command:
    """The payload of an entry that carries a command for the state machine. Treat it as immutable.

    Attributes:
        data: The command. Raft does not interpret it.
        checksum: The CRC-32 of `data`, if known. It saves computing the checksum of a large command
            again for the log and for each peer.
    """

    data: bytes
    checksum: int | None = attrs.field(default=None, eq=False, repr=False)


Payload: TypeAlias = Noop | Command | Configuration
"""The content of a log entry. A `Configuration` takes effect as soon as it is appended (§4.1)."""


@attrs.define
class Entry:
    """An entry of the replicated log.

    Treat it as immutable. It is not frozen only because frozen classes are slower to construct.

    Attributes:
        id: The entry's term and index.
        payload: A command, a configuration or a no-op.
    """

    id: EntryId
    payload: Payload

    @property
    def size_bytes(self) -> int:
        """The size that the entry counts for in size limits: its command plus a fixed overhead."""
        if type(self.payload) is Command:
            return ENTRY_OVERHEAD_BYTES + len(self.payload.data)
        return ENTRY_OVERHEAD_BYTES


@attrs.frozen
class HardState:
    """The term and the vote, which must be durable before any entry of that term (§3.8).

    Attributes:
        current_term: The latest term that the node has seen.
        voted_for: The candidate that the node voted for in that term, or None.
        was_admitted: True if a committed configuration included this node, but the log and the
            snapshot no longer prove it. If False, they decide whether the node was ever a member.
    """

    current_term: Term = 0
    voted_for: NodeId | None = None
    was_admitted: bool = False


@attrs.frozen(kw_only=True)
class SnapshotMark:
    """The metadata of a snapshot (§5.1).

    A snapshot becomes the current one when a `Write` with its metadata is durable.

    Attributes:
        last_included: The last entry that the snapshot covers.
        configuration: The configuration that was effective at that entry.
        size_bytes: The size of the snapshot's content.
        checksum: The CRC-32 of the content.
        before_log: The entry just before the first one that remains in the log. The entries after
            it, up to `last_included`, are trailing entries, kept for slow followers.
    """

    last_included: EntryId = BEFORE_LOG
    configuration: Configuration
    size_bytes: int = 0
    checksum: int = 0
    before_log: EntryId = BEFORE_LOG

    @property
    def is_checkpoint(self) -> bool:
        """True if there is no content, because the state machine's own files hold the state."""
        return self.size_bytes == 0 and self.checksum == CHECKPOINT_CHECKSUM


@attrs.frozen(kw_only=True)
class SnapshotChunk:
    """A chunk of a snapshot received from the leader, to be stored outside the log.

    Attributes:
        last_included: The last entry that the snapshot covers. It identifies the snapshot.
        offset: The position of the chunk in the snapshot's content.
        data: The bytes of the chunk.
    """

    last_included: EntryId
    offset: int
    data: bytes


@attrs.frozen(kw_only=True)
class SnapshotPart:
    """The prefix of a leader's snapshot that was received before the node restarted.

    The next transfer resumes after it. If it turns out to belong to different content, the final
    checksum fails and the transfer starts over.

    Attributes:
        last_included: The last entry that the snapshot covers.
        size_bytes: The size of the prefix.
        checksum: The CRC-32 of the prefix.
    """

    last_included: EntryId
    size_bytes: int
    checksum: int


@attrs.frozen(kw_only=True)
class Restored:
    """The stored state from which a node starts.

    To bootstrap a cluster, give each initial member an identical snapshot at index 0 that contains
    the configuration. A node without a snapshot or entries is *blank*: it does not campaign, and
    waits for a leader to add it.

    Start with an empty state machine, and do not load the snapshot yourself. If the snapshot is
    beyond index 0 (and beyond `applied`), the node returns `RestoreSnapshot` for it from the first
    call of `handle`, and applies the later entries after you report `SnapshotRestored`.

    Attributes:
        node_id: The id of this node.
        incarnation: A number of at most 32 bits that must differ for each start of this node.
        hard_state: The stored term and vote.
        snapshot: The metadata of the current snapshot, or None.
        entries: The stored log. It must follow the snapshot's `before_log` without a gap.
        part: A partly received snapshot whose transfer can be resumed, if the driver keeps those.
        applied: The last entry that a state machine on disk has applied, as recorded in its own
            files. The node applies only later entries. If the snapshot is newer and has content,
            the node restores that first.
    """

    node_id: NodeId
    incarnation: int
    hard_state: HardState = HardState()
    snapshot: SnapshotMark | None = None
    entries: tuple[Entry, ...] = ()
    part: SnapshotPart | None = None
    applied: EntryId = BEFORE_LOG
