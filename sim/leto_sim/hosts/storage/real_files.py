"""The simulator's own access to real files, which needs neither root's rights nor Linux.

Call these functions outside the simulation.
"""

# ruff: noqa: PTH101, PTH109, PTH116 - `pathlib` is too slow for each system call

import _socket
import errno
import os
import shutil
import stat
from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

_BAD_ARGUMENT: Final = frozenset(
    {errno.EACCES, errno.EBADF, errno.ELOOP, errno.ENAMETOOLONG, errno.ENOENT, errno.ENOTDIR}
)


def find_status(file: int | str, *, follow_symlinks: bool = True) -> os.stat_result | None:
    """Return the status of a path or descriptor, or None if it leads to no file.

    A program's own call finds the same. Any other error is the simulator's, and is raised.
    """
    try:
        return os.stat(file, follow_symlinks=follow_symlinks)
    except OSError as error:
        if error.errno not in _BAD_ARGUMENT:
            raise
        return None


def read_file(path: str, offset: int = 0, size: int | None = None) -> bytes:
    """Return the content of a file, or a part of it, even if its mode forbids that."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except PermissionError:
        mode = os.stat(path).st_mode
        os.chmod(path, stat.S_IRUSR)
        descriptor = os.open(path, os.O_RDONLY)
        os.chmod(path, stat.S_IMODE(mode))
    try:
        return os.pread(descriptor, os.fstat(descriptor).st_size if size is None else size, offset)
    finally:
        os.close(descriptor)


def path_of_directory(descriptor: int) -> str:
    """Return the path of an open directory, or raise what a call with that `dir_fd` would."""
    with _working_directory(descriptor):
        return os.getcwd()


def make_socket_file(path: str) -> None:
    """Create the file of a Unix socket. On macOS, only root can do that with `mknod`."""
    directory, name = os.path.split(path)  # the whole path may be too long for an address
    with _working_directory(directory), closing(_socket.socket(_socket.AF_UNIX)) as socket:
        socket.bind(name)


@contextmanager
def _working_directory(directory: int | str) -> Generator[None]:
    previous = os.open(".", os.O_RDONLY)  # it has no path if it has been deleted
    try:
        os.chdir(directory)
        yield
    finally:
        os.chdir(previous)
        os.close(previous)


def remove_tree(root: str | Path) -> None:
    """Delete a directory and all that is below it, whatever their modes are."""
    try:
        shutil.rmtree(root)
    except PermissionError:
        _grant_access(str(root))
        shutil.rmtree(root)


@contextmanager
def full_access(root: str) -> Generator[dict[str, int]]:
    """Make all directories of a tree accessible in the block; yield the modes that this hides."""
    modes = _grant_access(root)
    try:
        yield modes
    finally:
        for path, mode in reversed(modes.items()):
            os.chmod(path, stat.S_IMODE(mode))


def _grant_access(root: str) -> dict[str, int]:
    modes, pending = {}, [root]
    for path in pending:
        if ~(mode := os.stat(path).st_mode) & stat.S_IRWXU:
            modes[path] = mode
            os.chmod(path, stat.S_IRWXU)
        with os.scandir(path) as entries:
            pending += [entry.path for entry in entries if entry.is_dir(follow_symlinks=False)]
    return modes
