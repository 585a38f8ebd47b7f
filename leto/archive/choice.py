"""The choice among histories, for `leto restore`, `leto repair` and `leto recover`.

A history is chosen only if it *supersedes* all others that fit. Descent alone is not enough,
because a restore may have been a trial. Otherwise the operator chooses.

Invariants:
    1. Entries that a recorded recovery has discarded are chosen only by their history's name.
    2. Only records, entries and node names make a history a possible successor. If they leave any
       doubt, the times must agree too, or else the operator is asked.
    3. `find_passed_over` does not depend on any clock. The commands name the writes of those
       histories, so wrong clocks cannot make them lose a write, or bring one back, in silence.
"""

from collections.abc import Callable, Collection, Sequence
from enum import Enum, auto

import attrs

from leto.archive.histories import History, Medium, find_related_ids, overlap
from leto.lineage import Branch
from leto.raft.types import Index


@attrs.frozen
class Undecided:
    """The histories among which the operator must choose. There are none if nothing fits."""

    candidates: tuple[History, ...]


class _Succession(Enum):
    """The evidence on whether one history has taken the place of another."""

    NO = auto()
    UNCONFIRMED = auto()  # only the times speak against it
    YES = auto()


def choose_history(
    histories: Sequence[History],
    *,
    slots: range | None = None,
    names: Collection[str] = (),
    cluster_ids: Collection[int] = (),
    node_names: Collection[str] = (),
    before_index: Index | None = None,
) -> History | Undecided:
    """Return the history with which a cluster or shard should continue.

    Args:
        histories: All histories that existed at the wanted moment.
        slots: The slots that are wanted, or None for any.
        names: The operator's answers. A history with such a name outranks all others.
        cluster_ids: If given, only these clusters fit, and those that have taken their place.
        node_names: The nodes that are to be recovered, if they are known.
        before_index: The entry that marks the moment. A restored cluster uses the indexes of the
            discarded entries again, so an index that two clusters have is ambiguous.
    """
    fitting = [each for each in histories if overlap(each.slots, slots)]
    named = [each for each in fitting if not set(names).isdisjoint(each.names)]
    if named:
        fitting = named
    elif cluster_ids:
        fitting = _with_successors(fitting, cluster_ids)

    def supersedes(later: History, earlier: History) -> bool:
        if later.cluster_id != earlier.cluster_id:
            has_index = before_index is not None and earlier.last_index + 1 >= before_index
            is_elsewhere = later.node_names.isdisjoint(
                node_names
            ) and not earlier.node_names.isdisjoint(node_names)
            if has_index or is_elsewhere:
                return False
        return _judge(later, earlier, histories, slots) is _Succession.YES

    remaining = [
        each for each in fitting if not any(supersedes(o, each) for o in fitting if o is not each)
    ]
    if len(remaining) != 1:
        return Undecided(tuple(remaining or fitting))
    # Two histories that supersede each other must not leave the choice to a third.
    superseded = _find_reachable(remaining[0], fitting, supersedes)
    if len(superseded) + 1 < len(fitting):
        return Undecided(tuple([each for each in fitting if each not in superseded]))
    # Its successor may have left nothing but a record, in the files of another shard.
    is_discarded = any(
        _has_discarded_writes(branch, remaining[0])
        for branch in find_replacements(remaining[0], histories, slots)
    )
    return Undecided(tuple(remaining)) if is_discarded and not named else remaining[0]


def find_passed_over(
    chosen: History, histories: Sequence[History], slots: range | None = None
) -> list[History]:
    """Return the histories that the chosen one supersedes, or would with other times."""
    return _find_reachable(
        chosen,
        [each for each in histories if overlap(each.slots, slots)],
        lambda later, earlier: _judge(later, earlier, histories, slots) is not _Succession.NO,
    )


def _find_reachable(
    start: History, histories: Sequence[History], leads_to: Callable[[History, History], bool]
) -> list[History]:
    """Return the other histories to which a chain of `leads_to` connects `start`."""
    found, pending = [start], [start]
    while pending:
        last = pending.pop()
        more = [each for each in histories if each not in found and leads_to(last, each)]
        found += more
        pending += more
    return found[1:]


def find_replacements(
    history: History, others: Sequence[History], slots: range | None = None
) -> list[Branch]:
    """Return the records in `others` of the recoveries that have replaced a history."""
    return [
        branch
        for other in others
        for branch in other.lineage
        if history.history_id in dict(branch.replaced)
        and overlap(range(*branch.slots) if branch.slots else None, slots or history.slots or None)
    ]


def _has_discarded_writes(branch: Branch, history: History) -> bool:
    """Return whether a history has writes that a branch has not kept."""
    if branch.parent_id != history.history_id:
        return True
    kept_index = min([copy.last_index_before(branch) for copy in history.copies])
    return history.last_write.entry_index > kept_index


def _with_successors(histories: Sequence[History], cluster_ids: Collection[int]) -> list[History]:
    """Return the histories of some clusters, and those that may have taken their place."""
    found = [each for each in histories if each.cluster_id in cluster_ids]
    ids = set(cluster_ids)
    while True:
        ids.update([each.history_id for each in found])
        successors = [
            each
            for each in histories
            if each not in found
            and (
                any(not ids.isdisjoint(dict(branch.replaced)) for branch in each.lineage)
                or any(_has_taken_nodes(each, earlier) for earlier in found)
            )
        ]
        if not successors:
            return found
        found += successors


def _has_taken_nodes(later: History, earlier: History) -> bool:
    """Return whether a descendant runs on nodes of its ancestor, which a trial does not."""
    return (
        later.names_as_ancestor(earlier)
        and not earlier.names_as_ancestor(later)
        and later.slots == earlier.slots
        and not later.node_names.isdisjoint(earlier.node_names)
    )


def _judge(
    later: History, earlier: History, histories: Sequence[History], slots: range | None
) -> _Succession:
    """Return whether `later` has taken the place of `earlier` in these slots."""
    if later.history_id == earlier.history_id:
        return _judge_unrecorded_recovery(later, earlier)
    is_same_cluster = later.cluster_id == earlier.cluster_id
    if not is_same_cluster and earlier.slots and not overlap(later.slots, earlier.slots):
        return _Succession.NO
    if records := find_replacements(earlier, [later], slots):
        return _judge_replacement(records, earlier)
    copies = [copy for history in histories for copy in history.copies]
    if (
        is_same_cluster
        or earlier.has_medium(Medium.NODE, Medium.DIRECTORY)  # so it may not have ended
        or later.cluster_id not in find_related_ids(copies, [earlier.cluster_id])
        or _is_ancestor(later, earlier, histories)
    ):
        return _Succession.NO
    has_ended = _has_ended_before(earlier, later, histories)
    for branch in later.lineage:
        if branch.parent_id == earlier.history_id:
            return _judge_plain_restore(later, earlier, branch, has_ended=has_ended)
    return _judge_unrecorded_cluster(later, earlier, has_ended=has_ended)


def _confirm(*, do_times_agree: bool) -> _Succession:
    return _Succession.YES if do_times_agree else _Succession.UNCONFIRMED


def _is_ancestor(history: History, other: History, histories: Sequence[History]) -> bool:
    """Return whether `other` descends from a history.

    Two shards that have exchanged data directories name each other, which shows nothing.
    """
    return any(branch.parent_id == history.history_id for branch in other.lineage) or (
        history in _find_reachable(other, histories, History.names_as_ancestor)
        and other not in _find_reachable(history, histories, History.names_as_ancestor)
    )


def _has_ended_before(earlier: History, later: History, histories: Sequence[History]) -> bool:
    """Return whether a history ran neither beside `later`, nor beside a restore between them."""
    between = [
        each
        for each in histories
        if each.lifetime_ms
        and each.slots == earlier.slots
        and each.cluster_id != earlier.cluster_id
        and later.names_as_ancestor(each)
        and each.names_as_ancestor(earlier)
    ]
    return bool(later.lifetime_ms and earlier.lifetime_ms) and all(
        earlier.lifetime_ms[-1] < each.lifetime_ms[0] for each in (later, *between)
    )


def _judge_replacement(records: Sequence[Branch], replaced: History) -> _Succession:
    """Return whether the operator of a recovery has given up all writes of a replaced history.

    A forced recovery cannot see the lost nodes, and gives up whatever they had. That does not cover
    the writes that they have accepted afterwards.
    """
    write = replaced.last_write
    if any(write.entry_index <= dict(each.replaced)[replaced.history_id] for each in records):
        return _Succession.YES
    forced = [each for each in records if each.is_forced and each.parent_id == replaced.history_id]
    if not forced:
        return _Succession.NO
    return _confirm(do_times_agree=any(0 < write.unix_ms < each.unix_ms for each in forced))


def _judge_unrecorded_recovery(later: History, earlier: History) -> _Succession:
    """Return whether the entries show that a forced recovery has ended `earlier`."""
    if earlier.forced_ids - later.forced_ids or any(copy.is_reverted for copy in later.copies):
        return _Succession.NO
    write = earlier.last_write
    if later.forced_ids - earlier.forced_ids and (write in later.samples or not write.entry_index):
        return _Succession.YES  # nothing was discarded
    last_term = max([each.term for each in earlier.samples], default=0)
    stamps_ms = [each.stamp_ms for each in later.samples if each.term > last_term and each.stamp_ms]
    if earlier.has_medium(Medium.NODE) or not stamps_ms:
        return _Succession.NO
    return _confirm(do_times_agree=0 < write.stamp_ms < min(stamps_ms))


def _judge_plain_restore(
    later: History, parent: History, branch: Branch, *, has_ended: bool
) -> _Succession:
    """Return whether a restore that replaces nothing has continued its parent, and is no trial."""
    if _has_discarded_writes(branch, parent) and later.node_names.isdisjoint(parent.node_names):
        return _Succession.NO
    return _confirm(do_times_agree=has_ended)


def _judge_unrecorded_cluster(later: History, earlier: History, *, has_ended: bool) -> _Succession:
    """Return whether a split or a restore has continued a history that no record names."""
    samples = later.samples
    if not samples:
        return _Succession.NO
    first_index, write = samples[0].entry_index, earlier.last_write
    has_kept_all = write.entry_index <= first_index
    if later.has_fewer_slots_than(earlier):
        if not has_kept_all:
            return _Succession.NO
        # If the parent has the slots at a later entry, the split may have been cancelled.
        if max([copy.slots_index for copy in earlier.copies]) < first_index:
            return _Succession.YES
        return _confirm(do_times_agree=has_ended)
    has_same_nodes = not later.node_names.isdisjoint(earlier.node_names)
    if any(branch.history_id == later.cluster_id for branch in later.lineage):
        is_second_attempt = has_same_nodes and later.is_sibling_of(earlier)
        return _confirm(do_times_agree=has_ended) if is_second_attempt else _Succession.NO
    if not (has_same_nodes or has_kept_all):
        return _Succession.NO
    # An empty cluster in the same directories begins at entry 1, with none of the old entries.
    is_bootstrapped = (
        first_index == 1
        and not any(copy.is_restored for copy in later.copies)
        and all(each.stamp_ms > write.stamp_ms for each in samples if each.stamp_ms)
    )
    return _confirm(do_times_agree=has_ended and not is_bootstrapped)
