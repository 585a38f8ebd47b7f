"""`leto repair`: create a new single-node cluster from the damaged directories of stopped nodes.

The old directories are only read. `leto.salvage` combines their logs, and the new node applies the
result when it starts, so this works for any state machine that the log and a snapshot describe.
"""

import random
import time
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

import attrs

from leto.control_commands import LEVEL, control_command, epoch_command
from leto.kv import KeyValueMachine
from leto.kv.sharding import changes
from leto.levels import EPOCHS_LEVEL
from leto.raft.actions import Write
from leto.raft.entries import Command, Entry, HardState, SnapshotMark
from leto.raft.types import EntryId
from leto.resp import Request, encode_requests
from leto.salvage.merge import MergedLog, find_missing_voters, merge_logs
from leto.salvage.scan import CannotSalvage, LogScan
from leto.server.log.boot import bootstrap_log
from leto.server.log.entries import encode_entry, find_requests
from leto.server.program.replicated_machine import SNAPSHOT_FORMATS
from leto.server.settings import Settings
from leto.wal import (
    DiskOperation,
    Recovered,
    Rename,
    SyncDirectory,
    SyncFile,
    WriteAt,
    has_file,
    segment_name,
    snapshot_name,
)
from leto_adapters.archive.origin import write_restored_from
from leto_adapters.commands import subcommand
from leto_adapters.commands.restore_flags import add_new_node_flags
from leto_adapters.errors import Failed
from leto_adapters.runtime.disk import Files
from leto_adapters.stored_files.damaged_logs import locate_intact_snapshots, scan_log
from leto_adapters.stored_files.new_node import NO_EPOCH_WARNING, create_empty_directory
from leto_adapters.stored_files.stored_node import open_stopped_directory, read_snapshot

_CHUNK_BYTES: Final = 1 << 20
_UNFINISHED_LOG_NAME: Final = "repaired-log.partial"


@attrs.frozen(kw_only=True)
class _Contents:
    """What the merged log contains: whether its cluster has been split, and its command level."""

    is_shard: bool
    command_level: int


def main(arguments: Sequence[str]) -> int:
    """Run `leto repair`; return 0 once the new data directory is ready."""
    parser = subcommand.Parser("repair")
    parser.add_argument(
        "directories",
        type=Path,
        nargs="+",
        metavar="DIR",
        help="data directories of all voters, or copies of them; they are not changed",
    )
    add_new_node_flags(parser)
    parser.add_switch(
        "--accept-loss",
        "continue even if a voter's directory is missing, or an entry is damaged in every"
        " directory; acknowledged writes may be lost",
    )
    options = parser.parse_args(arguments)
    return subcommand.run("repair", lambda: _repair_and_report(options))


def _repair_and_report(options: Namespace) -> int:
    """Merge the directories, write the new one, print the next steps, and return 0."""
    with ExitStack() as locks:
        paths = list({path.resolve(): path for path in options.directories}.values())
        descriptors = {path: locks.enter_context(open_stopped_directory(path)) for path in paths}
        try:
            scans = [_scan_directory(path) for path in paths]
            directory_by_snapshot = locate_intact_snapshots(paths, scans)
            merged_log = merge_logs(scans, list(directory_by_snapshot))
        except CannotSalvage as error:
            raise Failed(str(error)) from error
        _check_for_loss(merged_log, scans, is_loss_accepted=options.accept_loss)
        snapshot_directory = directory_by_snapshot.get(merged_log.snapshot, paths[0])
        contents = _examine(merged_log, snapshot_directory, descriptors[snapshot_directory])
        _write_new_node(
            merged_log,
            snapshot_directory,
            options.raftdir,
            options.id,
            contents,
            max([scan.cluster_id for scan in scans]),
        )
    print(
        f"{options.raftdir}: created a new single-node cluster with the log up to entry"
        f" {merged_log.last_id.index}. Start it with: leto -id {options.id.name} -raftdir"
        f" {options.raftdir}"
    )
    if contents.command_level < EPOCHS_LEVEL:
        print(NO_EPOCH_WARNING)
    if contents.is_shard:
        print(
            "The new node holds one shard of a larger cluster. Send it RAFT MEET with the"
            " address of a node of another shard."
        )
    return 0


def _scan_directory(path: Path) -> LogScan:
    """Scan the log in a data directory, and print where it is damaged."""
    scan = scan_log(path)
    owner_text = "unknown node" if scan.owner is None else f"node {scan.owner.name}"
    print(f"{path}: {owner_text}, {len(scan.entries)} intact entries")
    for position in scan.damaged_at:
        print(f"  {segment_name(position.segment)} is damaged at offset {position.offset}")
    return scan


def _check_for_loss(
    merged_log: MergedLog, scans: Sequence[LogScan], *, is_loss_accepted: bool
) -> None:
    """Raise `Failed` if acknowledged writes may be missing; if that is accepted, only warn."""
    last_index = merged_log.last_id.index
    if not last_index:
        raise Failed("no directory has an intact snapshot or first entry: restore a backup")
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
    for loss in losses:
        print(f"warning: {loss}")


def _examine(merged_log: MergedLog, snapshot_directory: Path, descriptor: int) -> _Contents:
    """Find out what the snapshot and the entries contain, without applying the entries."""
    snapshot, is_shard, command_level = merged_log.snapshot, False, 1
    machine = read_snapshot(descriptor, snapshot)
    if isinstance(machine, KeyValueMachine):
        is_shard, command_level = machine.shard_map is not None, machine.command_level
    elif has_file(snapshot):
        with (snapshot_directory / snapshot_name(snapshot.last_included)).open("rb") as file:
            command_level, _ = SNAPSHOT_FORMATS.get(file.read(1), (1, 1))
    for entry in merged_log.entries:
        if isinstance(entry.payload, Command):
            data = entry.payload.data
            if find_requests(data, control_command(changes.CHANGE_SHARD_MAP)):
                is_shard = True
            for request in find_requests(data, control_command(LEVEL)):
                command_level = max(command_level, int(request[3]))
    return _Contents(is_shard=is_shard, command_level=command_level)


def _write_new_node(
    merged_log: MergedLog,
    snapshot_directory: Path,
    path: Path,
    settings: Settings,
    contents: _Contents,
    former_cluster_id: int,
) -> None:
    """Create a data directory with the merged log, and a copy of its snapshot.

    The log gets its name last, so that no node can start with a part of it.
    """
    first_segment = segment_name(1)
    with create_empty_directory(path) as directory, closing(Files(directory.descriptor)) as files:
        write_restored_from(path, former_cluster_id)
        for disk_op in _snapshot_copy_operations(merged_log.snapshot, snapshot_directory):
            files.perform(disk_op)
        for disk_op in _log_file_operations(merged_log, settings, contents):
            if not isinstance(disk_op, SyncDirectory) and disk_op.file == first_segment:
                files.perform(attrs.evolve(disk_op, file=_UNFINISHED_LOG_NAME))
            else:
                files.perform(disk_op)
        files.perform(Rename(_UNFINISHED_LOG_NAME, first_segment))
        files.perform(SyncDirectory())


def _snapshot_copy_operations(
    snapshot: SnapshotMark, source_directory: Path
) -> Iterator[DiskOperation]:
    """Yield the file operations that copy a snapshot from `source_directory`."""
    if not has_file(snapshot):
        return
    file_name = snapshot_name(snapshot.last_included)
    with (source_directory / file_name).open("rb") as file:
        for offset in range(0, snapshot.size_bytes, _CHUNK_BYTES):
            chunk = file.read(min(_CHUNK_BYTES, snapshot.size_bytes - offset))
            yield WriteAt(file_name, offset, chunk)
    yield SyncFile(file_name)


def _log_file_operations(
    merged_log: MergedLog, settings: Settings, contents: _Contents
) -> Iterator[DiskOperation]:
    """Yield the file operations that bootstrap a cluster whose log has the merged entries."""
    snapshot = attrs.evolve(merged_log.snapshot, before_log=merged_log.snapshot.last_included)
    new_log = bootstrap_log(Recovered(), settings, random.SystemRandom(), snapshot)
    yield from new_log.steps
    entries, last_id = merged_log.entries_without_configurations(), merged_log.last_id
    unix_ms, requests = time.time_ns() // 1_000_000, list[Request]()
    if contents.is_shard:  # the shard map must learn this shard's new cluster id
        requests.append(changes.restored_shard_command(new_log.log.cluster_id, unix_ms))
    if contents.command_level >= EPOCHS_LEVEL:
        requests.append(epoch_command(unix_ms))
    if requests:
        command = Command(encode_entry(0, [encode_requests(requests)]).joined())
        entries.append(Entry(EntryId(last_id.term, last_id.index + 1), command))
    hard_state = HardState(current_term=last_id.term)
    for write_number, batch in enumerate(_split_into_batches(entries), 1):
        yield from new_log.log.operations_for(
            Write(seq=write_number, hard_state=hard_state, entries=batch)
        )
        new_log.log.synced(new_log.log.end)
    yield from new_log.log.operations_to_stop()


def _split_into_batches(entries: Sequence[Entry]) -> Iterator[tuple[Entry, ...]]:
    """Yield batches of about `_CHUNK_BYTES`, because a node reads each frame as a whole."""
    batch: list[Entry] = []
    size_bytes = 0
    for entry in entries:
        batch.append(entry)
        size_bytes += entry.size_bytes
        if size_bytes >= _CHUNK_BYTES or entry is entries[-1]:
            yield tuple(batch)
            batch, size_bytes = [], 0
