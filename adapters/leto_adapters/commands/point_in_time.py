"""Point-in-time recovery for `leto restore`: it replays a log up to a past moment (the *cutoff*).

A *base* is a backup or snapshot from which a replay can start. A *history* is one node's log with
its bases, from a folder of an archive or from the data directory of a stopped node.

Histories are never combined, but if one of them has a gap or a damaged file, that of another node
is tried.
"""

import tempfile
import time
from argparse import ArgumentTypeError, Namespace
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Final

import attrs

from leto.archive.replay import Cutoff, ReplayEnd, replay
from leto.kv import KeyValueMachine
from leto.machine import SnapshotUnreadable
from leto.raft.entries import Entry, SnapshotMark
from leto.raft.types import Index
from leto.server.log.machine import CannotApply
from leto.steps import run_to_end
from leto.wal import Corrupt, has_file
from leto_adapters.archive.folders import (
    Folder,
    build_backup_description,
    find_folders,
    format_time,
    to_unix_ms,
)
from leto_adapters.commands.backup_file import Backup, read_backup, write_backup
from leto_adapters.commands.new_node import create_empty_directory
from leto_adapters.commands.stored_node import open_stopped_directory, read_log, read_snapshot
from leto_adapters.commands.subcommand import Failed, Parser

_CHUNK_BYTES: Final = 1 << 20


@attrs.frozen(kw_only=True)
class _Base:
    """A stored state from which a replay can start.

    Attributes:
        index: The last entry that the state includes.
        unix_ms: When the state was stored, or 0 if that is unknown.
        load: Returns the state, or raises `Failed`.
    """

    index: Index
    unix_ms: int
    load: Callable[[], KeyValueMachine]


@attrs.frozen(kw_only=True)
class _History:
    """One node's log of one cluster, with the states from which it can be replayed."""

    path: Path
    cluster_id: int
    last_index: Index
    bases: Sequence[_Base]
    read_entries_after: Callable[[Index], Iterable[Entry]]

    def bases_before(self, cutoff: Cutoff) -> list[_Base]:
        """Return the bases that lie before the cutoff, the newest first."""
        bases = [base for base in self.bases if cutoff.admits(base.index, base.unix_ms)]
        return sorted(bases, key=lambda base: base.index, reverse=True)


def add_cutoff_flags(parser: Parser) -> None:
    """Add `--before` and `--before-index`, which exclude each other."""
    cutoff_flags = parser.add_mutually_exclusive_group()
    cutoff_flags.add_argument(
        "--before",
        type=_parse_time,
        metavar="TIME",
        help="restore the state just before this time, such as 2026-01-31T14:03+01:00",
    )
    cutoff_flags.add_argument(
        "--before-index",
        type=int,
        metavar="INDEX",
        help="restore the state just before this log entry, which `leto inspect` shows",
    )


def _parse_time(text: str) -> int:
    """Parse a date and time with a time zone, in ISO 8601, into Unix milliseconds."""
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise ArgumentTypeError(
            f"{text!r} is not a valid time: use the form 2026-01-31T14:03:00+01:00"
        ) from None
    if moment.tzinfo is None:
        raise ArgumentTypeError(
            f"{text!r} has no time zone: add Z for UTC, or an offset such as +01:00"
        )
    return to_unix_ms(moment)


@contextmanager
def open_backups(options: Namespace) -> Iterator[Sequence[Backup]]:
    """Yield the backups that the command line selects: those in a file, or a replayed one.

    A replayed backup is a temporary file below the new data directory, whose disk is meant to hold
    this much data.

    Raises:
        Failed: The selected moment cannot be restored.
    """
    cutoff = Cutoff(index=options.before_index, unix_ms=options.before)
    files = [path for path in options.sources if not path.is_dir()]
    directories = [path for path in options.sources if path.is_dir()]
    backups = [backup for path in files for backup in read_backup(path)]
    if not directories:
        if cutoff.is_set or len(files) > 1:
            raise Failed(
                "a backup file has no log to replay: also pass an archive or a data directory"
            )
        yield backups
        return
    with ExitStack() as exit_stack:
        histories = [
            _add_bases(history, backups)
            for path in directories
            for history in _read_histories(path, exit_stack)
        ]
        slot = options.slots[0] if options.slots else options.slot
        with create_empty_directory(options.raftdir):
            history, machine, index = _replay_best_history(histories, cutoff, slot)
        temporary_directory = exit_stack.enter_context(
            tempfile.TemporaryDirectory(dir=options.raftdir)
        )
        description = build_backup_description(
            machine, history.cluster_id, "replay", index, machine.unix_ms
        )
        chunks = ((0, chunk) for chunk in machine.snapshot(_CHUNK_BYTES))
        replayed_backups = write_backup(
            Path(temporary_directory) / "replayed.backup", [description], chunks
        )
        print(
            f"{history.path}: replayed up to entry {index}, written at"
            f" {format_time(machine.unix_ms)}"
        )
        _report_expired_keys(machine)
        yield replayed_backups


def _read_histories(path: Path, exit_stack: ExitStack) -> list[_History]:
    """Return the histories in an archive or data directory, which `exit_stack` keeps locked."""
    folders = find_folders(path)
    if folders:
        return [_read_archive_history(folder) for folder in folders]
    return [_read_node_history(path, exit_stack.enter_context(open_stopped_directory(path)))]


def _read_archive_history(folder: Folder) -> _History:
    """Return the history in a folder of an archive."""
    bases = [
        _Base(
            index=backup.index,
            unix_ms=backup.unix_ms,
            load=partial(_load_backup_file, folder.path / backup.file_name),
        )
        for backup in folder.read_catalog().backups
    ]
    log_end = folder.read_log_end()
    return _History(
        path=folder.path,
        cluster_id=folder.cluster_id,
        last_index=max([log_end.last_index if log_end else 0, *[base.index for base in bases]]),
        bases=bases,
        read_entries_after=lambda index: (
            entry for batch in folder.read_batches(index) for entry in batch.entries
        ),
    )


def _read_node_history(path: Path, directory_descriptor: int) -> _History:
    """Return the history in the open data directory of a stopped node."""
    recovered = read_log(directory_descriptor).outcome
    if isinstance(recovered, Corrupt):
        raise Failed(f"{path} is damaged, so run `leto repair` first: {recovered.reason}")
    if recovered.head is None:
        raise Failed(f"{path} is neither an archive nor the data directory of a node")
    snapshot = recovered.head.snapshot
    bases: list[_Base] = []
    if snapshot is not None and has_file(snapshot):
        load = partial(_load_snapshot, directory_descriptor, snapshot)
        bases.append(_Base(index=snapshot.last_included.index, unix_ms=0, load=load))
    if recovered.entries and recovered.entries[0].id.index == 1:
        bases.append(_Base(index=0, unix_ms=0, load=KeyValueMachine))
    return _History(
        path=path,
        cluster_id=recovered.head.cluster_id,
        last_index=recovered.head.last_index,
        bases=bases,
        read_entries_after=lambda _index: recovered.entries,
    )


def _add_bases(history: _History, backups: Sequence[Backup]) -> _History:
    """Return a copy of `history` with those `backups` as bases that belong to its cluster."""
    added_bases = [
        _Base(
            index=int(backup.description["index"]),
            unix_ms=int(backup.description["unix_ms"]),
            load=partial(_load_backup, backup),
        )
        for backup in backups
        if backup.description["cluster_id"] == f"{history.cluster_id:016x}"
    ]
    return attrs.evolve(history, bases=[*history.bases, *added_bases])


def _load_backup_file(path: Path) -> KeyValueMachine:
    """Verify an archived backup, which has one shard, and load it."""
    return _load_backup(read_backup(path)[0])


def _load_backup(backup: Backup) -> KeyValueMachine:
    """Load a backup into a new key-value store."""
    machine = KeyValueMachine()
    machine.begin_restore()
    try:
        for chunk in backup.read_chunks():
            machine.restore_chunk(chunk)
        machine.finish_restore()
    except SnapshotUnreadable as error:
        raise Failed(f"{backup.path}: {error}") from error
    return machine


def _load_snapshot(directory_descriptor: int, snapshot: SnapshotMark) -> KeyValueMachine:
    """Load the snapshot of a data directory into a new key-value store."""
    machine = read_snapshot(directory_descriptor, snapshot)
    if isinstance(machine, Corrupt):
        raise Failed(f"{machine.file}: {machine.reason}")
    if machine is None:
        raise Failed(
            "the data belongs to a replicated Python object, and only the program that defines"
            " that object can replay the log"
        )
    return machine


def _replay_best_history(
    histories: Sequence[_History], cutoff: Cutoff, slot: int | None
) -> tuple[_History, KeyValueMachine, Index]:
    """Replay the longest history that reaches the cutoff; return it, its state and its index.

    Raises:
        Failed: No history reaches the cutoff, or those of several clusters might.
    """
    if not any(history.bases for history in histories):
        raise Failed("there is no backup or snapshot from which the log could be replayed")
    candidates = [history for history in histories if history.bases_before(cutoff)]
    if not candidates:
        oldest_text = _describe_oldest_base(histories)
        raise Failed(f"there is no backup from before that point: the oldest is at {oldest_text}")
    cluster_id = _select_cluster(candidates, cutoff, slot)
    failures: list[str] = []
    for history in sorted(candidates, key=lambda history: history.last_index, reverse=True):
        if history.cluster_id != cluster_id:
            continue
        try:
            return history, *_replay_history(history, cutoff)
        except Failed as failure:
            failures.append(f"{history.path}: {failure}")
    raise Failed("; ".join(failures))


def _select_cluster(histories: Sequence[_History], cutoff: Cutoff, slot: int | None) -> int:
    """Return the id of the histories' only cluster, or of the only shard that owned `slot`.

    A shard's newest base decides. A node that has left in a split has only earlier ones, with all
    the slots of both shards.
    """
    by_newest_base = sorted(histories, key=lambda history: history.bases_before(cutoff)[0].index)
    newest_by_cluster = {history.cluster_id: history for history in by_newest_base}
    matches = list(newest_by_cluster.values())
    if slot is not None and len(matches) > 1:
        matches = [history for history in matches if _owns_slot(history, cutoff, slot)]
    if not matches:
        raise Failed(f"no shard had the slot {slot} at that moment")
    if len(matches) > 1:
        choices = [f"{match.path} (from {_describe_oldest_base([match])})" for match in matches]
        raise Failed(
            "the folders belong to several clusters or shards (a cluster that was restored counts"
            " as a new one). Select a shard with --slot, or name one of these folders:"
            f" {', '.join(choices)}"
        )
    return matches[0].cluster_id


def _describe_oldest_base(histories: Sequence[_History]) -> str:
    """Return the index of the histories' oldest base, and its time if that is known."""
    bases = [base for history in histories for base in history.bases]
    oldest = min(bases, key=lambda base: (base.unix_ms, base.index))
    time_text = f", written at {format_time(oldest.unix_ms)}" if oldest.unix_ms else ""
    return f"entry {oldest.index}{time_text}"


def _owns_slot(history: _History, cutoff: Cutoff, slot: int) -> bool:
    """Return whether the shard had the slot in its last loadable base before the cutoff."""
    try:
        shard_map = _load_newest_base(history, cutoff)[1].shard_map
    except Failed:
        return False
    return shard_map is None or slot in shard_map.own_slots


def _load_newest_base(history: _History, cutoff: Cutoff) -> tuple[Index, KeyValueMachine]:
    """Load the newest intact base that lies before the cutoff; return its index and its state."""
    failure = Failed("the snapshot is newer than the restore point: also pass an older backup file")
    for base in history.bases_before(cutoff):
        try:
            machine = base.load()
        except (Failed, OSError) as error:
            failure = Failed(str(error))
            continue
        if cutoff.admits(base.index, machine.unix_ms):
            return base.index, machine
    raise failure


def _replay_history(history: _History, cutoff: Cutoff) -> tuple[KeyValueMachine, Index]:
    """Replay a history up to the cutoff, or to its end if there is none; return state and index."""
    base_index, machine = _load_newest_base(history, cutoff)
    try:
        last_replayed_index, end_reason = replay(
            machine, base_index, history.read_entries_after(base_index), cutoff
        )
    except CannotApply as error:
        raise Failed(f"an entry cannot be applied ({error.__cause__!r})") from error
    is_log_complete = (
        end_reason is ReplayEnd.END_OF_LOG and last_replayed_index >= history.last_index
    )
    if end_reason is ReplayEnd.CUTOFF or (is_log_complete and not cutoff.is_set):
        return machine, last_replayed_index
    raise Failed(
        f"the log {'ends' if is_log_complete else 'has a gap'} after entry {last_replayed_index},"
        f" written at {format_time(machine.unix_ms)}. To restore the state as of that entry, use"
        f" --before-index {last_replayed_index + 1}"
    )


def _report_expired_keys(machine: KeyValueMachine) -> None:
    """Advance the machine to the present, and print how many keys have expired meanwhile."""
    key_count = machine.key_count
    run_to_end(machine.advance_time(time.time_ns() // 1_000_000 - machine.correction_ms))
    if expired_count := key_count - machine.key_count:
        print(
            f"{expired_count} of the {key_count} restored keys have expired in the meantime, and"
            " will be deleted"
        )
