"""An imitation of macOS on Linux. Run it before anything else in a new process.

It hides what macOS lacks, and has its constants for locks. That shows which branches Leto takes
there, but nothing about the kernel.
"""

import _socket
import errno
import fcntl
import os
import posix
import select
import sys

_MISSING = {
    (os, posix): "copy_file_range eventfd fdatasync getrandom mknod pipe2 posix_fallocate"
    " sched_getaffinity sched_setaffinity splice O_PATH O_TMPFILE",
    (select,): "epoll",
    (fcntl,): "F_OFD_GETLK F_OFD_SETLK F_OFD_SETLKW",
    (_socket,): "TCP_INFO TCP_KEEPIDLE TCP_USER_TIMEOUT",
}


def _hide_proc(event, arguments):
    if event in {"open", "os.listdir", "os.scandir"} and str(arguments[0]).startswith("/proc/"):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])


def imitate():
    _socket.TCP_KEEPALIVE = 0x10
    vars(fcntl).update(F_GETLK=7, F_SETLK=8, F_SETLKW=9, F_RDLCK=1, F_UNLCK=2, F_WRLCK=3)
    for modules, names in _MISSING.items():
        for module in modules:
            for name in names.split():
                vars(module).pop(name, None)
    sys.addaudithook(_hide_proc)
