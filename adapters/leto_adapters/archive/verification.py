"""The verification of a folder of an archive, for `leto check` and for a node's daily check.

It is safe while the node writes the folder: an unfinished write looks like a torn end, and a file
that expires meanwhile is skipped.
"""

import errno
from collections.abc import Callable, Iterator, Sequence
from operator import attrgetter
from pathlib import Path

import attrs

from leto.archive.catalog import ArchivedBackup, ArchivedLog, Catalog
from leto.archive.folder_record import FolderRecord
from leto.archive.log_files import LogFile, StoredBatch
from leto.archive.periods import Period, Run, find_periods
from leto.raft.entries import Command
from leto.raft.types import Index
from leto.server.log.entries import decode_stamp
from leto_adapters.archive.folders import Damage, Folder, OnDamage
from leto_adapters.errors import Failed
from leto_adapters.stored_files.backup_file import read_backup


@attrs.frozen(kw_only=True)
class FolderReport:
    """The result of a verification.

    Attributes:
        periods: The periods that can be restored, oldest first.
        damage: The damaged files.
        last_index: The last entry that is known to have been archived.
        is_newest_backup_damaged: Whether a restore of the latest state needs an older backup.
    """

    periods: tuple[Period, ...]
    damage: tuple[Damage, ...]
    last_index: Index
    is_newest_backup_damaged: bool

    @property
    def has_lost_end(self) -> bool:
        """True if the latest state that was archived cannot be restored."""
        return self.last_index > (self.periods[-1].last_index if self.periods else 0)


def verify_folder(folder: Folder, pause: Callable[[], None] = lambda: None) -> FolderReport:
    """Read all files of a folder, and call `pause` after each.

    Raises:
        OSError: A file cannot be read, for another reason than damage.
    """
    damage: list[Damage] = []
    record = folder.read_record(damage.append)  # first, so that the files are at least as new
    catalog = folder.read_catalog()
    intact_backups: list[ArchivedBackup] = []
    for backup in catalog.backups:
        if _is_backup_intact(folder, backup, damage.append):
            intact_backups.append(backup)
        pause()
    runs: list[Run] = []
    last_path, last_logged_index = folder.path, 0  # the file that reaches furthest so far

    def report_missing_entries(end_index: Index) -> None:
        """Report a file that was cut short or deleted, unless damage or expiry explains it."""
        if all(each.path != last_path for each in damage) and last_path.exists():
            damage.append(_missing_entries(last_path, last_logged_index + 1, end_index))

    for log in catalog.logs:
        log_file = folder.scan_log(log, damage.append)
        runs += _split_into_runs(log_file.batches)
        log_end = log_file.intact_end
        if log_end and log_end.run_first_index <= last_logged_index < log.first_index - 1:
            report_missing_entries(log.first_index - 1)  # the node wrote them without a gap
        if last_index_of(log, log_file) > last_logged_index:
            last_path, last_logged_index = folder.path / log.file_name, last_index_of(log, log_file)
        pause()
    lost_end = find_lost_end(folder, catalog, record, last_logged_index)
    if lost_end and lost_end.path.exists() and all(each.path != lost_end.path for each in damage):
        damage.append(lost_end)
    runs.sort(key=attrgetter("first_index"))
    return FolderReport(
        periods=find_periods(intact_backups, runs, record),
        damage=tuple(damage),
        last_index=max(last_logged_index, last_index_outside_log(catalog, record)),
        is_newest_backup_damaged=intact_backups[-1:] != list(catalog.backups[-1:]),
    )


def find_lost_end(
    folder: Folder, catalog: Catalog, record: FolderRecord | None, last_index: Index
) -> Damage | None:
    """Return the damage if a folder's log ends at `last_index`, although it has received more."""
    backup_index = catalog.backups[-1].index if catalog.backups else 0
    if record is None or record.complete_index <= max(last_index, backup_index):
        return None
    path = folder.path / catalog.logs[-1].file_name if catalog.logs else folder.path
    return _missing_entries(path, last_index + 1, record.complete_index)


def _missing_entries(path: Path, first_index: Index, last_index: Index) -> Damage:
    return Damage(path, f"the entries {first_index} to {last_index} are missing")


def last_index_outside_log(catalog: Catalog, record: FolderRecord | None) -> Index:
    """Return the last entry that a folder's backups or its record mention, or 0."""
    backup_index = catalog.backups[-1].index if catalog.backups else 0
    return max(backup_index, 0 if record is None else record.complete_index)


def last_index_of(log: ArchivedLog, log_file: LogFile) -> Index:
    """Return the last entry that was certainly written to a file, even if it is damaged; or 0."""
    if not log_file.batches:
        return log.first_index if log_file.is_end_damaged else 0
    return log_file.batches[-1].last_index + (1 if log_file.is_end_damaged else 0)


def end_time_ms(batches: Sequence[StoredBatch]) -> int:
    """Return the Unix time of the last entry that has one, or 0."""
    for batch in reversed(batches):
        for entry in reversed(batch.decode().entries):
            if isinstance(entry.payload, Command):
                return decode_stamp(entry.payload.data) + batch.correction_ms
    return 0


def _is_backup_intact(folder: Folder, backup: ArchivedBackup, on_damage: OnDamage) -> bool:
    path = folder.path / backup.file_name
    try:
        read_backup(path)
    except FileNotFoundError:
        return False
    except Failed:
        on_damage(Damage(path, "its checksum does not match"))
        return False
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        on_damage(Damage(path, error.strerror or str(error)))
        return False
    return True


def _split_into_runs(batches: Sequence[StoredBatch]) -> Iterator[Run]:
    start = 0
    for end, batch in enumerate(batches, 1):
        if end == len(batches) or batches[end].first_index != batch.last_index + 1:
            yield Run(
                first_index=batches[start].first_index,
                last_index=batch.last_index,
                last_term=batch.decode().entries[-1].id.term,
                end_ms=end_time_ms(batches[start:end]),
            )
            start = end
