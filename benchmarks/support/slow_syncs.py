"""A slow disk for a running process: strace delays each of its calls that make data durable.

Unlike a preloaded library, this also works for Go programs. It needs the right to trace processes.
"""

import contextlib
import shutil
import subprocess
from collections.abc import Generator

from benchmarks.support.cluster import installed
from benchmarks.support.processes import Failure, Program

_SYNC_CALLS = "fsync,fdatasync,pwritev2"  # Leto uses the last one only with RWF_DSYNC


def can_slow_syncs() -> bool:
    """Return whether strace is installed."""
    return shutil.which("strace") is not None


@contextlib.contextmanager
def slow_syncs(program: Program, delay_ms: int) -> Generator[None]:
    """Add `delay_ms` to each sync of a program. Its other system calls get slightly slower too.

    Raises:
        Failure: The process cannot be traced.
    """
    command = [installed("strace"), "-f", "-o", "/dev/null", "-p", str(program.pid)]
    command += [f"-etrace={_SYNC_CALLS}", f"-einject={_SYNC_CALLS}:delay_enter={delay_ms}ms"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as tracer:  # noqa: S603
        try:
            assert tracer.stderr is not None, "it is a pipe"
            if "attached" not in (line := tracer.stderr.readline()):
                raise Failure(f"cannot slow down {program.name}; try it as root. {line}")
            yield
        finally:
            tracer.terminate()
