"""The sentences with which the commands describe histories, and ask the operator to choose."""

from collections.abc import Collection, Sequence

from leto.archive.choice import find_passed_over, find_replacements
from leto.archive.histories import History, Medium
from leto.kv.sharding.slots import SLOT_COUNT, format_slot_range
from leto.raft.types import Index
from leto_adapters.archive.folders import format_time
from leto_adapters.errors import Failed


def describe_history(history: History, others: Sequence[History] = ()) -> str:
    """Describe a history by its nodes, last write and size, and by what `others` say about it."""
    parts = [f"nodes {', '.join(sorted(history.node_names)) or 'unknown'}"]
    if running := sorted(
        [c.node_name for c in history.copies if c.medium is Medium.NODE and c.location]
    ):
        parts[0] += f" (running: {', '.join(running)})"
    if history.slots and len(history.slots) < SLOT_COUNT:
        parts.append(f"slots {format_slot_range(history.slots)}")
    write = history.last_write
    parts.append(
        f"last write in {describe_entry(write.entry_index, write.unix_ms)}"
        if write.entry_index
        else "no writes"
    )
    parts.append(describe_size(history))
    for branch in history.lineage[-1:]:
        if branch.history_id == history.history_id:
            operation = "recovered" if branch.replaced else "restored"
            parts.append(
                f"{operation} at {format_time(branch.unix_ms)} from entry {branch.index} of {branch.parent_id:016x}"
            )
    parts += [
        f"restored from a backup of {copy.predecessor_id:016x}"
        for copy in history.copies
        if copy.is_restored and copy.predecessor_id
    ][:1]
    if any(copy.is_excluded for copy in history.copies):
        parts.append("some of these nodes were excluded by a forced recovery")
    if history.forced_ids and not history.lineage:
        parts.append(f"forced recovery in entry {max(history.forced_ids).index}")
    parts += [
        f"replaced by {branch.history_id:016x}" for branch in find_replacements(history, others)[:1]
    ]
    parts += [f"in {copy.location}" for copy in history.copies if copy.medium is not Medium.NODE][
        :1
    ]
    return f"{history.names[0]}: {'; '.join(parts)}"


def describe_size(history: History) -> str:
    """Return the amount of data in the longest copy that can tell."""
    return next(filter(None, (copy.describe_size() for copy in history.copies)), "unknown size")


def describe_entry(index: Index, unix_ms: int, *, is_backup: bool = False) -> str:
    """Name an entry, with its time if that is known. A backup knows only when it was saved."""
    verb = "saved" if is_backup else "written"
    return f"entry {index}" + (f", {verb} at {format_time(unix_ms)}" if unix_ms else "")


def describe_entries_after(history: History, kept_index: Index) -> str:
    """Name the entries of a history that follow `kept_index`."""
    write = history.last_write
    time_text = f", written until {format_time(write.unix_ms)}" if write.unix_ms else ""
    return (
        f"the entries {kept_index + 1} to {write.entry_index} of the history {history.names[0]}"
        f" ({', '.join(sorted(history.node_names))}{time_text})"
    )


def find_kept_index(chosen: History, other: History) -> Index:
    """Return up to which entry another history is known to be part of the chosen one."""
    if other.history_id == chosen.history_id:
        common = set(chosen.samples) & set(other.samples)
        return max([each.entry_index for each in common if each.stamp_ms], default=0)
    if index := min([chosen.last_shared_index(copy) or 0 for copy in other.copies]):
        return index
    if chosen.is_sibling_of(other):
        return min(chosen.lineage[-1].index, other.lineage[-1].index)
    # A split writes no record. The new shard has those of its parent, and continues its log.
    for position, branch in enumerate(chosen.lineage):
        if branch.parent_id == other.history_id:
            return min(
                *[copy.last_index_before(branch) for copy in other.copies],
                *[each.index for each in chosen.lineage[position:]],
            )
    if not (chosen.samples and chosen.names_as_ancestor(other)):
        return 0
    # A restored log begins with an entry in term 1 that no leader has stamped.
    first = chosen.samples[0]
    is_restore = (first.term, first.stamp_ms) == (1, 0) and any(
        copy.predecessor_id == other.cluster_id for copy in chosen.copies
    )
    return first.entry_index - 1 if is_restore or chosen.has_fewer_slots_than(other) else 0


def describe_passed_over(
    chosen: History, histories: Sequence[History], slots: range | None = None
) -> list[str]:
    """Return a note about each other history that the operator may mean, and has not given up."""
    passed_over = find_passed_over(chosen, histories, slots)
    return [
        f"{difference}. To continue with {other.names[0]} instead, pass --history {other.names[0]}"
        for other in histories
        if other is not chosen
        and (
            other in passed_over
            or other.cluster_id == chosen.cluster_id
            or (chosen.names_as_ancestor(other) and other.slots == chosen.slots)
        )
        and (difference := _describe_difference(chosen, other, histories))
    ]


def _find_inherited_index(chosen: History, other: History, histories: Sequence[History]) -> Index:
    """Like `find_kept_index`, through the shard that was split off `other` and then recovered."""
    parent_ids = {branch.parent_id for branch in chosen.lineage}
    return max(
        [
            min(find_kept_index(chosen, parent), find_kept_index(parent, other))
            for parent in histories
            if parent.history_id in parent_ids and parent.has_fewer_slots_than(other)
        ],
        default=0,
    )


def _describe_difference(chosen: History, other: History, histories: Sequence[History]) -> str:
    """Name the writes that only one of two histories has, unless a record accounts for them."""
    kept_index = find_kept_index(chosen, other) or _find_inherited_index(chosen, other, histories)
    name = chosen.names[0]
    given_up = [dict(b.replaced)[other.history_id] for b in find_replacements(other, [chosen])]
    has_own_writes = chosen.last_write.entry_index > kept_index
    if other.last_write.entry_index > max([kept_index, *given_up]):
        entries = describe_entries_after(other, kept_index)
        if not kept_index:
            return f"no record shows which of {entries} are part of the history {name}"
        own = f", which has its own writes up to entry {chosen.last_write.entry_index}"
        return f"{entries} are not part of the history {name}{own if has_own_writes else ''}"
    if chosen.is_sibling_of(other) and has_own_writes:
        return f"{describe_entries_after(chosen, kept_index)} are not part of {other.names[0]}"
    is_plain_restore = not (given_up or chosen.cluster_id == other.cluster_id) and (
        any(b.parent_id == other.history_id for b in chosen.lineage) or chosen.slots == other.slots
    )
    if is_plain_restore and has_own_writes and not chosen.has_medium(Medium.NODE):
        entries = describe_entries_after(chosen, kept_index)
        return f"{entries} follow a restore of {other.names[0]}, which may have been a trial"
    return ""


def ask_for_history(
    question: str, candidates: Sequence[History], others: Sequence[History]
) -> Failed:
    """Return the error that lists the histories among which the operator must choose."""
    return Failed(question, details=[describe_history(each, others) for each in candidates])


def check_names(names: Collection[str], histories: Sequence[History]) -> None:
    """Raise `Failed` if the operator has named a history that was not found."""
    if unknown := set(names).difference(*[history.names for history in histories]):
        raise ask_for_history(
            f"no data of the history {min(unknown)} was found. These histories have some:",
            histories,
            histories,
        )
