"""The creation of a new single-node cluster from the damaged directories of stopped nodes.

The old directories are only read. `leto.salvage` combines their logs, and the new node applies the
result when it starts, so this works for any state machine that the log and a snapshot describe.

A server's old log is raised to `OLDEST_SERVED_LEVEL` at once, because only then can an epoch begin.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import attrs

from leto.archive.choice import Undecided, choose_history
from leto.archive.histories import History, group_into_histories
from leto.control_commands import control_command
from leto.kv.commands.table import Kind, find_command
from leto.kv.requests.envelope import skip_envelope
from leto.kv.sharding import changes
from leto.levels import EPOCHS_LEVEL, OLDEST_SERVED_LEVEL
from leto.lineage import HistoryEnds
from leto.raft.entries import Command, Entry
from leto.raft.types import Index
from leto.salvage.merge import MergedLog, find_missing_voters, merge_logs
from leto.salvage.scan import CannotSalvage, LogScan
from leto.server.log.entries import decode_entry_requests, find_requests
from leto.server.log.machine_files import MACHINE_DIRECTORY
from leto.server.settings import Settings
from leto_adapters.errors import Failed
from leto_adapters.restoring.bases import snapshot_base
from leto_adapters.restoring.new_log import NewLog, extend_lineage, level_after
from leto_adapters.restoring.reports import ask_for_history, check_names, describe_passed_over
from leto_adapters.restoring.sources import describe_scan
from leto_adapters.stored_files.damaged_logs import locate_intact_snapshots, scan_log
from leto_adapters.stored_files.new_node import NO_EPOCH_WARNING
from leto_adapters.stored_files.stored_node import open_stopped_directory

_DISK_MACHINE_REMEDY: Final = (
    ". A state machine on disk keeps no snapshot, so its own files may be newer than any backup:"
    " start a new cluster with them as initial=. For the replicated database, leto export FILE"
    " --from DIR writes that file"
)


@attrs.frozen(kw_only=True)
class Repaired:
    """The result of a repair.

    Attributes:
        last_index: The last entry that the new log has kept.
        is_shard: Whether the node holds one shard of a larger cluster.
        losses: The acknowledged writes that are missing, or may be.
        warnings: What follows from an old command level of the data.
    """

    last_index: Index
    is_shard: bool
    losses: tuple[str, ...]
    warnings: tuple[str, ...]


def repair(
    directories: Sequence[Path],
    path: Path,
    settings: Settings,
    *,
    is_loss_accepted: bool,
    history_names: Collection[str] = (),
    replaced: HistoryEnds = (),
    on_scanned: Callable[[Path, LogScan], object] = lambda _path, _scan: None,
) -> Repaired:
    """Merge the logs of one history into a new data directory.

    Args:
        directories: The data directories of the stopped nodes.
        path: The new directory, which must be empty or not exist.
        settings: The settings with the new node's name.
        is_loss_accepted: Whether to continue if acknowledged writes may be missing.
        history_names: The history that the operator has chosen, if any.
        replaced: The histories whose place the new one takes.
        on_scanned: Receives the contents of each directory.

    Raises:
        Failed: The logs cannot be merged, or the operator must choose or accept a loss.
        OSError: A file cannot be read or written.
    """
    with ExitStack() as locks:
        scans: dict[Path, LogScan] = {}
        try:
            for directory in {each.resolve(): each for each in directories}.values():
                locks.enter_context(open_stopped_directory(directory))
                scans[directory] = scan_log(directory)
                on_scanned(directory, scans[directory])
            history, paths, losses = _choose_directories(scans, history_names)
            chosen_scans = [scans[each] for each in paths]
            snapshots = locate_intact_snapshots(paths, chosen_scans)
            merged = merge_logs(chosen_scans, list(snapshots))
            losses += _find_losses(merged, chosen_scans, is_loss_accepted=is_loss_accepted)
        except CannotSalvage as error:
            is_on_disk = any((each / MACHINE_DIRECTORY).is_dir() for each in directories)
            raise Failed(f"{error}{_DISK_MACHINE_REMEDY if is_on_disk else ''}") from error
        base = snapshot_base(snapshots.get(merged.snapshot, paths[0]), merged.snapshot)
        level, is_shard = int(base.description["command_level"]), "slots" in base.description
        for entry in merged.entries:
            level, is_shard = level_after(entry, level), is_shard or _changes_shard_map(entry)
        is_raised = level < OLDEST_SERVED_LEVEL and (
            base.is_store() if base.measure_bytes() else _has_redis_commands(chosen_scans)
        )
        level = OLDEST_SERVED_LEVEL if is_raised else level
        NewLog(
            snapshot_id=merged.snapshot.last_included,
            chunks=base.read_chunks(),
            entries=merged.entries,
            command_level=level,
            raises_level=is_raised,
            is_shard=is_shard,
            lineage=extend_lineage(
                history.copies[0],
                merged.last_id,
                command_level=level,
                parent_last_index=history.last_index,
                slots=None,
                replaced=replaced,
            ),
            former_cluster_id=history.cluster_id,
        ).write(path, settings)
    return Repaired(
        last_index=merged.last_id.index,
        is_shard=is_shard,
        losses=tuple(losses),
        warnings=(NO_EPOCH_WARNING,) if level < EPOCHS_LEVEL else (),
    )


def _choose_directories(
    scans: Mapping[Path, LogScan], names: Collection[str]
) -> tuple[History, list[Path], list[str]]:
    """Return the history to repair, the directories that belong to it, and what is left out."""
    # A log whose heads are all damaged does not name its cluster.
    cluster_id = max([scan.cluster_id for scan in scans.values()])
    copies = {
        path: attrs.evolve(describe_scan(path, scan), cluster_id=scan.cluster_id or cluster_id)
        for path, scan in scans.items()
    }
    histories = group_into_histories(copies.values())
    check_names(names, histories)
    choice = choose_history(histories, names=names)
    if isinstance(choice, Undecided):
        raise ask_for_history(
            "the directories belong to different clusters or shards, or to several histories of"
            " one. Pass only the directories of one, or its id to --history:",
            choice.candidates,
            histories,
        )
    paths = [path for path, copy in copies.items() if choice.contains(copy)]
    return choice, paths, describe_passed_over(choice, histories)


def _has_redis_commands(scans: Sequence[LogScan]) -> bool:
    """Return whether any intact entry, kept or not, shows that the logs are those of a server.

    A request of one word shows nothing, because a machine of bytes logs its commands like that. Nor
    does a read, because a replicated object has its own request with the name of Redis's DIGEST.
    """
    requests = (
        request[skip_envelope(request, 0) :]
        for scan in scans
        for entry in scan.entries.values()
        if isinstance(entry.payload, Command)
        for request in decode_entry_requests(entry.payload.data)
    )
    commands = (find_command(request[0]) for request in requests if len(request) > 1)
    return any(command is not None and command.kind is not Kind.READ for command in commands)


def _changes_shard_map(entry: Entry) -> bool:
    prefix = control_command(changes.CHANGE_SHARD_MAP)
    return isinstance(entry.payload, Command) and bool(find_requests(entry.payload.data, prefix))


def _find_losses(
    merged_log: MergedLog, scans: Sequence[LogScan], *, is_loss_accepted: bool
) -> list[str]:
    """Raise `Failed` if acknowledged writes may be missing; if that is accepted, say which."""
    last_index = merged_log.last_id.index
    if not last_index:
        raise CannotSalvage("no directory has an intact snapshot or first entry: restore a backup")
    losses: list[str] = []
    if missing_voters := find_missing_voters(merged_log, scans):
        names = ", ".join([member.name for member in missing_voters])
        losses.append(f"the directory of {names} is missing, and may contain acknowledged writes")
    if merged_log.gap is not None:
        losses.append(
            f"the log is damaged in every directory at or just after entry {merged_log.gap.index},"
            f" so the entries {last_index + 1} to {merged_log.gap.last_index} are lost"
        )
    if losses and not is_loss_accepted:
        raise Failed(f"{'; '.join(losses)}. Add --accept-loss to continue without them")
    if 2 * sum([scan.is_end_damaged for scan in scans]) > len(merged_log.configuration.voters):
        losses.append(
            "the end of the log is damaged in most directories, so writes after entry"
            f" {last_index} may be lost"
        )
    return losses
