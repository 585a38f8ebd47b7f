"""A Raft log store in one SQLite file, for a custom driver. `LogStoreSuite` tests it.

It keeps snapshots in the database, which suits only small ones.
"""

import secrets
import sqlite3
import zlib
from pathlib import Path

from leto.raft.actions import Compact, ReadEntries, ReadSnapshotChunk, Write
from leto.raft.entries import Entry, HardState, Restored, SnapshotMark
from leto.raft.events import SnapshotTaken
from leto.raft.types import EntryId
from leto.wire import decode_stored, encode_stored

SCHEMA = """
    pragma journal_mode = wal;
    pragma synchronous = full;
    create table if not exists state(name primary key, value);
    create table if not exists log(position integer primary key, entry);
    create table if not exists snapshots(position integer primary key, content);
    create table if not exists chunks(start integer primary key, data);
"""


class SqliteLog:
    """The log, the vote and the snapshots of one node. Each action is one transaction."""

    def __init__(self, directory: Path) -> None:
        self.db = sqlite3.connect(directory / "log.db")
        self.db.executescript(SCHEMA)

    def recover(self) -> Restored:
        rows = self.db.execute("select name, value from state")
        state = {
            name: value if type(value) is int else decode_stored(value) for name, value in rows
        }
        node_id = state.get("node_id") or secrets.randbits(63)  # SQLite's integers have a sign
        incarnation = state.get("incarnation", 0) + 1
        with self.db:
            self._put("node_id", node_id)
            self._put("incarnation", incarnation)
        snapshot = state.get("snapshot")
        # The node may have stopped before `Compact`, so skip the entries that it would delete.
        first_index = snapshot.before_log.index + 1 if snapshot else 1
        return Restored(
            node_id=node_id,
            incarnation=incarnation,
            hard_state=state.get("hard_state", HardState()),
            snapshot=snapshot,
            entries=self._entries(first_index, 2**63 - 1),
        )

    def write(self, action: Write) -> None:
        with self.db:
            if action.hard_state is not None:
                self._put("hard_state", action.hard_state)
            if action.truncate_from is not None:
                self.db.execute("delete from log where position >= ?", (action.truncate_from,))
            rows = [(entry.id.index, encode_stored(entry)) for entry in action.entries]
            self.db.executemany("insert into log values (?, ?)", rows)
            if (chunk := action.chunk) is not None:
                self.db.execute("delete from chunks where start >= ?", (chunk.offset,))
                self.db.execute("insert into chunks values (?, ?)", (chunk.offset, chunk.data))
            if action.snapshot is not None:
                self._install(action.snapshot)

    def save_snapshot(self, last_included: EntryId, content: bytes) -> SnapshotTaken:
        with self.db:
            self.db.execute("replace into snapshots values (?, ?)", (last_included.index, content))
        checksum = zlib.crc32(content)
        return SnapshotTaken(
            last_included=last_included, size_bytes=len(content), checksum=checksum
        )

    def load_snapshot(self, snapshot: SnapshotMark) -> bytes:
        return self._read(snapshot.last_included, 0, snapshot.size_bytes)

    def read_snapshot_chunk(self, action: ReadSnapshotChunk) -> bytes:
        return self._read(action.last_included, action.offset, action.size_bytes)

    def read_entries(self, action: ReadEntries) -> tuple[Entry, ...]:
        return self._entries(action.first.index, action.last_index)

    def compact(self, action: Compact) -> None:
        with self.db:
            self.db.execute("delete from log where position <= ?", (action.before_log.index,))
            self.db.execute(
                "delete from snapshots where position < ?", (action.last_included.index,)
            )

    def close(self) -> None:
        self.db.close()

    def _install(self, snapshot: SnapshotMark) -> None:
        """Make a snapshot the current one. Its content was either saved, or received in chunks."""
        chunks = self.db.execute("select data from chunks order by start")
        content = b"".join(data for (data,) in chunks)
        if (len(content), zlib.crc32(content)) == (snapshot.size_bytes, snapshot.checksum):
            index = snapshot.last_included.index
            self.db.execute("replace into snapshots values (?, ?)", (index, content))
            self.db.execute("delete from chunks")
        self._put("snapshot", snapshot)

    def _put(self, name: str, value: object) -> None:
        stored = value if type(value) is int else encode_stored(value)
        self.db.execute("replace into state values (?, ?)", (name, stored))

    def _entries(self, first_index: int, last_index: int) -> tuple[Entry, ...]:
        query = "select entry from log where position between ? and ? order by position"
        rows = self.db.execute(query, (first_index, last_index))
        return tuple(decode_stored(entry) for (entry,) in rows)

    def _read(self, last_included: EntryId, offset: int, size_bytes: int) -> bytes:
        query = "select substr(content, ?, ?) from snapshots where position = ?"
        (data,) = self.db.execute(query, (offset + 1, size_bytes, last_included.index)).fetchone()
        return data or b""
