"""Two small files in a node's data directory, which connect the node to its earlier history.

    archive-folder   the path of the folder that the node has last written
    restored-from    the id of the cluster whose data `leto restore` or `leto repair` has copied

The first lets the node notice that its archive has vanished. Both name the predecessor of a new
folder. A node works without them, so one that is damaged counts as missing.
"""

import os
from pathlib import Path
from typing import Final

from leto_adapters.archive.folders import Folder, is_folder_name
from leto_adapters.stored_files.backup_file import atomic_write

_LAST_FOLDER_FILE: Final = "archive-folder"
_RESTORED_FROM_FILE: Final = "restored-from"


def read_last_folder(data_directory: Path) -> Folder | None:
    """Return the folder that this node has last written, or None if it has never had one."""
    path = Path(os.fsdecode(_read_line(data_directory / _LAST_FOLDER_FILE)))
    return Folder(path) if is_folder_name(path.name) else None


def write_last_folder(data_directory: Path, folder: Folder) -> None:
    """Note that this node now writes `folder`."""
    _write_line(data_directory / _LAST_FOLDER_FILE, os.fsencode(folder.path))


def write_restored_from(data_directory: Path, cluster_id: int) -> None:
    """Note that the data in a new directory comes from the cluster `cluster_id`."""
    _write_line(data_directory / _RESTORED_FROM_FILE, b"%016x" % cluster_id)


def find_predecessor_id(data_directory: Path, cluster_id: int) -> int:
    """Return the cluster from which the node's present one was split or restored, or 0."""
    last_folder = read_last_folder(data_directory)
    if last_folder is not None and last_folder.cluster_id != cluster_id:
        return last_folder.cluster_id
    try:
        return int(_read_line(data_directory / _RESTORED_FROM_FILE), 16)
    except ValueError:
        return 0


def _read_line(path: Path) -> bytes:
    try:
        return path.read_bytes().removesuffix(b"\n")
    except FileNotFoundError:
        return b""


def _write_line(path: Path, line: bytes) -> None:
    with atomic_write(path) as (file, _):
        file.write(line + b"\n")
