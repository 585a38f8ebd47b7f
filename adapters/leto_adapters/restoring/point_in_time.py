"""The state that a history had at a past moment, and the files that can reproduce it.

Nothing here depends on the kind of state machine. Logs are never combined, but if one of them has a
gap or a damaged file, that of another node is used.

Invariants:
    1. A state that may lack writes from before the moment says so in its `loss`.
    2. If the cluster's clock has shown the moment twice, the operator must name the entry.
"""

import shlex
from collections.abc import Collection, Iterable, Iterator, Sequence

import attrs

from leto.archive.histories import EVERY_INDEX, History, LogCopy, Medium
from leto.archive.outline import Crossing, Sample
from leto.archive.replay import Cutoff
from leto.lineage import Branch, lineage_at
from leto.raft.entries import Entry
from leto.raft.types import Index
from leto_adapters.archive.folders import format_time
from leto_adapters.errors import Failed
from leto_adapters.restoring.bases import Base
from leto_adapters.restoring.reports import describe_entry
from leto_adapters.restoring.sources import Source


@attrs.frozen(kw_only=True, eq=False)
class State:
    """The state after one entry.

    Attributes:
        source: The log that has the entry.
        base: The intact state from which that log is replayed.
        index: The entry.
        loss: Why the state is older than the wanted one, or None if it is not.
        warnings: What else the operator should know about it.
    """

    source: Source
    base: Base
    index: Index
    loss: str | None = None
    warnings: tuple[str, ...] = ()

    @property
    def last_command(self) -> Sample:
        """The last position up to the state whose time is known."""
        samples = [
            s for s in self.source.outline.samples if s.unix_ms and s.entry_index <= self.index
        ]
        return samples[-1] if samples else self.base.sample

    @property
    def has_time_of_backup(self) -> bool:
        """True if that time is when the base was saved, by a node that may have been behind."""
        return bool(self.base.unix_ms) and self.last_command == self.base.sample

    @property
    def correction_ms(self) -> int:
        """The offset from timestamps to Unix time at that position, or 0 if it is unknown."""
        known = self.last_command
        is_entry = known.stamp_ms and known != self.base.sample  # a backup is taken at a later time
        return known.unix_ms - known.stamp_ms if is_entry else 0

    def read_entries(self) -> Iterator[Entry]:
        """Yield the entries that lead from the base to the state, or raise `Failed`."""
        index = self.base.index
        for entry in self.source.read_entries_after(index) if index < self.index else ():
            if entry.id.index == index + 1:
                index += 1
                yield entry
            if index == self.index:
                break
        if index < self.index:
            raise Failed(
                f"{self.source.location} no longer has entry {index + 1}: repeat the command"
            )


def cut_sources(
    sources: Sequence[Source], cutoff: Cutoff, answers: Collection[Index] = ()
) -> list[Source]:
    """Return the sources as they were at the cutoff, without those that cannot go back so far.

    `answers` has the entries that the operator means, where a log crosses the time more than once.
    """
    cut = [_cut_source(source, cutoff, answers) for source in sources]
    cluster_ids = {source.cluster_id for source in cut if source.bases}
    return [
        source
        for source in cut
        if source.bases
        and not any(b.parent_cluster_id in cluster_ids for b in _later_restores(source, cutoff))
    ]


def _later_restores(source: Source, cutoff: Cutoff) -> list[Branch]:
    """Return the restore that has created a source, if the moment lies in the time that it skipped.

    The restored state has the time of its last entry. But the parent may have had more writes.
    """
    if cutoff.unix_ms is None:
        return []
    last_index = max(
        [source.bases[0].index, *[c.before.entry_index for c in source.outline.crossings]]
    )
    return [
        branch
        for branch in source.lineage
        if branch.history_id == source.cluster_id
        and cutoff.unix_ms < branch.unix_ms
        and last_index <= branch.index < (source.cutoff_index or EVERY_INDEX)
    ]


def _cut_source(source: Source, cutoff: Cutoff, answers: Collection[Index]) -> Source:
    index, moment_ms, outline = cutoff.index, cutoff.unix_ms, source.outline
    bases = [base for base in source.bases if index is None or base.index < index]
    if moment_ms is not None:
        usable = [c for c in outline.crossings if any(_precedes(b, c, moment_ms) for b in bases)]
        usable = [c for c in usable if _index_of(c, source) in answers] or usable
        if not usable:
            return source.with_bases(())
        crossing = _plausible(usable)[-1]
        bases = [base for base in bases if _precedes(base, crossing, moment_ms)]
        index, outline = crossing.index, attrs.evolve(outline, crossings=tuple(usable))
    if index is None:
        return attrs.evolve(source.with_bases(bases), outline=outline)
    return attrs.evolve(
        source,
        outline=outline.before(index),
        lineage=lineage_at(source.lineage, source.cluster_id, index - 1),
        cutoff_index=index,
    ).with_bases(bases)


def _precedes(base: Base, crossing: Crossing, moment_ms: int) -> bool:
    """Return whether a base has nothing from after a crossing. Its time may be that of a jump."""
    if crossing.index is not None and base.index >= crossing.index:
        return False
    if not base.unix_ms:
        return base.index <= crossing.before.entry_index
    return base.unix_ms < moment_ms or base.index < crossing.jump_index


def _plausible(crossings: Sequence[Crossing]) -> Sequence[Crossing]:
    """Return the crossings at which the clock has shown the moment, if there are any."""
    return [crossing for crossing in crossings if not crossing.is_jump] or crossings


def _index_of(crossing: Crossing, source: Source) -> Index:
    return source.last_index + 1 if crossing.index is None else crossing.index


def find_state(history: History, sources: Sequence[Source], cutoff: Cutoff) -> State | None:
    """Return the history's state at the cutoff, or the closest one before it, or None.

    `sources` come from `cut_sources`. Those of an ancestor are used as far as the branch.

    Raises:
        Failed: The log crosses the moment more than once.
    """
    own = [s for s in sources if s in history.copies and not _is_overwritten(s, history)]
    warnings = [text for source in own for text in (*source.damage, *_check_crossings(source))]
    states: list[State] = []
    for source in sources:
        if (shared_index := history.last_shared_index(source)) is None:
            continue
        last_index = min(shared_index, (source.cutoff_index or EVERY_INDEX) - 1)
        for base in [base for base in source.bases if base.index <= last_index]:
            if (damage := base.find_damage()) is None:
                index = min(last_index, source.outline.reach_from(base.index))
                state = State(source=source, base=base, index=index)
                states.append(attrs.evolve(state, loss=_find_loss(state, own, cutoff)))
                break
            warnings.append(damage)
    best = max(
        states,
        key=lambda state: (
            not _is_overwritten(state.source, history),
            state.loss is None,
            state.index,
            state.source in own,
            state.base.index,
        ),
        default=None,
    )
    if best is None:
        return None
    warnings += [
        f"{best.source.location} was restored only at {format_time(branch.unix_ms)}, so it lacks any"
        f" writes of the history {branch.parent_id:016x} after entry {branch.index}"
        for branch in _later_restores(best.source, cutoff)
    ]
    warnings += _check_old_backup(best.base, history)
    return attrs.evolve(best, warnings=tuple(dict.fromkeys(warnings)))


def _check_old_backup(base: Base, history: History) -> list[str]:
    """Return a warning if nothing but its time puts a backup after a forced recovery."""
    folders = [copy.location for copy in history.copies if copy.medium is Medium.FOLDER]
    forced_indexes = [each.index for each in history.forced_ids if each.index <= base.index]
    if base.sample.term or str(base.path.parent) in folders or not forced_indexes:
        return []
    return [
        (
            f"{base.path} does not record its history. If it was taken before the forced recovery, its"
            f" entries {min(forced_indexes)} to {base.index} are discarded ones, which return"
        )
    ]


def _is_overwritten(source: Source, history: History) -> bool:
    """Return whether a node's log ends with entries that a later leader has replaced."""
    last_id = source.outline.last_id
    return source.medium is Medium.DIRECTORY and any(
        sample.term > last_id.term and sample.entry_index <= last_id.index
        for sample in history.samples
    )


def _check_crossings(source: Source) -> list[str]:
    """Return a warning for each jump of the clock past the moment; raise `Failed` if in doubt."""
    crossings = source.outline.crossings
    indexes = [str(_index_of(crossing, source)) for crossing in _plausible(crossings)]
    if len(indexes) > 1:
        raise Failed(
            "the cluster's clock was set back, so the log reaches that time at the entries"
            f" {' and '.join(indexes)}. Look at them with leto inspect"
            f" {shlex.quote(str(source.location))}, and pass the one that you mean to --before-index"
        )
    return [
        f"the cluster's clock jumped past that time at entry {crossing.index}"
        + (
            ""
            if len(crossings) == 1
            else f", was set back, and reached it at entry {indexes[0]}, which is used"
        )
        for crossing in crossings
        if crossing.is_jump and source.cutoff_index is not None
    ]


def _find_loss(state: State, own: Sequence[Source], cutoff: Cutoff) -> str | None:
    """Return why a state is older than the cutoff, given all sources of its history."""
    source, index, record = state.source, state.index, state.source.record
    complete_until_ms = record.complete_until_ms if record and record.complete_index <= index else 0
    if cutoff.is_set:
        is_idle = cutoff.unix_ms is not None and cutoff.unix_ms <= complete_until_ms
        # This node may have stopped while the clock was ahead.
        wanted = [c.before.entry_index for s in own for c in _plausible(s.outline.crossings)]
        is_complete = source.cutoff_index == index + 1 or (is_idle and source in own)
    else:
        wanted, is_complete = [each.received_index for each in own], True
    if is_complete and index >= max(wanted, default=0):
        return None
    unix_ms = state.last_command.unix_ms
    loss = f"the log {'has a gap' if index < source.received_index else 'ends'} after {describe_entry(index, unix_ms)}"
    if complete_until_ms > unix_ms:
        loss += f", and is complete only until {format_time(complete_until_ms)}"
    return loss


def describe_returning_entries(state: State, copies: Iterable[LogCopy]) -> list[str]:
    """Return a warning if the state has entries that a recovery has discarded since."""
    return [
        f"the entries {branch.index + 1} to {state.index} return, which the recovery of"
        f" {format_time(branch.unix_ms)} had discarded"
        for copy in copies
        for branch in copy.lineage
        if branch.replaced
        and branch.parent_id == state.source.history_id
        and branch.index < state.index
    ][:1]
