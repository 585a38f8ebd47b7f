"""Child processes, free ports and time limits for the benchmarks.

A timeout or SIGTERM raises an exception, as Ctrl-C does, so that a benchmark always gets to stop
the processes that it started.
"""

import contextlib
import os
import random
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Sequence
from pathlib import Path
from types import FrameType
from typing import NoReturn

import attrs

from benchmarks.support.client import HOST

# Below Linux's ephemeral range, so no outgoing connection takes a port while its node is down.
# The tests that run meanwhile use higher ones.
PORTS = range(10_000, 15_000)
TERMINATE_WITHIN_S = 5.0
POLL_S = 0.02
_USER_TICKS_FIELD = 11  # `utime` in /proc/PID/stat, counted from the field after the name
_CHILDREN_TICKS_FIELDS = 13, 14  # `cutime` and `cstime`


class Failure(Exception):
    """An error that prevents the measurement from continuing."""


@attrs.define(kw_only=True)
class Program:
    """A command that can be started repeatedly. `process` is None while it is stopped."""

    name: str
    command: Sequence[str]
    log: Path  # receives stdout and stderr
    process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the process, appending its output to the log."""
        with self.log.open("ab") as output:
            # A separate process group keeps Ctrl-C from the child, so that we can stop it cleanly.
            self.process = subprocess.Popen(
                self.command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                process_group=0,
            )

    @property
    def pid(self) -> int:
        """The id of the running process."""
        assert self.process is not None, f"{self.name} has not been started"
        return self.process.pid

    def check_alive(self) -> None:
        """Check that the process has not exited unexpectedly.

        Raises:
            Failure: The process has exited.
        """
        if self.process is not None and self.process.poll() is not None:
            raise Failure(f"{self.name} ended with {self.process.returncode}:\n{self.last_lines()}")

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        self._end(signal.SIGKILL)

    def stop(self) -> None:
        """Stop the process with SIGTERM, and kill it if it does not exit in time."""
        self._end(signal.SIGTERM)

    def _end(self, number: signal.Signals) -> None:
        if self.process is None:
            return
        self.process.send_signal(number)
        try:
            self.process.wait(TERMINATE_WITHIN_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        self.process = None

    def last_lines(self, count: int = 10) -> str:
        """Return the last lines of the log, or an empty string if there is no log."""
        if not self.log.exists():
            return ""
        lines = self.log.read_text(errors="replace").splitlines()[-count:]
        return "\n".join(f"    {line}" for line in lines)

    def memory_bytes(self) -> int:
        """Return the current resident set size of the process."""
        status = Path(f"/proc/{self.pid}/status").read_text()
        line = next(line for line in status.splitlines() if line.startswith("VmRSS:"))
        return int(line.split()[1]) * 1024

    def processor_s(self) -> float:
        """Return the processor time that all of its threads have used so far."""
        return processor_time_s(self.pid)

    def user_s(self) -> float:
        """Return the part of `processor_s` that was spent outside the kernel.

        Linux estimates it by sampling, and reports it in steps of 10 ms.
        """
        return self._stat_field_s(_USER_TICKS_FIELD)

    def children_s(self) -> float:
        """Return the processor time of its child processes that have ended, in steps of 10 ms."""
        return sum(map(self._stat_field_s, _CHILDREN_TICKS_FIELDS))

    def _stat_field_s(self, field: int) -> float:
        after_name = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2]
        return int(after_name.split()[field]) / os.sysconf("SC_CLK_TCK")


def processor_time_s(pid: int) -> float:
    """Return what `time.process_time` would in another process."""
    # The id that `clock_getcpuclockid` gives on Linux. /proc counts only in steps of 10 ms.
    return time.clock_gettime(~pid << 3 | 2)


def free_ports(count: int) -> list[int]:
    """Return unused ports, chosen at random so that concurrent benchmarks rarely collide."""
    free: list[int] = []
    with contextlib.ExitStack() as held:
        while len(free) < count:
            probe = held.enter_context(socket.socket())
            port = random.choice(PORTS)
            with contextlib.suppress(OSError):
                probe.bind((HOST, port))
                free.append(port)
    return free


@contextlib.contextmanager
def time_limit(seconds: int) -> Generator[None]:
    """Raise `Failure` in the block after `seconds`, or `SystemExit` on SIGTERM."""

    def give_up(number: int, _frame: FrameType | None) -> NoReturn:
        if number == signal.SIGALRM:
            raise Failure(f"not done within {seconds} s")
        sys.exit(128 + number)

    for number in (signal.SIGALRM, signal.SIGTERM):
        signal.signal(number, give_up)
    signal.alarm(seconds)
    try:
        yield
    finally:
        signal.alarm(0)


def wait_until(what: str, holds: Callable[[], bool], *, timeout_s: float) -> None:
    """Poll `holds` until it returns True. `what` describes the condition for the error message.

    Raises:
        Failure: The timeout expired.
    """
    give_up_at = time.monotonic() + timeout_s
    while not holds():
        if time.monotonic() > give_up_at:
            raise Failure(f"timed out after {timeout_s:g} s waiting for: {what}")
        time.sleep(POLL_S)
