"""The detection of system calls that the kernel refuses to a confined process.

Correct code can fail after such a refusal, and Python does not see those that C code gets. So a
second process, which runs this file, traces the results of all system calls with `ptrace`. That is
slow, and is only used to repeat a run that has failed.
"""

import ctypes
import errno
import os
import signal
import struct
import subprocess
import sys
from pathlib import Path
from typing import Final

_REFUSALS: Final = (errno.EACCES, errno.EPERM, errno.EXDEV)  # all errors of Landlock
_SET_TRACER: Final = 0x59616D61  # of `prctl`; Ubuntu otherwise lets only ancestors trace a process
_RESUME, _SEIZE, _INTERRUPT, _GET_CALL = 24, 0x4206, 0x4207, 0x420E  # requests of `ptrace`
_OPTIONS: Final = 1 | 8  # mark the stops at system calls, and trace new threads too
_AT_CALL: Final = signal.SIGTRAP | 0x80
_ALL_THREADS: Final = 0x40000000  # `__WALL`, of `waitpid`
_CALL_INFO: Final = struct.Struct("=B23xq")  # the kind of stop, and the call's result
_AFTER_CALL: Final = 2


class RefusalWatch:
    """A watch over the calling thread, and over the threads that it starts later.

    Args:
        marker: The path of a file that the tracer creates at the first refusal.
    """

    def __init__(self, marker: Path) -> None:
        self._marker = marker
        self._tracer: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Watch from now on. Where the system forbids `ptrace`, no refusal is seen."""
        if self._tracer is not None:
            return
        command = [sys.executable, "-I", "-S", "-B", __file__, str(self._marker)]
        self._tracer = tracer = subprocess.Popen(  # noqa: S603 - this file
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        )
        assert tracer.stdin is not None and tracer.stdout is not None, "both are pipes"  # noqa: PT018
        ctypes.CDLL(None).prctl(_SET_TRACER, *map(ctypes.c_ulong, (tracer.pid, 0, 0, 0)))
        tracer.stdin.close()
        with tracer.stdout:
            tracer.stdout.read()

    def has_seen_refusal(self) -> bool:
        return self._marker.exists()


def _trace_parent(marker: Path) -> None:
    """Trace the parent process until it ends, or until one of its calls is refused."""
    ptrace, parent = ctypes.CDLL(None).ptrace, os.getppid()
    ptrace.argtypes = ctypes.c_int, ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p
    info = ctypes.create_string_buffer(_CALL_INFO.size)
    sys.stdin.read()  # until the parent has given its permission
    if ptrace(_SEIZE, parent, None, _OPTIONS) or ptrace(_INTERRUPT, parent, None, None):
        return
    os.close(sys.stdout.fileno())  # the parent may go on
    while True:
        thread, status = os.waitpid(-1, _ALL_THREADS)
        if not os.WIFSTOPPED(status):
            if thread == parent:
                return
            continue
        number, is_event = os.WSTOPSIG(status), status >> 16
        if number == _AT_CALL:
            ptrace(_GET_CALL, thread, len(info), info)
            kind, result = _CALL_INFO.unpack(info)
            if kind == _AFTER_CALL and -result in _REFUSALS:
                marker.touch()
                return  # the kernel resumes all threads when their tracer ends
        ptrace(_RESUME, thread, None, 0 if number == _AT_CALL or is_event else number)


if __name__ == "__main__":
    _trace_parent(Path(sys.argv[1]))
