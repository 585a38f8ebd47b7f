"""A node's data directory: creating it, locking it, and listing its files.

`leto.wal` defines the contents of the files, and `disk` reads and writes them.

Invariants:
    1. While a `DataDirectory` is open, no other process has the same directory open.
    2. A newly created directory is as durable as the files that are synced in it.
"""

import errno
import fcntl
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from leto.server.wording import SERVER_WORDING, Wording
from leto.server.world import FileFound
lazy from leto.wal.frames import segment_number
lazy from leto_adapters.forks import keep_from_children
lazy from leto_adapters.runtime.disk import sync_descriptor

LOCK_FILE = "LOCK"
_PERMANENT_ERRNOS: Final = frozenset(
    {errno.EACCES, errno.EEXIST, errno.ELOOP, errno.ENOTDIR, errno.EPERM}
)


class DirectoryUnusable(Exception):
    """The error for a data directory that cannot be used. The message suggests a remedy.

    Attributes:
        may_pass: Whether the cause may be temporary, such as another process holding the lock.
    """

    def __init__(self, message: str, *, may_pass: bool) -> None:
        """Record why the directory cannot be used.

        Args:
            message: The error text for the operator.
            may_pass: Whether the failure may be temporary, so that a later attempt can succeed, for
                example once another process has released the lock.
        """
        super().__init__(message)
        self.may_pass = may_pass


class DirectoryInUse(DirectoryUnusable):
    """The error for a data directory that another process has locked."""


class DataDirectory:
    """An open data directory, locked against other processes.

    Args:
        path: The directory. It is created, with its parents, if it does not exist.
        wording: How errors spell the option that names the directory.

    Raises:
        DirectoryUnusable: The directory cannot be created or opened, or is already locked.
    """

    def __init__(self, path: Path, wording: Wording = SERVER_WORDING) -> None:
        """Create the directory at `path` if necessary, open it, and lock its lock file.

        Raises:
            DirectoryUnusable: One of these steps failed. Its `may_pass` is true if the failure may
                be temporary.
        """
        self.path = path
        self._is_closed = False
        self._remedy = f"choose another {wording.option('directory')}"
        try:
            create_durably(Path(os.path.realpath(path)))  # `resolve` may raise RuntimeError
            self.descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
            flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
            self._lock = os.open(LOCK_FILE, flags, 0o600, dir_fd=self.descriptor)
        except OSError as error:
            is_file = isinstance(error, FileExistsError)
            reason = "it is a file" if is_file else error.strerror
            raise DirectoryUnusable(
                f"cannot use the data directory {path}: {reason}; {self._remedy}",
                may_pass=error.errno not in _PERMANENT_ERRNOS,
            ) from error
        keep_from_children(self, DataDirectory._descriptors)
        self._take_lock()

    def files(self) -> tuple[FileFound, ...]:
        """Return the name and size of each regular file except the lock file, sorted by name."""
        with os.scandir(self.descriptor) as listing:
            return tuple(
                FileFound(file.name, file.stat().st_size)
                for file in sorted(listing, key=lambda file: file.name)
                if file.is_file(follow_symlinks=False) and file.name != LOCK_FILE
            )

    def close(self) -> None:
        """Release the lock and close the directory. A second call does nothing."""
        if not self._is_closed:  # the numbers may belong to other files by now
            self._is_closed = True
            os.close(self._lock)
            os.close(self.descriptor)

    def _descriptors(self) -> tuple[int, ...]:
        return () if self._is_closed else (self._lock, self.descriptor)

    def _take_lock(self) -> None:
        """Lock the lock file and write this process's id to it, or raise `DirectoryInUse`.

        The kernel releases the lock when the process exits, so the file is never deleted.
        """
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            holder_pid = os.pread(self._lock, 20, 0).decode("ascii", "replace").strip()
            self.close()
            raise DirectoryInUse(
                f"the data directory {self.path} is in use by process {holder_pid or '(unknown)'};"
                f" stop that process, or {self._remedy}",
                may_pass=True,
            ) from error
        os.ftruncate(self._lock, 0)
        with suppress(OSError):  # the disk may be full, and the id is only a diagnostic
            os.pwrite(self._lock, b"%d\n" % os.getpid(), 0)


def create_durably(path: Path) -> None:
    """Create a directory and any missing parents, and make their directory entries durable."""
    if path.is_dir():
        # A directory that an operator has just created is not durable yet. The sync may fail,
        # because the parent can be unreadable or on a read-only file system.
        with suppress(OSError):
            sync_directory(path.parent)
        return
    create_durably(path.parent)
    path.mkdir(mode=0o700, exist_ok=True)
    try:
        sync_directory(path.parent)
    except OSError:
        with suppress(OSError):  # the next start would take the directory for a durable one
            path.rmdir()
        raise


def sync_file(path: Path) -> None:
    """Make a file durable. Closing it drops this process's locks on it, so it must need none."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_descriptor(descriptor)
    finally:
        os.close(descriptor)


def sync_directory(path: Path) -> None:
    """Sync a directory, so that the creation, renaming and deletion of its files are durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_descriptor(descriptor)
    finally:
        os.close(descriptor)


def has_log(directory: Path) -> bool:
    """Return whether a node has run in a directory, and has not lost its log."""
    try:
        return any(segment_number(file.name) is not None for file in directory.iterdir())
    except OSError as error:  # the start of the node explains any other error
        return not isinstance(error, FileNotFoundError)
