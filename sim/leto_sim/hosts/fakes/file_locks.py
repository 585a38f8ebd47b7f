"""Fakes for file locks, for which a thread waits in simulated time.

A lock of `flock` belongs to an open file, so the real one works. POSIX locks belong to a process,
so their conflicts are decided by `storage.record_locks`.
"""

import errno
import fcntl
import io
import os
import struct
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple, Self

from leto_sim.hosts.current import CURRENT, outside
from leto_sim.hosts.errors import os_error
from leto_sim.hosts.fakes.fake import Function, call_real, fake_method, fakes_of, wrappers_of
from leto_sim.hosts.network.polling import descriptor_of
from leto_sim.hosts.process import Process
from leto_sim.hosts.storage.real_files import find_status
from leto_sim.hosts.storage.record_locks import RecordLock
from leto_sim.hosts.threads import PointKind

POSIX_COMMANDS: Final = (fcntl.F_GETLK, fcntl.F_SETLK, fcntl.F_SETLKW)
"""The commands of `fcntl.fcntl` that `control_posix_lock` implements."""

OPEN_FILE_COMMANDS: Final = (
    (fcntl.F_OFD_SETLK, fcntl.F_OFD_SETLKW) if hasattr(fcntl, "F_OFD_SETLK") else ()
)
"""The commands for open file description locks, if the system has them."""

# macOS and the BSDs number the types of locks differently, and have another `struct flock`.
_IS_BSD: Final = sys.platform == "darwin" or fcntl.F_RDLCK != 0
_LAYOUT: Final = struct.Struct("qqihh" if _IS_BSD else "hhqqi0q")
_FIELDS: Final = (
    "start length pid type whence" if _IS_BSD else "type whence start length pid"
).split()
_FORBIDDEN_MODES: Final = {fcntl.F_RDLCK: os.O_WRONLY, fcntl.F_WRLCK: os.O_RDONLY}
_END_OF_FILE: Final = 1 << 63
_TYPES: Final = {
    fcntl.LOCK_EX: fcntl.F_WRLCK,
    fcntl.LOCK_SH: fcntl.F_RDLCK,
    fcntl.LOCK_UN: fcntl.F_UNLCK,
}


class _Flock(NamedTuple):
    """The fields of `struct flock`."""

    type: int
    whence: int = os.SEEK_SET
    start: int = 0
    length: int = 0
    pid: int = 0

    @classmethod
    def unpack(cls, data: bytes) -> Self:
        values = _LAYOUT.unpack_from(bytes(data).ljust(_LAYOUT.size, b"\0"))
        return cls(**dict(zip(_FIELDS, values, strict=True)))

    def pack(self, size_bytes: int = _LAYOUT.size) -> bytes:
        data = _LAYOUT.pack(*(getattr(self, field) for field in _FIELDS))
        return data.ljust(size_bytes, b"\0")[:size_bytes]


def _flock(process: Process, real: Function, file: Any, operation: int) -> None:
    process.reach(PointKind.CALL, "flock")
    unlock_at_exit(process, descriptor_of(file))
    attempt = partial(real, file, operation | fcntl.LOCK_NB)
    if operation & fcntl.LOCK_NB:
        attempt()
    else:
        _retry(attempt)


def _lockf(
    process: Process, file: Any, operation: int, length: int = 0, start: int = 0, whence: int = 0
) -> None:
    lock_type = _TYPES.get(operation & ~fcntl.LOCK_NB)
    if lock_type is None:
        raise ValueError("unrecognized lockf argument")
    command = fcntl.F_SETLK if operation & fcntl.LOCK_NB else fcntl.F_SETLKW
    control_posix_lock(process, file, command, _Flock(lock_type, whence, start, length).pack())


def _os_lockf(process: Process, descriptor: int, command: int, length: int) -> None:
    if command == os.F_TEST:
        request = _Flock(fcntl.F_RDLCK, os.SEEK_CUR, 0, length).pack()
        holder = control_posix_lock(process, descriptor, fcntl.F_GETLK, request)
        if _Flock.unpack(holder).type != fcntl.F_UNLCK:
            raise os_error(errno.EACCES)
    else:
        operation = fcntl.LOCK_UN if command == os.F_ULOCK else fcntl.LOCK_EX
        operation |= fcntl.LOCK_NB * (command == os.F_TLOCK)
        _lockf(process, descriptor, operation, length, os.lseek(descriptor, 0, os.SEEK_CUR))


def control_open_file_lock(process: Process, file: Any, command: int, request: bytes) -> bytes:
    """Implement one of the `OPEN_FILE_COMMANDS`."""
    process.before_file_use("fcntl")
    unlock_at_exit(process, descriptor_of(file))
    attempt = partial(call_real, fcntl.fcntl, file, fcntl.F_OFD_SETLK, request)
    if command == fcntl.F_OFD_SETLK:
        attempt()
    else:
        _retry(attempt)
    return request


def control_posix_lock(process: Process, file: Any, command: int, request: bytes) -> bytes:
    """Implement one of the `POSIX_COMMANDS`."""
    process.reach(PointKind.CALL, "lockf")
    assert process.disk is not None, "other processes use the real locks"
    locks, descriptor = process.disk.record_locks, descriptor_of(file)
    lock_type, wanted = _parse_request(process, descriptor, bytes(request))
    if command == fcntl.F_GETLK:
        reply = _control_real_lock(descriptor, command, request)
        conflict = next(locks.find_conflicts(wanted), None)
        return reply if conflict is None else _encode(conflict, len(reply))
    mode = call_real(fcntl.fcntl, descriptor, fcntl.F_GETFL) & os.O_ACCMODE
    if mode == _FORBIDDEN_MODES.get(lock_type):
        raise os_error(errno.EBADF)

    def attempt() -> None:
        _control_real_lock(descriptor, fcntl.F_SETLK, request)
        if lock_type == fcntl.F_UNLCK:
            locks.release(wanted)
        elif any(locks.find_conflicts(wanted)):
            raise os_error(errno.EAGAIN)
        else:
            locks.grant(wanted)

    try:
        attempt()
    except BlockingIOError:
        if command == fcntl.F_SETLK:
            raise
        if locks.would_deadlock(wanted):
            raise os_error(errno.EDEADLK) from None
    else:
        return request
    locks.waiting.append(wanted)
    try:
        _retry(attempt)
    finally:
        locks.waiting.remove(wanted)
    return request


def _control_real_lock(descriptor: int, command: int, request: bytes) -> bytes:
    """Let a POSIX lock conflict with Linux's open file description locks, which are real."""
    if OPEN_FILE_COMMANDS and not _IS_BSD:
        return bytes(call_real(fcntl.fcntl, descriptor, command, request))
    return _Flock.unpack(request)._replace(type=fcntl.F_UNLCK).pack(len(request))


def _parse_request(process: Process, descriptor: int, request: bytes) -> tuple[int, RecordLock]:
    lock_type, whence, start, length, _ = _Flock.unpack(request)
    status = call_real(os.fstat, descriptor)
    if whence != os.SEEK_SET:
        start += status.st_size if whence == os.SEEK_END else os.lseek(descriptor, 0, os.SEEK_CUR)
    start, end = sorted([start, start + length if length else _END_OF_FILE])
    if start < 0 or lock_type not in _TYPES.values() or not os.SEEK_SET <= whence <= os.SEEK_END:
        raise os_error(errno.EINVAL)
    return lock_type, RecordLock(process, status.st_ino, start, end, lock_type == fcntl.F_WRLCK)


def _encode(lock: RecordLock, size_bytes: int) -> bytes:
    lock_type = fcntl.F_WRLCK if lock.is_exclusive else fcntl.F_RDLCK
    length = 0 if lock.end == _END_OF_FILE else lock.end - lock.start
    return _Flock(lock_type, os.SEEK_SET, lock.start, length, lock.owner.pid).pack(size_bytes)


def _retry(attempt: Callable[[], object]) -> None:
    """Repeat an `attempt` to lock a file whenever a thread has run, until it succeeds."""

    def try_lock() -> bool:
        try:
            attempt()
        except BlockingIOError:
            return False
        return True

    CURRENT.thread.wait(try_lock, probe=try_lock)


# --- The end of locks ---


def before_close(process: Process, descriptor: int) -> None:
    """Release a process's POSIX locks on a file, as closing any of its descriptors does."""
    if process.disk is not None and process.disk.record_locks.held:
        with outside():
            status = find_status(descriptor)
        if status is not None:
            process.disk.record_locks.release(RecordLock(process, status.st_ino, 0, _END_OF_FILE))


def _close_file(process: Process, real: Function, file: io.FileIO) -> None:
    if not file.closed and file.closefd:
        before_close(process, file.fileno())
    real(file)


def unlock_at_exit(process: Process, descriptor: int) -> None:
    """Remember a descriptor that may hold a real lock, because a dead process's files stay open."""
    if not process.has_ended:
        for other in process.kernel.processes:  # one of them may have closed this number
            other.file_locks.pop(("descriptor", descriptor), None)
        inode = call_real(os.fstat, descriptor).st_ino
        process.file_locks["descriptor", descriptor] = partial(_unlock, descriptor, inode)


def _unlock(descriptor: int, inode: int) -> None:
    status = find_status(descriptor)
    if status is not None and status.st_ino == inode:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_UN)
            if OPEN_FILE_COMMANDS:
                fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, _Flock(fcntl.F_UNLCK).pack())
        except OSError as error:
            if error.errno not in {errno.EBADF, errno.ENOTSUP}:  # it cannot have locks
                raise


FAKES: Final = [
    *wrappers_of(fcntl, {"flock": _flock}),
    *fakes_of(fcntl, {"lockf": _lockf}, needs_disk=True),
    *fakes_of(os, {"lockf": _os_lockf}, needs_disk=True),
]
METHODS: Final = [fake_method(io.FileIO, "close", _close_file)]
