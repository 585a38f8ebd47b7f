"""Fakes for file locks. The locks are real, but waiting for one takes simulated time.

A POSIX lock belongs to the real process, so those of two simulated ones would never conflict. They
become Linux's locks of open file descriptions instead, of which each process uses one per file.
"""

import errno
import fcntl
import os
import struct
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from leto_sim.hosts.current import CURRENT, outside
from leto_sim.hosts.errors import os_error
from leto_sim.hosts.fakes.fake import Function, MethodPatch, call_real, fakes_of, wrappers_of
from leto_sim.hosts.network.polling import descriptor_of
from leto_sim.hosts.process import Process
from leto_sim.hosts.threads import PointKind

POSIX_COMMANDS: Final = (
    (fcntl.F_GETLK, fcntl.F_SETLK, fcntl.F_SETLKW) if hasattr(fcntl, "F_OFD_SETLK") else ()
)
"""The commands of `fcntl.fcntl` that `control_posix_lock` implements."""

_REQUEST: Final = struct.Struct("hhqqi0q")  # struct flock: type, whence, start, length, process
_TYPES: Final = {
    fcntl.LOCK_EX: fcntl.F_WRLCK,
    fcntl.LOCK_SH: fcntl.F_RDLCK,
    fcntl.LOCK_UN: fcntl.F_UNLCK,
}


def _flock(process: Process, real: Function, file: Any, operation: int) -> None:
    process.reach(PointKind.CALL, "flock")
    attempt = partial(real, file, operation | fcntl.LOCK_NB)
    _lock(process, descriptor_of(file), attempt, waits=not operation & fcntl.LOCK_NB)


def _lockf(
    process: Process, file: Any, operation: int, length: int = 0, start: int = 0, whence: int = 0
) -> None:
    lock_type = _TYPES.get(operation & ~fcntl.LOCK_NB)
    if lock_type is None:
        raise ValueError("unrecognized lockf argument")
    command = fcntl.F_SETLK if operation & fcntl.LOCK_NB else fcntl.F_SETLKW
    control_posix_lock(process, file, command, _REQUEST.pack(lock_type, whence, start, length, 0))


def _os_lockf(process: Process, descriptor: int, command: int, length: int) -> None:
    if command == os.F_TEST:
        request = _REQUEST.pack(fcntl.F_RDLCK, os.SEEK_CUR, 0, length, 0)
        holder = control_posix_lock(process, descriptor, fcntl.F_GETLK, request)
        if _REQUEST.unpack(holder)[0] != fcntl.F_UNLCK:
            raise os_error(errno.EACCES)
    else:
        operation = fcntl.LOCK_UN if command == os.F_ULOCK else fcntl.LOCK_EX
        operation |= fcntl.LOCK_NB * (command == os.F_TLOCK)
        _lockf(process, descriptor, operation, length, os.lseek(descriptor, 0, os.SEEK_CUR))


def control_posix_lock(process: Process, file: Any, command: int, request: bytes) -> bytes:
    """Implement one of the `POSIX_COMMANDS`."""
    process.reach(PointKind.CALL, "lockf")
    fields = _REQUEST.unpack_from(request.ljust(_REQUEST.size, b"\0"))
    own_request = _REQUEST.pack(*fields[:-1], 0)
    with outside():
        descriptor = _locking_descriptor(process, descriptor_of(file))
        if command == fcntl.F_GETLK:
            return fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, own_request)[: len(request)]
    attempt = partial(call_real, fcntl.fcntl, descriptor, fcntl.F_OFD_SETLK, own_request)
    _lock(process, descriptor, attempt, waits=command == fcntl.F_SETLKW)
    return request


def _locking_descriptor(process: Process, descriptor: int) -> int:
    """Return the descriptor through which a process has locked the same file, or else this one."""
    for kind, other in process.file_locks:
        with suppress(OSError):  # it has been closed
            is_same_file = kind == "descriptor" and os.path.sameopenfile(other, descriptor)
            if is_same_file and "OFDLCK" in Path(f"/proc/self/fdinfo/{other}").read_text():
                return other
    return descriptor


def _lock(process: Process, descriptor: int, attempt: Callable[[], object], *, waits: bool) -> None:
    """Make an `attempt` to lock a file, and if it `waits`, again whenever a thread has run."""

    def try_lock() -> bool:
        try:
            attempt()
        except BlockingIOError:
            if not waits:
                raise
            return False
        return True

    if not process.has_ended:
        for other in process.kernel.processes:  # one of them may have closed this number
            other.file_locks.pop(("descriptor", descriptor), None)
        inode = call_real(os.fstat, descriptor).st_ino
        process.file_locks["descriptor", descriptor] = partial(_unlock, descriptor, inode)
    CURRENT.thread.wait(try_lock, probe=try_lock)


def _unlock(descriptor: int, inode: int) -> None:
    with suppress(OSError):
        if os.fstat(descriptor).st_ino == inode:
            fcntl.flock(descriptor, fcntl.LOCK_UN)
            if POSIX_COMMANDS:
                fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, _REQUEST.pack(fcntl.F_UNLCK, 0, 0, 0, 0))


FAKES: Final = [
    *wrappers_of(fcntl, {"flock": _flock}),
    *fakes_of(fcntl, {"lockf": _lockf} if POSIX_COMMANDS else {}, needs_disk=True),
    *fakes_of(os, {"lockf": _os_lockf} if POSIX_COMMANDS else {}, needs_disk=True),
]
METHODS: Final[list[MethodPatch]] = []
