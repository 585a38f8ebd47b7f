"""A copy-on-write list that is stored in chunks, which holds the elements of Redis lists.

A copy shares all chunks with the original, and each side copies a chunk before it first changes it.
Access at either end takes constant time. Other elements are found by walking over the chunks from
the nearer end.

Invariant: no chunk is empty or longer than `CHUNK_LENGTH`.
"""

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Final

from leto.steps import untrack_gc

CHUNK_LENGTH: Final = 512  # the maximum number of elements in a chunk
_MERGE_DIVISOR: Final = 4  # a chunk that is at most a quarter full may be merged with a neighbour


class ChunkedList:
    """A copy-on-write list of byte strings, stored in chunks of bounded length."""

    __slots__ = ("_chunks", "_count", "_is_unshared")

    def __init__(self) -> None:
        self._chunks: list[list[bytes]] = []
        # A flag for each chunk: true if no copy shares it. None means that no chunk is shared.
        self._is_unshared: list[bool] | None = None
        self._count = 0

    def __len__(self) -> int:
        """Return the number of elements."""
        return self._count

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over the elements from first to last."""
        return chain.from_iterable(self._chunks)

    def __reversed__(self) -> Iterator[bytes]:
        """Iterate over the elements from last to first."""
        return chain.from_iterable(map(reversed, reversed(self._chunks)))

    def get(self, index: int) -> bytes:
        """Return the element at this index."""
        chunk_index, offset = self._locate(index)
        return self._chunks[chunk_index][offset]

    def iter_range(self, start: int, stop: int) -> Iterator[bytes]:
        """Iterate over the elements from index `start` up to, but not including, `stop`."""
        if start >= stop:
            return iter(())
        chunk_index, offset = self._locate(start)
        chunk = self._chunks[chunk_index]
        if offset + stop - start <= len(chunk):
            return iter(chunk[offset : offset + stop - start])
        rest = chain.from_iterable(islice(self._chunks, chunk_index + 1, None))
        return islice(chain(chunk[offset:], rest), stop - start)

    def insert(self, index: int, element: bytes) -> None:
        """Insert an element before this index, or append it if the index equals the length."""
        chunks = self._chunks
        if index == self._count:
            if not chunks or len(chunks[-1]) == CHUNK_LENGTH:
                self._insert_chunk(len(chunks), [])
            self._writable_chunk(len(chunks) - 1).append(element)
        elif index == 0:
            if len(chunks[0]) == CHUNK_LENGTH:
                self._insert_chunk(0, [])
            self._writable_chunk(0).insert(0, element)
        else:
            chunk_index, offset = self._locate(index)
            chunk = self._writable_chunk(chunk_index)
            chunk.insert(offset, element)
            if len(chunk) > CHUNK_LENGTH:
                half = len(chunk) // 2
                self._insert_chunk(chunk_index + 1, chunk[half:])
                del chunk[half:]
        self._count += 1

    def pop(self, index: int) -> bytes:
        """Remove and return the element at this index."""
        chunk_index, offset = self._locate(index)
        chunk = self._writable_chunk(chunk_index)
        element = chunk.pop(offset)
        self._count -= 1
        if len(chunk) * _MERGE_DIVISOR <= CHUNK_LENGTH:
            self._merge_short_chunk(chunk_index)
        return element

    def pop_many(self, indexes: Sequence[int]) -> list[bytes]:
        """Remove and return the elements at these indexes, which must be in descending order."""
        last_chunk_index, offset = self._locate(indexes[0])
        chunk_index, chunk_start = last_chunk_index, indexes[0] - offset
        popped: list[bytes] = []
        for index in indexes:
            while index < chunk_start:
                chunk_index -= 1
                chunk_start -= len(self._chunks[chunk_index])
            popped.append(self._writable_chunk(chunk_index).pop(index - chunk_start))
        self._count -= len(popped)
        for visited_index in range(last_chunk_index, chunk_index - 1, -1):
            if len(self._chunks[visited_index]) * _MERGE_DIVISOR <= CHUNK_LENGTH:
                self._merge_short_chunk(visited_index)
        return popped

    def trim(self, count: int, *, left: bool) -> list[bytes]:
        """Remove `count` elements from the left or right end, and return them in any order."""
        removed: list[bytes] = []
        while missing_count := count - len(removed):
            chunk_index = 0 if left else len(self._chunks) - 1
            length = len(self._chunks[chunk_index])
            if length <= missing_count:
                removed += self._chunks[chunk_index]
                self._remove_chunk(chunk_index)
            else:
                start = 0 if left else length - missing_count
                chunk = self._writable_chunk(chunk_index)
                removed += chunk[start : start + missing_count]
                del chunk[start : start + missing_count]
        self._count -= count
        return removed

    def replace(self, index: int, element: bytes) -> bytes:
        """Replace the element at this index, and return the old element."""
        chunk_index, offset = self._locate(index)
        chunk = self._writable_chunk(chunk_index)
        old, chunk[offset] = chunk[offset], element
        return old

    def extend(self, elements: Sequence[bytes]) -> None:
        """Append the elements to the end of the list."""
        chunks, topped_up_count = self._chunks, 0
        if chunks and len(chunks[-1]) < CHUNK_LENGTH:
            chunk = self._writable_chunk(len(chunks) - 1)
            topped_up_count = CHUNK_LENGTH - len(chunk)
            chunk += elements[:topped_up_count]
        for start in range(topped_up_count, len(elements), CHUNK_LENGTH):
            self._insert_chunk(len(chunks), list(elements[start : start + CHUNK_LENGTH]))
        self._count += len(elements)

    def copy(self) -> ChunkedList:
        """Return a copy-on-write copy."""
        copy = ChunkedList()
        copy._chunks, copy._count = self._chunks.copy(), self._count
        if self._chunks:
            copy._is_unshared = [False] * len(self._chunks)
            self._is_unshared = copy._is_unshared.copy()
        return copy

    def shrink(self, count: int) -> None:
        """Free about `count` elements from the end, in whole chunks, when the list is discarded."""
        while count > 0 and self._chunks:
            size = len(self._chunks.pop())
            if self._is_unshared is not None:
                self._is_unshared.pop()
            self._count -= size
            count -= size

    def _locate(self, index: int) -> tuple[int, int]:
        """Return the index of the chunk that holds an element, and the offset within that chunk."""
        chunks = self._chunks
        if index < 0:
            index += self._count
        if index * 2 < self._count:
            chunk_index = 0
            while index >= len(chunks[chunk_index]):
                index -= len(chunks[chunk_index])
                chunk_index += 1
            return chunk_index, index
        # The distance counts the element itself and all elements after it.
        chunk_index, distance_from_end = (len(chunks) - 1, self._count - index)
        while distance_from_end > len(chunks[chunk_index]):
            distance_from_end -= len(chunks[chunk_index])
            chunk_index -= 1
        return chunk_index, len(chunks[chunk_index]) - distance_from_end

    def _writable_chunk(self, chunk_index: int) -> list[bytes]:
        """Return the chunk at this index, after copying it if it is shared."""
        chunk = self._chunks[chunk_index]
        if self._is_unshared is not None and not self._is_unshared[chunk_index]:
            chunk = self._chunks[chunk_index] = untrack_gc(chunk.copy())
            self._is_unshared[chunk_index] = True
        return chunk

    def _insert_chunk(self, chunk_index: int, chunk: list[bytes]) -> None:
        """Insert a new chunk, and mark it as not shared with any copy of the list.

        The chunk holds only bytes, so the garbage collector need not track it.
        """
        self._chunks.insert(chunk_index, untrack_gc(chunk))
        if self._is_unshared is not None:
            self._is_unshared.insert(chunk_index, True)

    def _remove_chunk(self, chunk_index: int) -> None:
        del self._chunks[chunk_index]
        if self._is_unshared is not None:
            del self._is_unshared[chunk_index]

    def _merge_short_chunk(self, chunk_index: int) -> None:
        """Remove a chunk if it is empty, or else try to merge it with a neighbour.

        Chunks are merged only if the result is at most half full.
        """
        chunks = self._chunks
        if not chunks[chunk_index]:
            self._remove_chunk(chunk_index)
            return
        for left_index in (chunk_index - 1, chunk_index):
            if 0 <= left_index < len(chunks) - 1:
                merged_length = len(chunks[left_index]) + len(chunks[left_index + 1])
                if merged_length * 2 <= CHUNK_LENGTH:
                    chunk = self._writable_chunk(left_index)
                    chunk += chunks[left_index + 1]
                    self._remove_chunk(left_index + 1)
                    return
