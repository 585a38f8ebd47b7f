"""The members and scores of a sorted set of any size, indexed by member and in score order.

An *entry* is a (score, member) pair, and its *rank* is its position in ascending order.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Any, Final, TypeAlias

from leto.kv.storage.buckets import BucketedDict
from leto.kv.storage.cow_sorted_list import CowSortedList
from leto.kv.storage.prng import Prng
from leto.steps import Steps, untrack_gc

Entry: TypeAlias = tuple[float, bytes]
"""A `(score, member)` pair. Tuple comparison gives Redis's order: by score, then by member."""

# Both indexes must refer to the same tuple. Compiled code would take an `Entry` apart, and build a
# new tuple and a new float for each index.
_SharedEntry: TypeAlias = tuple[Any, ...]

_second_item: Final = itemgetter(1)


class IndexedScores:
    """A copy-on-write mapping from members to scores, with access by rank."""

    __slots__ = ("_by_member", "_by_rank")

    def __init__(self) -> None:
        self._by_member: BucketedDict[_SharedEntry] = BucketedDict()
        self._by_rank: CowSortedList[_SharedEntry] = CowSortedList()

    def __len__(self) -> int:
        """Return the number of members."""
        return len(self._by_member)

    def score(self, member: bytes) -> float | None:
        """Return a member's score, or None if it is missing."""
        entry = self._by_member.get(member)
        return None if entry is None else entry[0]

    def rank(self, member: bytes) -> int | None:
        """Return a member's rank, or None if it is missing."""
        entry = self._by_member.get(member)
        return None if entry is None else self._by_rank.bisect_left(entry)

    def count_below(self, score: float) -> int:
        """Count the members that have a lower score."""
        return self._by_rank.bisect_left((score, b""))

    def bisect_member(self, member: bytes) -> int:
        """Return the rank at which a member belongs, assuming that all scores are equal."""
        return bisect_left(range(len(self._by_rank)), member, key=self._member_at)

    def _member_at(self, rank: int) -> bytes:
        member: bytes = self._by_rank[rank][1]
        return member

    def entries(self) -> Iterator[Entry]:
        """Iterate over the entries in the order of snapshots and scans; see `BucketedDict`."""
        return map(_second_item, self._by_member.items())

    def ranked_entries(self, start: int, stop: int, *, reverse: bool = False) -> Iterator[Entry]:
        """Iterate over the entries with ranks in `[start, stop)`, highest first if `reverse`."""
        return self._by_rank.islice(start, stop, reverse=reverse)

    def sample(self, count: int, prng: Prng) -> Steps[list[bytes]]:
        """Choose random members in steps, as `BucketedDict.sample` does."""
        return self._by_member.sample(count, prng)

    def scan(self, cursor: int, count: int) -> tuple[int, list[Entry]]:
        """Return the next cursor and about `count` entries, as `BucketedDict.scan` does."""
        cursor, items = self._by_member.scan(cursor, count)
        return cursor, list(map(_second_item, items))

    def set(self, member: bytes, score: float) -> bool:
        """Add a member or change its score; return whether the member is new."""
        old = self._by_member.get(member)
        if old is not None:
            self._by_rank.remove(old)
            member = old[1]  # keep the stored object, not a second copy of its bytes
        entry: _SharedEntry = (score, member)
        self._by_member.set(member, untrack_gc(entry))
        self._by_rank.add(entry)
        return old is None

    def extend(self, entries: list[Entry]) -> None:
        """Add entries whose members are all new. This is faster than calling `set` for each."""
        self._index_by_member(entries)
        self._by_rank.update(entries)

    def extend_unranked(self, entries: list[Entry]) -> None:
        """Like `extend`, but faster for a large set. Ranks are wrong until `assign_ranks` ends."""
        self._index_by_member(entries)
        self._by_rank.extend(entries)

    def assign_ranks(self) -> Steps[None]:
        """Sort the entries in steps, after the last call of `extend_unranked`."""
        return self._by_rank.sort()

    def _index_by_member(self, entries: Iterable[_SharedEntry]) -> None:
        for entry in entries:
            self._by_member.set(entry[1], untrack_gc(entry))

    def remove(self, member: bytes) -> bool:
        """Remove a member, and return whether it existed."""
        entry = self._by_member.pop(member)
        if entry is not None:
            self._by_rank.remove(entry)
        return entry is not None

    def pop_ranks(self, start: int, stop: int) -> list[Entry]:
        """Remove and return the entries with ranks in `[start, stop)`."""
        entries = list(self._by_rank.islice(start, stop))
        self._by_rank.remove_range(start, stop)
        for entry in entries:
            self._by_member.pop(entry[1])
        return entries

    def copy(self) -> IndexedScores:
        """Return a copy-on-write copy."""
        copy = IndexedScores()
        copy._by_member, copy._by_rank = self._by_member.copy(), self._by_rank.copy()
        return copy

    def shrink(self, count: int) -> None:
        """Free about `count` members. Afterwards, only `len` and `shrink` may be used."""
        self._by_member.shrink(count)
        self._by_rank.shrink(count)
