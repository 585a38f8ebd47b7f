"""A sorted list that is copied without copying its elements.

Responsible for the cost of a copy: 0.1 ms with a million elements, the first change among it. A sorted set keeps its order in
one, a keyspace the times when keys expire.

`SortedList` keeps its elements in runs of about a thousand. A copy shares them, and whichever of the two
changes a run first takes a copy of that. All changes of `SortedList` go through the few methods here.
"""

from bisect import bisect_right, insort
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, TypeVar

from sortedcontainers import SortedList

from leto.steps import untrack_gc

if TYPE_CHECKING:
    from _typeshed import SupportsRichComparison

Element = TypeVar("Element", bound="SupportsRichComparison")

_REBUILD_FACTOR: Final = 4  # so many times the new ones are more than a list has: it is built anew


class CowSortedList(SortedList[Element]):
    """Elements in order; either of two copies may change without the other."""

    _lists: list[list[Element]]
    _maxes: list[Element]
    _index: list[int]
    _len: int
    _offset: int
    _load: int

    def __init__(self, elements: Iterable[Element] = ()) -> None:
        self._is_unshared: list[bool] | None = None  # by run; None: all of them are
        self._is_fork = False  # of a list that has not changed since, and neither has this one
        super().__init__()
        if elements != ():
            self.update(elements)

    def copy(self) -> "CowSortedList[Element]":
        """Return an independent copy."""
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
        """Return a list with the same elements. Do not use it after this list has changed."""
        fork: CowSortedList[Element] = CowSortedList.__new__(CowSortedList)
        fork._lists, fork._maxes, fork._len = self._lists, self._maxes, self._len
        fork._index, fork._offset, fork._load = [], 0, self._load
        fork._is_unshared, fork._is_fork = None, True
        return fork

    def _detach_from_parent(self) -> None:
        """Be a list of its own, since a fork is about to change."""
        self._lists, self._maxes = self._lists.copy(), self._maxes.copy()
        self._is_unshared = [False] * len(self._lists) or None
        self._is_fork = False

    def add(self, element: Element) -> None:
        """Take in an element."""
        if self._is_fork:
            self._detach_from_parent()
        maxes = self._maxes
        if not maxes:
            super().add(element)
            return
        # As `SortedList.add`, with fewer calls.
        number = bisect_right(maxes, element)
        if number == len(maxes):
            number -= 1
            maxes[number] = element
        if self._is_unshared is not None:
            self._unshare_chunk(number)
        run = self._lists[number]
        insort(run, element)
        self._len += 1
        if self._index or len(run) > 2 * self._load:
            self._expand(number)

    def clear(self) -> None:
        """Forget all elements."""
        if self._is_fork:
            self._detach_from_parent()
        self._is_unshared = None
        super().clear()

    _clear = clear

    def update(self, elements: Iterable[Element]) -> None:
        """Take in elements."""
        if self._is_fork:
            self._detach_from_parent()
        new = list(elements)
        if self._is_unshared is not None and len(new) * _REBUILD_FACTOR >= self._len:
            new += self
            self.clear()
        count = len(self._lists)
        super().update(new)
        if len(self._lists) != count:
            for run in self._lists:
                untrack_gc(run)

    _update = update

    def extend_sorted(self, elements: list[Element]) -> None:
        """Take in elements that are in order, and come after all that are here."""
        if self._is_fork:
            self._detach_from_parent()
        for at in range(0, len(elements), self._load):
            run = untrack_gc(elements[at : at + self._load])
            self._lists.append(run)
            self._maxes.append(run[-1])
            if self._is_unshared is not None:
                self._is_unshared.append(True)
        self._len += len(elements)
        self._index.clear()  # it is made anew when it is needed

    def shrink(self, count: int) -> None:
        """Let go of about so many elements; after that, only this still works."""
        while count > 0 and self._lists:
            count -= len(self._lists.pop())

    def _unshare_chunk(self, number: int) -> None:
        """Let a run be changed."""
        if self._is_unshared is not None and not self._is_unshared[number]:
            self._lists[number] = untrack_gc(self._lists[number].copy())
            self._is_unshared[number] = True

    def _expand(self, number: int) -> None:
        """A run is longer now: it may be split."""
        count = len(self._lists)
        super()._expand(number)  # type: ignore[misc]  # the stubs have no private methods
        if len(self._lists) > count:
            untrack_gc(self._lists[number + 1])
            if self._is_unshared is not None:
                self._is_unshared.insert(number + 1, True)

    def _delete(self, number: int, place: int) -> None:
        """Take out an element; a run that has become short is joined to the one before."""
        if self._is_fork:
            self._detach_from_parent()
        if self._is_unshared is not None:
            self._unshare_chunk(number)
            count = len(self._lists)
            if len(self._lists[number]) - 1 <= self._load >> 1 and count > 1:
                joined = max(number, 1)
                self._unshare_chunk(joined - 1)
                del self._is_unshared[joined]
            elif len(self._lists[number]) == 1:
                self._is_unshared = None
        super()._delete(number, place)  # type: ignore[misc]  # as above
