"""Copies of a store, and conversions between a store and an ordinary database.

All that read pages verify them, so damage on one disk never reaches another.
"""

import os
import sqlite3
from collections.abc import Callable
from contextlib import closing
from itertools import islice
from pathlib import Path

from leto_adapters.database.storage.commits import ID_BYTES, PAGES_PER_PART
from leto_adapters.database.storage.store import APPLICATION_ID, Head, Snapshot, create_store
from leto_adapters.database.storage.tree import PAGE_BYTES, PageTree, page_count
from leto_adapters.replicated.sqlite.files import PAGES_PER_SYNC, copy_database
from leto_adapters.replicated.sqlite.integrity import find_corruption
from leto_adapters.replicated.sqlite.readers import begin_reading, connect_read_only
from leto_adapters.runtime.directory import sync_file


def copy_store(snapshot: Snapshot, file: Path) -> None:
    """Write what a snapshot sees to a new store, without the rows that are no longer in use."""
    head = snapshot.head
    assert head is not None, "the snapshot has begun"
    with closing(create_store(file)) as copy:
        for root in (head.root, head.staged_root):
            rows = snapshot.tree.rows(root)
            while batch := list(islice(rows, PAGES_PER_SYNC)):
                copy.executemany("insert or ignore into blocks values (?, ?)", batch)
                copy.commit()
                sync_file(file)
        for table, columns in (("history", "?, ?, ?"), ("notes", "?, ?")):
            rows = snapshot.store.execute(f"select * from {table}")  # noqa: S608 - a constant
            copy.executemany(f"insert into {table} values ({columns})", rows)  # noqa: S608
        copy.commit()


def copy_bytes(source: Path, file: Path) -> None:
    """Copy a store that has no WAL and no writer, without a look at its content."""
    file.unlink(missing_ok=True)
    file.touch(mode=0o600)
    with source.open("rb") as original, file.open("wb") as copy:
        piece = memoryview(bytearray(PAGES_PER_SYNC * PAGE_BYTES))
        while size_bytes := original.readinto(piece):
            copy.write(piece[:size_bytes])
            copy.flush()
            sync_file(file)


def verify_store(file: Path, is_abandoned: Callable[[], bool] = lambda: False) -> Head:
    """Read all pages of a store, and return its head. Raise `PageDamaged` if one is wrong."""
    with closing(Snapshot()) as snapshot:
        head = snapshot.begin(file)
        for _ in snapshot.tree.rows(head.root):
            if is_abandoned():
                break
        return head


def import_file(source: Path, file: Path) -> None:
    """Create a store at `file` from another store, or from an ordinary database.

    Raises:
        sqlite3.DatabaseError: `source` is not a database, or is damaged.
    """
    with closing(connect_read_only(source)) as connection:
        try:
            begin_reading(connection)
        except sqlite3.DatabaseError as error:
            raise sqlite3.DatabaseError(_describe_unreadable(source, error)) from error
        if connection.execute("pragma application_id").fetchall() != [(APPLICATION_ID,)]:
            _import_database(connection, file)
            return
    with closing(Snapshot()) as snapshot:
        snapshot.begin(source)
        copy_store(snapshot, file)


def _describe_unreadable(source: Path, error: sqlite3.DatabaseError) -> str:
    if error.sqlite_errorcode == sqlite3.SQLITE_READONLY_ROLLBACK:
        return (
            f"{source} has an unfinished transaction in {source.name}-journal: read the file once"
            " with sqlite3, which rolls that back"
        )
    return f"cannot read {source}: {error}"


def _import_database(source: sqlite3.Connection, file: Path) -> None:
    """Create a store from an ordinary database, or from the file of a `Sqlite`."""
    plain_file = file.with_name(f"{file.name}.plain")  # includes what is in the source's WAL
    plain_file.unlink(missing_ok=True)
    copy_database(source, plain_file)
    with closing(sqlite3.connect(plain_file, isolation_level=None)) as plain:
        if (corruption := find_corruption(plain)) is not None:
            raise sqlite3.DatabaseError(f"the initial file is damaged: {corruption}")
        plain.execute("drop table if exists _leto_notes")
    size_bytes = plain_file.stat().st_size
    with closing(create_store(file)) as store, plain_file.open("rb") as plain_pages:
        tree, root, count = PageTree(store), 0, page_count(size_bytes)
        for start in range(0, count, PAGES_PER_PART):
            pages = {
                number: plain_pages.read(PAGE_BYTES).ljust(PAGE_BYTES, b"\0")
                for number in range(start, min(start + PAGES_PER_PART, count))
            }
            root = tree.write(root, pages)
            if not start % PAGES_PER_SYNC:
                store.commit()
                sync_file(file)
        Head(0, os.urandom(ID_BYTES), size_bytes, root).write(store)
        store.commit()
    plain_file.unlink()


def export_database(store_file: Path, write: Callable[[bytes], object]) -> Head:
    """Pass the bytes of the ordinary database that a store holds to `write`; return its head."""
    with closing(Snapshot()) as snapshot:
        head = snapshot.begin(store_file)
        for number in range(page_count(head.size_bytes)):
            write(snapshot.tree.read(head.root, number)[: head.size_bytes - number * PAGE_BYTES])
        return head
