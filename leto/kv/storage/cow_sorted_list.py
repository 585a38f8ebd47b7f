"""A copy-on-write sorted list, for the order of sorted sets and for a keyspace's expiry times.

Copying a list of a million elements, including the first change afterwards, takes 0.1 ms.

`SortedList` stores its elements in chunks of about a thousand. A copy shares the chunks with the
original, and each side copies a chunk before it first changes it. All changes to a `SortedList` go
through the few methods that are overridden here.
"""

from bisect import bisect_right, insort
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, TypeVar

from sortedcontainers import SortedList

from leto.steps import untrack_gc

if TYPE_CHECKING:
    from _typeshed import SupportsRichComparison

Element = TypeVar("Element", bound="SupportsRichComparison")

# `SortedList.update` rebuilds the list if it adds at least a quarter of its length.
_REBUILD_FACTOR: Final = 4


class CowSortedList(SortedList[Element]):
    """A `SortedList` whose copies share their chunks (`_lists`) until they change them.
    A *fork* is a cheaper, temporary copy that even shares the list of chunks with its parent.
    """

    _lists: list[list[Element]]
    _maxes: list[Element]
    _index: list[int]
    _len: int
    _offset: int
    _load: int

    def __init__(self, elements: Iterable[Element] = ()) -> None:
        self._is_unshared: list[bool] | None = None  # a flag for each chunk; None: none is shared
        self._is_fork = False  # true while it still shares even the chunk list with its parent
        super().__init__()
        if elements != ():
            self.update(elements)

    def copy(self) -> "CowSortedList[Element]":
        """Return a copy-on-write copy."""
        copy: CowSortedList[Element] = CowSortedList()
        copy._lists, copy._maxes = self._lists.copy(), self._maxes.copy()
        copy._index, copy._offset = self._index.copy(), self._offset
        copy._len, copy._load = self._len, self._load
        if self._lists:
            copy._is_unshared, self._is_unshared = (
                [False] * len(self._lists),
                [False] * len(self._lists),
            )
        return copy

    def fork(self) -> "CowSortedList[Element]":
        """Return a temporary copy in constant time. It is invalid once this list changes."""
        fork: CowSortedList[Element] = CowSortedList.__new__(CowSortedList)
        fork._lists, fork._maxes, fork._len = self._lists, self._maxes, self._len
        fork._index, fork._offset, fork._load = [], 0, self._load
        fork._is_unshared, fork._is_fork = None, True
        return fork

    def _detach_from_parent(self) -> None:
        """Turn a fork into an ordinary copy-on-write copy, before its first change."""
        self._lists, self._maxes = self._lists.copy(), self._maxes.copy()
        self._is_unshared = [False] * len(self._lists) or None
        self._is_fork = False

    def add(self, element: Element) -> None:
        """Insert an element in sort order.

        In `SortedList`, `_maxes` has the last element of each chunk, `_load` is the usual chunk
        length, and `_index` is a positional index. `_expand` splits a long chunk and updates that
        index.
        """
        if self._is_fork:
            self._detach_from_parent()
        maxes = self._maxes
        if not maxes:
            super().add(element)
            return
        # `SortedList.add` is inlined here, to save calls.
        chunk_index = bisect_right(maxes, element)
        if chunk_index == len(maxes):
            chunk_index -= 1
            maxes[chunk_index] = element
        if self._is_unshared is not None:
            self._unshare_chunk(chunk_index)
        chunk = self._lists[chunk_index]
        insort(chunk, element)
        self._len += 1
        if self._index or len(chunk) > 2 * self._load:
            self._expand(chunk_index)

    def clear(self) -> None:
        """Remove all elements."""
        if self._is_fork:
            self._detach_from_parent()
        self._is_unshared = None
        super().clear()

    _clear = clear

    def update(self, elements: Iterable[Element]) -> None:
        """Insert all these elements in sort order.

        For many new elements, `SortedList` rebuilds all chunks. A list with shared chunks is then
        cleared and refilled, so that none of them is changed. New chunks are hidden from the
        garbage collector, to keep its pauses short.
        """
        if self._is_fork:
            self._detach_from_parent()
        new_elements = list(elements)
        if self._is_unshared is not None and len(new_elements) * _REBUILD_FACTOR >= self._len:
            new_elements += self
            self.clear()
        count = len(self._lists)
        super().update(new_elements)
        if len(self._lists) != count:
            for chunk in self._lists:
                untrack_gc(chunk)

    _update = update

    def extend_sorted(self, elements: list[Element]) -> None:
        """Append elements that are already sorted and come after all existing elements."""
        if self._is_fork:
            self._detach_from_parent()
        for start in range(0, len(elements), self._load):
            chunk = untrack_gc(elements[start : start + self._load])
            self._lists.append(chunk)
            self._maxes.append(chunk[-1])
            if self._is_unshared is not None:
                self._is_unshared.append(True)
        self._len += len(elements)
        self._index.clear()  # the positional index is rebuilt on demand

    def shrink(self, count: int) -> None:
        """Free about `count` elements of a discarded list. Only `shrink` may be used afterwards."""
        while count > 0 and self._lists:
            count -= len(self._lists.pop())

    def _unshare_chunk(self, chunk_index: int) -> None:
        """Copy the chunk at this index if it is shared, so that it can be changed."""
        if self._is_unshared is not None and not self._is_unshared[chunk_index]:
            self._lists[chunk_index] = untrack_gc(self._lists[chunk_index].copy())
            self._is_unshared[chunk_index] = True

    def _expand(self, chunk_index: int) -> None:
        """Let `SortedList` split a chunk that has grown too long, and mark the new one unshared."""
        count = len(self._lists)
        super()._expand(chunk_index)  # type: ignore[misc]  # the stubs omit private methods
        if len(self._lists) > count:
            untrack_gc(self._lists[chunk_index + 1])
            if self._is_unshared is not None:
                self._is_unshared.insert(chunk_index + 1, True)

    def _delete(self, chunk_index: int, offset: int) -> None:
        """Delete an element from a chunk, after unsharing the chunks that this will change.

        `SortedList` merges a chunk that becomes too short with a neighbour, so the flags are
        adjusted in advance for that merge.

        `_is_unshared` has a flag for each chunk, or is None if no chunk is shared. A chunk is too
        short at half of `_load`, the usual chunk length.
        """
        if self._is_fork:
            self._detach_from_parent()
        if self._is_unshared is not None:
            self._unshare_chunk(chunk_index)
            count = len(self._lists)
            if len(self._lists[chunk_index]) - 1 <= self._load >> 1 and count > 1:
                merged_index = max(chunk_index, 1)
                self._unshare_chunk(merged_index - 1)
                del self._is_unshared[merged_index]
            elif len(self._lists[chunk_index]) == 1:
                self._is_unshared = None
        super()._delete(chunk_index, offset)  # type: ignore[misc]  # as above
