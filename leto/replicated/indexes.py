"""Indexes of a machine's dicts, with which a command finds entries without a scan.

An index is a cache of one process, and is never stored. The dict reports each changed key to it,
whichever code makes the change. After a rollback or a change of the whole dict, the dict drops its
index, and the next lookup builds a new one. A dict has at most one index.

Invariants:
    1. A lookup has the same result as a scan of the dict, so nodes with and without an index agree.
"""

from collections.abc import Mapping
from itertools import count
from operator import itemgetter
from typing import Any

from sortedcontainers import SortedDict, SortedList, SortedSet

from leto.replicated.contents import SharedDict, isolated


def lowest_key(collection: dict[int, Any], start: int) -> int:
    """Return the lowest key from `start` on, in a dict of ascending sequence numbers.

    Raises:
        ValueError: There is no such key.
    """
    for number in (start, start + 1):  # a dict that is only used in order needs no index
        if number in collection:
            return number
    return _index_of(collection, _SequenceIndex).lowest_key(collection, start)


def expired_keys(collection: dict[str, Any], now_ms: int) -> list[str]:
    """Return the keys of the values whose `until_ms` is at most `now_ms`, in the dict's order."""
    return _index_of(collection, _ExpiryIndex).expired_keys(now_ms)


def next_expiry_ms(collection: dict[str, Any]) -> int | None:
    """Return the lowest `until_ms` of a dict's values, or None if it is empty."""
    return _index_of(collection, _ExpiryIndex).next_expiry_ms


def _index_of[IndexT: (_SequenceIndex, _ExpiryIndex)](
    collection: dict[Any, Any], index_class: type[IndexT]
) -> IndexT:
    """Return a dict's index. That of a dict which does not report its changes is not kept."""
    if not isinstance(collection, SharedDict) or isinstance(collection, SortedDict):
        return index_class(collection)
    shared: SharedDict[Any, Any] = isolated(collection)
    if not isinstance(index := shared.key_index, index_class):
        index = shared.key_index = index_class(shared)
        shared.drop_index_on_rollback()
    return index


class _SequenceIndex:
    """The keys from a floor up to a frontier, each of which passes a number only once.

    Both begin at the first lookup's start. So a long backlog beyond the frontier needs no memory
    here, and is not read when the index is built again.
    """

    def __init__(self, _collection: Mapping[int, object]) -> None:
        self._floor = self._frontier = 0
        self._passed = SortedSet()

    def on_set(self, key: int, _value: object, /) -> None:
        if self._floor <= key < self._frontier:
            self._passed.add(key)

    def on_deleted(self, key: int, /) -> None:
        self._passed.discard(key)

    def lowest_key(self, collection: Mapping[int, object], start: int) -> int:
        if self._floor == self._frontier:
            self._floor = self._frontier = start
        elif start < self._floor:
            below = range(start, self._floor)
            numbers = below if len(below) < len(collection) else collection
            self._passed.update(key for key in numbers if key in below and key in collection)
            self._floor = start
        while (key := next(self._passed.irange(start), None)) is None:
            # If the gap is wider than the dict is long, reading all keys is cheaper.
            nearby = range(self._frontier, self._frontier + len(collection))
            key = next(filter(collection.__contains__, nearby), None)
            if key is None:
                key = min(filter(self._frontier.__le__, collection))
            self._passed.add(key)
            self._frontier = key + 1
        return int(key)


class _ExpiryIndex:
    """A dict's entries, sorted by the `until_ms` of their values."""

    def __init__(self, collection: dict[str, Any]) -> None:
        self._positions = count()  # ascending in the dict's order
        # Reading through `dict` makes no working copies of the values.
        self._entries = {
            key: (dict.__getitem__(collection, key).until_ms, next(self._positions), key)
            for key in collection
        }
        self._sorted = SortedList(self._entries.values())

    def on_set(self, key: str, value: Any, /) -> None:  # noqa: ANN401 - anything with `until_ms`
        if (old := self._entries.get(key)) is not None:
            self._sorted.remove(old)
        position = next(self._positions) if old is None else old[1]
        self._entries[key] = entry = value.until_ms, position, key
        self._sorted.add(entry)

    def on_deleted(self, key: str, /) -> None:
        self._sorted.remove(self._entries.pop(key))

    @property
    def next_expiry_ms(self) -> int | None:
        return int(self._sorted[0][0]) if self._entries else None

    def expired_keys(self, now_ms: int) -> list[str]:
        if not self._entries or self._sorted[0][0] > now_ms:
            return []
        expired = self._sorted.irange(maximum=(now_ms + 1,))
        return [key for _, _, key in sorted(expired, key=itemgetter(1))]
