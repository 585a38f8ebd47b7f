"""Point-in-time recovery for `leto restore`: it replays a log up to a past moment (the *cutoff*).

`histories` reads the sources. They are never combined, but if one of them has a gap or a damaged
file, that of another node is tried.

Invariants:
    1. A replay that may lack writes from before the cutoff is used only if the operator has
       accepted the loss.
"""

import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import attrs

from leto.archive.replay import Cutoff, ReplayEnd, replay
from leto.kv import KeyValueMachine
from leto.raft.types import Index
from leto.server.log.machine import CannotApply
from leto.steps import run_to_end
from leto_adapters.archive.folders import build_backup_description, format_time
from leto_adapters.errors import Failed
from leto_adapters.restoring.sources import (
    History,
    add_bases,
    drop_superseded,
    group_by_cluster,
    read_histories,
)
from leto_adapters.stored_files.backup_file import Backup, read_backup, write_backup
from leto_adapters.stored_files.new_node import create_empty_directory

_CHUNK_BYTES: Final = 1 << 20


@attrs.frozen(kw_only=True)
class Selection:
    """The state that the operator wants to restore.

    Attributes:
        sources: Backup files, archives, and data directories of stopped nodes.
        cutoff: The moment.
        slot: A slot of the shard, if there are several.
        is_loss_accepted: Whether an earlier state will do if that of the moment is not available.
    """

    sources: Sequence[Path]
    cutoff: Cutoff
    slot: int | None
    is_loss_accepted: bool


@attrs.frozen(kw_only=True)
class _Replayed:
    """The state after entry `index`, and the reason why it is older than wanted, if it is."""

    history: History
    machine: KeyValueMachine
    index: Index
    loss: str | None


@contextmanager
def open_backups(
    selection: Selection, raftdir: Path, report: Callable[[str], object]
) -> Iterator[Sequence[Backup]]:
    """Yield the backups of the selected state: those in a file, or a replayed one.

    A replayed backup is a temporary file below the new data directory `raftdir`, whose disk is
    meant to hold this much data. `report` receives progress and warnings.

    Raises:
        Failed: The selected moment cannot be restored.
    """
    files = [path for path in selection.sources if not path.is_dir()]
    directories = [path for path in selection.sources if path.is_dir()]
    backups = [backup for path in files for backup in read_backup(path)]
    if not directories:
        if selection.cutoff.is_set or len(files) > 1:
            raise Failed(
                "a backup file has no log to replay: also pass an archive or a data directory"
            )
        yield backups
        return
    warnings: set[str] = set()

    def warn(problem: object) -> None:
        if str(problem) not in warnings:
            warnings.add(str(problem))
            report(f"warning: {problem}")

    with ExitStack() as exit_stack:
        histories = [
            add_bases(history, backups)
            for path in directories
            for history in read_histories(path, exit_stack, warn)
        ]
        with create_empty_directory(raftdir):
            replayed = _replay_best_history(_select_cluster(histories, selection), selection, warn)
        history, machine, index = replayed.history, replayed.machine, replayed.index
        temporary_directory = exit_stack.enter_context(tempfile.TemporaryDirectory(dir=raftdir))
        description = build_backup_description(
            machine, history.cluster_id, "replay", index, machine.unix_ms
        )
        chunks = ((0, chunk) for chunk in machine.snapshot(_CHUNK_BYTES))
        replayed_backups = write_backup(
            Path(temporary_directory) / "replayed.backup", [description], chunks
        )
        if replayed.loss is not None:
            warn(f"{history.path}: {replayed.loss}, so later writes are lost")
        report(
            f"{history.path}: replayed up to entry {index}, written at"
            f" {format_time(machine.unix_ms)}"
        )
        _report_expired_keys(machine, report)
        del replayed, machine  # the caller may load the data again
        yield replayed_backups


def _select_cluster(histories: Sequence[History], selection: Selection) -> Sequence[History]:
    """Return the histories of the one cluster or shard that served the slot at the cutoff.

    Raises:
        Failed: There is no such cluster, or there are several.
    """
    cutoff, slot = selection.cutoff, selection.slot
    if not any(history.bases for history in histories):
        raise Failed("there is no backup or snapshot from which the log could be replayed")
    candidates = [history for history in histories if history.bases_before(cutoff)]
    if not candidates:
        oldest_text = _describe_oldest_base(histories)
        raise Failed(f"there is no backup from before that point: the oldest is at {oldest_text}")
    if len({history.cluster_id for history in candidates}) == 1:
        return candidates
    clusters = group_by_cluster(candidates, cutoff)
    owners = [cluster for cluster in clusters if slot is None or slot in cluster.slots]
    matches = drop_superseded(owners, cutoff)
    if not matches:
        raise Failed(f"no shard had the slot {slot} at that moment")
    if len(matches) > 1:
        choices = [
            f"{match.histories[0].path} (from {_describe_oldest_base(match.histories)})"
            for match in matches
        ]
        has_several_shards = slot is None and len({match.slots for match in matches}) > 1
        remedy = "Select a shard with --slot, or name" if has_several_shards else "Name"
        raise Failed(
            "the folders belong to several clusters or shards (a cluster that was restored counts"
            f" as a new one). {remedy} one of these folders: {', '.join(choices)}"
        )
    return matches[0].histories


def _describe_oldest_base(histories: Sequence[History]) -> str:
    """Return the index of the histories' oldest base, and its time if that is known."""
    bases = [base for history in histories for base in history.bases]
    oldest = min(bases, key=lambda base: (base.unix_ms, base.index))
    time_text = f", written at {format_time(oldest.unix_ms)}" if oldest.unix_ms else ""
    return f"entry {oldest.index}{time_text}"


def _replay_best_history(
    histories: Sequence[History], selection: Selection, warn: Callable[[object], None]
) -> _Replayed:
    """Replay the longest history that reaches the cutoff, or else the one that gets closest.

    Raises:
        Failed: No history reaches the cutoff, and the loss is not accepted.
    """
    cutoff = selection.cutoff
    current = [each for each in histories if not any(map(each.was_discarded_by, histories))]
    last_index = max([history.last_index for history in current])
    failures: list[str] = []
    closest: tuple[Index, History] | None = None
    for history in sorted(
        histories if cutoff.is_set else current,
        key=lambda history: (history not in current, -history.last_index),
    ):
        try:
            replayed = _replay_history(history, cutoff, last_index, warn)
        except Failed as failure:
            failures.append(f"{history.path}: {failure}")
            continue
        if replayed.loss is None or (selection.is_loss_accepted and len(histories) == 1):
            return replayed
        failures.append(f"{history.path}: {replayed.loss}")
        if closest is None or (replayed.index > closest[0] and history in current):
            closest = replayed.index, history
        del replayed  # keep only one copy of the data in memory
    if closest is None:
        raise Failed("; ".join(failures))
    if selection.is_loss_accepted:
        return _replay_history(closest[1], cutoff, last_index, warn)
    raise Failed(
        f"{'; '.join(failures)}. To restore the state as of entry {closest[0]}, without any later"
        " writes, add --accept-loss"
    )


def _replay_history(
    history: History, cutoff: Cutoff, last_index: Index, warn: Callable[[object], None]
) -> _Replayed:
    """Replay a history up to the cutoff. `last_index` is the last entry that any node has had."""
    base_index, machine = _load_newest_base(history, cutoff, warn)
    try:
        index, end_reason = replay(
            machine, base_index, history.read_entries_after(base_index), cutoff
        )
    except CannotApply as error:
        raise Failed(f"an entry cannot be applied ({error.__cause__!r})") from error
    record, loss = history.record, None
    complete_until_ms = record.complete_until_ms if record and record.complete_index <= index else 0
    if cutoff.unix_ms is not None:
        is_complete = cutoff.unix_ms <= complete_until_ms
    else:
        is_complete = cutoff.index is None and index >= last_index
    if end_reason is not ReplayEnd.CUTOFF and not is_complete:
        has_gap = end_reason is ReplayEnd.GAP or index < history.last_index
        loss = (
            f"the log {'has a gap' if has_gap else 'ends'} after entry {index}, written at"
            f" {format_time(machine.unix_ms)}"
        )
        if complete_until_ms > machine.unix_ms:
            loss += f", and is complete only until {format_time(complete_until_ms)}"
    return _Replayed(history=history, machine=machine, index=index, loss=loss)


def _load_newest_base(
    history: History, cutoff: Cutoff, warn: Callable[[object], None]
) -> tuple[Index, KeyValueMachine]:
    """Load the newest intact base that lies before the cutoff; return its index and its state."""
    failure = Failed("the snapshot is newer than the restore point: also pass an older backup file")
    for base in history.bases_before(cutoff):
        try:
            machine = base.load()
        except (Failed, OSError) as error:
            warn(error)
            failure = Failed(str(error))
            continue
        if cutoff.admits(base.index, machine.unix_ms):
            return base.index, machine
    raise failure


def _report_expired_keys(machine: KeyValueMachine, report: Callable[[str], object]) -> None:
    """Advance the machine to the present, and report how many keys have expired meanwhile."""
    key_count = machine.key_count
    run_to_end(machine.advance_time(time.time_ns() // 1_000_000 - machine.correction_ms))
    if expired_count := key_count - machine.key_count:
        report(
            f"{expired_count} of the {key_count} restored keys have expired in the meantime, and"
            " will be deleted"
        )
