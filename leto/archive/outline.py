"""The outline of a log: the few facts by which to compare it with others, and to find a moment.

Within one history, terms and stamps never decrease, whatever the clocks do. So a sample of the
entries shows whether two logs have diverged. Unix time can go back, because it is the stamp plus a
correction (`leto.server.log.log_clock`). So a log can cross one moment several times.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

import attrs

from leto.archive.log_files import Batch, StoredBatch
from leto.archive.replay import correction_after
from leto.control_commands import CLOCK, DATABASE, EPOCH, LEVEL
from leto.kv.requests.envelope import COMPARE
from leto.kv.sharding.changes import CHANGE_SHARD_MAP
from leto.raft.configuration import Configuration
from leto.raft.entries import Command, Entry
from leto.raft.types import EntryId, Index, Term
from leto.server.log.entries import decode_entry_requests, decode_stamp

_SAMPLE_INTERVAL: Final = 16
_TAIL_ENTRIES: Final = 64
_EDGE_BATCHES_MAX: Final = 8
_JUMP_MS: Final = 1_000  # a smaller change of the correction is the noise of a measurement
_BOOKKEEPING: Final = frozenset({CLOCK, EPOCH, LEVEL, COMPARE, b"DIFFER", CHANGE_SHARD_MAP})


class Sample(NamedTuple):
    """A position in a log. Its term and its times are 0 if they are unknown."""

    entry_index: Index
    term: Term = 0
    stamp_ms: int = 0
    unix_ms: int = 0


NO_SAMPLE: Final = Sample(0)


@attrs.frozen(kw_only=True)
class Crossing:
    """A place at which a log's time passes the wanted moment.

    Attributes:
        before: The last command before the moment.
        index: The first entry after the moment, or None if the log ends before it.
        jump_index: The last entry so far at which the clock was set, or 0.
        is_jump: Whether the clock was set past the moment, and so never showed it.
    """

    before: Sample
    index: Index | None
    jump_index: Index = 0
    is_jump: bool = False


@attrs.frozen(kw_only=True)
class Outline:
    """What is known of a log.

    Attributes:
        runs: The ranges of indexes whose entries were seen.
        samples: Some entries in their order, including the last one.
        forced_ids: The entries in which an operator has forced a configuration.
        last_write: No later entry changes the data.
        crossings: The places at which the log passes the wanted moment.
    """

    runs: tuple[range, ...] = ()
    samples: tuple[Sample, ...] = ()
    forced_ids: tuple[EntryId, ...] = ()
    last_write: Sample = NO_SAMPLE
    crossings: tuple[Crossing, ...] = ()

    @property
    def last_id(self) -> EntryId:
        """The last entry. Its term is 0 if that is unknown."""
        last = self.samples[-1] if self.samples else NO_SAMPLE
        return EntryId(last.term, last.entry_index)

    def reach_from(self, index: Index) -> Index:
        """Return the last entry that can be replayed on the state after entry `index`."""
        return next((run[-1] for run in self.runs if index + 1 in run), index)

    def term_at(self, index: Index) -> Term:
        """Return the term of an entry, or 0. Each run and each term begins with a sample."""
        if not any(index in run for run in self.runs):
            return max([each.term for each in self.samples if each.entry_index == index], default=0)
        return max([each.term for each in self.samples if each.entry_index <= index])

    def with_states(self, states: Sequence[Sample]) -> Outline:
        """Add the positions of backups or snapshots, which may have writes that the log lacks."""
        unlogged = [s for s in states if not any(s.entry_index in run for run in self.runs)]
        return attrs.evolve(
            self,
            samples=tuple(sorted([*self.samples, *unlogged])),
            last_write=max([self.last_write, *unlogged]),
        )

    def before(self, index: Index) -> Outline:
        """Return the outline of the entries before `index`."""
        if index > self.last_id.index:
            return self
        samples = [each for each in self.samples if each.entry_index < index]
        end = Sample(index - 1, self.term_at(index - 1))
        last_command = next((c.before for c in self.crossings if c.index == index), end)
        return attrs.evolve(
            self,
            runs=tuple([range(r.start, min(r.stop, index)) for r in self.runs if r.start < index]),
            samples=tuple(sorted([*samples, last_command, end])),
            forced_ids=tuple([each for each in self.forced_ids if each.index < index]),
            last_write=min(self.last_write, last_command),
        )


class OutlineBuilder:
    """A reader of a log's entries, in their order. Repeated entries are ignored.

    Attributes:
        configuration: The last configuration so far.
        configuration_index: Its entry.
    """

    def __init__(self, moment_ms: int | None = None) -> None:
        self.configuration: Configuration | None = None
        self.configuration_index: Index = 0
        self._moment_ms = moment_ms
        self._runs: list[range] = []
        self._samples: list[Sample] = []
        self._forced_ids: list[EntryId] = []
        self._crossings: list[Crossing] = []
        self._tail: deque[tuple[Sample, bytes]] = deque()  # the last commands
        self._before_tail = NO_SAMPLE  # the last entry that was not examined, and may be a write
        self._last = self._last_command = NO_SAMPLE
        self._correction_ms = 0
        self._jump_index: Index = 0
        self._is_before_moment = True

    def add_file(self, batches: Sequence[StoredBatch]) -> None:
        """Add consecutive batches. Long stretches in which nothing happens are not decoded."""
        if not batches:
            return
        entry_count = batches[-1].last_index + 1 - batches[0].first_index
        edge = min(_EDGE_BATCHES_MAX, 1 + _TAIL_ENTRIES * len(batches) // max(1, entry_count))
        if len(batches) <= 3 * edge:
            for batch in batches:
                self.add_batch(batch.decode())
            return
        self.add_file(batches[:edge])
        middle = batches[edge:-edge]
        is_consecutive = middle[0].first_index == self._last.entry_index + 1
        corrections_ms = [batch.correction_ms for batch in middle]
        if not (is_consecutive and self.try_to_skip(middle[-1], corrections_ms)):
            self.add_file(middle[: len(middle) // 2])
            self.add_file(middle[len(middle) // 2 :])
        self.add_file(batches[-edge:])

    def try_to_skip(self, until: StoredBatch, corrections_ms: Sequence[int]) -> bool:
        """Pass over the entries up to the end of a batch, given the corrections on the way.

        Return False instead if they have an election, a jump of the clock, or the wanted moment.
        """
        last = _sample_of(until.decode().entries[-1], until.correction_ms)
        is_before_moment = self._moment_ms is None or last.unix_ms < self._moment_ms
        if (
            not last.stamp_ms
            or last.entry_index <= self._last.entry_index
            or last.term != self._last_command.term
            or is_before_moment != self._is_before_moment
            or max(corrections_ms) > self._correction_ms + _JUMP_MS
            or min(corrections_ms) < self._correction_ms - _JUMP_MS
        ):
            return False
        self._runs[-1] = range(self._runs[-1].start, last.entry_index + 1)
        self._last = self._last_command = self._before_tail = last
        self._samples.append(last)
        self._tail.clear()
        return True

    @property
    def last_index(self) -> Index:
        """The last entry that was added or skipped."""
        return self._last.entry_index

    def add_batch(self, batch: Batch) -> None:
        """Add the entries of a batch."""
        entries = [entry for entry in batch.entries if entry.id.index > self._last.entry_index]
        old_ms = self._correction_ms
        is_set_by_entry = batch.correction_ms != old_ms and any(
            correction_after(entry, old_ms) != old_ms for entry in entries
        )
        if entries and not is_set_by_entry:
            self._set_correction(batch.correction_ms, entries[0].id.index)
        for entry in entries:
            self._add_entry(entry)
            self._set_correction(correction_after(entry, self._correction_ms), entry.id.index + 1)

    def _add_entry(self, entry: Entry) -> None:
        index, sample = entry.id.index, _sample_of(entry, self._correction_ms)
        is_consecutive = bool(self._runs) and self._runs[-1].stop == index
        self._runs.append(range(self._runs.pop().start if is_consecutive else index, index + 1))
        if not is_consecutive or sample.term != self._last_command.term:
            self._samples += [self._last_command, self._last, sample]
        elif index % _SAMPLE_INTERVAL == 0:
            self._samples.append(sample)
        if not is_consecutive and index > 1:
            self._tail.clear()
            self._before_tail = Sample(index - 1)
        self._last = sample
        if isinstance(entry.payload, Configuration):
            self.configuration, self.configuration_index = entry.payload, index
            self._forced_ids += [entry.id] if entry.payload.is_forced else []
        elif isinstance(entry.payload, Command) and sample.stamp_ms:
            self._pass_time(sample.unix_ms, index, is_jump=False)
            self._last_command = sample
            self._tail.append((sample, entry.payload.data))
            if len(self._tail) > _TAIL_ENTRIES:
                self._before_tail = self._tail.popleft()[0]

    def _set_correction(self, correction_ms: int, next_index: Index) -> None:
        if abs(correction_ms - self._correction_ms) > _JUMP_MS and self._last_command.stamp_ms:
            self._pass_time(self._last_command.stamp_ms + correction_ms, next_index, is_jump=True)
            self._jump_index = next_index - 1
        self._correction_ms = correction_ms

    def _pass_time(self, unix_ms: int, index: Index, *, is_jump: bool) -> None:
        """Note that the log's time is `unix_ms` from the entry `index` on."""
        is_before_moment = self._moment_ms is None or unix_ms < self._moment_ms
        if self._is_before_moment and not is_before_moment:
            self._crossings.append(self._crossing_at(index, is_jump=is_jump))
        self._is_before_moment = is_before_moment

    def _crossing_at(self, index: Index | None, *, is_jump: bool = False) -> Crossing:
        return Crossing(
            before=self._last_command, index=index, jump_index=self._jump_index, is_jump=is_jump
        )

    def finish(self) -> Outline:
        """Return the outline of all entries that were added."""
        samples = {*self._samples, *[sample for sample, _ in self._tail], self._last} - {NO_SAMPLE}
        writes = (sample for sample, data in reversed(self._tail) if _has_write(data))
        is_open = self._moment_ms is not None and self._is_before_moment
        return Outline(
            runs=tuple(self._runs),
            samples=tuple(sorted(samples)),
            forced_ids=tuple(self._forced_ids),
            last_write=next(writes, self._before_tail),
            crossings=(*self._crossings, *([self._crossing_at(None)] if is_open else [])),
        )


def _sample_of(entry: Entry, correction_ms: int) -> Sample:
    stamp_ms = decode_stamp(entry.payload.data) if isinstance(entry.payload, Command) else 0
    return Sample(entry.id.index, entry.id.term, stamp_ms, stamp_ms and stamp_ms + correction_ms)


def _has_write(entry_data: bytes) -> bool:
    """Return whether an entry has a request that the nodes have not logged on their own."""
    return any(
        request[2 if request[0] == DATABASE else 0] not in _BOOKKEEPING
        for request in decode_entry_requests(entry_data)
    )
