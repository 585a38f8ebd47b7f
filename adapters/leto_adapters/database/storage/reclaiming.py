"""The deletion of the blocks that no tree uses, and the return of their space to the file system.

Each node does this by itself, in short steps between its commits. It changes no reference, so the
nodes keep agreeing on their checksums, even with a release that deletes nothing. A reader of an
older version is not affected, because it has a snapshot of the store.

Only a large transaction or a truncation leaves unused blocks, so only the *groups* of pages that
they have touched are examined; see `PageTree.delete_unused`. A store that was not closed in a clean
state has all of its groups examined.

Invariants:
    1. The blocks of the current tree and of the staged tree are kept.
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from leto_adapters.database.storage.store import Head, can_shrink
from leto_adapters.database.storage.tree import PAGES_PER_GROUP, PageTree, page_count
from leto_adapters.replicated.sqlite.checkpoints import Checkpoints

_DELETIONS_PER_CHECKPOINT: Final = 1024
_REWRITE_BYTES_MAX: Final = 8 << 20  # the node does nothing else meanwhile


class Reclaimer:
    """The reclaimer of one store, whose current head `get_head` returns."""

    def __init__(
        self,
        store: sqlite3.Connection,
        tree: PageTree,
        checkpoints: Checkpoints,
        get_head: Callable[[], Head],
    ) -> None:
        self._store = store
        self._tree = tree
        self._checkpoints = checkpoints
        self._get_head = get_head
        self._steps: Iterator[bool] | None = None
        self._groups: set[int] = set()  # those that may have unused blocks
        self._staged_groups: set[int] = set()
        if self._pragma("user_version") != self._clean_mark:
            self._examine_all()
        store.execute("pragma user_version = 0")
        # A store that shrinks keeps no free pages, so it need not overwrite them.
        store.execute(f"pragma secure_delete = {'fast' if can_shrink(store) else 'on'}")

    def _examine_all(self) -> None:
        self._groups.update(range(self._tree.count_groups()))
        if self._get_head().staged_part_count:
            self._staged_groups |= self._groups

    def on_applied(self, before: Head, after: Head, page_numbers: Iterable[int]) -> None:
        """Note the blocks that a part of a commit, with these pages, may have left unused."""
        if before.staged_part_count or after.staged_part_count:
            groups = {number // PAGES_PER_GROUP for number in page_numbers}
            if after.staged_id != before.staged_id:  # it has committed, or has been abandoned
                self._groups |= self._staged_groups
                self._staged_groups.clear()
            (self._staged_groups if after.staged_part_count else self._groups).update(groups)
        if after.size_bytes < before.size_bytes:
            first = max(page_count(after.size_bytes) - 1, 0) // PAGES_PER_GROUP
            self._groups.update(range(first, self._tree.count_groups()))

    def step(self) -> bool:
        """Do a little work, between two transactions. Return whether more can be done at once.

        Raises:
            sqlite3.Error: The step has failed. The next one starts over.
        """
        if self._steps is None and self._groups:
            self._steps = self._reclaim()
        try:
            can_continue = None if self._steps is None else next(self._steps, None)
        except sqlite3.Error:
            self._steps = None
            self._store.rollback()
            raise
        if can_continue is None:
            self._steps = None
            return bool(self._groups)
        return can_continue

    def _reclaim(self) -> Iterator[bool]:
        deleted_count, checkpointed_count = 0, 0
        for group in sorted(self._groups, reverse=True):
            head = self._get_head()
            deleted_count += self._tree.delete_unused(group, (head.root, head.staged_root))
            self._store.commit()
            self._groups.discard(group)
            yield True
            # After each group, because SQLite searches the list of free pages for each page.
            while can_shrink(self._store) and self._pragma("freelist_count"):
                self._store.executescript(f"pragma incremental_vacuum({PAGES_PER_GROUP})")
                yield True
            if deleted_count - checkpointed_count >= _DELETIONS_PER_CHECKPOINT:
                checkpointed_count = deleted_count
                yield from self._checkpoints.catch_up()  # the WAL must not fill the disk
        if deleted_count:
            self._rewrite_if_small()
            self._checkpoints.should_truncate = True
            while self._checkpoints.should_truncate and not self._groups:
                yield from self._checkpoints.catch_up()
                yield False

    def _rewrite_if_small(self) -> None:
        """Convert a store that cannot shrink, if that is quick. `PageMachine.open` does others."""
        used_pages = self._pragma("page_count") - self._pragma("freelist_count")
        is_small = used_pages * self._pragma("page_size") <= _REWRITE_BYTES_MAX
        if is_small and not can_shrink(self._store):
            self._store.executescript("pragma auto_vacuum = incremental; vacuum")

    def close(self) -> None:
        """Spare the next start the examination of all groups, if no work is left."""
        if not (self._groups or self._staged_groups or self._store.in_transaction):
            self._store.execute(f"pragma user_version = {self._clean_mark}")

    @property
    def _clean_mark(self) -> int:
        """A number that is not 0, and that changes if a release without a reclaimer commits."""
        return (self._get_head().root ^ self._get_head().staged_root) >> 33 | 1

    def _pragma(self, name: str) -> int:
        [(value,)] = self._store.execute(f"pragma {name}")
        return int(value)
