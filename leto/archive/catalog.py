"""The list of an archive's files, and the decisions that follow from it.

Invariants:
    1. No file expires that is needed to restore a moment within the retention period.
    2. The newest backup never expires, and neither does the newest intact one.
    3. Indexes order the files. Their times come from a clock that may have jumped either way.
"""

from collections.abc import Container
from typing import Final

import attrs

from leto.raft.types import Index

BACKUP_INTERVAL_MS: Final = 24 * 3_600_000
CLOCK_TOLERANCE_MS: Final = 60_000  # a time further in the future comes from a wrong clock

# A backup is also due after much log, which bounds the time of a replay. The factor keeps such
# backups below a fifth of the archive.
_LOG_BYTES_PER_BACKUP_BYTE: Final = 4
_LOG_BYTES_PER_BACKUP_MIN: Final = 256 << 20


@attrs.frozen(kw_only=True)
class ArchivedBackup:
    """A backup of the state after entry `index`, which was taken at the time `unix_ms`."""

    file_name: str
    index: Index
    unix_ms: int
    size_bytes: int


@attrs.frozen(kw_only=True)
class ArchivedLog:
    """A file with consecutive entries from `first_index` on, last written at `modified_ms`."""

    file_name: str
    first_index: Index
    size_bytes: int
    modified_ms: int = 0


@attrs.frozen
class Catalog:
    """The files that one node has archived for one cluster.

    Attributes:
        backups: The backups, sorted by index and time.
        logs: The log files, sorted by index.
    """

    backups: tuple[ArchivedBackup, ...]
    logs: tuple[ArchivedLog, ...]

    def logs_after(self, index: Index) -> tuple[ArchivedLog, ...]:
        """Return the log files that may have entries after `index`.

        These are the last file that starts at or before the next entry, and all later files.
        """
        earlier_file_count = sum([log.first_index <= index + 1 for log in self.logs])
        return self.logs[max(earlier_file_count - 1, 0) :]

    def backups_until(self, unix_ms: int) -> list[ArchivedBackup]:
        """Return the backups whose time does not lie in the future."""
        return [each for each in self.backups if each.unix_ms <= unix_ms + CLOCK_TOLERANCE_MS]

    def is_backup_due(self, *, gap_end_index: Index, unix_ms: int, retention_ms: int) -> bool:
        """Return whether a new backup is needed at the time `unix_ms`.

        It is if the newest backup is too old, or is followed by too much log to replay. It also is
        if that backup precedes `gap_end_index`, the last entry that the log files lack, because it
        then cannot be replayed up to the present.
        """
        backups = self.backups_until(unix_ms)
        if not backups or backups[-1].index < gap_end_index:
            return True
        newest = backups[-1]
        log_bytes = sum([log.size_bytes for log in self.logs if log.first_index > newest.index])
        log_bytes_max = max(
            _LOG_BYTES_PER_BACKUP_MIN, _LOG_BYTES_PER_BACKUP_BYTE * newest.size_bytes
        )
        age_ms = unix_ms - newest.unix_ms
        return log_bytes >= log_bytes_max or age_ms >= min(BACKUP_INTERVAL_MS, retention_ms)

    def expired_file_names(
        self, oldest_needed_ms: int, damaged_names: Container[str] = (), *, unix_ms: int
    ) -> list[str]:
        """Return the files that no restore to the time `oldest_needed_ms` or later would read.

        The newest intact backup before that time is kept, with the log files that follow it. A
        backup does not count as that one if its time is evidently wrong: later than the present
        time `unix_ms`, or earlier than that of a previous backup.
        """
        oldest_kept, latest_ms = None, 0
        for backup in self.backups_until(unix_ms):
            is_old = latest_ms <= backup.unix_ms < oldest_needed_ms
            if is_old and backup.file_name not in damaged_names:
                oldest_kept = backup
            latest_ms = max(latest_ms, backup.unix_ms)
        if oldest_kept is None:
            return []
        expired_log_count = len(self.logs) - len(self.logs_after(oldest_kept.index))
        return [
            *[backup.file_name for backup in self.backups[: self.backups.index(oldest_kept)]],
            *[log.file_name for log in self.logs[:expired_log_count]],
        ]

    def logs_to_replace_by_backup(self, oldest_needed_ms: int, free_bytes: int) -> list[str]:
        """Return the log files to delete if the disk is too full for the next backup.

        Log files expire only after a later backup, so a full disk would otherwise stay full. They
        are given up when all of them are older than `oldest_needed_ms`, and only if a backup of the
        last one's size then fits.
        """
        if any(log.size_bytes and log.modified_ms >= oldest_needed_ms for log in self.logs):
            return []
        needed_bytes = self.backups[-1].size_bytes if self.backups else 0
        if free_bytes + sum([log.size_bytes for log in self.logs]) < needed_bytes:
            return []
        return [log.file_name for log in self.logs]
