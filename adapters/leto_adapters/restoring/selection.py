"""The way from the operator's paths and flags to the one state that they mean."""

from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Final

import attrs

from leto.archive.choice import choose_history
from leto.archive.histories import History, Medium, group_into_histories
from leto.archive.replay import Cutoff
from leto.kv.sharding.slots import format_slot_range
from leto_adapters.errors import Failed
from leto_adapters.restoring.point_in_time import (
    State,
    cut_sources,
    describe_returning_entries,
    find_state,
)
from leto_adapters.restoring.reports import (
    ask_for_history,
    check_names,
    describe_entry,
    describe_passed_over,
)
from leto_adapters.restoring.sources import Source, read_sources, share_backups

_HOW_TO_CHOOSE_SHARD: Final = (
    "to replace a lost shard, pass its range to --slots, so that the node serves nothing until it"
    " has met the other shards. For a separate copy that serves at once, choose one shard with --slot"
)


@attrs.frozen(kw_only=True)
class Selection:
    """The state that the operator wants to restore.

    Attributes:
        paths: Backup files, archives, and data directories of stopped nodes.
        cutoff: The moment.
        slot: A slot of the shard, if there are several.
        slots: The slots to restore, instead of all that the shard has.
        history_names: The history that the operator has chosen, if any.
        is_loss_accepted: Whether an earlier state will do if that of the moment is not available.
    """

    paths: Sequence[Path]
    cutoff: Cutoff = attrs.field(factory=Cutoff)
    slot: int | None = None
    slots: range | None = None
    history_names: Sequence[str] = ()
    is_loss_accepted: bool = False


def select_state(selection: Selection, warn: Callable[[str], object]) -> State:
    """Read the sources, choose a history, and return its state at the moment.

    `warn` receives the warnings, which may also explain a failure.

    Raises:
        Failed: The operator must choose, or the moment cannot be restored.
        OSError: A file cannot be read.
    """
    cutoff = selection.cutoff
    sources = share_backups(read_sources(selection.paths, cutoff))
    logs = [source for source in sources if source.medium is not Medium.BACKUP]
    if not logs:
        if cutoff.is_set or len(selection.paths) > 1:
            raise Failed(
                "a backup file has no log to replay: also pass an archive or a data directory"
            )
        check_names(selection.history_names, group_into_histories(sources))
        backup = _select_shard(sources, selection)
        return State(source=backup, base=backup.bases[0], index=backup.last_index)
    usable = cut_sources(logs, cutoff)
    if not usable:
        raise Failed(explain_missing_base(logs))
    # A folder that has no backup yet still shows which history is the present one.
    histories = group_into_histories(
        usable if cutoff.is_set else [*usable, *[s for s in logs if s.lineage and not s.bases]]
    )
    all_histories = group_into_histories(logs)
    check_names(selection.history_names, [*all_histories, *(histories if cutoff.is_set else ())])
    history = _choose(
        histories, selection, names_at_moment(selection.history_names, all_histories, histories)
    )
    state = find_state(history, usable, cutoff)
    if state is None:
        damage = [base.find_damage() for s in usable if s in history.copies for base in s.bases]
        raise Failed(
            "; ".join(filter(None, damage)) or f"the history {history.names[0]} has no backup"
        )
    for warning in (
        *state.warnings,
        *describe_passed_over(history, histories),
        *describe_returning_entries(state, logs),
    ):
        warn(warning)
    if state.loss is not None and not selection.is_loss_accepted:
        raise Failed(
            f"{state.source.location}: {state.loss}. To restore the state as of entry {state.index},"
            " without any later writes, add --accept-loss"
        )
    if state.loss is not None:
        warn(f"{state.source.location}: {state.loss}, so later writes are lost")
    return state


def names_at_moment(
    names: Collection[str], histories: Sequence[History], earlier: Sequence[History]
) -> set[str]:
    """Replace the name of each history that is not among `earlier` by that of its last ancestor.

    Raises:
        Failed: A history has no data from that time.
    """
    known = {name for history in earlier for name in history.names}
    found = known.intersection(names)
    for history in histories:
        if set(names).intersection(history.names) - known:
            ids = [history.history_id, *[branch.parent_id for branch in reversed(history.lineage)]]
            ids += [each for copy in history.copies for each in sorted(copy.ancestor_ids)]
            ancestors = [name for each in ids if (name := f"{each:016x}") in known]
            if not ancestors:
                raise Failed(f"the history {history.names[0]} has no backup from before that point")
            found.add(ancestors[0])
    return found


def _choose(histories: Sequence[History], selection: Selection, names: Collection[str]) -> History:
    """Return the one history that served the slot at the cutoff, or raise `Failed`."""
    slot = selection.slots[0] if selection.slots else selection.slot
    has_several = len({history.cluster_id for history in histories}) > 1
    slots = range(slot, slot + 1) if slot is not None and has_several else None
    choice = choose_history(
        histories, slots=slots, names=names, before_index=selection.cutoff.index
    )
    if isinstance(choice, History):
        if names and set(names).isdisjoint(choice.names):
            raise Failed(f"the history {min(names)} did not have the slot {slot} at that moment")
        return choice
    if not choice.candidates:
        raise Failed(f"no shard had the slot {slot} at that moment")
    has_shards = slot is None and len({each.slots for each in choice.candidates}) > 1
    remedy = f": {_HOW_TO_CHOOSE_SHARD}. Or name" if has_shards else ". Name"
    raise ask_for_history(
        "the files belong to several clusters or shards, or to several histories of"
        f" one{remedy} one of these folders, or pass"
        " the id of its history to --history:",
        choice.candidates,
        histories,
    )


def explain_missing_base(sources: Sequence[Source]) -> str:
    """Return why none of these logs can be replayed up to the moment."""
    bases = [base for source in sources for base in source.bases]
    if not bases:
        return (
            "there is no backup or snapshot from which the log could be replayed: also pass a backup"
            " file. For the present state of a database, run leto export FILE --from DIR"
        )
    oldest = min(bases, key=lambda base: (base.unix_ms, base.index))
    if oldest.path.is_dir():
        return "the snapshot is newer than the restore point: also pass an older backup file"
    return f"there is no backup from before that point: the oldest is at {describe_entry(oldest.index, oldest.unix_ms)}"


def _select_shard(backups: Sequence[Source], selection: Selection) -> Source:
    """Return the selected shard of a backup file, with the store id of the file's cluster.

    A cluster that has no store id yet will get the id of the shard that owns slot 0.
    """
    shard_slots = [backup.slots or range(0) for backup in backups]
    backup = backups[find_shard(backups[0].location, shard_slots, selection.slot, selection.slots)]
    ids = [each.store_id for each in backups]
    ids += [each.cluster_id for each in backups if 0 in (each.slots or ())]
    return attrs.evolve(backup, store_id=next(filter(None, ids), 0))


def find_shard(
    path: str, shard_slots: Sequence[range], slot: int | None, slots: range | None
) -> int:
    """Return the position of the one shard that has `slot`, or all `slots`, or else the only one.

    Raises:
        Failed: There is no such shard.
    """
    if len(shard_slots) == 1 and not shard_slots[0]:
        if slots is None:
            raise Failed(
                f"{path} comes from a shard that owned no slots: specify the slots with --slots"
            )
        return 0
    required = [slots[0], slots[-1]] if slots else [] if slot is None else [slot]
    matches = [n for n, owned in enumerate(shard_slots) if all(each in owned for each in required)]
    if len(matches) != 1:
        ranges = sorted(shard_slots, key=lambda slot_range: slot_range.start)
        remedy = "--slots must lie within one shard" if slots else _HOW_TO_CHOOSE_SHARD
        raise Failed(f"{path} has the slots {', '.join(map(format_slot_range, ranges))}: {remedy}")
    return matches[0]
