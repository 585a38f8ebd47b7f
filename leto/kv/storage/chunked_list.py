"""A list in runs: what a list keeps its elements in, however many.

Responsible for the cost of a long one: it is copied without copying its elements, and whichever of the
two changes a run first takes a copy of that. An element at an end is reached at once, any other by
going from the nearer end, run by run.

Invariant: no run is empty, or longer than `CHUNK_LENGTH`.
"""

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Final

from leto.steps import untrack_gc

CHUNK_LENGTH: Final = 512  # elements, at the most
_MERGE_DIVISOR: Final = 4  # a run of so small a part of that is joined to a neighbour that has room


class ChunkedList:
    """Byte strings by their index, the first one's 0."""

    __slots__ = ("_chunks", "_count", "_is_unshared")

    def __init__(self) -> None:
        self._chunks: list[list[bytes]] = []
        self._is_unshared: list[bool] | None = (
            None  # by run: whether no copy has it, too; None: all
        )
        self._count = 0

    def __len__(self) -> int:
        """How many elements there are."""
        return self._count

    def __iter__(self) -> Iterator[bytes]:
        """List the elements."""
        return chain.from_iterable(self._chunks)

    def __reversed__(self) -> Iterator[bytes]:
        """List the elements, the last one first."""
        return chain.from_iterable(map(reversed, reversed(self._chunks)))

    def get(self, index: int) -> bytes:
        """Return the element of an index."""
        number, place = self._locate(index)
        return self._chunks[number][place]

    def iter_range(self, start: int, stop: int) -> Iterator[bytes]:
        """List the elements from one index up to another."""
        if start >= stop:
            return iter(())
        number, place = self._locate(start)
        run = self._chunks[number]
        if place + stop - start <= len(run):
            return iter(run[place : place + stop - start])
        rest = chain.from_iterable(islice(self._chunks, number + 1, None))
        return islice(chain(run[place:], rest), stop - start)

    def insert(self, index: int, element: bytes) -> None:
        """Put an element before the one of that index; last, if the index is the length."""
        runs = self._chunks
        if index == self._count:
            if not runs or len(runs[-1]) == CHUNK_LENGTH:
                self._insert_chunk(len(runs), [])
            self._writable_chunk(len(runs) - 1).append(element)
        elif index == 0:
            if len(runs[0]) == CHUNK_LENGTH:
                self._insert_chunk(0, [])
            self._writable_chunk(0).insert(0, element)
        else:
            number, place = self._locate(index)
            run = self._writable_chunk(number)
            run.insert(place, element)
            if len(run) > CHUNK_LENGTH:
                half = len(run) // 2
                self._insert_chunk(number + 1, run[half:])
                del run[half:]
        self._count += 1

    def pop(self, index: int) -> bytes:
        """Take out the element of an index, and return it."""
        number, place = self._locate(index)
        run = self._writable_chunk(number)
        element = run.pop(place)
        self._count -= 1
        if len(run) * _MERGE_DIVISOR <= CHUNK_LENGTH:
            self._merge_short_chunk(number)
        return element

    def replace(self, index: int, element: bytes) -> bytes:
        """Put an element in the place of the one that an index has, and return that."""
        number, place = self._locate(index)
        run = self._writable_chunk(number)
        old, run[place] = run[place], element
        return old

    def extend(self, elements: Sequence[bytes]) -> None:
        """Take in elements behind the last one."""
        runs, taken = self._chunks, 0
        if runs and len(runs[-1]) < CHUNK_LENGTH:
            run = self._writable_chunk(len(runs) - 1)
            taken = CHUNK_LENGTH - len(run)
            run += elements[:taken]
        for at in range(taken, len(elements), CHUNK_LENGTH):
            self._insert_chunk(len(runs), list(elements[at : at + CHUNK_LENGTH]))
        self._count += len(elements)

    def copy(self) -> "ChunkedList":
        """Return an independent copy."""
        copy = ChunkedList()
        copy._chunks, copy._count = self._chunks.copy(), self._count
        if self._chunks:
            copy._is_unshared = [False] * len(self._chunks)
            self._is_unshared = copy._is_unshared.copy()
        return copy

    def shrink(self, count: int) -> None:
        """Let go of about so many of the last elements."""
        while count > 0 and self._chunks:
            size = len(self._chunks.pop())
            if self._is_unshared is not None:
                self._is_unshared.pop()
            self._count -= size
            count -= size

    def _locate(self, index: int) -> tuple[int, int]:
        """The number of the run that has an element, and its place there."""
        runs = self._chunks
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

    def _writable_chunk(self, number: int) -> list[bytes]:
        """Return a run to be changed."""
        run = self._chunks[number]
        if self._is_unshared is not None and not self._is_unshared[number]:
            run = self._chunks[number] = untrack_gc(run.copy())
            self._is_unshared[number] = True
        return run

    def _insert_chunk(self, number: int, run: list[bytes]) -> None:
        self._chunks.insert(number, untrack_gc(run))
        if self._is_unshared is not None:
            self._is_unshared.insert(number, True)

    def _remove_chunk(self, number: int) -> None:
        del self._chunks[number]
        if self._is_unshared is not None:
            del self._is_unshared[number]

    def _merge_short_chunk(self, number: int) -> None:
        """Let a short run be one with a neighbour, if that has room for more than it; or go."""
        runs = self._chunks
        if not runs[number]:
            self._remove_chunk(number)
            return
        for first in (number - 1, number):
            if 0 <= first < len(runs) - 1:
                both = len(runs[first]) + len(runs[first + 1])
                if both * 2 <= CHUNK_LENGTH:
                    run = self._writable_chunk(first)
                    run += runs[first + 1]
                    self._remove_chunk(first + 1)
                    return
