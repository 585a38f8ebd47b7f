"""The protection of a SQLite database against a failed sync.

After a failed sync, Linux keeps the unwritten pages but marks them as clean, so no later sync
writes them. Both of a database's files can get such a hole, which shows only after a reboot:

- In the WAL, SQLite would silently ignore all commits behind it, even those that a checkpoint has
  copied to the database file.
- In the database file, it can include the pages of earlier checkpoints. SQLite does not sync after
  one that has copied only a part of the WAL, but it never copies those frames again.

Invariant: after a failed sync, no sync or checkpoint begins until the WAL is written again, and
none of its frames counts as copied.
"""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from leto_adapters.replicated.sqlite.readers import begin_reading, connect_read_only
from leto_adapters.replicated.sqlite.wal_index import invalidate_wal_index
from leto_adapters.runtime.directory import sync_directory, sync_file
from leto_adapters.runtime.disk import sync_descriptor

_WAL_HEADER_BYTES: Final = 32
_REWRITE_CHUNK_BYTES: Final = 1 << 20
_TEMPORARY_NAME: Final = "starting.partial"


def rewrite_unsynced(database: Path) -> None:
    """Repair what a failed sync may have left. No writer may have the database open.

    A WAL does not record how far it was synced, so all of it is written again, and so is its
    directory. It gets the same bytes, so a power failure cannot harm it. The database file gets its
    pages again from the next checkpoint, and SQLite keeps the WAL until that has been synced.
    """
    wal = Path(f"{database}-wal")
    # The new index of a WAL without frames could equal an older one, so that an idle reader would
    # keep an outdated cache.
    if wal.exists() and wal.stat().st_size > _WAL_HEADER_BYTES:
        with wal.open("r+b") as file:
            while chunk := file.read(_REWRITE_CHUNK_BYTES):
                file.seek(file.tell() - len(chunk))
                file.write(chunk)
            file.flush()
            sync_descriptor(file.fileno())
        invalidate_wal_index(database)
    temporary = database.with_name(_TEMPORARY_NAME)
    temporary.touch(mode=0o600)
    temporary.unlink()
    sync_directory(database.parent)


class SyncGuard:
    """The record of whether a sync of one open database has failed, in any thread."""

    def __init__(self, database: Path) -> None:
        self._database = database
        self._failure: Exception | None = None

    def check(self) -> None:
        """Raise the error of an earlier sync, if one has failed."""
        if self._failure is not None:
            raise self._failure

    @contextmanager
    def syncing(self) -> Iterator[None]:
        """Run code that may sync, unless a sync has failed. Any I/O error in it counts as such."""
        self.check()
        try:
            yield
        except (OSError, sqlite3.OperationalError) as error:
            if isinstance(error, OSError) or error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_IOERR:
                self._failure = error
            raise
        self.check()

    def sync_wal(self) -> None:
        """Sync the WAL. SQLite itself syncs the database file before it overwrites the WAL."""
        with self.syncing():
            sync_file(Path(f"{self._database}-wal"))
            sync_directory(self._database.parent)

    def close_writer(self, close: Callable[[], None]) -> None:
        """Call `close`. After a failure, keep SQLite from its checkpoint at the last connection."""
        with ExitStack() as stack:
            if self._failure is not None:
                with suppress(sqlite3.Error):  # a reader closes last, and cannot checkpoint
                    begin_reading(stack.enter_context(closing(connect_read_only(self._database))))
            close()
