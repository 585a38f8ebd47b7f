"""The interface through which `LogStoreSuite` uses a log store."""

from typing import Protocol

from leto.raft.actions import Compact, ReadSnapshotChunk, Write
from leto.raft.entries import Restored, SnapshotMark
from leto.raft.events import SnapshotTaken
from leto.raft.types import EntryId


class LogStore(Protocol):
    """The stable storage of one node. Each method returns once its effect is durable.

    A store that supports `Config.log_memory_bytes` also defines `read_entries(action)`, which
    returns the entries of a `ReadEntries` action, or a non-empty prefix of them.
    """

    def recover(self) -> Restored:
        """Return the state from which the node starts. Called once, right after opening."""
        ...

    def write(self, action: Write, /) -> None:
        """Apply all parts of a `Write` atomically."""
        ...

    def save_snapshot(self, last_included: EntryId, content: bytes, /) -> SnapshotTaken:
        """Store the content of the node's own snapshot, and return the event that reports it."""
        ...

    def load_snapshot(self, snapshot: SnapshotMark, /) -> bytes:
        """Return the content of the current snapshot, which was either saved or received."""
        ...

    def read_snapshot_chunk(self, action: ReadSnapshotChunk, /) -> bytes:
        """Return a part of a snapshot's content."""
        ...

    def compact(self, action: Compact, /) -> None:
        """Delete any of the entries and snapshots that the action declares obsolete."""
        ...

    def close(self) -> None:
        """Release the store's files."""
        ...


class LogStoreBroken(AssertionError):
    """Raised if a log store behaves differently from the model, or raises an exception."""
