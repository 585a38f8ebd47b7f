"""The deletion of expired files and folders from an archive. It blocks, so it runs in a thread.

Invariants:
    1. No folder is deleted before the retention period in its own record has passed.
    2. A folder is deleted only by its own cluster, or by a cluster that continues or replaces it.
    3. A folder that a node has left because its log contradicts it is not deleted by that node.
"""

from collections.abc import Container, Iterable
from contextlib import suppress
from pathlib import Path

import attrs

from leto.archive.folder_record import FolderRecord
from leto_adapters.archive.folders import RECORD_FILE, Folder, find_folders


def delete_expired_files(
    folder: Folder, oldest_needed_ms: int, damaged_names: Container[str], unix_ms: int
) -> list[str]:
    """Delete the files that no restore from `oldest_needed_ms` on needs, and return their names.

    The leftovers of interrupted backups are deleted too.
    """
    file_names = folder.read_catalog().expired_file_names(
        oldest_needed_ms, damaged_names, unix_ms=unix_ms
    )
    delete_files([*[folder.path / name for name in file_names], *folder.unfinished_backups()])
    return file_names


@attrs.frozen
class OtherFolders:
    """The other folders with a node's name.

    Attributes:
        former: Those of earlier nodes of its cluster and of related clusters. They expire.
        diverged: Those that the node has left, because they have entries that its log lacks.
        unrelated: Those of other clusters, with the last Unix time in their records, or 0.
    """

    former: list[Folder] = attrs.field(factory=list[Folder])
    diverged: list[Folder] = attrs.field(factory=list[Folder])
    unrelated: dict[Folder, int] = attrs.field(factory=dict[Folder, int])


def find_other_folders(
    own_folder: Folder, related_ids: Iterable[int], *, has_predecessors: bool
) -> OtherFolders:
    """Classify the other folders with the name of `own_folder`.

    `related_ids` are the clusters that the node's log names. Older command levels record none, so
    the folders' records count too, unless the log shows that the cluster began empty.
    """
    records = dict[Folder, FolderRecord | None]()
    for folder in find_folders(own_folder.path.parent):
        with suppress(PermissionError):  # the folder belongs to another user
            records[folder] = folder.read_record()
    related: set[int] = set()
    found = {own_folder.cluster_id, *related_ids}
    while not found <= related:
        related |= found
        found = {
            record.predecessor_id
            for folder, record in records.items()
            if has_predecessors and record is not None and folder.cluster_id in related
        }
    others = OtherFolders()
    for folder, record in records.items():
        if folder == own_folder or folder.node_name != own_folder.node_name:
            continue
        if own_folder.follows(folder):
            others.diverged.append(folder)
        elif folder.cluster_id in related:
            others.former.append(folder)
        elif folder.read_catalog().backups:
            others.unrelated[folder] = 0 if record is None else record.complete_until_ms
    return others


def delete_former_folders(
    own_folder: Folder, former: Iterable[Folder], unix_ms: int, retention_ms: int
) -> list[Folder]:
    """Delete those of the `former` folders that have expired, and return them.

    Nothing is deleted until the node's own folder has a backup.
    """
    if not own_folder.read_catalog().backups:
        return []
    deleted: list[Folder] = []
    for folder in former:
        with suppress(PermissionError):  # the folder belongs to another user
            record = folder.read_record()
            longest_retention_ms = max(retention_ms, 0 if record is None else record.retention_ms)
            if _delete_if_older(folder, unix_ms - longest_retention_ms):
                deleted.append(folder)
    return deleted


def delete_files(paths: Iterable[Path]) -> None:
    """Delete these files, unless they are gone already."""
    for path in paths:
        path.unlink(missing_ok=True)


def _delete_if_older(folder: Folder, unix_ms: int) -> bool:
    """Delete a folder if none of its files was written since `unix_ms`; return whether it was."""
    catalog = folder.read_catalog()
    paths = [
        *[folder.path / backup.file_name for backup in catalog.backups],
        *[folder.path / log.file_name for log in catalog.logs],
        *folder.unfinished_backups(),
        *folder.path.glob(RECORD_FILE),  # last, so that an interrupted deletion can continue
    ]
    # An empty folder may be one that another node has just created.
    if not paths or any(path.stat().st_mtime * 1000 >= unix_ms for path in paths):
        return False
    delete_files(paths)
    with suppress(OSError):  # the operator has put other files there
        folder.path.rmdir()
    return True
