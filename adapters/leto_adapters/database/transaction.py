"""The state of a connection's transaction, and its transitions. `DatabaseFile` does their I/O.

A signal's handler can raise between any two assignments. So all that holds only under the write
lock is one value, which one assignment drops.
"""

from typing import Final

import attrs

from leto_adapters.database.group import Group
from leto_adapters.database.overlay import Overlay
from leto_adapters.database.storage.store import Head

# SQLite's locks on a file. The higher ones are for writing.
UNLOCKED: Final = 0
SHARED: Final = 1


@attrs.define
class WriteLock:
    """A transaction's hold on the cluster's write lock.

    Attributes:
        new_id: The id of the version that the transaction creates if it commits alone.
        group: The transactions just ahead of it, as long as it can join them.
        is_group_pending: Whether they have pages that are not known to be committed.
        is_speculative: Whether it may have read what is uncommitted or outdated.
    """

    new_id: bytes
    group: Group | None = None
    is_group_pending: bool = False
    is_speculative: bool = False


@attrs.define
class Transaction:
    """The state of a connection's reads and writes.

    Attributes:
        overlay: The pages that it has written.
        first_sql: The statement or script that has begun it.
        lock_level: SQLite's lock on the file.
        base: The version that it reads. Only the root may be older.
        newer_pages: The pages of `base` that the snapshot of the store lacks.
        size_bytes: The size of the file, with the overlay.
        write_lock: Its hold on the cluster's write lock, if it has one.
        failure: The error that each read, write and commit raises until the next snapshot.
    """

    overlay: Overlay
    first_sql: str = ""
    lock_level: int = UNLOCKED
    base: Head = attrs.Factory(Head)
    newer_pages: dict[int, bytes] = attrs.Factory(dict)
    size_bytes: int = 0
    write_lock: WriteLock | None = None
    failure: Exception | None = None

    def begin_on(self, stored: Head) -> None:
        """Read a stored version, and the pages of the group if that still builds on it."""
        self.base, self.newer_pages = stored, {}
        if (lock := self.write_lock) is not None and (group := lock.group) is not None:
            if stored.version_id == group.earlier.new_id:
                lock.is_group_pending = False  # it is empty, or has just committed
            elif stored.version_id == group.earlier.base_id:
                self.base, self.newer_pages = group.head, dict(group.earlier.pages)
            else:
                lock.group, lock.is_group_pending = None, False
        self.size_bytes = self.base.size_bytes

    def on_committed(self, created: Head, kept_pages: dict[int, bytes]) -> None:
        """Let open cursors read the new version. The node has released the write lock."""
        self.base, self.newer_pages = created, kept_pages
        self.write_lock = self.failure = None
        self.overlay.clear()
