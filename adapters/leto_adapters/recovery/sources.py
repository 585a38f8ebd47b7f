"""The archives and backups from which shards can be restored."""

from collections.abc import Iterator, Sequence
from pathlib import Path

from leto.raft.types import EntryId
from leto_adapters.recovery.observations import Source
from leto_adapters.restoring.sources import survey


def read_sources(paths: Sequence[Path], before_ms: int | None) -> Iterator[Source]:
    """Verify archives and backups, and yield the last state before `before_ms` that each has.

    Raises:
        Failed: A path is neither an archive nor an intact backup.
        OSError: A file cannot be read.
    """
    for restorable in survey(paths, before_ms=before_ms):
        path = Path(restorable.path)
        periods = [
            period
            for period in restorable.periods
            if before_ms is None or period.start_ms < before_ms
        ]
        if not periods or not restorable.slots:
            continue
        period = periods[-1]
        reaches_cutoff = before_ms is not None and restorable.covers(before_ms)
        yield Source(
            path=str(path),
            is_backup=not path.is_dir(),
            node_name=path.name.rsplit("-", 2)[0] if path.is_dir() else "",
            cluster_id=restorable.cluster_id,
            store_id=restorable.store_id,
            slots=restorable.slots,
            last_id=EntryId(0, period.first_index)
            if reaches_cutoff
            else EntryId(period.last_term, period.last_index),
            unix_ms=period.end_ms,
            reaches_cutoff=reaches_cutoff,
            has_lost_end=restorable.has_lost_end and not reaches_cutoff,
        )
