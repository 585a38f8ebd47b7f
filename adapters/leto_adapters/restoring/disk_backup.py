"""The restore of a backup of a state machine on disk, such as a replicated SQLite.

Only the program that owns the machine can read such a backup. So it is left in the data directory
as a file, from which the program's first start bootstraps a new cluster.
"""

from pathlib import Path

from leto.server.log.machine_files import MACHINE_DIRECTORY
from leto_adapters.errors import Failed
from leto_adapters.replicated.machine_directory import RESTORED_FILE
from leto_adapters.stored_files.backup_file import Backup, atomic_write
from leto_adapters.stored_files.new_node import create_empty_directory


def restore_disk_machine(backup: Backup, path: Path) -> str:
    """Create a data directory at `path` with the backup's file, and return the next steps.

    Raises:
        Failed: The directory is not empty.
        OSError: A file cannot be read or written.
    """
    with create_empty_directory(path):
        if (path / MACHINE_DIRECTORY).exists():
            raise Failed(
                f"{path} is not empty (it contains {MACHINE_DIRECTORY}): choose another directory"
            )
        with atomic_write(path / RESTORED_FILE) as (file, _):
            file.writelines(backup.read_chunks())
    return (
        f"{path}: restored the data as of entry {backup.description['index']}. Start your program"
        " with this directory on this host, and with empty directories on the other hosts. The"
        " nodes then form a new cluster"
    )
