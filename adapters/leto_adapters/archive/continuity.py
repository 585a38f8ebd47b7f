"""The check that a node's log continues its folder, before the node adds anything to it.

A node archives only entries that are committed and on its own disk. So if its folder has an entry
that its log lacks, the data directory has returned to an older copy. The node then leaves that
folder as it is, and continues in the next one.
"""

from collections.abc import Iterable, Mapping
from pathlib import Path

import attrs

from leto.archive.log_files import Batch
from leto.raft.entries import Command, Entry
from leto.raft.status import Status
from leto.raft.types import Index
from leto_adapters.archive.folders import Folder, find_folders
from leto_adapters.archive.origin import begin_check, read_last_folder
from leto_adapters.archive.verification import last_index_outside_log


@attrs.frozen
class FolderEnd:
    """The end of a folder, as earlier processes of the node have left it.

    Attributes:
        folder: The folder.
        last_index: The last entry that it is known to have received.
        last_entries: Its entries from the last command on. Two copies of a cluster can use the same
            terms, but not the same commands, which have a timestamp.
        complete_until_ms: The last Unix time in its record, or 0.
        backup_times_ms: The Unix times of its backups.
        is_of_other_copy: Whether it was written with another copy of the data directory.
    """

    folder: Folder
    last_index: Index = 0
    last_entries: Mapping[Index, Entry] = attrs.field(factory=dict[Index, Entry])
    complete_until_ms: int = 0
    backup_times_ms: tuple[int, ...] = ()
    is_of_other_copy: bool = False

    def differs_from(self, batches: Iterable[Batch]) -> bool:
        """Return whether these applied entries, in ascending order, contradict the folder."""
        for batch in batches:
            if batch.entries[0].id.index > self.last_index:
                break
            for entry in batch.entries:
                archived = self.last_entries.get(entry.id.index)
                if archived is not None and _comparable(archived) != _comparable(entry):
                    return True
        return False

    def differs_from_log(self, raft: Status) -> bool:
        """Return whether the log has another command where the folder has its last one.

        A node does not apply the entries before its snapshot again, but keeps the latest of them.
        """
        index = min(self.last_entries, default=0)
        if not 0 < index <= raft.last_applied:
            return False
        archived = self.last_entries[index]
        return isinstance(archived.payload, Command) and any(
            entry.id.index == index and _comparable(entry) != _comparable(archived)
            for entry in raft.entries_after(index - 1)[:1]
        )


def read_folder_end(
    first_folder: Folder, data_directory: Path, boot_last_index: Index
) -> FolderEnd:
    """Read the end of the newest folder of the node that began with `first_folder`. This blocks."""
    own_index = begin_check(data_directory, first_folder, boot_last_index)
    archive, folder = first_folder.path.parent, first_folder
    for other in find_folders(archive) if archive.is_dir() else ():
        if other.follows(folder):
            folder = other
    last_written = read_last_folder(data_directory)
    if last_written is not None and last_written.follows(folder):  # it has vanished, or moved
        folder = Folder(archive / last_written.path.name)
    record, last_entries = folder.read_record(), _read_last_entries(folder)
    catalog = folder.read_catalog()
    last_index = max([last_index_outside_log(catalog, record), *last_entries])
    return FolderEnd(
        folder,
        last_index,
        last_entries,
        complete_until_ms=0 if record is None else record.complete_until_ms,
        backup_times_ms=tuple([backup.unix_ms for backup in catalog.backups]),
        is_of_other_copy=own_index < last_index
        or bool(last_index and last_written and folder.follows(last_written)),
    )


def _read_last_entries(folder: Folder) -> dict[Index, Entry]:
    entries: dict[Index, Entry] = {}
    for log in reversed(folder.read_catalog().logs):
        for batch in reversed(folder.scan_log(log, lambda _damage: None).batches):
            for entry in reversed(batch.decode().entries):
                entries[entry.id.index] = entry
                if isinstance(entry.payload, Command):
                    return entries
    return entries


def _comparable(entry: Entry) -> object:
    """Return the parts of an entry that every release stores alike."""
    return entry.id, entry.payload.data if isinstance(entry.payload, Command) else None
