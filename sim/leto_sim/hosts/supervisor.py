"""One program of a host, over all its incarnations: its start, its end, and its restarts."""

import signal
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol

from leto_sim.hosts.aborts import simulator_step
from leto_sim.hosts.clock import HostClock
from leto_sim.hosts.current import outside
from leto_sim.hosts.failures import describe_error, is_assertion, is_caused_by_disk_error
from leto_sim.hosts.isolation.marshalling import Packed
from leto_sim.hosts.isolation.modules import IsolatedModules
from leto_sim.hosts.isolation.project import Project
from leto_sim.hosts.journal import HostJournal
from leto_sim.hosts.points import Interruption, Point, Points
from leto_sim.hosts.process import Kernel, Process
from leto_sim.hosts.storage.disk import Disk
from leto_sim.hosts.threads import WaitQueue, current_thread, injecting_fault, wake_all
from leto_sim.world.randomness import stream
from leto_sim.world.time import SECOND

RESTART_US: Final = SECOND
"""How long a supervisor takes to restart a program."""

POINT_TIMEOUT_US: Final = SECOND
"""How long a random interruption waits for a point, before it happens anyway."""


class Machine(Protocol):
    """What a program needs of its host."""

    name: str
    address: str
    clock: HostClock
    disk: Disk | None
    project: Project | None
    points: Points
    processes: list[HostProcess]

    @property
    def is_running(self) -> bool: ...


class HostProcess:
    """One of the programs on a host, and its process. Get one from `Host.spawn`.

    Attributes:
        result: The value that its main function returned when it last ended.
        error: The exception with which it last ended, if any.
        restarts: Whether an uncaught exception restarts it, instead of failing the test.
    """

    def __init__(self, host: Machine, kernel: Kernel, journal: HostJournal, number: int) -> None:
        self.result: object = None
        self.error: BaseException | None = None
        self.restarts = False
        self.program: Packed | None = None
        self.incarnation: Process | None = None
        self.should_run = False  # it has neither been stopped nor finished its work
        self._host, self._kernel, self._journal = host, kernel, journal
        self._prefix = f"process {number} " if number else ""
        self._was_killed = False  # the last incarnation that has ended
        self._waiters: WaitQueue = []  # for the end of the process

    def __repr__(self) -> str:
        return f"<{self._prefix or 'the program '}on {self._host.name}>"

    @property
    def is_running(self) -> bool:
        """True if the process exists, even if it is paused."""
        return self.incarnation is not None

    @property
    def is_paused(self) -> bool:
        """True between `pause` and `resume`."""
        return self.incarnation is not None and self.incarnation.is_paused

    def start(self) -> None:
        """Start the program again, unless it is running."""
        self.should_run = self.program is not None
        self.restart()

    def wait(self) -> object:
        """Block until the program has finished or was stopped, and return its `result`.

        After a kill, this waits for a later incarnation. If `stop` kills it, the result is None.
        """
        self.wait_until(lambda: not self.should_run and not self.is_running)
        return None if self._was_killed else self.result

    def stop(self) -> None:
        """Send SIGTERM, and return at once. A program without a handler for it is killed."""
        self.should_run = False
        wake_all(self._waiters)
        process, kernel = self.incarnation, self._kernel
        if process is None:
            return
        rng = stream(kernel.seed, "signal", process.pid)
        has_handler = callable(process.signals.handlers.get(signal.SIGTERM))
        if not (has_handler and kernel.stalls.has_long_delays) or rng.choice((False, True)):
            self.send_signal(signal.SIGTERM)
            return

        def is_due(point: Point) -> bool:
            return point.thread.process is process and rng.choice((False, True))

        def send(_point: Point | None) -> None:
            if self.incarnation is process:
                self.send_signal(signal.SIGTERM)

        wait_for_effect(kernel, [self._host], is_due, send)

    def send_signal(self, number: int) -> None:
        """Send a signal now. A program without a handler for it is killed."""
        if self.incarnation is not None:
            self._record(f"gets {signal.Signals(number).name}")
            if not self.incarnation.signals.send(number):
                self.kill()

    def kill(self) -> None:
        """Kill the process, which releases its file locks. What it has written to files stays."""
        with injecting_fault(), simulator_step("killing a process"):
            if process := self.end(loses_power=False):
                self._release_files(process)
                self._record("is killed")

    def pause(self) -> None:
        """Suspend the process, as SIGSTOP or a long garbage collection would."""
        with injecting_fault():
            if self.incarnation is not None and not self.incarnation.is_paused:
                self.incarnation.is_paused = True
                self._record("is paused")

    def resume(self) -> None:
        """Continue a paused process."""
        if self.incarnation is not None and self.incarnation.is_paused:
            self.incarnation.resume()
            self._record("resumes")

    # --- For the host ---

    def restart(self) -> None:
        """Start a process for the program, unless it is running, was stopped, or has finished."""
        host, kernel = self._host, self._kernel
        is_startable = self.should_run and not self.is_running
        if self.program is None or not is_startable or kernel.dispatcher.is_stopped:
            return
        with outside(), simulator_step("starting a process"):
            modules = IsolatedModules(host.project)
            if host.disk is not None and not host.is_running:
                host.disk.sync_test_changes()
            kernel.network.streams.restore_power(host.address)
            self.incarnation = Process(
                kernel,
                host.name,
                host.address,
                self._on_exit,
                modules=modules,
                disk=host.disk,
                clock=host.clock,
                points=host.points if host.disk else None,
            )
            self.incarnation.receive_signal = self.send_signal
            self.incarnation.start(partial(self._call_program, modules, self.program))
            self._record("starts")
            running = [other.incarnation for other in host.processes if other.incarnation]
            for process in running if len(running) > 1 else ():
                kernel.stalls.on_host_shared(process)
                if kernel.stalls.can_stall_at_files:
                    kernel.add_file_points()

    def end(self, *, loses_power: bool) -> Process | None:
        """End the process at once, and return it if there was one."""
        process, self.incarnation = self.incarnation, None
        if process is not None:
            self._was_killed = True
            process.kill(loses_power=loses_power)
            wake_all(self._waiters)
        return process

    def wait_until(self, is_over: Callable[[], bool], timeout_s: float | None = None) -> None:
        """Block until a condition holds that only the end of the process, or `stop`, can change."""
        thread = current_thread()
        assert thread is not None, "hosts exist only during a run"
        thread.wait(is_over, [self._waiters], timeout_s)

    # --- Helpers ---

    def _call_program(self, modules: IsolatedModules, program: Packed) -> object:
        return modules.call(program)

    def _release_files(self, process: Process) -> None:
        if self._host.is_running:  # another process has the files open, so they must stay
            process.release_file_locks()
        elif self._host.disk is not None:
            self._host.disk.copy_to_new_inodes()

    def _on_exit(self, result: object, error: BaseException | None) -> None:
        """Store the outcome of a program that has ended by itself."""
        process, self.incarnation = self.incarnation, None
        assert process is not None, "only a running process exits"
        self.result, self.error, self._was_killed = result, error, False
        self._release_files(process)
        self._record("exits" if error is None else f"exits with {describe_error(error)}")
        wake_all(self._waiters)
        if error is not None and is_assertion(error):
            process.dispatcher.fail(error)
        else:
            self._supervise(process, error)

    def _supervise(self, process: Process, error: BaseException | None) -> None:
        """Decide what follows the exit of a process.

        The program restarts after a delay if an injected disk error has caused the exit, or if it
        has crashed with `restarts` set. It stays down after a clean exit or a requested stop. Any
        other exit fails the run.
        """
        scheduler, disk_error_us = process.scheduler, process.last_disk_error_us
        if (error is not None and self.restarts) or (
            disk_error_us is not None
            and is_caused_by_disk_error(error, scheduler.now - disk_error_us)
        ):
            reason = "a disk error" if error is None else type(error).__name__
            self._journal.restarts[reason] += 1
            scheduler.after(RESTART_US, self.restart)
        elif error is None or (isinstance(error, SystemExit) and not self.should_run):
            self.should_run = False
        elif isinstance(error, SystemExit):  # raising a `SystemExit` would end pytest itself
            failure = AssertionError(f"{self._host.name} exited with status {error.code}")
            failure.__cause__ = error
            process.dispatcher.fail(failure)
        else:
            process.dispatcher.fail(error)

    def _record(self, text: str) -> None:
        self._journal.record(self._host.name, self._prefix + text)


def wait_for_effect(
    kernel: Kernel,
    hosts: Sequence[Machine],
    is_due: Callable[[Point], bool],
    action: Callable[[Point | None], None],
    timeout_us: int = POINT_TIMEOUT_US,
) -> None:
    """Call `action` before the first effect on these hosts that `is_due`, or after the timeout."""
    interruption = Interruption(is_due, action)

    def time_out() -> None:
        if interruption.is_pending:
            interruption.is_pending = False
            action(None)

    for host in hosts:
        host.points.pending.append(interruption)
    kernel.scheduler.after(timeout_us, time_out)
