"""The state that results from replaying WAL records: hard state, snapshot metadata and entries.

Writes are replayed as `leto.raft.actions.Write` specifies, and are checked for consistency.

Replay may start at a later segment than the log did, in which case the entries of the earlier
segments are *absent*. That is valid only if a snapshot has compacted them by the end of the replay,
which `check_missing_entries` verifies.
"""

import attrs

from leto.raft.actions import Write
from leto.raft.configuration import Configuration
from leto.raft.entries import Entry, HardState, SnapshotMark
from leto.raft.types import BEFORE_LOG, EntryId, Index
from leto.wal.records import SegmentHead


@attrs.define
class LogImage:
    """The state of the log after the records replayed so far."""

    hard_state: HardState
    snapshot: SnapshotMark | None
    last_index: Index  # the log's last index, even if that entry is absent
    absent_until: Index  # `entries` starts after this index
    had_peers: bool  # some configuration had more than one member
    entries: list[Entry] = attrs.field(factory=list[Entry])

    @classmethod
    def from_head(cls, head: SegmentHead) -> LogImage:
        """Create the state at a segment's start from `head`, the checkpoint in its first record.

        The entries of earlier segments are absent, so `absent_until` starts at `last_index`.
        `had_peers` records whether the cluster ever had several nodes (`has_company`).
        """
        last_index, snapshot = head.last_index, head.snapshot
        had_peers = head.had_peers or (snapshot is not None and snapshot.configuration.has_company)
        return cls(head.hard_state, snapshot, last_index, last_index, had_peers)

    @property
    def before_log(self) -> EntryId:
        """The entry just before the first one that the log must contain."""
        return BEFORE_LOG if self.snapshot is None else self.snapshot.before_log

    def replay(self, write: Write) -> str | None:
        """Apply a write to the image; return an error message if it does not fit the log."""
        if write.hard_state is not None:
            self.hard_state = write.hard_state
        return self._truncate(write) or self._append(write) or self._apply_snapshot(write)

    def contradicts(self, head: SegmentHead) -> bool:
        """Return whether the state in the next segment's head differs from the replayed state."""
        head_state = (head.hard_state, head.snapshot, head.last_index)
        return head_state != (self.hard_state, self.snapshot, self.last_index)

    def check_missing_entries(self) -> str | None:
        """Return an error if entries after the snapshot were not found in any segment, or None."""
        first = self.before_log.index + 1
        if self.absent_until < first:
            return None
        return f"the entries from {first} to {self.absent_until} are missing"

    def _truncate(self, write: Write) -> str | None:
        """Apply the write's truncation, if any; return an error message if it is out of range.

        `entries` starts after the index `absent_until`, because earlier segments were not replayed.
        """
        index = write.truncate_from
        if index is None:
            return None
        if not self.before_log.index < index <= self.last_index + 1:
            return f"the log from {self.before_log} to {self.last_index} is cut at {index}"
        del self.entries[max(0, index - 1 - self.absent_until) :]
        self.last_index = index - 1
        self.absent_until = min(self.absent_until, self.last_index)
        return None

    def _append(self, write: Write) -> str | None:
        """Append the write's entries; return an error message if they are not contiguous.

        Set `had_peers` if an entry is a configuration of several nodes (`has_company`).
        """
        for entry in write.entries:
            if entry.id.index != self.last_index + 1:
                return f"entry {entry.id} follows a log that ends at {self.last_index}"
            self.entries.append(entry)
            self.last_index += 1
            if type(entry.payload) is Configuration and entry.payload.has_company:
                self.had_peers = True
        return None

    def _apply_snapshot(self, write: Write) -> str | None:
        """Compact to the write's snapshot, if any; return an error message if it does not fit.

        `before_log` is the last entry that a snapshot removes from the log. It must not move
        backwards, and may lie past the log's end only if the log is empty. `had_peers` records
        whether any configuration had several nodes (`has_company`).
        """
        snapshot = write.snapshot
        if snapshot is None:
            return None
        before_log = snapshot.before_log
        if before_log.index < self.before_log.index:
            return f"the log from {self.before_log} is said to begin at {before_log} again"
        if before_log.index > self.last_index and self.last_index > self.before_log.index:
            return f"a log that ends at {self.last_index} is said to begin at {before_log}"
        if snapshot.last_included.index > max(self.last_index, before_log.index):
            return f"a log that ends at {self.last_index} is said to hold {snapshot.last_included}"
        if any(self._conflicts_with(entry_id) for entry_id in (before_log, snapshot.last_included)):
            return f"snapshot {snapshot.last_included} contradicts the log"
        self.snapshot = snapshot
        self.had_peers |= snapshot.configuration.has_company
        self._forget_until(before_log.index)
        return None

    def _conflicts_with(self, entry_id: EntryId) -> bool:
        """Return whether the replayed log has an entry with the same index but a different term.

        `entries` starts after the index `absent_until`.
        """
        position = entry_id.index - 1 - self.absent_until
        return 0 <= position < len(self.entries) and self.entries[position].id != entry_id

    def _forget_until(self, index: Index) -> None:
        """Drop the entries up to `index`, which may be beyond the end of the log.

        `absent_until` is the index after which `entries` starts.
        """
        if index > self.absent_until:
            del self.entries[: index - self.absent_until]
            self.absent_until = index
        self.last_index = max(self.last_index, index)
