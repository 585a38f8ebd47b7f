"""A list in runs: what a list keeps its elements in, however many.

Responsible for the cost of a long one: it is copied without copying its elements, and whichever of the
two changes a run first takes a copy of that. An element at an end is reached at once, any other by
going from the nearer end, run by run.

Invariant: no run is empty, or longer than `RUN_LENGTH`.
"""

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Final

from leto.steps import unseen

RUN_LENGTH: Final = 512  # elements, at the most
_SHORT: Final = 4  # a run of so small a part of that is joined to a neighbour that has room


class Runs:
    """Byte strings by their index, the first one's 0."""

    __slots__ = ("_count", "_is_own", "_runs")

    def __init__(self) -> None:
        self._runs: list[list[bytes]] = []
        self._is_own: list[bool] | None = None  # by run: whether no copy has it, too; None: all
        self._count = 0

    def __len__(self) -> int:
        """How many elements there are."""
        return self._count

    def __iter__(self) -> Iterator[bytes]:
        """List the elements."""
        return chain.from_iterable(self._runs)

    def __reversed__(self) -> Iterator[bytes]:
        """List the elements, the last one first."""
        return chain.from_iterable(map(reversed, reversed(self._runs)))

    def get(self, index: int) -> bytes:
        """Return the element of an index."""
        number, place = self._place(index)
        return self._runs[number][place]

    def part(self, start: int, stop: int) -> Iterator[bytes]:
        """List the elements from one index up to another."""
        if start >= stop:
            return iter(())
        number, place = self._place(start)
        run = self._runs[number]
        if place + stop - start <= len(run):
            return iter(run[place : place + stop - start])
        rest = chain.from_iterable(islice(self._runs, number + 1, None))
        return islice(chain(run[place:], rest), stop - start)

    def insert(self, index: int, element: bytes) -> None:
        """Put an element before the one of that index; last, if the index is the length."""
        runs = self._runs
        if index == self._count:
            if not runs or len(runs[-1]) == RUN_LENGTH:
                self._add_run(len(runs), [])
            self._own(len(runs) - 1).append(element)
        elif index == 0:
            if len(runs[0]) == RUN_LENGTH:
                self._add_run(0, [])
            self._own(0).insert(0, element)
        else:
            number, place = self._place(index)
            run = self._own(number)
            run.insert(place, element)
            if len(run) > RUN_LENGTH:
                half = len(run) // 2
                self._add_run(number + 1, run[half:])
                del run[half:]
        self._count += 1

    def pop(self, index: int) -> bytes:
        """Take out the element of an index, and return it."""
        number, place = self._place(index)
        run = self._own(number)
        element = run.pop(place)
        self._count -= 1
        if len(run) * _SHORT <= RUN_LENGTH:
            self._join(number)
        return element

    def replace(self, index: int, element: bytes) -> bytes:
        """Put an element in the place of the one that an index has, and return that."""
        number, place = self._place(index)
        run = self._own(number)
        old, run[place] = run[place], element
        return old

    def extend(self, elements: Sequence[bytes]) -> None:
        """Take in elements behind the last one."""
        runs, taken = self._runs, 0
        if runs and len(runs[-1]) < RUN_LENGTH:
            run = self._own(len(runs) - 1)
            taken = RUN_LENGTH - len(run)
            run += elements[:taken]
        for at in range(taken, len(elements), RUN_LENGTH):
            self._add_run(len(runs), list(elements[at : at + RUN_LENGTH]))
        self._count += len(elements)

    def copy(self) -> "Runs":
        """Return an independent copy."""
        copy = Runs()
        copy._runs, copy._count = self._runs.copy(), self._count
        if self._runs:
            copy._is_own = [False] * len(self._runs)
            self._is_own = copy._is_own.copy()
        return copy

    def shrink(self, count: int) -> None:
        """Let go of about so many of the last elements."""
        while count > 0 and self._runs:
            size = len(self._runs.pop())
            if self._is_own is not None:
                self._is_own.pop()
            self._count -= size
            count -= size

    def _place(self, index: int) -> tuple[int, int]:
        """The number of the run that has an element, and its place there."""
        runs = self._runs
        if index < 0:
            index += self._count
        if index * 2 < self._count:
            number = 0
            while index >= len(runs[number]):
                index -= len(runs[number])
                number += 1
            return number, index
        number, behind = len(runs) - 1, self._count - index  # elements from this one on
        while behind > len(runs[number]):
            behind -= len(runs[number])
            number -= 1
        return number, len(runs[number]) - behind

    def _own(self, number: int) -> list[bytes]:
        """Return a run to be changed."""
        run = self._runs[number]
        if self._is_own is not None and not self._is_own[number]:
            run = self._runs[number] = unseen(run.copy())
            self._is_own[number] = True
        return run

    def _add_run(self, number: int, run: list[bytes]) -> None:
        self._runs.insert(number, unseen(run))
        if self._is_own is not None:
            self._is_own.insert(number, True)

    def _remove_run(self, number: int) -> None:
        del self._runs[number]
        if self._is_own is not None:
            del self._is_own[number]

    def _join(self, number: int) -> None:
        """Let a short run be one with a neighbour, if that has room for more than it; or go."""
        runs = self._runs
        if not runs[number]:
            self._remove_run(number)
            return
        for first in (number - 1, number):
            if 0 <= first < len(runs) - 1:
                both = len(runs[first]) + len(runs[first + 1])
                if both * 2 <= RUN_LENGTH:
                    run = self._own(first)
                    run += runs[first + 1]
                    self._remove_run(first + 1)
                    return
