"""The sources of a restore: what each can restore, and which of them belong to a given moment.

A *base* is a backup or snapshot from which a replay can start. A *history* is one node's log of one
cluster with its bases, from a folder of an archive or from the data directory of a stopped node.

A split or a restore creates a cluster with a new id, which *supersedes* its predecessor in the
slots that it takes over. An archive keeps the folders of both.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final

import attrs

from leto.archive.folder_record import FolderRecord
from leto.archive.periods import Period, Restorable
from leto.archive.replay import Cutoff
from leto.kv import KeyValueMachine
from leto.kv.sharding.slots import SLOT_COUNT, parse_slots
from leto.machine import SnapshotUnreadable
from leto.raft.entries import Entry, SnapshotMark
from leto.raft.types import EntryId, Index
from leto.wal import Corrupt, has_file
from leto_adapters.archive.folders import Folder, OnDamage, find_folders
from leto_adapters.archive.verification import (
    end_time_ms,
    last_index_of,
    last_index_outside_log,
    verify_folder,
)
from leto_adapters.errors import Failed
from leto_adapters.stored_files.backup_file import (
    Backup,
    Description,
    read_backup,
    read_first_description,
)
from leto_adapters.stored_files.stored_node import open_stopped_directory, read_log, read_snapshot

_ALL_SLOTS: Final = range(SLOT_COUNT)


@attrs.frozen(kw_only=True)
class Base:
    """A stored state from which a replay can start.

    Attributes:
        index: The last entry that the state includes.
        unix_ms: When the state was stored, or 0 if that is unknown.
        load: Returns the state, or raises `Failed`.
        description: The header of a backup; empty for a snapshot.
    """

    index: Index
    unix_ms: int
    load: Callable[[], KeyValueMachine]
    description: Description = attrs.field(factory=dict[str, str | int])


@attrs.frozen(kw_only=True)
class History:
    """One node's log of one cluster, with the states from which it can be replayed.

    Attributes:
        path: The folder or data directory.
        cluster_id: The id of the cluster or shard.
        last_index: The last entry that the history has received, even if it is now damaged.
        last_entry: The last intact entry, if there is any.
        end_ms: The latest time at which an archiving node was seen alive; None for a directory.
        record: The record of a folder, if it has one.
        bases: The stored states.
        read_entries_after: Returns the entries after an index, and perhaps some earlier ones.
    """

    path: Path
    cluster_id: int
    last_index: Index
    last_entry: EntryId | None
    end_ms: int | None = None
    record: FolderRecord | None = None
    bases: Sequence[Base]
    read_entries_after: Callable[[Index], Iterable[Entry]]

    @property
    def store_id(self) -> int:
        """The id that all shards of the cluster have in common, or 0 if no backup names it."""
        ids = [_parse_id(base.description.get("store_id")) for base in self.bases]
        return next(filter(None, reversed(ids)), 0)

    @property
    def related_ids(self) -> frozenset[int]:
        """The cluster's own id, and those of the clusters from which it descends."""
        predecessor_id = 0 if self.record is None else self.record.predecessor_id
        return frozenset({self.cluster_id, predecessor_id, self.store_id} - {0})

    def bases_before(self, cutoff: Cutoff) -> list[Base]:
        """Return the bases that lie before the cutoff, the newest first."""
        bases = [base for base in self.bases if cutoff.admits(base.index, base.unix_ms)]
        return sorted(bases, key=lambda base: (base.index, base.unix_ms), reverse=True)

    def slots_at(self, cutoff: Cutoff) -> range:
        """Return the shard's slots in its last readable base before the cutoff, if it has one."""
        for base in self.bases_before(cutoff):
            if base.description:
                return slots_in(base.description)
            with suppress(Failed, OSError):
                shard_map = base.load().shard_map
                return _ALL_SLOTS if shard_map is None else shard_map.own_slots
        return range(0)

    def was_discarded_by(self, other: "History") -> bool:
        """Return whether `other` shows that the end of this log is not part of the cluster's.

        That is so after a forced recovery, or if a data directory ends with uncommitted entries.
        """
        own_entry, other_entry = self.last_entry, other.last_entry
        if own_entry is None or other_entry is None:
            return False
        return other_entry.term > own_entry.term and other_entry.index <= own_entry.index


@attrs.frozen(kw_only=True)
class ClusterHistories:
    """The histories of one cluster or shard, with its slots at the moment that is wanted."""

    histories: Sequence[History]
    slots: range

    @property
    def related_ids(self) -> frozenset[int]:
        """The cluster's own id, and those of the clusters from which it descends."""
        return frozenset[int]().union(*[history.related_ids for history in self.histories])


def slots_in(description: Description) -> range:
    """Return the hash slots that a shard's backup covers; none if the shard had been replaced."""
    if "slots" not in description:
        return _ALL_SLOTS
    return parse_slots(str(description["slots"])) or range(0)


def _parse_id(hex_id: object) -> int:
    try:
        return int(str(hex_id), 16)
    except ValueError:
        return 0


# --- what can be restored --------------------------------------------------------------------


def survey(paths: Iterable[Path], *, before_ms: int | None = None) -> list[Restorable]:
    """Verify archives and backup files, and describe what each folder and each shard can restore.

    This loads no data. It leaves out the folders that begin after `before_ms`, and those of
    clusters that had been superseded by then. The default is the present.

    Raises:
        Failed: A path is neither an archive nor an intact backup.
        OSError: A file cannot be read.
    """
    cutoff = Cutoff(unix_ms=before_ms)
    restorables: list[Restorable] = []
    histories: list[History] = []
    for path in paths:
        if not path.is_dir():
            restorables += map(_describe_backup, read_backup(path))
        elif folders := find_folders(path):
            histories += [read_archive_history(folder, lambda _: None) for folder in folders]
        else:
            raise Failed(f"{path} is not an archive: it has no folder of a node")
    for cluster in drop_superseded(group_by_cluster(histories, cutoff), cutoff):
        restorables += [describe_folder(history, cluster.slots) for history in cluster.histories]
    return restorables


def describe_folder(history: History, slots: range) -> Restorable:
    """Verify the folder of an archived history, and describe what it can restore."""
    report = verify_folder(Folder(history.path))
    return Restorable(
        path=str(history.path),
        cluster_id=history.cluster_id,
        store_id=history.store_id,
        slots=slots,
        periods=report.periods,
        damage=tuple(map(str, report.damage)),
        has_lost_end=report.has_lost_end,
    )


def _describe_backup(backup: Backup) -> Restorable:
    description = backup.description
    index, unix_ms = int(description["index"]), int(description["unix_ms"])
    return Restorable(
        path=str(backup.path),
        cluster_id=_parse_id(description["cluster_id"]),
        store_id=_parse_id(description.get("store_id")),
        slots=slots_in(description),
        periods=(Period(first_index=index, last_index=index, start_ms=unix_ms, end_ms=unix_ms),),
    )


# --- which clusters belong to a moment -------------------------------------------------------


def group_by_cluster(histories: Sequence[History], cutoff: Cutoff) -> list[ClusterHistories]:
    """Group the histories that have a base before the cutoff.

    A shard's newest base decides its slots. A node that has left in a split has only earlier ones,
    with all the slots of both shards.
    """
    by_cluster: dict[int, list[History]] = {}
    for history in histories:
        if history.bases_before(cutoff):
            by_cluster.setdefault(history.cluster_id, []).append(history)
    return [
        ClusterHistories(
            histories=group,
            slots=max(group, key=lambda each: each.bases_before(cutoff)[0].index).slots_at(cutoff),
        )
        for group in by_cluster.values()
    ]


def drop_superseded(clusters: Sequence[ClusterHistories], cutoff: Cutoff) -> list[ClusterHistories]:
    """Return the clusters without those that a related one had superseded before the cutoff."""
    return [
        cluster
        for cluster in clusters
        if not any(
            _supersedes(relative, cluster, cutoff)
            for relative in _find_relatives(cluster, clusters)
        )
    ]


def _find_relatives(
    cluster: ClusterHistories, clusters: Sequence[ClusterHistories]
) -> list[ClusterHistories]:
    """Return the other clusters that a chain of splits and restores connects with this one."""
    ids = cluster.related_ids
    while True:
        relatives = [other for other in clusters if not ids.isdisjoint(other.related_ids)]
        all_ids = ids.union(*[relative.related_ids for relative in relatives])
        if all_ids == ids:
            return [relative for relative in relatives if relative is not cluster]
        ids = all_ids


def _supersedes(later: ClusterHistories, earlier: ClusterHistories, cutoff: Cutoff) -> bool:
    """Return whether `later` took over slots of `earlier`, and began after that had ended.

    A cluster that was restored for a test runs beside the original, and does not supersede it. A
    restored cluster uses the indexes of the discarded entries again, so an index that both have is
    ambiguous.
    """
    if earlier.slots and not (
        earlier.slots.start < later.slots.stop and later.slots.start < earlier.slots.stop
    ):
        return False
    start_ms = min([base.unix_ms for history in later.histories for base in history.bases])
    return all(
        history.end_ms is not None
        and history.end_ms < start_ms
        and (cutoff.index is None or history.last_index + 1 < cutoff.index)
        for history in earlier.histories
    )


# --- reading histories -----------------------------------------------------------------------


def read_histories(path: Path, exit_stack: ExitStack, on_damage: OnDamage) -> list[History]:
    """Return the histories in an archive or data directory, which `exit_stack` keeps locked."""
    folders = find_folders(path)
    if folders:
        return [read_archive_history(folder, on_damage) for folder in folders]
    return [_read_node_history(path, exit_stack.enter_context(open_stopped_directory(path)))]


def read_archive_history(folder: Folder, on_damage: OnDamage) -> History:
    """Return the history in a folder of an archive. Only its newest log files are read now."""
    record = folder.read_record(on_damage)  # first, so that the files are at least as new
    catalog = folder.read_catalog()
    bases = [
        Base(
            index=backup.index,
            unix_ms=backup.unix_ms,
            load=partial(_load_backup_file, folder.path / backup.file_name),
            description=read_first_description(folder.path / backup.file_name),
        )
        for backup in catalog.backups
    ]
    last_index, last_entry = last_index_outside_log(catalog, record), None
    times_ms = [0 if record is None else record.complete_until_ms, *[b.unix_ms for b in bases]]
    for log in reversed(catalog.logs):
        log_file = folder.scan_log(log, on_damage)
        last_index = max(last_index, last_index_of(log, log_file))
        if log_file.batches:
            last_entry = log_file.batches[-1].decode().entries[-1].id
            times_ms.append(end_time_ms(log_file.batches))
            break
    return History(
        path=folder.path,
        cluster_id=folder.cluster_id,
        last_index=last_index,
        last_entry=last_entry,
        end_ms=max(times_ms),
        record=record,
        bases=bases,
        read_entries_after=lambda index: (
            entry for batch in folder.read_batches(index, on_damage) for entry in batch.entries
        ),
    )


def _read_node_history(path: Path, directory_descriptor: int) -> History:
    """Return the history in the open data directory of a stopped node."""
    recovered = read_log(directory_descriptor).outcome
    if isinstance(recovered, Corrupt):
        raise Failed(f"{path} is damaged, so run `leto repair` first: {recovered.reason}")
    if recovered.head is None:
        raise Failed(f"{path} is neither an archive nor the data directory of a node")
    snapshot, entries = recovered.head.snapshot, recovered.entries
    bases: list[Base] = []
    if snapshot is not None and has_file(snapshot):
        load = partial(_load_snapshot, directory_descriptor, snapshot)
        bases.append(Base(index=snapshot.last_included.index, unix_ms=0, load=load))
    if entries and entries[0].id.index == 1:
        bases.append(Base(index=0, unix_ms=0, load=KeyValueMachine))
    return History(
        path=path,
        cluster_id=recovered.head.cluster_id,
        last_index=recovered.head.last_index,
        last_entry=entries[-1].id if entries else None,
        bases=bases,
        read_entries_after=lambda _index: entries,
    )


def add_bases(history: History, backups: Sequence[Backup]) -> History:
    """Return a copy of `history` with those `backups` as bases that belong to its cluster."""
    added_bases = [
        Base(
            index=int(backup.description["index"]),
            unix_ms=int(backup.description["unix_ms"]),
            load=partial(load_backup, backup),
            description=backup.description,
        )
        for backup in backups
        if _parse_id(backup.description["cluster_id"]) == history.cluster_id
    ]
    return attrs.evolve(history, bases=[*history.bases, *added_bases])


def _load_backup_file(path: Path) -> KeyValueMachine:
    """Verify an archived backup, which has one shard, and load it."""
    return load_backup(read_backup(path)[0])


def load_backup(backup: Backup) -> KeyValueMachine:
    """Load a backup into a new key-value store, or raise `Failed`."""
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
