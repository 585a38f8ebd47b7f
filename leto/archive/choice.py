"""The choice among histories, for `leto restore`, `leto repair` and `leto recover`.

A history is chosen only if it *supersedes* all others that fit. Descent alone is not enough,
because a restore may have been a trial. Otherwise the operator chooses.

Invariants:
    1. Entries that a recorded recovery has discarded are chosen only by their history's name.
    2. A later time is never a reason to choose. Times can only cast doubt on what the records and
       the entries say, and then the operator is asked.
"""

from collections.abc import Collection, Sequence

import attrs

from leto.archive.histories import History, Medium, find_related_ids, overlap
from leto.lineage import Branch
from leto.raft.types import Index


@attrs.frozen
class Undecided:
    """The histories among which the operator must choose. There are none if nothing fits."""

    candidates: tuple[History, ...]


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
    copies = [copy for history in histories for copy in history.copies]

    def supersedes(later: History, earlier: History) -> bool:
        if later.history_id == earlier.history_id:
            return _follows_unrecorded_recovery(later, earlier)
        if later.cluster_id != earlier.cluster_id:
            has_index = before_index is not None and earlier.last_index + 1 >= before_index
            is_elsewhere = later.node_names.isdisjoint(
                node_names
            ) and not earlier.node_names.isdisjoint(node_names)
            if (
                has_index
                or is_elsewhere
                or (earlier.slots and not overlap(later.slots, earlier.slots))
            ):
                return False
        if records := find_replacements(earlier, [later], slots):
            return any(accounts_for(branch, earlier) for branch in records)
        is_related = later.cluster_id in find_related_ids(copies, [earlier.cluster_id])
        return is_related and _continues(later, earlier)

    remaining = [
        each for each in fitting if not any(supersedes(o, each) for o in fitting if o is not each)
    ]
    if len(remaining) != 1:
        return Undecided(tuple(remaining or fitting))
    # Its successor may have left nothing but a record, in the files of another shard.
    is_discarded = any(
        has_discarded_writes(branch, remaining[0])
        for branch in find_replacements(remaining[0], histories, slots)
    )
    return Undecided(tuple(remaining)) if is_discarded and not named else remaining[0]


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


def has_discarded_writes(branch: Branch, history: History) -> bool:
    """Return whether a history has writes that a branch has not kept."""
    if branch.parent_id != history.history_id:
        return True
    kept_index = min([copy.last_index_before(branch) for copy in history.copies])
    return history.last_write.entry_index > kept_index


def accounts_for(branch: Branch, replaced: History) -> bool:
    """Return whether the operator of a recovery has given up all writes of a replaced history.

    A forced recovery cannot see the lost nodes, and gives up whatever they had. That does not cover
    the writes that they have accepted afterwards.
    """
    last_write = replaced.last_write
    if last_write.entry_index <= dict(branch.replaced)[replaced.history_id]:
        return True
    is_parent = branch.is_forced and branch.parent_id == replaced.history_id
    return is_parent and 0 < last_write.unix_ms < branch.unix_ms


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
    is_descendant = any(earlier.cluster_id in copy.ancestor_ids for copy in later.copies)
    is_ancestor = any(later.cluster_id in copy.ancestor_ids for copy in earlier.copies)
    return (
        is_descendant
        and not is_ancestor
        and later.slots == earlier.slots
        and not later.node_names.isdisjoint(earlier.node_names)
    )


def _follows_unrecorded_recovery(later: History, earlier: History) -> bool:
    """Return whether all evidence says that a forced recovery has ended `earlier`."""
    if earlier.forced_ids - later.forced_ids or any(copy.is_reverted for copy in later.copies):
        return False
    last_write = earlier.last_write
    if later.forced_ids - earlier.forced_ids and (
        last_write in later.samples or not last_write.entry_index
    ):
        return True  # nothing was discarded
    last_term = max([each.term for each in earlier.samples], default=0)
    later_stamps = [
        each.stamp_ms for each in later.samples if each.term > last_term and each.stamp_ms
    ]
    return not earlier.has_medium(Medium.NODE) and 0 < last_write.stamp_ms < min(
        later_stamps, default=0
    )


def _continues(later: History, earlier: History) -> bool:
    """Return whether a split or a plain restore has continued a related history that had ended."""
    is_ancestor = any(branch.parent_id == later.history_id for branch in earlier.lineage)
    if is_ancestor or later.cluster_id == earlier.cluster_id or earlier.has_medium(Medium.NODE):
        return False
    has_ended = (
        bool(later.lifetime_ms and earlier.lifetime_ms)
        and earlier.lifetime_ms[-1] < later.lifetime_ms[0]
    )
    has_same_nodes = not later.node_names.isdisjoint(earlier.node_names)
    for branch in later.lineage:
        if branch.parent_id == earlier.history_id:
            is_known = earlier.last_write.entry_index <= branch.parent_last_index
            is_rollback = is_known and has_same_nodes
            return has_ended and (is_rollback or not has_discarded_writes(branch, earlier))
    return _continues_without_record(later, earlier, has_ended=has_ended)


def _continues_without_record(later: History, earlier: History, *, has_ended: bool) -> bool:
    """Return whether the entries show a split, or a restore at an older command level."""
    samples = later.samples
    if not samples:
        return False
    has_kept_all = earlier.last_write.entry_index <= samples[0].entry_index
    if later.slots and earlier.slots and len(later.slots) < len(earlier.slots):
        # If the parent has the slots at a later entry, the split was cancelled.
        slots_index = max([copy.slots_index for copy in earlier.copies])
        return has_kept_all and (has_ended or slots_index < samples[0].entry_index)
    # An empty cluster in the same directories begins at entry 1, with none of the old entries.
    first_stamp_ms = next((each.stamp_ms for each in samples if each.stamp_ms), None)
    is_bootstrapped = samples[0].entry_index == 1 and (
        first_stamp_ms is None or first_stamp_ms > earlier.last_write.stamp_ms
    )
    is_recorded = any(branch.history_id == later.cluster_id for branch in later.lineage)
    has_same_nodes = not later.node_names.isdisjoint(earlier.node_names)
    return has_ended and not (is_bootstrapped or is_recorded) and (has_kept_all or has_same_nodes)
