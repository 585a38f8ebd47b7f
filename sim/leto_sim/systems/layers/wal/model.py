"""The reference model of a write-ahead log: a list of entries, a term, a vote and a snapshot."""

from hashlib import shake_128
from typing import Self

import attrs

from leto.raft.actions import Write
from leto.raft.entries import Entry, HardState, SnapshotMark
from leto.raft.types import BEFORE_LOG, EntryId


@attrs.frozen(kw_only=True)
class StoredState:
    """The state that recovery must return after some sequence of writes."""

    hard_state: HardState = attrs.field(factory=HardState)
    snapshot: SnapshotMark | None = None
    entries: tuple[Entry, ...] = ()
    cluster_id: int = 0

    @property
    def before_log(self) -> EntryId:
        """The id of the last entry that compaction has removed from the log."""
        return BEFORE_LOG if self.snapshot is None else self.snapshot.before_log

    @property
    def last_included(self) -> EntryId:
        """The id of the last entry that the snapshot covers."""
        return BEFORE_LOG if self.snapshot is None else self.snapshot.last_included

    @property
    def last(self) -> EntryId:
        """The id of the last entry, or of the last compacted one if the log is empty."""
        return self.entries[-1].id if self.entries else self.before_log

    def after(self, write: Write) -> Self:
        """Return the state after one more write."""
        snapshot, entries = write.snapshot or self.snapshot, list(self.entries)
        if write.truncate_from is not None:
            entries = [entry for entry in entries if entry.id.index < write.truncate_from]
        compacted_index = 0 if snapshot is None else snapshot.before_log.index
        return attrs.evolve(
            self,
            hard_state=write.hard_state or self.hard_state,
            snapshot=snapshot,
            entries=tuple(
                entry for entry in (*entries, *write.entries) if entry.id.index > compacted_index
            ),
            cluster_id=write.cluster_id or self.cluster_id,
        )

    def __str__(self) -> str:
        entries = " ".join(str(entry.id) for entry in self.entries)
        return (
            f"entries [{entries}], snapshot {self.last_included}, {self.hard_state},"
            f" cluster {self.cluster_id}"
        )


def content_of(entry_id: EntryId, size_bytes: int) -> bytes:
    """Return the bytes of a command or a snapshot. As in Raft, an id determines its content.

    Some contents are zeros, which look like the unused part of a file.
    """
    if (entry_id.index + entry_id.term) % 5 == 0:
        return bytes(size_bytes)
    return shake_128(str(entry_id).encode()).digest(size_bytes)
