"""The tables of the store, and snapshots of it.

    blocks    the pages and their checksums; see `tree`
    history   the ids of recent versions, which tell a repeated commit whether it has succeeded
    notes     Leto's notes, and the `Head`

The store's file is `pages-N-RANDOM.db`. Each copy that a node installs gets the next N, and the one
with the highest N is the state. No name is used twice, so a reader that still has an old file open
can tell that from the name.
"""

import re
import sqlite3
import threading
from collections.abc import Iterable
from contextlib import closing
from functools import lru_cache
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from xxhash import xxh3_64_digest

from leto_adapters.database.errors import PageDamaged
from leto_adapters.database.storage.commits import ID_BYTES
from leto_adapters.database.storage.native_reader import NativeReader
from leto_adapters.database.storage.tree import PageTree
from leto_adapters.replicated.sqlite.integrity import is_corruption
from leto_adapters.replicated.sqlite.readers import connect_read_only

APPLICATION_ID: Final = 0x4C65746F  # "Leto"
HISTORY_SLOTS: Final = 1 << 16
HEAD_KEY: Final = b"pages:head"
NO_ID: Final = bytes(ID_BYTES)

STORE_NAME: Final = re.compile(r"pages-(\d+)-[0-9a-f]+\.db")
_SCHEMA: Final = f"""
    pragma journal_mode = off;
    pragma synchronous = off;
    pragma auto_vacuum = incremental;
    pragma application_id = {APPLICATION_ID};
    create table blocks (key integer primary key, content blob);
    create table history (slot integer primary key, number integer, id blob);
    create table notes (key blob primary key, value blob) without rowid;
"""
_SELECT_HEAD: Final = (
    f"select cast(value as blob) from notes where key = x'{HEAD_KEY.hex()}' union all select null"  # noqa: S608 - a constant
)
_HEAD: Final = Struct(f">Q{ID_BYTES}sQQ{ID_BYTES}sIQ")


class Head(NamedTuple):
    """The current version of the database, and the large transaction that is being staged."""

    number: int = 0
    version_id: bytes = NO_ID
    size_bytes: int = 0
    root: int = 0
    staged_id: bytes = NO_ID
    staged_part_count: int = 0
    staged_root: int = 0

    def write(self, store: sqlite3.Connection) -> None:
        """Store the head with a checksum, in the open transaction."""
        packed = _HEAD.pack(*self)
        store.execute(
            "replace into notes values (?, ?)", (HEAD_KEY, packed + xxh3_64_digest(packed))
        )


def read_head(store: sqlite3.Connection) -> Head:
    """Return a store's head, or raise `PageDamaged`."""
    with closing(store.cursor()) as cursor:
        return _begin_reading_head(cursor)


def _begin_reading_head(cursor: sqlite3.Cursor) -> Head:
    """Return the head. The statement has one more row, so its snapshot lasts until it is closed.

    That takes a third of the time of BEGIN, SELECT and COMMIT.
    """
    try:
        [stored] = cursor.execute(_SELECT_HEAD).fetchone()
    except sqlite3.DatabaseError as error:
        if not is_corruption(error):
            raise
        stored = None
    return _decode_head(stored or b"")


@lru_cache(maxsize=8)
def _decode_head(stored: bytes) -> Head:
    if stored[_HEAD.size :] != xxh3_64_digest(stored[: _HEAD.size]):
        raise PageDamaged("the root of this host's copy of the database is damaged")
    return Head._make(_HEAD.unpack_from(stored))


def find_version_id(store: sqlite3.Connection, number: int) -> bytes | None:
    """Return the id of a version, or None if the history no longer has it."""
    rows = store.execute(
        "select id from history where slot = ? and number = ?", (number % HISTORY_SLOTS, number)
    ).fetchall()
    return rows[0][0] if rows else None


def record_version_id(store: sqlite3.Connection, number: int, version_id: bytes) -> None:
    """Add a version to the history, in the open transaction."""
    store.execute(
        "replace into history values (?, ?, ?)", (number % HISTORY_SLOTS, number, version_id)
    )


def create_store(file: Path) -> sqlite3.Connection:
    """Create a store without a head. Its writes are neither atomic nor synced."""
    file.unlink(missing_ok=True)
    file.touch(mode=0o600)
    store = sqlite3.connect(file)
    store.executescript(_SCHEMA)
    return store


def can_shrink(store: sqlite3.Connection) -> bool:
    """Return False for a store of release 0.4, whose file keeps its free pages."""
    return store.execute("pragma auto_vacuum").fetchall() != [(0,)]


def is_store_header(content: bytes) -> bool:
    """Return whether a file that begins with these bytes is a store."""
    return content.startswith(b"SQLite format 3") and content[68:72] == APPLICATION_ID.to_bytes(4)


def find_store(machine_directory: Path) -> Path | None:
    """Return the current store among the files of a state machine, or None if there is none."""
    files = [file for file in machine_directory.iterdir() if STORE_NAME.fullmatch(file.name)]
    return max(files, key=store_number, default=None)


def store_number(file: Path) -> int:
    """Return the N in the name of a store."""
    return int(file.name.split("-")[1])


class Snapshot:
    """A reader of a store, which sees one version from `begin` to `end`.

    Attributes:
        lock: Held during each method. A fork holds it too, to close the store in all threads.
        head: The version that the snapshot sees, or None if it has not begun.
        native_reader: The reader that `begin_native_reads` starts, if there is one.
    """

    store: sqlite3.Connection
    tree: PageTree

    def __init__(self, native_reader: NativeReader | None = None) -> None:
        self.native_reader = native_reader
        self.lock = threading.RLock()
        self.head: Head | None = None
        self._file: Path | None = None
        self._cursor: sqlite3.Cursor | None = None  # whose statement keeps the snapshot

    @property
    def store_name(self) -> str | None:
        """The name of the store that is open, if one is."""
        file = self._file
        return None if file is None else file.name

    def begin(self, file: Path) -> Head:
        """Begin to read the last commit of a store, and return its head."""
        with self.lock:
            self.end_native_reads()
            if file is not self._file and file != self._file:
                self.close()
                reader = self.native_reader
                self.store = connect_read_only(file) if reader is None else reader.open_store(file)
                self.tree, self._file = PageTree(self.store), file
            if self._cursor is None:
                self._cursor = self.store.cursor()
            try:
                self.head = _begin_reading_head(self._cursor)
            except BaseException:
                self.close()
                raise
            return self.head

    def read(self, number: int) -> bytes | None:
        """Return a page, or None if the snapshot has ended."""
        with self.lock:
            if self.native_reader is not None and (page := self.native_reader.read(number)):
                return page
            return None if self.head is None else self.tree.read(self.head.root, number)

    def begin_native_reads(self, skipped_pages: Iterable[int] = ()) -> None:
        """Let SQLite read all other pages without Python, until `end_native_reads` or `end`."""
        with self.lock:
            if self.native_reader is not None and self.head is not None:
                self.native_reader.begin(self.head.root, self.head.size_bytes, skipped_pages)

    def divert_native_reads(self) -> None:
        """Make SQLite call Python for each page again. `read` still uses the native reader."""
        if self.native_reader is not None and self.native_reader.serves_sqlite:
            with self.lock:
                if self.head is not None:
                    self.native_reader.divert(self.head.root)

    def end_native_reads(self) -> None:
        """Stop using the native reader until the next `begin_native_reads`."""
        if self.native_reader is not None:
            self.native_reader.end()

    def end(self) -> None:
        """Release the version, so that the store's WAL can be reused."""
        with self.lock:
            self.end_native_reads()
            cursor, self._cursor, self.head = self._cursor, None, None
            if cursor is not None:
                cursor.close()

    def close(self) -> None:
        """End the snapshot, and close the store until the next `begin`."""
        with self.lock:
            self.end()
            if self._file is not None:
                self._file = None
                self.store.close()
