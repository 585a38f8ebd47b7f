"""The outline of the log in an archive's folder, from as few reads as possible.

Most of an archive lies before the backup from which a restore starts. Such a file matters only for
its elections and its jumps of the clock. The start of the next file shows whether there was an
election. The headers of its batches show the jumps, which only a restore to a time needs.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import zip_longest
from typing import Final

import attrs

from leto.archive.catalog import ArchivedLog
from leto.archive.log_files import list_corrections, read_first_batch
from leto.archive.outline import OutlineBuilder
from leto.raft.types import Index
from leto_adapters.archive.folders import Damage, Folder
from leto_adapters.archive.verification import last_index_of

_LARGE_FILE_BYTES: Final = 1 << 16


@attrs.frozen
class ArchivedEntries:
    """The result of reading a folder's log files.

    Attributes:
        builder: The reader of the intact entries.
        received_index: The last entry in the files, even if it is damaged.
        damage: The damaged files among those that were verified.
    """

    builder: OutlineBuilder
    received_index: Index
    damage: Sequence[Damage]


def outline_logs(
    folder: Folder, logs: Sequence[ArchivedLog], base_index: Index, moment_ms: int | None
) -> ArchivedEntries:
    """Outline a folder's log files, and verify at least those with entries after `base_index`."""
    builder, received_index, damage = OutlineBuilder(moment_ms), 0, list[Damage]()
    # The last large file may have the last write.
    skippable = set([log for log in logs if log.size_bytes >= _LARGE_FILE_BYTES][:-1])
    for log, next_log in zip_longest(logs, logs[1:]):
        is_unneeded = log in skippable and next_log.first_index <= base_index + 1
        if not (is_unneeded and _try_to_skip(builder, folder, log, next_log, moment_ms)):
            log_file = folder.scan_log(log, damage.append)
            received_index = max(received_index, last_index_of(log, log_file))
            builder.add_file(log_file.batches)
    if damage:  # a file may have holes, which a later one may fill
        builder = OutlineBuilder(moment_ms)
        for batch in folder.read_batches(0, lambda _damage: None):
            builder.add_batch(batch)
    return ArchivedEntries(builder, received_index, damage)


def _try_to_skip(
    builder: OutlineBuilder,
    folder: Folder,
    log: ArchivedLog,
    next_log: ArchivedLog,
    moment_ms: int | None,
) -> bool:
    """Advance `builder` into the next file, unless something has happened on the way."""
    with suppress(OSError), (folder.path / next_log.file_name).open("rb") as file:
        start = read_first_batch(lambda size: file.read(min(size, next_log.size_bytes)))
        if start is None or start[0] > builder.last_index:  # there may be a gap
            return False
        path, batch = folder.path / log.file_name, start[1]
        corrections_ms = [] if moment_ms is None else list_corrections(path.read_bytes())
        if corrections_ms is not None:
            return builder.try_to_skip(batch, [*corrections_ms, batch.correction_ms])
    return False
