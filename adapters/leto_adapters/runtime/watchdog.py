"""A watchdog that exits the process if its event loop stalls, so that a supervisor restarts it.

Event loop callbacks normally take milliseconds. If one never returned, the node would keep its
ports and its directory lock, but ignore clients and even SIGTERM.

A thread counts consecutive checks without a heartbeat from the loop. It does not compare times, so
pausing the whole process, in a debugger or a system suspend, does not trigger it. A call that holds
the GIL also blocks this thread. For that case the thread keeps resetting a timer of the kernel,
which ends the process with SIGPROF after twice the timeout. That timer counts processor time, so a
pause does not trigger it either.
"""

import asyncio
import faulthandler
import os
import signal
import sys
import traceback
from collections.abc import Callable
from threading import Event, Thread, main_thread
from typing import Final

from leto_adapters.logs import format_exit_message, write_exit_message
from leto_adapters.version import ask_for_bug_report

CHECKS_PER_TIMEOUT: Final = 20

EXIT_STALLED: Final = 70

_STDERR_FD: Final = 2  # `sys.stderr` may have been replaced by an object without a descriptor


class Watchdog:
    """A monitor of the running event loop, active until it is closed.

    Args:
        timeout_s: How long the loop may stall.
        log_format: The format of the exit message.
        running_entry: Returns the index of the log entry that the loop is applying, if any. It is
            called from the watchdog's thread.
    """

    def __init__(
        self,
        timeout_s: float,
        log_format: str = "text",
        running_entry: Callable[[], int | None] = lambda: None,
    ) -> None:
        """Start the event loop's heartbeat, and the thread that watches it.

        Args:
            timeout_s: How long the loop may stall before the process exits.
            log_format: The format of the exit message, "text" or "json".
            running_entry: Returns the index of the log entry that the loop is applying, if any, for
                the exit message.
        """
        self._running_entry = running_entry
        self._timeout_s = timeout_s
        self._log_format = log_format
        self._interval_s = timeout_s / CHECKS_PER_TIMEOUT
        self._beats = 0  # incremented by the event loop
        self._loop = asyncio.get_running_loop()
        self._next_beat = self._loop.call_soon(self._beat)
        self._is_closed = Event()
        self._thread = Thread(target=self._watch, name="leto-watchdog", daemon=True)
        # On SIGPROF, `faulthandler` prints all stacks without the GIL, and then chains to the
        # default action, which ends the process.
        signal.signal(signal.SIGPROF, signal.SIG_DFL)
        faulthandler.register(signal.SIGPROF, file=_STDERR_FD, chain=True)
        self._thread.start()

    def close(self) -> None:
        """Stop the heartbeat and the watchdog thread."""
        self._next_beat.cancel()
        self._is_closed.set()
        self._thread.join()
        faulthandler.unregister(signal.SIGPROF)

    def _beat(self) -> None:
        """Count one heartbeat, which shows that the event loop runs, and schedule the next."""
        self._beats += 1
        self._next_beat = self._loop.call_later(self._interval_s, self._beat)

    def _watch(self) -> None:
        """Check the heartbeat periodically, and exit the process after too many missed checks.

        A call that holds the GIL would block this thread too. So each check also resets a kernel
        timer, which ends the process after twice the timeout of processor time. Setting it to 0
        disarms it.
        """
        last_beats, missed_checks = 0, 0
        while not self._is_closed.wait(self._interval_s):
            signal.setitimer(signal.ITIMER_PROF, 2 * self._timeout_s)
            missed_checks = missed_checks + 1 if self._beats == last_beats else 0
            last_beats = self._beats
            if missed_checks > CHECKS_PER_TIMEOUT:
                self._end_process()
        signal.setitimer(signal.ITIMER_PROF, 0)

    def _end_process(self) -> None:
        """Write the main thread's stack trace and an exit message, then exit immediately."""
        message = (
            f"exiting because the event loop was blocked for {self._timeout_s:g} s: all"
            f" acknowledged writes are on disk; {ask_for_bug_report()}, then restart the node"
        )
        index = self._running_entry()
        if index is not None:
            message += (
                f". It was applying entry {index} of the log; if no node can apply that entry,"
                f" skip it by starting every node with -pass-over {index}"
            )
        frame = sys._current_frames().get(main_thread().ident or 0)  # noqa: SLF001 - documented
        trace = "".join(traceback.format_stack(frame))
        write_exit_message(format_exit_message(self._log_format, message, trace))
        os._exit(EXIT_STALLED)
