"""One incarnation of a program, with its threads, sockets, signals, clock and modules."""

import asyncio
import concurrent.futures.thread
import inspect
import os
import signal
import threading
from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from math import ceil
from pathlib import Path
from traceback import clear_frames
from typing import TYPE_CHECKING, Final, NoReturn, TypeAlias
from weakref import WeakValueDictionary

from leto.raft.types import Micros
from leto_sim.hosts.current import current_thread, outside
from leto_sim.hosts.endpoints import SocketTable
from leto_sim.hosts.errors import OutsideTheWorld
from leto_sim.hosts.failures import causes_of
from leto_sim.hosts.isolation.marshalling import copy_for_current_modules, rebind_error_class
from leto_sim.hosts.threads import SimulatedThread
from leto_sim.server_level.process import FIRST_UNIX_MS
from leto_sim.world.randomness import stream
from leto_sim.world.time import SECOND, Clock

if TYPE_CHECKING:
    from functools import partial

    from leto_sim.hosts.disk import Disk
    from leto_sim.hosts.isolation.modules import IsolatedModules
    from leto_sim.hosts.kernel import Kernel

TURN_US: Final = 10
"""The least time between two resumptions of a thread, so that time passes even if it polls."""

_EXIT_INTERRUPTED: Final = 130  # the shell's exit code for SIGINT
_FIRST_PID: Final = 1_000

Handler: TypeAlias = Callable[[int, None], object] | int | None  # as for `signal.signal`
ExitListener: TypeAlias = Callable[[object, BaseException | None], None]
"""A callback for the result of a main function, or the error with which it ended."""


class Process:
    """A simulated process.

    Args:
        kernel: The simulation that it is part of.
        name: Its host's name.
        address: Its host's IP address.
        on_exit: Called when it ends by itself.
        modules: Its own copy of the user's modules. The test has none.
        disk: Its host's disk. Without one, it uses real files and is not restricted in that.
        clock: Its host's clock. The default shows the time of the world.
    """

    def __init__(
        self,
        kernel: "Kernel",
        name: str,
        address: str,
        on_exit: ExitListener,
        *,
        modules: "IsolatedModules | None" = None,
        disk: "Disk | None" = None,
        clock: Clock | None = None,
    ) -> None:
        """Create the process and register it with the kernel. It has no thread until `start`.

        `modules` is its private copy of the user's modules. `run_interval_min_us` is the least
        simulated time between two runs of a thread, `_jitter` draws the random delays of wake-ups,
        and `is_unwinding` is set during the clean-up after the run.
        """
        self.kernel: Kernel = kernel
        self.name: str = name
        self.modules, self.disk = modules, disk
        incarnation = 1 + sum(earlier_process.name == name for earlier_process in kernel.processes)
        self.pid = _FIRST_PID + len(kernel.processes)
        self.rng = stream(kernel.seed, name, incarnation)
        self.sockets = SocketTable(self, address)
        self.threads: list[SimulatedThread] = []  # the main thread comes first
        self.loops: list[asyncio.BaseEventLoop] = []
        self.exit_handlers: list[partial[object]] = []  # from `atexit.register`
        self.open_files: dict[int, int] = {}  # the inode of each descriptor from `os.open`
        self.run_interval_min_us: Micros = TURN_US
        self.is_paused = self.has_ended = self.is_killed = self.is_unwinding = False
        self.last_disk_error_us: Micros | None = None
        self.tasks = WeakValueDictionary[int, asyncio.Task[object]]()
        self.unread_errors: dict[int, BaseException] = {}  # of executors' jobs, by the future's ID
        self._reported_error: BaseException | None = None
        self.wakeup_descriptor = -1  # see `signal.set_wakeup_fd`
        self.signal_handlers: dict[int, Handler] = {signal.SIGINT: signal.default_int_handler}
        self._pending_signals: deque[int] = deque()
        self._clock = clock or Clock(0)
        self._jitter = stream(kernel.seed, name, incarnation, "threads")
        self._directory = None if disk is None else disk.path
        self._on_exit = on_exit
        kernel.processes.append(self)

    # --- Lifecycle ---

    def start(self, main: Callable[[], object]) -> None:
        """Run `main` in the main thread. If it returns a coroutine, run that with asyncio."""
        real_thread = threading.Thread(
            target=copy_context().run, args=(self._run_main, main), name="MainThread", daemon=False
        )
        SimulatedThread(self, real_thread)

    def _run_main(self, main: Callable[[], object]) -> None:
        """Call `main`, join the other threads, run the `atexit` handlers, and exit.

        `SystemExit(0)` counts as success in a program, which has its own `modules`, but not in the
        test.
        """
        result: object = None
        error: BaseException | None = None
        try:
            result = main()
            if inspect.iscoroutine(result):
                result = asyncio.run(result)
            self._join_threads()
        except KeyboardInterrupt:  # from a simulated SIGINT
            error = SystemExit(_EXIT_INTERRUPTED)
        except BaseException as raised:  # noqa: BLE001 - reported to `on_exit`
            is_success = isinstance(raised, SystemExit) and not raised.code and self.modules
            result, error = None, None if is_success else raised
        while self.exit_handlers and not self.has_ended:
            self.exit_handlers.pop()()
        self.exit(result, error)

    def _join_threads(self) -> None:
        """Wait for the threads that are neither daemons nor workers of an executor, like Python.

        The test's process, which has no `modules` of its own, waits for none.
        """
        workers = vars(concurrent.futures.thread)["_threads_queues"]
        for thread in self.threads if self.modules else ():
            real_thread = thread.real_thread
            if (
                thread is not self.threads[0]
                and not real_thread.daemon
                and real_thread not in workers
            ):
                real_thread.join()

    def exit(self, result: object, error: BaseException | None) -> None:
        """End the process normally: close its sockets, and pass the outcome to `on_exit`.

        The result and error are converted from the program's copies of the user's classes to the
        test's.
        """
        if self.has_ended:
            return
        self.report_unread_errors()
        self.has_ended = True
        with outside():
            self.sockets.close_all()
            self.kernel.dispatcher.activate_process(None)
            if self.modules is not None:
                result, error = (
                    copy_for_current_modules(result),
                    error and _convert_error_for_test(error),
                )
            self._on_exit(result, error)

    def kill(self, *, loses_power: bool = False) -> None:
        """End the process at once. Its threads stay suspended, so no `finally` block runs."""
        self.report_unread_errors()
        self.has_ended = self.is_killed = True
        self.sockets.break_all(loses_power=loses_power)

    def pause(self) -> None:
        self.is_paused = True

    def resume(self) -> None:
        """End a pause, and wake each live thread, because wake-ups are dropped during a pause."""
        self.is_paused = False
        for thread in self.threads:
            if not thread.is_done:
                thread.wake()

    def on_thread_error(self, error: BaseException) -> None:
        """Handle an exception that ended a thread other than the main one, by ending the process.

        Python would only print it, and the test would fail later for a less obvious reason.
        """
        self.exit(None, error)

    def on_unhandled_error(self, error: BaseException) -> None:
        """Report an exception that has ended a task, callback or handler, but not the process."""
        self._report_error(error, is_handled=False)

    def on_logged_error(self, error: BaseException) -> None:
        """Report an exception that the program has caught and logged as an error."""
        self._report_error(error, is_handled=True)

    def _report_error(self, error: BaseException, *, is_handled: bool) -> None:
        if not self.has_ended and not (is_handled and error is self._reported_error):
            self._reported_error = error  # asyncio logs it next
            with outside():
                self.kernel.on_program_error(self.name, error, is_handled)

    def report_unread_errors(self) -> None:
        """Report the exceptions of the tasks and jobs whose outcome the program never asked for."""
        for task in list(self.tasks.values()):
            is_unread = getattr(task, "_log_traceback", False)
            if is_unread and not isinstance(error := task.exception(), SystemExit | None):
                self.on_unhandled_error(error)
        while self.unread_errors:
            self.on_unhandled_error(self.unread_errors.popitem()[1])

    def reject(self, operation: str) -> NoReturn:
        """Fail the run because `operation` is not simulated, even if the program catches that."""
        error = OutsideTheWorld(
            f"{self.name} used something that the simulator does not support: {operation}"
        )
        self.kernel.dispatcher.fail(error)
        raise error

    def swap_in(self) -> None:
        """Put the process's modules, settings and working directory into effect, before it runs.

        An ended process gets the scratch directory, so that its clean-up cannot change the host's
        files.
        """
        if self.modules is not None:
            self.modules.__enter__()
        if self._directory is not None:
            os.chdir(self.kernel.scratch if self.has_ended else self._directory)

    def swap_out(self) -> None:
        """Save the process's working directory, and restore the test's directory and modules."""
        if self._directory is not None:
            if not self.has_ended:
                self._directory = Path.cwd()
            os.chdir(self.kernel.test_directory)
        if self.modules is not None:
            self.modules.__exit__()

    # --- Time ---

    @property
    def now_us(self) -> Micros:
        """The reading of the host's monotonic clock."""
        return self._clock.reading_at(self.kernel.scheduler.now)

    @property
    def unix_us(self) -> Micros:
        """The reading of the host's wall clock."""
        return FIRST_UNIX_MS * 1000 + self.now_us - self._clock.offset_us

    def time_after(self, seconds: float) -> Micros:
        """Return the simulated time at which `seconds` will have passed on the host's clock."""
        if seconds <= 0:
            return self.kernel.scheduler.now
        duration_us = ceil(min(seconds, threading.TIMEOUT_MAX) * SECOND)
        return self._clock.virtual_time_of(self.now_us + duration_us)

    def draw_jitter_us(self) -> Micros:
        """Return a random delay for the wake-up of a thread, which varies the order of threads."""
        return int(self._jitter.random() * self.kernel.jitter_us)

    # --- Signals ---

    def send_signal(self, signal_number: int) -> bool:
        """Queue a signal for the main thread; return False if the process has no handler for it."""
        handler = self.signal_handlers.get(signal_number, signal.SIG_DFL)
        if callable(handler):
            self._pending_signals.append(signal_number)
            self.threads[0].wake()
            if wakeup_socket := self.sockets.endpoints.get(self.wakeup_descriptor):
                wakeup_socket.send(bytes([signal_number]))
        return handler != signal.SIG_DFL

    def raise_signal(self, signal_number: int) -> None:
        """Send a signal from the process to itself. Without a handler, the process ends."""
        if not self.send_signal(signal_number):
            self.exit_now(SystemExit(-signal_number))
        elif thread := current_thread():
            self.handle_signals(thread)

    def handle_signals(self, thread: SimulatedThread) -> None:
        """Run the handlers of the pending signals, if `thread` is the main thread."""
        while self._pending_signals and thread is self.threads[0]:
            signal_number = self._pending_signals.popleft()
            if callable(handler := self.signal_handlers.get(signal_number)):
                handler(signal_number, None)

    def exit_now(self, status: SystemExit) -> None:
        """End the process from one of its threads, without unwinding any of them."""
        self.exit(None, status if status.code else None)
        if thread := current_thread():
            thread.stop_if_interrupted()


def _convert_error_for_test(error: BaseException) -> BaseException:
    """Prepare a program's error for the test, which has its own copy of the user's modules.

    Switch the error to the test's version of its class, and free the locals in its tracebacks.
    """
    for cause in causes_of(error):
        clear_frames(cause.__traceback__)
    return rebind_error_class(error)
