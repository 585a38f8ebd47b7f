"""The hand-over between real threads that lets exactly one of them run at a time.

The thread that runs holds the *baton*. When it has to wait, it runs the scheduler's events itself
until one of them chooses a thread, and then passes the baton to that one. If it is chosen itself,
which is the usual case, the operating system does not switch threads at all.

The thread that started the run is the *supervisor*. It gets the baton when a thread ends or the run
stops, and meanwhile watches for a thread that never gives the baton up.
"""

import ctypes
import sys
import time
from _thread import allocate_lock
from traceback import format_stack, walk_stack
from typing import TYPE_CHECKING, Final

from leto_sim.hosts.current import set_current_thread
from leto_sim.hosts.errors import Killed, Stuck
from leto_sim.world.time import Scheduler

if TYPE_CHECKING:
    from collections.abc import Callable

    from leto_sim.hosts.process import Process
    from leto_sim.hosts.threads import SimulatedThread

BLOCKED_LIMIT_S = 30.0  # real time without any use of the processor
BUSY_LIMIT_S = 60.0  # processor time
_WATCH_INTERVAL_S: Final = 0.25
_IDLE_PROCESSOR_SHARE: Final = 0.005  # the supervisor's own checks use less than this
_STACK_FRAMES_MAX: Final = 8


class Dispatcher:
    """The owner of the baton, which runs the scheduler's events and the threads that they choose.

    Attributes:
        step: Runs the next event.
        failure: The first error of the run.
        is_stopped: Whether the run is over, so that no further event runs.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self.step: Callable[[], object] = scheduler.step
        self.failure: BaseException | None = None
        self.is_stopped = False
        self._chosen: SimulatedThread | None = None
        self._holder: SimulatedThread | None = None  # None if the supervisor has the baton
        self._entered: Process | None = None
        self._progress = 0  # counts the events
        self._supervisor_gate = allocate_lock()
        self._supervisor_gate.acquire()

    def choose(self, thread: "SimulatedThread") -> None:
        """Let `thread` run after the current event."""
        self._chosen = thread

    def fail(self, error: BaseException) -> None:
        """Stop the run with `error`, unless it has already stopped."""
        if not self.is_stopped:
            self.failure, self.is_stopped = error, True

    def enter(self, process: "Process | None") -> None:
        """Put the modules and settings of `process` into effect, or the test's for None."""
        if process is not self._entered:
            left, self._entered = self._entered, None
            if left is not None:
                left.swap_out()
            if process is not None:
                process.swap_in()
            self._entered = process

    # --- In a simulated thread ---

    def switch_from(self, thread: "SimulatedThread") -> None:
        """Give up the baton, and return when `thread` has it again."""
        set_current_thread(None)
        chosen = self._run_events()
        if chosen is not thread:
            self._pass_to(chosen)
            thread.gate.acquire()
        set_current_thread(thread)

    def return_baton(self, thread: "SimulatedThread") -> None:
        """Pass the baton of a thread that will never run again to the supervisor."""
        if self._holder is thread:  # otherwise the supervisor has given up on it
            self._supervisor_gate.release()

    # --- In the supervisor ---

    def run(self) -> None:
        """Run events and threads until the run stops."""
        while (thread := self._run_events()) is not None:
            self.run_thread(thread)

    def run_thread(self, thread: "SimulatedThread") -> None:
        """Pass the baton to `thread`, and wait until it comes back."""
        self._pass_to(thread)
        try:
            self._wait_for_baton()
        except BaseException:  # a stuck thread, Ctrl-C, or the timeout of a test
            self.is_stopped = True
            if not self._supervisor_gate.acquire(timeout=4 * _WATCH_INTERVAL_S):
                self._abandon_holder()
            raise
        finally:
            holder, self._holder = self._holder, None
            if holder is not None and holder.is_done:
                holder.carrier.join(BLOCKED_LIMIT_S)  # its thread-local objects are being finalized
            set_current_thread(None)

    def _wait_for_baton(self) -> None:
        """Wait for the baton, and raise `Stuck` if its holder makes no progress."""
        progress, blocked_s, busy_s = self._progress, 0.0, 0.0
        while True:
            before_s = time.process_time()
            if self._supervisor_gate.acquire(timeout=_WATCH_INTERVAL_S):
                return
            used_s = time.process_time() - before_s
            if progress != self._progress:
                progress, blocked_s, busy_s = self._progress, 0.0, 0.0
            is_idle = used_s < _WATCH_INTERVAL_S * _IDLE_PROCESSOR_SHARE
            blocked_s, busy_s = blocked_s + _WATCH_INTERVAL_S if is_idle else 0.0, busy_s + used_s
            if blocked_s >= BLOCKED_LIMIT_S:
                self._raise_stuck("blocks on a pipe, or on a lock that was created before the run")
            elif busy_s >= BUSY_LIMIT_S:
                self._raise_stuck("computes without ever waiting, so simulated time stands still")

    def _raise_stuck(self, reason: str) -> None:
        """Raise `Stuck` with the stack of the baton's holder, unless that is in the debugger."""
        holder = self._holder
        frames = sys._current_frames()  # noqa: SLF001 - documented
        frame = None if holder is None else frames.get(holder.carrier.ident or 0)
        if holder is None or frame is None:
            return
        if all(caller.f_globals.get("__name__") != "bdb" for caller, _ in walk_stack(frame)):
            stack = "".join(format_stack(frame, _STACK_FRAMES_MAX))
            raise Stuck(f"{holder.process.name} {reason}:\n{stack}")

    def _abandon_holder(self) -> None:
        """Take the baton by force, and make its holder unwind when it next runs Python code."""
        holder, self._holder = self._holder, None
        if holder is not None:
            holder.is_done = True
            ctypes.pythonapi.PyThreadState_SetAsyncExc(
                ctypes.c_ulong(holder.carrier.ident or 0), ctypes.py_object(Killed)
            )

    # --- In either ---

    def _run_events(self) -> "SimulatedThread | None":
        """Run events until one chooses a thread, and return that; None if the run has stopped."""
        try:
            while not self.is_stopped:
                self._progress += 1
                self.step()
                if (chosen := self._chosen) is not None:
                    self._chosen = None
                    self.enter(chosen.process)
                    return chosen
        except BaseException as error:  # noqa: BLE001 - it must not surface in a program's code
            self.fail(error)
        return None

    def _pass_to(self, thread: "SimulatedThread | None") -> None:
        if thread is None:
            self._supervisor_gate.release()
        else:
            self._holder = thread
            thread.gate.release()
