"""The record of which watched keys have changed on this node. None of this is replicated.

A WATCH token shows only whether a key is in the same state as before. A `Watch` adds the history:
it is marked when a key could return to an earlier state, which is when the key gets a value or an
expiry time. Deletion and expiry need no mark, because the token differs until the key is set again.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import TypeAlias

WatchTable: TypeAlias = dict[bytes, dict["Watch", None]]
"""The watches of one database, by key. A key leaves the table when it changes."""


class Watch:
    """The keys that one client watches until its next EXEC, and whether one of them has changed."""

    def __init__(self) -> None:
        self.has_changed = False
        self._keys: list[tuple[WatchTable, list[bytes]]] = []

    def add(self, table: WatchTable, keys: list[bytes]) -> None:
        """Notice the changes of these keys from now on. `table` is that of their database."""
        self._keys.append((table, keys))
        for key in keys:
            table.setdefault(key, {})[self] = None

    def cancel(self) -> None:
        """Stop watching all keys."""
        for table, keys in self._keys:
            for key in keys:
                watches = table.get(key)
                if watches is not None:
                    watches.pop(self, None)
                    if not watches:
                        del table[key]
        self._keys.clear()


def mark_changed(table: WatchTable, keys: Iterable[bytes]) -> None:
    """Mark the watches of these keys."""
    for key in keys:
        for watch in table.pop(key, ()):
            watch.has_changed = True


@contextmanager
def ignoring_writes(table: WatchTable, key: bytes) -> Iterator[None]:
    """Do not mark the watches of a key in this block, which deletes it or leaves it as it was.

    Only the command can decide that. In Redis, a SET of the same value counts as a change, but a
    SETBIT of the same bit does not.
    """
    watches = table.pop(key, None)
    try:
        yield
    finally:
        if watches is not None:
            table[key] = watches
