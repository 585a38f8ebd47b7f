"""The lock files through which the processes of a host share one node.

They are in the subdirectory `processes` of the node's directory:

    user-KEY   locked, in shared mode, by each process that uses the node; see `UserKey`
    node       locked by the node's process
    command    locked by `leto database`, for which any other process of the node makes way

A fork inherits these locks, and the kernel releases them when a process dies. Different releases
share the files, so their names must not change.
"""

import fcntl
import os
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, NamedTuple

from leto_adapters.database.node.owners import give_to_owner
from leto_adapters.runtime.directory import create_durably

FOLDER: Final = "processes"
NODE_LOCK: Final = "node"
COMMAND_LOCK: Final = "command"
_USER_PREFIX: Final = "user-"


class UserKey(NamedTuple):
    """The kind of node that a process would run: digests of its release and of its settings."""

    has_address: bool
    release: str
    settings: str

    @property
    def file_name(self) -> str:
        """The name of the file that such processes lock."""
        return f"{_USER_PREFIX}{self.has_address:d}-{self.release}-{self.settings}"

    def is_wanted_by(self, users: list[UserKey]) -> bool:
        """Return whether a node of this kind should run for these users."""
        if any(user.has_address for user in users):
            return self.has_address and self in users  # without one, it could replicate nothing
        if self.has_address:
            return bool(users)
        return any(user.release == self.release for user in users)


class FileLock:
    """A lock on one of the files, which is created if necessary.

    Raises:
        BlockingIOError: `operation` does not wait, and another process has the lock.
    """

    def __init__(self, directory: Path, name: str, operation: int) -> None:
        self.path = directory / FOLDER / name
        if not self.path.parent.is_dir():
            create_durably(self.path.parent)
            give_to_owner(self.path.parent, directory)
        while True:
            self.descriptor = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
            give_to_owner(self.path, directory)
            self._file = os.fstat(self.descriptor)
            try:
                fcntl.flock(self.descriptor, operation)
            except BaseException:
                self.close()
                raise
            if self.is_held:
                return
            self.close()  # the node has just deleted the file

    @property
    def is_held(self) -> bool:
        """False if the file has been moved, or if a daemon has closed all of its descriptors."""
        return self._is_same_file(self.descriptor) and self._is_same_file(self.path)

    def _is_same_file(self, file: int | Path) -> bool:
        try:
            return os.path.samestat(self._file, os.stat(file))  # noqa: PTH116 - or a descriptor
        except OSError:
            return False

    def close(self) -> None:
        """Release this process's part in the lock. Its parent and its children keep theirs."""
        if self._is_same_file(self.descriptor):
            os.close(self.descriptor)
        self.descriptor = -1


def try_lock(directory: Path, name: str) -> FileLock | None:
    """Take an exclusive lock, or return None if another process has it."""
    try:
        return FileLock(directory, name, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return None


def is_command_running(directory: Path) -> bool:
    """Return whether `leto database` runs the node, or is waiting to."""
    try:
        with suppress(FileNotFoundError), (directory / FOLDER / COMMAND_LOCK).open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    return False


class UserMonitor:
    """A view of the users. It needs `NODE_LOCK`, as two monitors would take each other for one.

    It keeps their files open. So if the directory is deleted, the node lives as long as the users
    that it had, and a backup can still save its data.
    """

    def __init__(self, directory: Path) -> None:
        self._folder = directory / FOLDER
        self._node_lock = self._folder / NODE_LOCK
        self._node_lock_inode = self._find_node_lock()
        self._descriptors: dict[str, int] = {}  # by file name

    def find_users(self) -> list[UserKey]:
        """Return the keys of the living users, and delete the files of the others."""
        is_same_folder, users = self._find_node_lock() == self._node_lock_inode, []
        for name in self._list_files() if is_same_folder else ():
            if name not in self._descriptors and fnmatchcase(name, f"{_USER_PREFIX}?-*-*"):
                with suppress(FileNotFoundError, PermissionError):
                    self._descriptors[name] = os.open(self._folder / name, os.O_RDWR)
        for name, descriptor in list(self._descriptors.items()):
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                _, has_address, release, settings = name.split("-", 3)
                users.append(UserKey(has_address == "1", release, settings))
            else:
                if is_same_folder:
                    with suppress(OSError):
                        (self._folder / name).unlink()
                os.close(self._descriptors.pop(name))
        return users

    def close(self) -> None:
        """Close the users' files."""
        while self._descriptors:
            os.close(self._descriptors.popitem()[1])

    def _list_files(self) -> list[str]:
        try:
            return os.listdir(self._folder)  # noqa: PTH208 - `Path.glob` is slow, and nodes poll
        except FileNotFoundError, NotADirectoryError, PermissionError:
            return []

    def _find_node_lock(self) -> int | None:
        try:
            return self._node_lock.stat().st_ino
        except OSError:
            return None
