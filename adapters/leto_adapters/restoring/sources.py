"""The sources of a restore: folders of archives, backups, and directories of stopped nodes."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import takewhile
from pathlib import Path
from typing import Final
from urllib.parse import unquote

import attrs

from leto.archive.folder_record import FolderRecord
from leto.archive.histories import LogCopy, Medium, have_diverged
from leto.archive.log_files import Batch
from leto.archive.outline import Outline, OutlineBuilder, Sample
from leto.archive.replay import Cutoff, correction_after, replay
from leto.lineage import Lineage, decode_lineage, history_id_of, lineage_at
from leto.raft.configuration import EMPTY_CONFIGURATION
from leto.raft.entries import Command, Entry, SnapshotMark
from leto.raft.types import EntryId, Index
from leto.salvage.scan import LogScan
from leto.server.log.entries import decode_entry_requests
from leto.server.log.machine import CannotApply
from leto.server.log.machine_files import MACHINE_DIRECTORY
from leto.server.log.members.exclusion import EXCLUSION_FILE, parse_exclusion
from leto.wal import Corrupt, Owner, has_file
from leto_adapters.archive.folders import Folder, find_folders
from leto_adapters.archive.verification import last_index_outside_log
from leto_adapters.errors import Failed
from leto_adapters.restoring.archived_logs import outline_logs
from leto_adapters.restoring.bases import (
    Base,
    archived_base,
    backup_base,
    empty_base,
    parse_id,
    slots_in,
    snapshot_base,
)
from leto_adapters.stored_files.backup_file import Backup, read_backup
from leto_adapters.stored_files.damaged_logs import last_intact_configuration
from leto_adapters.stored_files.stored_node import (
    latest_configuration,
    open_stopped_directory,
    read_log,
)

_COUNTED_BYTES_MAX: Final = 32 << 20  # a larger source is not replayed only to count its keys
_PROGRAM_REQUESTS: Final = frozenset({b"OPEN", b"VERSION", b"NAMED", b"OUTCOMES"})


@attrs.frozen(kw_only=True, eq=False)
class Source(LogCopy):
    """A copy of a log, with the states from which it can be replayed.

    Attributes:
        bases: The stored states.
        read_entries_after: Returns the entries after an index, and perhaps some earlier ones.
        received_index: The last entry that the copy has received, even if it is now damaged.
        log_bytes: About how much log follows the newest base.
        record: The record of a folder, if it has one.
        damage: A description of each damaged log file.
        cutoff_index: The first entry after the wanted moment, or None if there is none.
    """

    bases: tuple[Base, ...]
    read_entries_after: Callable[[Index], Iterable[Entry]]
    received_index: Index
    log_bytes: int = 0
    record: FolderRecord | None = None
    damage: tuple[str, ...] = ()
    cutoff_index: Index | None = None

    def with_bases(self, bases: Iterable[Base]) -> Source:
        """Return a copy with these bases, the newest first, and the slots and size they show."""
        ordered = sorted(bases, key=lambda base: (base.index, base.unix_ms), reverse=True)
        newest = next((base for base in ordered if base.description), None)
        store_ids = [parse_id(base.description.get("store_id")) for base in ordered]
        source = attrs.evolve(
            self,
            bases=tuple(ordered),
            slots=None if newest is None else slots_in(newest.description),
            slots_index=0 if newest is None else newest.index,
            store_id=next(filter(None, store_ids), self.store_id),
        )
        return attrs.evolve(source, describe_size=cache(partial(_describe_size, source)))


def read_sources(paths: Iterable[Path], cutoff: Cutoff) -> list[Source]:
    """Read archives, backups and data directories, and find out where their logs pass a moment.

    Raises:
        Failed: A path is none of these, is damaged, or belongs to a running node.
        OSError: A file cannot be read.
    """
    sources: list[Source] = []
    for path in paths:
        if not path.is_dir():
            sources += [_describe_backup(backup, cutoff.unix_ms) for backup in read_backup(path)]
        elif folders := find_folders(path):
            sources += [
                attrs.evolve(
                    read_folder(folder, cutoff), is_reverted=any(map(folder.follows, folders))
                )
                for folder in folders
            ]
        else:
            sources.append(read_directory(path, cutoff.unix_ms))
    return sources


def share_backups(sources: Sequence[Source]) -> list[Source]:
    """Return the sources, in which each log can also start from the backups of its history."""

    def fits(backup: Source, log: Source) -> bool:
        lineage = lineage_at(log.lineage, log.cluster_id, backup.last_index)
        return backup.history_id == history_id_of(lineage, log.cluster_id) and not have_diverged(
            backup, log
        )

    backups = [source for source in sources if source.medium is Medium.BACKUP]
    return [
        log
        if log in backups
        else log.with_bases([*log.bases, *[each.bases[0] for each in backups if fits(each, log)]])
        for log in sources
    ]


def _describe_backup(backup: Backup, moment_ms: int | None) -> Source:
    base, cluster_id = backup_base(backup), parse_id(backup.description["cluster_id"])
    source = Source(
        medium=Medium.BACKUP,
        location=str(backup.path),
        node_name=str(backup.description["node"]),
        cluster_id=cluster_id,
        lineage=_lineage_in(base, cluster_id),
        outline=OutlineBuilder(moment_ms).finish().with_states([base.sample]),
        lifetime_ms=(base.unix_ms,),
        bases=(),
        read_entries_after=lambda _index: (),
        received_index=base.index,
    )
    return source.with_bases([base])


def _lineage_in(base: Base, cluster_id: int) -> Lineage:
    """Return a backup's lineage, without a recovery that its node had not applied yet."""
    return lineage_at(
        decode_lineage(str(base.description.get("lineage", ""))), cluster_id, base.index
    )


def read_folder(folder: Folder, cutoff: Cutoff) -> Source:
    """Read the log in a folder of an archive, and the headers of its backups."""
    damage: list[object] = []
    record = folder.read_record(damage.append)  # first, so that the files are at least as new
    catalog = folder.read_catalog()
    bases = [archived_base(folder.path, backup) for backup in catalog.backups]
    start = next((base for base in reversed(bases) if _can_start_from(base, cutoff)), None)
    entries = outline_logs(folder, catalog.logs, start.index if start else 0, cutoff.unix_ms)
    builder = entries.builder
    outline = builder.finish().with_states([base.sample for base in bases])
    lineages = [
        (base.index, _lineage_in(base, folder.cluster_id)) for base in bases if base.description
    ]
    if builder.configuration is not None:
        lineages.append(
            (builder.configuration_index, decode_lineage(builder.configuration.lineage))
        )
    times_ms = [base.unix_ms for base in bases]
    times_ms += [
        each.unix_ms for each in outline.samples if each.unix_ms > min(times_ms, default=0)
    ][-1:]
    times_ms += [record.complete_until_ms] if record and record.complete_until_ms else []
    source = Source(
        medium=Medium.FOLDER,
        location=str(folder.path),
        node_name=unquote(folder.node_name),
        cluster_id=folder.cluster_id,
        predecessor_id=0 if record is None else record.predecessor_id,
        is_restored=any("restored" in base.description for base in bases),
        lineage=max(lineages, key=lambda item: item[0], default=(0, ()))[1],
        outline=outline,
        lifetime_ms=tuple(times_ms),
        bases=(),
        read_entries_after=lambda index: (
            entry
            for batch in folder.read_batches(index, lambda _damage: None)
            for entry in batch.entries
        ),
        received_index=max(entries.received_index, last_index_outside_log(catalog, record)),
        record=record,
        damage=tuple(map(str, [*damage, *entries.damage])),
        log_bytes=sum(
            [log.size_bytes for log in catalog.logs_after(bases[-1].index if bases else 0)]
        ),
    )
    return source.with_bases(bases)


def _can_start_from(base: Base, cutoff: Cutoff) -> bool:
    """Return whether a backup is intact, and lies before the cutoff as far as its name shows."""
    return (
        (cutoff.index is None or base.index < cutoff.index)
        and (cutoff.unix_ms is None or base.unix_ms < cutoff.unix_ms)
        and base.find_damage() is None
    )


def read_directory(path: Path, moment_ms: int | None = None) -> Source:
    """Read the log and the snapshot of a stopped node.

    Raises:
        Failed: The directory has no intact log, or its node is running.
    """
    with open_stopped_directory(path) as descriptor:
        recovered = read_log(descriptor).outcome
        if isinstance(recovered, Corrupt):
            raise Failed(f"{path} is damaged, so run `leto repair` first: {recovered.reason}")
        if recovered.head is None:
            raise Failed(f"{path} is neither an archive nor the data directory of a node")
        head, entries = recovered.head, recovered.entries
        is_on_disk = (path / MACHINE_DIRECTORY).exists()
        has_snapshot = head.snapshot is not None and has_file(head.snapshot) and not is_on_disk
        bases = [snapshot_base(path, head.snapshot)] if head.snapshot and has_snapshot else []
    correction_ms = int(bases[0].description.get("correction_ms", 0)) if bases else 0
    snapshot_id = head.snapshot.last_included if head.snapshot else EntryId(0, 0)
    if entries and entries[0].id.index == 1:
        bases.append(empty_base(path, is_store=not (is_on_disk or _is_of_program(entries))))
    source = Source(
        medium=Medium.DIRECTORY,
        location=str(path),
        node_name=head.identity.name,
        cluster_id=head.cluster_id,
        lineage=decode_lineage(latest_configuration(recovered).lineage),
        outline=_outline_entries(entries, snapshot_id, correction_ms, moment_ms),
        committed_index=snapshot_id.index,
        is_excluded=_is_excluded(path, head.identity),
        bases=(),
        read_entries_after=lambda _index: entries,
        received_index=head.last_index,
        log_bytes=sum([entry.size_bytes for entry in entries]),
    )
    return source.with_bases(bases)


def describe_scan(path: Path, scan: LogScan) -> LogCopy:
    """Describe a log that may be damaged, without loading its snapshot."""
    snapshot = max(
        scan.snapshots,
        key=lambda mark: mark.last_included,
        default=SnapshotMark(configuration=EMPTY_CONFIGURATION),
    )
    snapshot_id, entries = snapshot.last_included, list[Entry]()
    for entry_id in sorted(scan.entries, reverse=True):  # leave out those that were truncated
        is_replaced = bool(entries) and (
            entry_id.index >= entries[-1].id.index
            or entry_id > scan.predecessors.get(entries[-1].id, entry_id)
        )
        if not is_replaced and entry_id.term >= snapshot_id.term:
            entries.append(scan.entries[entry_id])
    size_bytes = snapshot.size_bytes + sum([entry.size_bytes for entry in entries])
    return LogCopy(
        medium=Medium.DIRECTORY,
        location=str(path),
        node_name=scan.owner.name if scan.owner else "",
        cluster_id=scan.cluster_id,
        lineage=decode_lineage(last_intact_configuration(scan).lineage),
        outline=_outline_entries(entries[::-1], snapshot_id, 0, None),
        committed_index=snapshot_id.index,
        is_excluded=scan.owner is not None and _is_excluded(path, scan.owner),
        describe_size=lambda: f"{size_bytes} bytes",
    )


def _is_excluded(path: Path, owner: Owner) -> bool:
    notice = path / EXCLUSION_FILE
    return notice.is_file() and bool(parse_exclusion(notice.read_bytes(), owner.node_id))


def _outline_entries(
    entries: Sequence[Entry], snapshot_id: EntryId, correction_ms: int, moment_ms: int | None
) -> Outline:
    """Return the outline of a node's log. `correction_ms` is that of its snapshot."""
    builder = OutlineBuilder(moment_ms)
    builder.add_batch(
        Batch(tuple([e for e in entries if e.id.index <= snapshot_id.index]), correction_ms)
    )
    for entry in entries:
        if entry.id.index > snapshot_id.index:
            correction_ms = correction_after(entry, correction_ms)
            builder.add_batch(Batch((entry,), correction_ms))
    return builder.finish().with_states([Sample(snapshot_id.index, snapshot_id.term)])


def _is_of_program(entries: Sequence[Entry]) -> bool:
    """Return whether a log begins with requests that only a program's state machine has."""
    commands = [entry.payload for entry in entries if isinstance(entry.payload, Command)]
    return any(
        request[0] in _PROGRAM_REQUESTS
        for command in commands[:16]
        for request in decode_entry_requests(command.data)
    )


def _describe_size(source: Source) -> str:
    """Return the amount of data in a source's last state."""
    base = next(iter(source.bases), None)
    size_bytes = source.log_bytes
    with suppress(Failed, OSError, CannotApply):
        size_bytes += base.measure_bytes() if base else 0
        if base is not None and base.is_store():
            if size_bytes > _COUNTED_BYTES_MAX:
                key_count = base.description.get("keys", 0)
                return f"{size_bytes} bytes, and {key_count} keys at entry {base.index}"
            machine, last_index = base.load_store(), source.last_index
            entries = source.read_entries_after(base.index)
            replay(
                machine, base.index, takewhile(lambda each: each.id.index <= last_index, entries)
            )
            return f"{machine.key_count} keys"
    return f"{size_bytes} bytes"
