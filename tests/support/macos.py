"""An imitation of macOS on Linux. Run it before anything else in a new process.

It hides what macOS lacks, and has its constants for locks. That shows which branches Leto takes
there, but nothing about the kernel.

`python -m tests.support.macos -p tests.support.quick` runs the quick tests under it.
"""

import _socket
import errno
import fcntl
import os
import posix
import select
import sys

_F_FULLFSYNC = 51
_linux_fcntl, _fsync = fcntl.fcntl, os.fsync
_MISSING = {
    (os, posix): "copy_file_range eventfd fdatasync getrandom mknod pipe2 posix_fallocate"
    " sched_getaffinity sched_setaffinity splice O_PATH O_TMPFILE RWF_DSYNC",
    (select,): "epoll",
    (fcntl,): "F_OFD_GETLK F_OFD_SETLK F_OFD_SETLKW",
    (_socket,): "TCP_INFO TCP_KEEPIDLE TCP_USER_TIMEOUT",
}


def _hide_proc(event, arguments):
    if event in {"open", "os.listdir", "os.scandir"} and str(arguments[0]).startswith("/proc/"):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])


def _fcntl(file, command, argument=0, /):
    if command == _F_FULLFSYNC:
        return _fsync(file) or 0
    return _linux_fcntl(file, command, argument)


def is_linux():
    """Return whether this is Linux, and the imitation has not hidden its interfaces."""
    return sys.platform == "linux" and hasattr(select, "epoll")


def imitate(*, uses_kernel=False):
    """Start the imitation. If the process `uses_kernel`, constants keep the numbers of Linux."""
    vars(fcntl).update(F_FULLFSYNC=_F_FULLFSYNC, fcntl=_fcntl)
    keep_idle = _socket.TCP_KEEPIDLE
    _socket.TCP_KEEPALIVE = keep_idle if uses_kernel else 0x10
    if not uses_kernel:
        vars(fcntl).update(F_GETLK=7, F_SETLK=8, F_SETLKW=9, F_RDLCK=1, F_UNLCK=2, F_WRLCK=3)
    for modules, names in _MISSING.items():
        for module in modules:
            for name in names.split():
                vars(module).pop(name, None)
    if uses_kernel:  # without this name, Leto passes macOS's number to the kernel
        _socket.TCP_KEEPIDLE = keep_idle
    sys.addaudithook(_hide_proc)


if __name__ == "__main__":
    imitate(uses_kernel=True)

    import pytest

    sys.exit(pytest.main())
