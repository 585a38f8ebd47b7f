"""A model of a node's disk: the state that a sequence of `Write`s produces, and its recovery.

A `SnapshotMark` is a snapshot's metadata. `ImpossibleWrite` fails the run.
"""

import zlib
from collections.abc import Sequence

from leto.raft.actions import Write
from leto.raft.entries import Entry, HardState, Restored, SnapshotChunk, SnapshotMark, SnapshotPart
from leto.raft.types import BEFORE_LOG, EntryId, Index, NodeId
from leto_sim.world.result import PropertyViolated


class ImpossibleWrite(PropertyViolated):
    """A violation: a node has requested a disk operation that contradicts the disk's state."""

    def __init__(self, explanation: str) -> None:
        super().__init__("storage actions are valid", explanation)


class LogImage:
    """A Raft log, rebuilt from a node's writes.

    `before_log` is the ID of the entry that precedes the first stored one.
    """

    __slots__ = ("before_log", "entries")

    def __init__(self, before_log: EntryId = BEFORE_LOG, entries: Sequence[Entry] = ()) -> None:
        self.before_log = before_log
        self.entries = list(entries)

    @property
    def last(self) -> EntryId:
        return self.entries[-1].id if self.entries else self.before_log

    @property
    def last_index(self) -> Index:
        return self.before_log.index + len(self.entries)

    def id_at(self, index: Index) -> EntryId | None:
        """Return the id at `index`, including `before_log`; None if outside the log."""
        base_index = self.before_log.index
        if base_index < index <= base_index + len(self.entries):
            return self.entries[index - base_index - 1].id
        return self.before_log if index == base_index else None

    def entries_between(self, after: Index, up_to: Index) -> list[Entry]:
        """Return the stored entries with `after < index <= up_to`."""
        base_index = self.before_log.index
        return self.entries[max(after - base_index, 0) : max(up_to - base_index, 0)]

    def contains(self, entry: EntryId) -> bool:
        """Return whether the log holds the entry, or has compacted it (so it was committed).

        `position` is the entry's offset in `entries`: -1 for `before_log`, and lower for compacted
        entries.
        """
        position = entry.index - self.before_log.index - 1
        if position < 0:
            return position < -1 or self.before_log == entry
        entries = self.entries
        return position < len(entries) and (
            entries[position].id is entry or entries[position].id == entry
        )

    def apply_write(self, write: Write) -> None:
        """Apply a write's truncation, entries and snapshot; raise `ImpossibleWrite` on a gap."""
        if write.truncate_from is not None:
            kept_count = write.truncate_from - self.before_log.index - 1
            if not 0 <= kept_count <= len(self.entries):
                explanation = f"a write truncates at index {write.truncate_from}, outside the log that starts after {self.before_log}"
                raise ImpossibleWrite(explanation)
            del self.entries[kept_count:]
        if write.entries:
            first_id = write.entries[0].id
            if first_id.index != self.last_index + 1:
                raise ImpossibleWrite(
                    f"a write appends {first_id} to a log that ends at {self.last}"
                )
            self.entries.extend(write.entries)
        snapshot = write.snapshot
        if snapshot is not None and snapshot.before_log.index > self.last_index:
            # The log ends before the snapshot, so it restarts there. Any remaining entries precede
            # an older snapshot, and just have not been compacted yet.
            self.entries.clear()
            self.before_log = snapshot.before_log

    def compact(self, before_log: EntryId) -> None:
        """Drop the entries up to and including `before_log`."""
        if before_log.index > self.before_log.index:
            del self.entries[: before_log.index - self.before_log.index]
            self.before_log = before_log


class DurableState:
    """The state that survives a power cut: hard state, log, and snapshot metadata and contents."""

    def __init__(self, initial_snapshot: SnapshotMark | None = None, content: bytes = b"") -> None:
        """Start with an empty log and hard state, and optionally a snapshot with this `content`."""
        self.hard_state = HardState()
        self.snapshot = initial_snapshot
        self.log = LogImage()
        # Snapshots by last included entry: complete ones, and one being received from a leader.
        # Only the one that `snapshot` refers to is used on recovery.
        self._contents: dict[EntryId, bytes] = {}
        self._received: dict[EntryId, bytearray] = {}
        # The own files of a state machine on disk, and the last entry that they reflect.
        self.machine_files, self._machine_applied = b"", BEFORE_LOG
        if initial_snapshot is not None:
            self._contents[initial_snapshot.last_included] = content

    @property
    def last(self) -> EntryId:
        return self.log.last

    def contains(self, entry: EntryId) -> bool:
        """Return whether the entry survives a power cut, in the log or in the snapshot."""
        snapshot = self.snapshot
        covered = snapshot is not None and entry.index <= snapshot.last_included.index
        return covered or self.log.contains(entry)

    def apply_write(self, write: Write) -> None:
        """Apply a write's hard state, log changes, snapshot chunk and snapshot metadata."""
        if write.hard_state is not None:
            self.hard_state = write.hard_state
        self.log.apply_write(write)
        if write.chunk is not None:
            self._store_chunk(write.chunk)
        if write.snapshot is not None:
            self._install_snapshot(write.snapshot)

    def store_snapshot(self, last_included: EntryId, content: bytes) -> None:
        self._contents[last_included] = content

    def store_checkpoint(self, last_included: EntryId, content: bytes) -> None:
        self.machine_files, self._machine_applied = content, last_included

    def snapshot_content(self, mark: SnapshotMark) -> bytes:
        """Return a snapshot's content; raise `ImpossibleWrite` if it is missing or differs."""
        content = self._contents.get(mark.last_included)
        if content is None or not _is_content_of(mark, content):
            explanation = (
                f"the log refers to snapshot {mark.last_included}, whose data is missing or wrong"
            )
            sizes = f"{len(content or b'')} bytes are durable, and {mark.size_bytes} are expected"
            raise ImpossibleWrite(f"{explanation}: {sizes}")
        return content

    def read_snapshot_chunk(self, last_included: EntryId, offset: int, size_bytes: int) -> bytes:
        """Return a range of a stored snapshot's bytes; raise `ImpossibleWrite` if it is deleted."""
        content = self._contents.get(last_included)
        if content is None:
            raise ImpossibleWrite(f"the node reads snapshot {last_included}, which was deleted")
        return content[offset : offset + size_bytes]

    def read_entries(self, first: EntryId, last_index: Index) -> tuple[Entry, ...]:
        """Return the entries from `first`, which must be in the log, to `last_index`."""
        if first.index <= self.log.before_log.index or self.log.id_at(first.index) != first:
            raise ImpossibleWrite(f"the node reads entries that are not in the log: {first}")
        return tuple(self.log.entries_between(first.index - 1, last_index))

    def compact(self, before_log: EntryId, last_included: EntryId) -> None:
        """Drop the log up to `before_log`, and all snapshots except that of `last_included`."""
        self.log.compact(before_log)
        for snapshot_id in [
            snapshot_id for snapshot_id in self._contents if snapshot_id != last_included
        ]:
            if self.snapshot is not None and snapshot_id == self.snapshot.last_included:
                raise ImpossibleWrite(f"the node deletes its current snapshot {snapshot_id}")
            del self._contents[snapshot_id]

    def recover(self, node_id: NodeId, incarnation: int) -> Restored:
        """Return the state from which a node starts, and delete all but the current snapshot."""
        snapshot = self.snapshot
        if snapshot is None or snapshot.is_checkpoint:
            self._contents.clear()
        else:
            self._contents = {snapshot.last_included: self.snapshot_content(snapshot)}
        if snapshot is not None:
            self.log.compact(snapshot.before_log)
        return Restored(
            node_id=node_id,
            incarnation=incarnation,
            hard_state=self.hard_state,
            snapshot=snapshot,
            entries=tuple(self.log.entries),
            part=self._partial_snapshot(),
            applied=self._machine_applied,
        )

    def _partial_snapshot(self) -> SnapshotPart | None:
        """Describe the partly received snapshot, if any, so that its transfer can resume."""
        for last_included, received in self._received.items():
            checksum = zlib.crc32(received)
            return SnapshotPart(
                last_included=last_included, size_bytes=len(received), checksum=checksum
            )
        return None

    def _store_chunk(self, chunk: SnapshotChunk) -> None:
        """Append a received snapshot chunk. Offset 0 starts a new snapshot, dropping any other."""
        if chunk.offset == 0:
            self._received = {chunk.last_included: bytearray()}
        received = self._received.get(chunk.last_included)
        if received is None or len(received) != chunk.offset:
            raise ImpossibleWrite(
                f"the chunk at offset {chunk.offset} of snapshot {chunk.last_included} is out of order"
            )
        received += chunk.data

    def _install_snapshot(self, mark: SnapshotMark) -> None:
        """Make a snapshot the current one. It must be complete, and not older than the last."""
        received = self._received.pop(mark.last_included, None)
        if received is not None and _is_content_of(mark, received):
            self._contents[mark.last_included] = bytes(received)
        previous = self.snapshot
        if previous is not None and mark.last_included.index < previous.last_included.index:
            raise ImpossibleWrite(
                f"snapshot {mark.last_included} replaces the newer snapshot"
                f" {previous.last_included}"
            )
        self.snapshot = mark
        if not mark.is_checkpoint:
            self.snapshot_content(mark)  # raises unless the content is complete


def _is_content_of(mark: SnapshotMark, content: bytes | bytearray) -> bool:
    """Return whether `content` has the size and checksum that the snapshot's metadata gives."""
    return len(content) == mark.size_bytes and zlib.crc32(content) == mark.checksum
