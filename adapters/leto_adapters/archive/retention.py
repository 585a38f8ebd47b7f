"""The deletion of expired files and folders from an archive. It blocks, so it runs in a thread.

Invariants:
    1. No folder is deleted before the retention period in its own record has passed.
    2. A folder without a record is deleted only by its own cluster, or by that cluster's successor.
"""

from collections.abc import Container, Iterable
from contextlib import suppress
from pathlib import Path

from leto_adapters.archive.folders import RECORD_FILE, Folder, find_folders


def delete_expired_files(
    folder: Folder, oldest_needed_ms: int, damaged_names: Container[str] = ()
) -> list[str]:
    """Delete the files that no restore from `oldest_needed_ms` on needs, and return their names.

    The leftovers of interrupted backups are deleted too.
    """
    file_names = folder.read_catalog().expired_file_names(oldest_needed_ms, damaged_names)
    delete_files([*[folder.path / name for name in file_names], *folder.unfinished_backups()])
    return file_names


def delete_former_folders(own_folder: Folder, unix_ms: int, retention_ms: int) -> list[Folder]:
    """Delete the expired folders of earlier nodes with the same name, and return them.

    Nothing is deleted until the node's own folder has a backup.
    """
    if not own_folder.read_catalog().backups:
        return []
    own_record = own_folder.read_record()
    related_ids = (own_folder.cluster_id, 0 if own_record is None else own_record.predecessor_id)
    deleted: list[Folder] = []
    for folder in find_folders(own_folder.path.parent):
        if folder == own_folder or folder.node_name != own_folder.node_name:
            continue
        with suppress(PermissionError):  # the folder belongs to another user
            record = folder.read_record()
            if record is None and folder.cluster_id not in related_ids:
                continue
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
