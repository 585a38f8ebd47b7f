"""The in-memory view of the replicated log.

The log holds the entries after `before_log`. To save memory, old entries can be *released*: their
payloads then exist only on disk. `leto.raft.replication` decides what is appended or truncated, and
`leto.raft.write_queue` tracks what is durable.

    before_log            released_index              last
       3@1     |   4@1         5@2      |   6@2  7@3   8@3
    compacted  |        released        |     in memory

Invariants:
    1. Indexes are contiguous, from `before_log.index + 1` to `last.index`.
    2. Terms never decrease.
    3. The term and the size of each released entry stay in memory.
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
    """The log entries after `before_log` up to `last`; old ones may be *released* to disk only."""

    before_log: EntryId
    last: EntryId = attrs.field(init=False)
    released_index: Index = attrs.field(init=False)  # entries up to here are not in memory
    _entries: list[Entry] = attrs.field(init=False, factory=list[Entry])
    # Prefix sums of the entry sizes: one element for `before_log`, then one for each entry,
    # including released ones. The size of a range is a subtraction, and a size limit is found by
    # binary search.
    _cumulative_bytes: array[int] = attrs.field(init=False, factory=lambda: array("Q", [0]))
    # `before_log`, and the first released entry of each later term.
    _term_starts: list[EntryId] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.last = self.before_log
        self.released_index = self.before_log.index
        self._term_starts = [self.before_log]

    @property
    def size_bytes(self) -> int:
        """The total size of all entries, including released ones."""
        return self._cumulative_bytes[-1] - self._cumulative_bytes[0]

    @property
    def memory_bytes(self) -> int:
        """The total size of the entries that are in memory."""
        return (
            self._cumulative_bytes[-1]
            - self._cumulative_bytes[self.released_index - self.before_log.index]
        )

    @property
    def first_index(self) -> Index:
        """The index of the first entry, or of the next one to be appended if the log is empty."""
        return self.before_log.index + 1

    def term_at(self, index: Index) -> Term | None:
        """Return the term at `index`, or None if `index` is outside `before_log` to `last`."""
        position = index - self.released_index - 1
        if 0 <= position < len(self._entries):
            return self._entries[position].id.term
        if self.before_log.index <= index <= self.released_index:
            return self._released_entry_id(index).term
        return None

    def id_at(self, index: Index) -> EntryId:
        """Return the id of the entry at `index`, which must be from `before_log` to `last`."""
        last = self.last
        if index == last.index:
            return last
        position = index - self.released_index - 1
        if 0 <= position < len(self._entries):
            return self._entries[position].id
        return self._released_entry_id(index)

    def contains(self, entry: EntryId) -> bool:
        """Return whether an entry with this index and term is in the log, or is `before_log`."""
        last = self.last
        if entry.index == last.index:
            return entry.term == last.term
        return self.term_at(entry.index) == entry.term

    def entries_from(self, index: Index, *, until: Index, bytes_max: int) -> tuple[Entry, ...]:
        """Return the entries from `index` to `until` inclusive, limited to `bytes_max` in total.

        The first entry is returned even if it exceeds the limit. The entries must be in memory.
        """
        released = self.released_index
        assert index > released, f"{index} is not in memory, which starts after {released}"
        stop = self._last_index_within(
            index, until=min(until, self.last.index), bytes_max=bytes_max
        )
        return tuple(self._entries[index - released - 1 : stop - released])

    def released_batch_end(self, index: Index, *, bytes_max: int) -> Index:
        """Return the last index of a batch, from `index` on, of entries that are only on disk.

        The entries of a batch have the same term, and total at most `bytes_max` unless there is
        only one.
        """
        assert self.before_log.index < index <= self.released_index, f"{index} is not released"
        until = self._last_index_before_term(bisect_right(self._term_starts, index, key=_index))
        return self._last_index_within(index, until=until, bytes_max=bytes_max)

    def size_of(self, index: Index, *, until: Index) -> int:
        """Return the total size of the entries from `index` to `until` inclusive."""
        start = index - self.before_log.index - 1
        return self._cumulative_bytes[until - self.before_log.index] - self._cumulative_bytes[start]

    def append(self, entries: Iterable[Entry]) -> None:
        """Append entries, which must directly follow `last`. O(entries)."""
        for entry in entries:
            assert entry.id.index == self.last.index + 1, (
                f"entry {entry.id} must directly follow {self.last}"
            )
            assert entry.id.term >= self.last.term, (
                f"terms must not decrease: {entry.id} after {self.last}"
            )
            self._cumulative_bytes.append(self._cumulative_bytes[-1] + entry.size_bytes)
            self._entries.append(entry)
            self.last = entry.id

    def truncate_from(self, index: Index) -> None:
        """Remove the entries at `index` and later. O(removed entries)."""
        assert index > self.released_index, f"cannot truncate at {index}: it is not in memory"
        del self._entries[index - self.released_index - 1 :]
        del self._cumulative_bytes[index - self.before_log.index :]
        self.last = (
            self._entries[-1].id if self._entries else self._released_entry_id(self.released_index)
        )

    def release(self, index: Index, *, bytes_max: int) -> None:
        """Drop the entries up to `index` from memory, except for the newest `bytes_max` bytes.

        The entries must be durable. Dropping takes time linear in the length of the log, so it
        happens only when the limit is exceeded by an eighth. `_cumulative_bytes` has the prefix
        sums of the entry sizes, and `_term_starts` keeps the first id of each term of the dropped
        entries.
        """
        if index <= self.released_index:
            return  # a snapshot replaced the log while the entries were being applied
        prefix_sums, released_count = (
            self._cumulative_bytes,
            self.released_index - self.before_log.index,
        )
        length = index - self.before_log.index
        if prefix_sums[length] - prefix_sums[released_count] <= bytes_max + bytes_max // 8:
            return
        release_count = (
            bisect_left(prefix_sums, prefix_sums[length] - bytes_max, lo=released_count, hi=length)
            - released_count
        )
        for entry in self._entries[:release_count]:
            if entry.id.term != self._term_starts[-1].term:
                self._term_starts.append(entry.id)
        del self._entries[:release_count]
        self.released_index += release_count

    def compact_to(self, entry: EntryId) -> None:
        """Remove the entries up to and including `entry`. Linear in the length of the log."""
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
        """Remove all entries, and restart the log after a snapshot's last entry, `entry` (§5.1)."""
        self._entries.clear()
        self._cumulative_bytes, self._term_starts = array("Q", [0]), [entry]
        self.before_log = self.last = entry
        self.released_index = entry.index

    def last_not_after(self, entry: EntryId) -> EntryId:
        """Return the last entry whose index and term are both at most those of `entry`.

        Return `before_log`, the last compacted entry, if there is none. Terms never decrease, so
        this is a binary search: first in the entries in memory, and then in `_term_starts`, the
        first id of each term among the entries that are only on disk.
        """
        count = min(max(entry.index - self.released_index, 0), len(self._entries))
        position = bisect_right(self._entries, entry.term, hi=count, key=_term_of)
        if position:
            return self._entries[position - 1].id
        next_term_position = bisect_right(self._term_starts, entry.term, key=_term)
        if not next_term_position or entry.index <= self.before_log.index:
            return self.before_log
        return self._released_entry_id(
            min(entry.index, self._last_index_before_term(next_term_position))
        )

    def trailing_start(self, entry: EntryId, *, entries_max: int, bytes_max: int) -> EntryId:
        """Return the last entry to discard after a snapshot at `entry`.

        Up to `entries_max` entries and `bytes_max` bytes that the snapshot covers are kept for slow
        followers.
        """
        length = entry.index - self.before_log.index
        # Find the fewest entries to drop so that the rest fit into `bytes_max`.
        drop_count = bisect_left(
            self._cumulative_bytes, self._cumulative_bytes[length] - bytes_max, hi=length
        )
        return self.id_at(self.before_log.index + max(drop_count, length - entries_max))

    def _released_entry_id(self, index: Index) -> EntryId:
        """Return the id at `index`, which must be that of `before_log` or of an entry only on disk.

        `before_log` is the last compacted entry. The term is looked up in `_term_starts`, which has
        the first id of each term of the entries that are only on disk.
        """
        assert self.before_log.index <= index <= self.released_index, (
            f"no entry at {index}: {self.before_log}..{self.last}"
        )
        term_start = self._term_starts[bisect_right(self._term_starts, index, key=_index) - 1]
        return term_start if term_start.index == index else EntryId(term_start.term, index)

    def _last_index_before_term(self, next_term_position: int) -> Index:
        """Return the last released index before the term at `_term_starts[next_term_position]`.

        If that position is past the end of the list, return the last released index.
        """
        return (
            self._term_starts[next_term_position].index - 1
            if next_term_position < len(self._term_starts)
            else self.released_index
        )

    def _last_index_within(self, index: Index, *, until: Index, bytes_max: int) -> Index:
        """Return the last index, at most `until`, of a batch from `index` that fits in `bytes_max`.

        The first entry is always included, even if it exceeds the limit. This is a binary search in
        `_cumulative_bytes`, the prefix sums of the entry sizes.
        """
        prefix_sums, compacted_index = self._cumulative_bytes, self.before_log.index
        start, stop = index - compacted_index - 1, until - compacted_index
        prefix_sum_max = prefix_sums[start] + bytes_max
        if start < stop and prefix_sums[stop] > prefix_sum_max:
            fitting_count = bisect_right(prefix_sums, prefix_sum_max, lo=start, hi=stop) - 1
            return compacted_index + max(fitting_count, start + 1)
        return until
