"""The data directory for the first node of a new cluster, as `restore` and `repair` create it."""

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from leto_adapters.errors import Failed
from leto_adapters.runtime.directory import LOCK_FILE, DataDirectory, DirectoryUnusable

NO_EPOCH_WARNING: Final = (
    "warning: the data has the command level of a release before 0.4, so session ids, fencing"
    " tokens and positions of change feeds that were in use may be handed out again. Restart all"
    " programs that use them"
)


@contextmanager
def create_empty_directory(path: Path) -> Iterator[DataDirectory]:
    """Create and lock a data directory for the caller to fill; on failure, leave it empty.

    If root runs the command, the new files get the directory's owner, who must be able to run the
    node. Nobody else would correct that on a mount point.

    Raises:
        Failed: The directory is not empty, or cannot be used.
    """
    try:
        directory = DataDirectory(path)
    except DirectoryUnusable as error:
        raise Failed(str(error)) from error
    with closing(directory):
        existing_files = directory.files()
        if existing_files:
            raise Failed(
                f"{path} is not empty (it contains {existing_files[0].name}): choose another"
                " directory"
            )
        try:
            yield directory
        except BaseException:
            # Delete the partial data, so that no node starts from it.
            for file in directory.files():
                with suppress(OSError):
                    os.unlink(file.name, dir_fd=directory.descriptor)
            raise
        finally:
            _give_files_to_owner(directory)


def _give_files_to_owner(directory: DataDirectory) -> None:
    """Give the files that root has created in a directory to the directory's owner."""
    descriptor = directory.descriptor
    owner = os.fstat(descriptor)
    if os.geteuid() != 0 or owner.st_uid == 0:
        return
    for name in (LOCK_FILE, *[file.name for file in directory.files()]):
        os.chown(name, owner.st_uid, owner.st_gid, dir_fd=descriptor, follow_symlinks=False)
