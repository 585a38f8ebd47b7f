"""The deletion of expired files and folders from an archive. It blocks, so it runs in a thread.

Invariants:
    1. No folder is deleted before the retention period in its own record has passed.
    2. A folder is deleted only by its own cluster, or by a cluster that continues or replaces it.
    3. A folder that a node has left because its log contradicts it is not deleted by that node.
    4. A deletion that a crash or a power failure interrupts leaves nothing that looks like damage.
"""

import os
from collections.abc import Container, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs

from leto.archive.folder_record import FolderRecord
from leto_adapters.archive.folders import RECORD_FILE, Folder, find_folders, is_folder_name
from leto_adapters.runtime.directory import sync_directory

_EXPIRED_SUFFIX: Final = ".expired"  # hides a folder from `find_folders` while it is being deleted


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

    Nothing is deleted until the node's own folder has a backup. Interrupted deletions are finished.
    """
    if not own_folder.read_catalog().backups:
        return []
    _finish_interrupted_deletions(own_folder)
    expired: dict[Folder, float] = {}
    for folder in former:
        with suppress(PermissionError):  # the folder belongs to another user
            record = folder.read_record()
            longest_retention_ms = max(retention_ms, 0 if record is None else record.retention_ms)
            times_ms = [path.stat().st_mtime * 1000 for path in _list_archived_files(folder)]
            # An empty folder may be one that another node has just created.
            if times_ms and max(times_ms) < unix_ms - longest_retention_ms:
                expired[folder] = max(times_ms)
    deleted: list[Folder] = []
    # The oldest goes first, because only its successor's record may show that it is related.
    for folder in sorted(expired, key=expired.__getitem__):
        with suppress(PermissionError):
            _delete_folder(folder)
            deleted.append(folder)
    return deleted


def delete_files(paths: Iterable[Path]) -> None:
    """Delete these files durably and in order, unless they are gone already."""
    for path in paths:
        with suppress(FileNotFoundError):
            path.unlink()
            # Otherwise a power failure could bring back a log file without the next one.
            sync_directory(path.parent)


def _list_archived_files(folder: Folder) -> list[Path]:
    catalog = folder.read_catalog()
    return [
        *[folder.path / backup.file_name for backup in catalog.backups],
        *[folder.path / log.file_name for log in catalog.logs],
        *folder.unfinished_backups(),
        *folder.path.glob(RECORD_FILE),  # last, so that an interrupted deletion can continue
    ]


def _delete_folder(folder: Folder) -> None:
    """Take a folder out of the archive in one step, by renaming it, and then delete its files."""
    if not os.access(folder.path, os.W_OK):  # it could be renamed, but not deleted
        raise PermissionError(folder.path)
    # If the disk is too full for the new name, or cannot rename directories, still free the space.
    with suppress(OSError):
        folder = Folder(folder.path.rename(f"{folder.path}{_EXPIRED_SUFFIX}"))
    _finish_deletion(folder)


def _finish_interrupted_deletions(own_folder: Folder) -> None:
    for path in sorted(own_folder.path.parent.glob(f"*{_EXPIRED_SUFFIX}")):
        if is_folder_name(path.stem) and Folder(path).node_name == own_folder.node_name:
            with suppress(PermissionError):  # the folder belongs to another user
                _finish_deletion(Folder(path))


def _finish_deletion(folder: Folder) -> None:
    sync_directory(folder.path.parent)  # the old name must not return after a power failure
    delete_files(_list_archived_files(folder))
    with suppress(OSError):  # the operator has put other files there
        folder.path.rmdir()
