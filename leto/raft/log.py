"""The replicated log: what follows the entry `before_log`.

Responsible for finding, cutting and extending, and for releasing old entries: their commands leave
the memory, and only the disk has them. The log does not decide what may be appended or cut
(`leto.raft.replication`), nor know what is durable (`leto.raft.write_queue`).

    before_log            released_index              last
       3@1     |   4@1         5@2      |   6@2  7@3   8@3
    compacted  |        released        |     in memory

Invariants:
    1. Indexes are contiguous, from `before_log.index + 1` to `last.index`.
    2. Terms never decrease.
    3. The log knows the term and the size of each released entry.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from operator import attrgetter

import attrs

from leto.raft.entries import Entry
from leto.raft.types import EntryId, Index, Term

_term_of = attrgetter("id.term")
_term = attrgetter("term")
_index = attrgetter("index")


@attrs.define
class Log:
    """Entries after `before_log`. Written by replication, commitment, snapshots and membership."""

    before_log: EntryId
    last: EntryId = attrs.field(init=False)
    released_index: Index = attrs.field(init=False)  # entries up to here are not in memory
    _entries: list[Entry] = attrs.field(init=False, factory=list[Entry])
    # The running total of sizes before the first entry, and up to and with each entry, so
    # that a run of entries is weighed and cut by subtraction and bisection. An array: these
    # numbers stay when the entries are released.
    _cumulative_bytes: "array[int]" = attrs.field(init=False, factory=lambda: array("Q", [0]))
    # `before_log`, and the first released entry of each later term.
    _term_starts: list[EntryId] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.last = self.before_log
        self.released_index = self.before_log.index
        self._term_starts = [self.before_log]

    @property
    def size_bytes(self) -> int:
        """What all entries weigh, released ones too."""
        return self._cumulative_bytes[-1] - self._cumulative_bytes[0]

    @property
    def memory_bytes(self) -> int:
        """What the entries in memory weigh."""
        return (
            self._cumulative_bytes[-1]
            - self._cumulative_bytes[self.released_index - self.before_log.index]
        )

    @property
    def first_index(self) -> Index:
        """The index of the first entry, whether there is one or not."""
        return self.before_log.index + 1

    def term_at(self, index: Index) -> Term | None:
        """The term of the entry there; None if it is compacted or not there yet."""
        position = index - self.released_index - 1
        if 0 <= position < len(self._entries):
            return self._entries[position].id.term
        if self.before_log.index <= index <= self.released_index:
            return self._released_id(index).term
        return None

    def id_at(self, index: Index) -> EntryId:
        """The id of the entry there, which must be in the log or just before it."""
        last = self.last
        if index == last.index:
            return last
        position = index - self.released_index - 1
        if 0 <= position < len(self._entries):
            return self._entries[position].id
        return self._released_id(index)

    def contains(self, entry: EntryId) -> bool:
        """Whether this very entry is in the log, or just before it."""
        last = self.last
        if entry.index == last.index:
            return entry.term == last.term
        return self.term_at(entry.index) == entry.term

    def entries_from(self, index: Index, *, until: Index, bytes_max: int) -> tuple[Entry, ...]:
        """Entries `index` to `until` as far as `bytes_max` goes, but one at least."""
        released = self.released_index
        assert index > released, f"{index} is not in memory: the entries up to {released} are not"
        stop = self._last_index_within(
            index, until=min(until, self.last.index), bytes_max=bytes_max
        )
        return tuple(self._entries[index - released - 1 : stop - released])

    def released_batch_end(self, index: Index, *, bytes_max: int) -> Index:
        """The last released entry that can be read together with the one at `index`.

        All entries between are of one term, and weigh at most `bytes_max`.
        """
        assert self.before_log.index < index <= self.released_index, f"{index} is not released"
        until = self._last_of_term(bisect_right(self._term_starts, index, key=_index))
        return self._last_index_within(index, until=until, bytes_max=bytes_max)

    def size_of(self, index: Index, *, until: Index) -> int:
        """What the entries `index` to `until` weigh."""
        start = index - self.before_log.index - 1
        return self._cumulative_bytes[until - self.before_log.index] - self._cumulative_bytes[start]

    def append(self, entries: Iterable[Entry]) -> None:
        """Add entries behind `last`. O(entries)."""
        for entry in entries:
            assert entry.id.index == self.last.index + 1, f"gap: {entry.id} after {self.last}"
            assert entry.id.term >= self.last.term, f"term fell: {entry.id} after {self.last}"
            self._cumulative_bytes.append(self._cumulative_bytes[-1] + entry.size_bytes)
            self._entries.append(entry)
            self.last = entry.id

    def truncate_from(self, index: Index) -> None:
        """Drop the entries from `index` on. O(dropped)."""
        assert index > self.released_index, f"{index} is not in memory: {self.released_index}"
        del self._entries[index - self.released_index - 1 :]
        del self._cumulative_bytes[index - self.before_log.index :]
        self.last = (
            self._entries[-1].id if self._entries else self._released_id(self.released_index)
        )

    def release(self, index: Index, *, bytes_max: int) -> None:
        """Drop the entries up to `index` from memory, except the last `bytes_max` of them.

        The disk has these entries. This is O(log), so they may first grow by an eighth.
        """
        if index <= self.released_index:
            return  # a snapshot has replaced the log while they were applied
        totals, before = self._cumulative_bytes, self.released_index - self.before_log.index
        length = index - self.before_log.index
        if totals[length] - totals[before] <= bytes_max + bytes_max // 8:
            return
        count = bisect_left(totals, totals[length] - bytes_max, lo=before, hi=length) - before
        for entry in self._entries[:count]:
            if entry.id.term != self._term_starts[-1].term:
                self._term_starts.append(entry.id)
        del self._entries[:count]
        self.released_index += count

    def compact_to(self, entry: EntryId) -> None:
        """Forget the entries up to this one. O(log)."""
        assert self.contains(entry), f"{entry} is not in the log {self.before_log}..{self.last}"
        del self._cumulative_bytes[: entry.index - self.before_log.index]
        if entry.index > self.released_index:
            del self._entries[: entry.index - self.released_index]
            self.released_index = entry.index
        self._term_starts = [
            entry,
            *[first for first in self._term_starts if first.index > entry.index],
        ]
        self.before_log = entry

    def reset_to(self, entry: EntryId) -> None:
        """Forget everything: the log begins behind `entry` now (§5.1)."""
        self._entries.clear()
        self._cumulative_bytes, self._term_starts = array("Q", [0]), [entry]
        self.before_log = self.last = entry
        self.released_index = entry.index

    def last_not_after(self, entry: EntryId) -> EntryId:
        """The last entry that is not after `entry` in index nor in term, or `before_log`.

        O(log entries): terms never decrease, so it is found by bisection.
        """
        count = min(max(entry.index - self.released_index, 0), len(self._entries))
        position = bisect_right(self._entries, entry.term, hi=count, key=_term_of)
        if position:
            return self._entries[position - 1].id
        later = bisect_right(self._term_starts, entry.term, key=_term)
        if not later or entry.index <= self.before_log.index:
            return self.before_log
        return self._released_id(min(entry.index, self._last_of_term(later)))

    def trailing_start(self, entry: EntryId, *, entries_max: int, bytes_max: int) -> EntryId:
        """Where a log that ends at `entry` begins if it keeps at most that much."""
        length = entry.index - self.before_log.index
        # What is dropped must weigh this much in total for the rest to be light enough.
        dropped = bisect_left(
            self._cumulative_bytes, self._cumulative_bytes[length] - bytes_max, hi=length
        )
        return self.id_at(self.before_log.index + max(dropped, length - entries_max))

    def _released_id(self, index: Index) -> EntryId:
        """The id of a released entry, or `before_log`."""
        assert self.before_log.index <= index <= self.released_index, (
            f"no entry at {index}: {self.before_log}..{self.last}"
        )
        first = self._term_starts[bisect_right(self._term_starts, index, key=_index) - 1]
        return first if first.index == index else EntryId(first.term, index)

    def _last_of_term(self, later: int) -> Index:
        """The last released entry before the term at that place of `_term_starts`."""
        return (
            self._term_starts[later].index - 1
            if later < len(self._term_starts)
            else self.released_index
        )

    def _last_index_within(self, index: Index, *, until: Index, bytes_max: int) -> Index:
        """The last of the entries `index` to `until` that weigh at most `bytes_max` together.

        The first one always fits.
        """
        totals, before_log = self._cumulative_bytes, self.before_log.index
        start, stop = index - before_log - 1, until - before_log
        size_max = totals[start] + bytes_max
        if start < stop and totals[stop] > size_max:
            fitting = bisect_right(totals, size_max, lo=start, hi=stop) - 1
            return before_log + max(fitting, start + 1)
        return until
