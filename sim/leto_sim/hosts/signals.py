"""The signal handlers and the real-time interval timer of a simulated process."""

import os
import signal
import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Final

from leto.raft.types import Micros
from leto_sim.hosts.current import outside
from leto_sim.hosts.frames import is_internal, module_of
from leto_sim.hosts.network.base import SocketTable
from leto_sim.hosts.points import Point
from leto_sim.hosts.threads import PointKind, current_thread
from leto_sim.world.time import SECOND

type Handler = Callable[[int, None], object] | int | None  # as for `signal.signal`
_SYSTEM_CALLS: Final = (PointKind.EFFECT, PointKind.CALL)
_CLEAN_UPS: Final = ("__exit__", "close", "release")


class Signals:
    """The signals of one process. Its main thread runs their handlers at waits and at points.

    Args:
        table: The process's descriptors.
        exit_process: Ends the process with a status, for a signal without a handler.

    Attributes:
        wakeup_descriptor: See `signal.set_wakeup_fd`.
        handled_count: The number of handlers that have been called.
    """

    def __init__(self, table: SocketTable, exit_process: Callable[[SystemExit], None]) -> None:
        self.handlers: dict[int, Handler] = {signal.SIGINT: signal.default_int_handler}
        self.pending: deque[int] = deque()
        self.wakeup_descriptor = -1
        self.handled_count = 0
        self._table, self._process, self._exit_process = table, table.process, exit_process
        self._timer: tuple[Micros, float] | None = None  # when it expires, and its interval

    def send(self, number: int) -> bool:
        """Queue a signal for the main thread; return False if the process has no handler for it."""
        handler = self.handlers.get(number, signal.SIG_DFL)
        if callable(handler):
            self.pending.append(number)
            self._process.threads[0].wake()
            with outside(), suppress(OSError):
                if wakeup_socket := self._table.endpoints.get(self.wakeup_descriptor):
                    wakeup_socket.send(bytes([number]))
                elif self.wakeup_descriptor >= 0:
                    os.write(self.wakeup_descriptor, bytes([number]))
        return handler != signal.SIG_DFL

    def raise_signal(self, number: int) -> None:
        """Send a signal from the process to itself. Without a handler, the process ends."""
        if not self.send(number):
            self._exit_process(SystemExit(-number))
        elif thread := current_thread():
            self._process.handle_signals(thread)

    def on_point(self, point: Point) -> None:
        """Run the pending handlers at a system call of the main thread; for an effect, after it."""
        if point.thread.number or point.kind not in _SYSTEM_CALLS:
            return
        if point.kind is PointKind.CALL and not point.is_inside_c:
            self.run_handlers()
        elif sys.getprofile() is None:
            sys.setprofile(self._run_handlers_in_program)

    def on_return_from_c(self, caller: FrameType) -> None:
        """Report the return of a method that `sys.setprofile` misses, because it has a wrapper."""
        if sys.getprofile() == self._run_handlers_in_program:
            self._run_handlers_in_program(caller, "c_return", None)

    def _run_handlers_in_program(self, frame: FrameType, event: str, function: object) -> None:
        """Run the handlers at the program's next call or return. This is for `sys.setprofile`."""
        # Python runs no handler between the end of a block and its clean-up in C.
        is_clean_up = event == "c_call" and getattr(function, "__name__", "") in _CLEAN_UPS
        is_running = current_thread() is not None and not self._process.has_ended
        if is_running and _is_of_program(frame) and not is_clean_up:
            sys.setprofile(None)
            self.run_handlers()

    def run_handlers(self) -> None:
        while self.pending:
            number = self.pending.popleft()
            if callable(handler := self.handlers.get(number)):
                self.handled_count += 1
                handler(number, None)

    def get_timer(self) -> tuple[float, float]:
        """Return the seconds until the next SIGALRM, and the timer's interval."""
        if self._timer is None:
            return 0.0, 0.0
        return (self._timer[0] - self._process.scheduler.now) / SECOND, self._timer[1]

    def set_timer(self, delay_s: float, interval_s: float = 0.0) -> tuple[float, float]:
        """Start the timer, or stop it for a delay of 0; return its previous setting."""
        previous, self._timer = self.get_timer(), None
        if delay_s > 0:
            self._timer = self._process.time_after(delay_s), interval_s
            self._process.scheduler.at(self._timer[0], self._on_timer, self._timer)
        return previous

    def _on_timer(self, timer: tuple[Micros, float]) -> None:
        if timer is self._timer and not self._process.has_ended:
            self.set_timer(timer[1], timer[1])
            self.raise_signal(signal.SIGALRM)


def _is_of_program(frame: FrameType) -> bool:
    # The constructor of a named tuple has a module name of its own, even within the simulator.
    return not is_internal(frame) and not module_of(frame).startswith("namedtuple_")
