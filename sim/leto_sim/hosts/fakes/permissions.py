"""The permissions of a host's files, which the real kernel does not check for root.

A program owns its files, so only the owner's bits count.
"""

# ruff: noqa: PTH112, PTH120 - `pathlib` is too slow for each system call

import errno
import os
from typing import Final

from leto_sim.hosts.current import outside
from leto_sim.hosts.storage.disk import Disk
from leto_sim.hosts.storage.real_files import find_status

_OWNER_SHIFT: Final = 6
_OPEN_ACCESS: Final = {os.O_RDONLY: os.R_OK, os.O_WRONLY: os.W_OK}


def is_permitted(disk: Disk, path: str, access: int) -> bool:
    """Return whether no mode forbids `access`, such as `os.R_OK`, to an absolute path."""
    with outside():
        while disk.contains(path):
            status = find_status(path)
            if status is not None and access & ~(status.st_mode >> _OWNER_SHIFT):
                return False
            path = os.path.dirname(path)
            access = os.X_OK if status is not None or os.path.isdir(path) else os.F_OK
    return True


def check_access(disk: Disk, path: str, access: int) -> None:
    """Raise `PermissionError` unless the access `is_permitted`."""
    if not is_permitted(disk, path, access):
        raise _denied(disk, path)


def check_open(disk: Disk, path: str, flags: int) -> None:
    """Raise `PermissionError` if the file may not be opened, or created, with these flags."""
    if flags & os.O_CREAT:
        check_entry(disk, path, creates=True)
    if not flags & os.O_EXCL:
        check_access(disk, path, _OPEN_ACCESS.get(flags & os.O_ACCMODE, os.R_OK | os.W_OK))


def check_entry(disk: Disk, path: str, *, creates: bool) -> None:
    """Raise `PermissionError` if a directory's entry may not be created, or else be removed."""
    parent = os.path.dirname(path)
    if not is_permitted(disk, parent, os.W_OK | os.X_OK):
        check_access(disk, path, os.F_OK)
        with outside():  # the kernel reports ENOTDIR, EEXIST and ENOENT first
            if os.path.isdir(parent) and os.path.lexists(path) != creates:
                raise _denied(disk, path)


def _denied(disk: Disk, path: str) -> OSError:
    return OSError(errno.EACCES, os.strerror(errno.EACCES), os.path.relpath(path, disk.path))
