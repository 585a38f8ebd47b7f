"""The last line of defence: a node whose event loop stands still ends, so that it is started again.

Responsible for noticing that from outside the loop, and for ending the process. No call of the loop
takes longer than milliseconds. If one never returns, the node would hold its ports and its lock, and
react to no client, and not even to SIGTERM.

A thread counts how often it has looked and the loop has not moved. It does not compare times: while
the whole process is stopped, by a debugger or with its machine, the thread does not look either. A call
that keeps the interpreter's lock stops that thread, too. Then a timer of `faulthandler`, which needs no
interpreter, ends the process after twice the time.
"""

import asyncio
import faulthandler
import os
import sys
import traceback
from threading import Event, Thread, main_thread
from typing import Final

from leto_adapters.logs import format_exit_message, write_exit_message

CHECKS_PER_TIMEOUT: Final = 20

EXIT_STALLED: Final = 70


class Watchdog:
    """Watches the running event loop until closed.

    Args:
        silence_max_s: for how long the loop may stand still.
        form: how log lines look.
    """

    def __init__(self, timeout_s: float, log_format: str = "text") -> None:
        self._timeout_s = timeout_s
        self._log_format = log_format
        self._interval_s = timeout_s / CHECKS_PER_TIMEOUT
        self._beats = 0  # written by the loop
        self._loop = asyncio.get_running_loop()
        self._next_beat = self._loop.call_soon(self._beat)
        self._is_closed = Event()
        self._thread = Thread(target=self._watch, name="leto-watchdog", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Watch no more."""
        self._next_beat.cancel()
        self._is_closed.set()
        self._thread.join()

    def _beat(self) -> None:
        self._beats += 1
        self._next_beat = self._loop.call_later(self._interval_s, self._beat)

    def _watch(self) -> None:
        seen, looks = 0, 0
        while not self._is_closed.wait(self._interval_s):
            faulthandler.dump_traceback_later(2 * self._timeout_s, exit=True)
            looks = looks + 1 if self._beats == seen else 0
            seen = self._beats
            if looks > CHECKS_PER_TIMEOUT:
                self._end_process()
        faulthandler.cancel_dump_traceback_later()

    def _end_process(self) -> None:
        words = (
            f"ended, since its event loop stood still for {self._timeout_s:g} s: what was"
            " acknowledged is on the disk; please report the lines above, then start it again"
        )
        frame = sys._current_frames().get(main_thread().ident or 0)  # noqa: SLF001 - documented
        trace = "".join(traceback.format_stack(frame))
        write_exit_message(format_exit_message(self._log_format, words, trace))
        os._exit(EXIT_STALLED)
