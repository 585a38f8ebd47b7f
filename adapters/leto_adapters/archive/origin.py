"""Three small files in a node's data directory, which connect the node to its earlier history.

    archive-folder      the path of the folder that the node has last written
    restored-from       the id of the cluster whose data `leto restore` or `leto repair` has copied
    archive-unchecked   a folder's name, and where the log ended when the node began to wait for it

The first lets the node notice that its archive has vanished. The first two name the predecessor of
a new folder. The last exists only until the node has compared its log with that folder. A node
works without them, so one that is damaged counts as missing.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from leto.raft.types import Index
from leto_adapters.archive.folders import Folder, is_folder_name
from leto_adapters.runtime.directory import sync_directory
from leto_adapters.stored_files.atomic import replace_file

_LAST_FOLDER_FILE: Final = "archive-folder"
_RESTORED_FROM_FILE: Final = "restored-from"
_UNCHECKED_FILE: Final = "archive-unchecked"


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


def begin_check(data_directory: Path, folder: Folder, boot_last_index: Index) -> Index:
    """Return where the log ended at the first start since the node last checked `folder`.

    The node cannot have archived any later entry. While the archive is unavailable, the log may
    grow past the folder's end, and be compacted. So the index is stored until `finish_check`.
    """
    path, name = data_directory / _UNCHECKED_FILE, os.fsencode(folder.path.name)
    stored_name, _, stored_index = _read_line(path).partition(b" ")
    if stored_name == name and stored_index.isdigit():
        return min(boot_last_index, int(stored_index))
    with suppress(OSError):  # a full data disk must not stop the archive
        _write_line(path, b"%b %d" % (name, boot_last_index))
    return boot_last_index


def finish_check(data_directory: Path) -> None:
    """Forget the index of `begin_check`, before the node archives later entries."""
    (data_directory / _UNCHECKED_FILE).unlink(missing_ok=True)
    sync_directory(data_directory)


def _read_line(path: Path) -> bytes:
    try:
        return path.read_bytes().removesuffix(b"\n")
    except FileNotFoundError:
        return b""


def _write_line(path: Path, line: bytes) -> None:
    replace_file(path, line + b"\n")
