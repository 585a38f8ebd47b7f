"""The durability of database files: of copies, and of what a start finds in the page cache."""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Final

from leto_adapters.runtime.directory import sync_directory, sync_file
from leto_adapters.runtime.disk import sync_descriptor

PAGES_PER_SYNC: Final = 4096
"""A copy is synced in pieces, because one large sync would delay those of the log for seconds."""

_REWRITE_CHUNK_BYTES: Final = 1 << 20
_TEMPORARY_NAME: Final = "starting.partial"


def rewrite_unsynced(database: Path) -> None:
    """Write a database's WAL and its directory again, and sync them. No writer may have it open.

    After a failed sync, Linux keeps the unwritten pages but marks them as clean, so no later sync
    writes them. After a reboot, SQLite would silently drop all commits behind that hole. A WAL does
    not record how far it was synced. It gets the same bytes, so a power failure cannot harm it.
    """
    wal = Path(f"{database}-wal")
    if wal.exists():
        with wal.open("r+b") as file:
            while chunk := file.read(_REWRITE_CHUNK_BYTES):
                file.seek(file.tell() - len(chunk))
                file.write(chunk)
            file.flush()
            sync_descriptor(file.fileno())
    temporary = database.with_name(_TEMPORARY_NAME)
    temporary.touch(mode=0o600)
    temporary.unlink()
    sync_directory(database.parent)


def copy_database(source: sqlite3.Connection, file: Path) -> None:
    """Copy a database to a new file, which needs no WAL or journal beside it."""
    file.touch(mode=0o600)
    with closing(sqlite3.connect(file, isolation_level=None)) as target:
        target.execute("pragma journal_mode = off")
        source.backup(target, pages=PAGES_PER_SYNC, progress=lambda *_: sync_file(file))
    with closing(sqlite3.connect(file, isolation_level=None)) as target:
        target.execute("pragma journal_mode = delete")  # the copied header may say WAL
