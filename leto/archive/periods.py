"""The periods that the files of an archive or a backup can restore.

A *period* begins with an intact backup, and lasts as long as the log continues from that backup
without a gap.
"""

from collections.abc import Iterable, Sequence

import attrs

from leto.archive.catalog import ArchivedBackup
from leto.archive.folder_record import FolderRecord
from leto.raft.types import Index, Term


@attrs.frozen(kw_only=True)
class Run:
    """Consecutive intact entries. `end_ms` is the Unix time of the last one, or 0 if unknown."""

    first_index: Index
    last_index: Index
    last_term: Term
    end_ms: int


@attrs.frozen(kw_only=True)
class Period:
    """The states after the entries `first_index` to `last_index`, and their Unix times.

    `last_term` is the term of the last entry, or 0 if only a backup has that entry.
    """

    first_index: Index
    last_index: Index
    start_ms: int
    end_ms: int
    last_term: Term = 0


@attrs.frozen(kw_only=True)
class Restorable:
    """What one folder of an archive can restore.

    Attributes:
        path: The folder.
        cluster_id: The id of the cluster or shard.
        history_name: The word by which an operator can choose its history.
        slots: The hash slots of the shard.
        periods: The periods, oldest first.
        damage: A description of each damaged file.
        has_lost_end: Whether entries were archived that lie after the last period.
    """

    path: str
    cluster_id: int
    history_name: str
    slots: range
    periods: tuple[Period, ...]
    damage: tuple[str, ...] = ()
    has_lost_end: bool = False


def find_periods(
    backups: Iterable[ArchivedBackup], runs: Sequence[Run], record: FolderRecord | None
) -> tuple[Period, ...]:
    """Return the periods of a folder, from its intact backups and runs, both sorted by index."""
    periods: list[Period] = []
    for backup in backups:
        last_index, last_term, end_ms = backup.index, 0, backup.unix_ms
        for run in runs:
            if run.first_index <= last_index + 1 <= run.last_index:
                last_index, last_term = run.last_index, run.last_term
                end_ms = max(end_ms, run.end_ms)
        if record is not None and record.complete_index <= last_index:
            end_ms = max(end_ms, record.complete_until_ms)
        if periods and backup.index <= periods[-1].last_index:
            periods[-1] = attrs.evolve(periods[-1], end_ms=max(periods[-1].end_ms, end_ms))
        else:
            periods.append(
                Period(
                    first_index=backup.index,
                    last_index=last_index,
                    start_ms=backup.unix_ms,
                    end_ms=end_ms,
                    last_term=last_term,
                )
            )
    return tuple(periods)
