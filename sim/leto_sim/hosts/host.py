"""A simulated machine (host) that runs one program, and the faults that a test can inject."""

import signal
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final, Protocol

from leto.raft.types import Micros
from leto_sim.hosts.clock import HostClock
from leto_sim.hosts.crash_points import CrashPoints, PendingCrash
from leto_sim.hosts.current import outside
from leto_sim.hosts.failures import is_assertion, is_caused_by_disk_error
from leto_sim.hosts.isolation.marshalling import Packed, pack_each
from leto_sim.hosts.isolation.modules import IsolatedModules
from leto_sim.hosts.journal import HostJournal
from leto_sim.hosts.process import Kernel, Process, current_process
from leto_sim.hosts.raft import RaftChecks
from leto_sim.hosts.selection import Selection
from leto_sim.hosts.storage.disk import Disk, DiskState
from leto_sim.hosts.threads import TURN_US, WaitQueue, current_thread, wake_all
from leto_sim.world.randomness import stream
from leto_sim.world.time import SECOND, Clock

RESTART_US: Final = SECOND
"""How long a supervisor takes to restart a program."""

_CLOCK_DRIFT: Final = 0.001


class Surroundings(Protocol):
    """What a host needs of its world."""

    kernel: Kernel
    journal: HostJournal
    raft: RaftChecks
    selection: Selection


class Host:
    """A machine with a name, an address, a directory and a clock. Get one from `HostWorld.hosts`.

    Attributes:
        name: The name under which the test and other hosts reach it, such as `n1`.
        address: Its IP address.
        directory: The directory on its disk, in which its program starts. What the test changes
            there while the program is not running is durable. It is deleted after the run.
        result: The value that its main function returned when it last ended.
        error: The exception with which its program last ended, if any.
    """

    def __init__(
        self, world: Surroundings, name: str, address: str, directory: Path | None
    ) -> None:
        """Create a host without a program. Without a `directory`, it uses the real files."""
        kernel, seed = world.kernel, world.kernel.seed
        self.name, self.address, self.directory = name, address, directory or kernel.test_directory
        self.result: object = None
        self.error: BaseException | None = None
        self.restarts = False
        self.process: Process | None = None
        self.crash_points = CrashPoints()
        drifting = Clock.draw(stream(seed, "clock", name), _CLOCK_DRIFT)
        self._clock = HostClock(kernel.scheduler, Clock(0) if directory is None else drifting)
        self.disk = Disk(directory, kernel.scheduler, self._clock, seed) if directory else None
        self._world = world
        self._power_rng = stream(seed, "power", name)
        self._program: Packed | None = None
        self.should_run = False  # the program has neither been stopped nor finished its work
        self._waiters: WaitQueue = []  # for the end of the process

    def __repr__(self) -> str:
        return f"<host {self.name}>"

    @property
    def is_running(self) -> bool:
        """True if the host's process exists, even if it is paused."""
        return self.process is not None

    @property
    def is_paused(self) -> bool:
        """True between `pause` and `resume`."""
        return self.process is not None and self.process.is_paused

    # --- The process ---

    def start(
        self, main: Callable[..., object] | None = None, *arguments: object, restarts: bool = False
    ) -> None:
        """Start `main(*arguments)` as the host's process, and return at once.

        Args:
            main: An ordinary or an async function. Without it, the previous program starts again,
                unless it is still running.
            *arguments: The arguments for `main`. Each incarnation gets a copy.
            restarts: Whether an uncaught exception or a non-zero exit restarts the program after a
                second. Otherwise it fails the test, unless a disk error has caused it. A failed
                assertion fails the test in any case.

        Raises:
            OutsideTheWorld: `main` is given, and the host already has a process.
            ValueError: `main` is not given, and the host has never had a program.
        """
        if main is not None and self.process is not None:
            caller = current_process() or self.process
            caller.reject(
                f"cannot start a second process on {self.name}; use a thread, or another host"
            )
        if main is None and self._program is None:
            raise ValueError(f"{self.name} has no program yet; pass a function to start()")
        if main is not None:
            self._program, self.restarts = pack_each([main, *arguments]), restarts
        self.should_run = True
        self.restart()

    def run(self, main: Callable[..., object], *arguments: object) -> object:
        """Start a program like `start`, block until it has finished, and return its result.

        If a storm kills the program, this waits for an incarnation that finishes.
        """
        self.start(main, *arguments)
        self._wait(lambda: not self.should_run and not self.is_running)
        return self.result

    def each_crash_point(
        self, main: Callable[..., object], *arguments: object, cut_power: bool = False
    ) -> Iterator[str | None]:
        """Run a short program once for each of its crash points, always from the same files.

        The body of the loop sees the files as the crash has left them, and may run a program that
        recovers them. In the last iteration, the program finishes before the crash.

        Args:
            main: The program, such as a function that saves a file.
            *arguments: The arguments for `main`.
            cut_power: Whether the host loses power. Otherwise only the process is killed.

        Yields:
            The call that the program was about to make, such as `write at store.py:12`, or None in
            the last iteration.

        Raises:
            ValueError: The host is running a program, or has no simulated disk.
        """
        disk, points = self._require_disk(), self.crash_points
        if self.is_running:
            raise ValueError(f"{self.name} is still running a program")
        with outside():
            disk.sync_test_changes()
            files = disk.read_tree()
        crash = self.cut_power if cut_power else self.kill
        journal, first_entry = self._world.journal, len(self._world.journal.entries)
        for number in count():
            self.kill()  # a program that the body of the loop has left running
            journal.forget(self.name, first_entry)  # or a report would show every earlier crash
            with outside():
                disk.restore(files)
            self._record(f"has its original files, for crash point {number + 1}")
            self.crash_at_call(partial(_is_nth_call, count(), number), crash)
            self.start(main, *arguments)
            self._wait(lambda: not self.is_running)
            self.should_run = False
            if points.pending is not None:
                points.pending = None
                crash()
                yield None
                return
            yield points.crashed_at[-1]

    def stop(self) -> None:
        """Send SIGTERM, and return at once. A program without a handler for it is killed."""
        self.should_run = False
        wake_all(self._waiters)
        if self.process is not None:
            self._record("gets SIGTERM")
            if not self.process.signals.send(signal.SIGTERM):
                self.kill()

    def kill(self) -> None:
        """Kill the process. It loses its memory, but everything that it wrote to files stays."""
        with self._injecting_fault():
            if self._end_process(loses_power=False):
                if self.disk is not None:
                    self.disk.copy_to_new_inodes()
                self._record("is killed")

    def cut_power(self, *, seed: int | None = None) -> None:
        """Switch the host off. What was not synced may be lost or torn, and no peer is notified.

        Args:
            seed: Decides what is lost. By default, that follows from the seed of the run.
        """
        with self._injecting_fault():
            was_running, losses = self._end_process(loses_power=True), None
            if not was_running:
                self._world.kernel.network.streams.cut_power(None, self.address)
            if self.disk is not None:
                if not was_running:
                    self.disk.sync_test_changes()
                spared = {path for host, path in self._world.selection.spared if host == self.name}
                seed = self._power_rng.getrandbits(64) if seed is None else seed
                losses = self.disk.cut_power(seed, spared)
            self._world.journal.record(self.name, "loses power", losses or ())

    def pause(self) -> None:
        """Suspend the process, as SIGSTOP or a long garbage collection would."""
        with self._injecting_fault():
            if self.process is not None and not self.process.is_paused:
                self.process.is_paused = True
                self._record("is paused")

    def resume(self) -> None:
        """Continue a paused process."""
        if self.process is not None and self.process.is_paused:
            self.process.resume()
            self._record("resumes")

    def slow_down(self, turn_us: Micros = TURN_US) -> None:
        """Make each iteration of the program's event loop, and each wait of a thread, take longer.

        Args:
            turn_us: The least duration in microseconds. The default is normal speed.
        """
        if self.process is not None:
            self.process.run_interval_min_us = turn_us

    def jump_clock(self, by_s: float) -> None:
        """Set the wall clock forwards, or backwards if `by_s` is negative. No timer is affected."""
        self._clock.jump_us += round(by_s * SECOND)
        self._record(f"has its wall clock changed by {by_s:+g} s")

    # --- The disk ---

    def fill_disk(self, *, short_write: bool = False) -> None:
        """Make each write that extends a file fail with `ENOSPC`, until `repair_disk`.

        Args:
            short_write: Whether a little space is left, so that one of the next writes stores only
                a part of its data.
        """
        self._set_disk_state(DiskState.FULL)
        self._require_disk().has_short_write = short_write

    def fail_disk(self) -> None:
        """Make each write and sync fail with `EIO`, until `repair_disk`."""
        self._set_disk_state(DiskState.FAILING)

    break_disk = fail_disk

    def stall_disk(self) -> None:
        """Make each sync wait until `repair_disk`."""
        self._set_disk_state(DiskState.STALLED)

    def slow_disk(self, delay_s: float = 0.02) -> None:
        """Make each sync take `delay_s` longer, until `repair_disk`.

        Raises:
            ValueError: `delay_s` is negative.
        """
        if delay_s < 0:
            raise ValueError(f"delay_s must not be negative, but is {delay_s}")
        disk, delay_us = self._require_disk(), round(delay_s * SECOND)
        if delay_us != disk.sync_delay_us:
            disk.sync_delay_us = delay_us
            speed = f"{delay_s * 1000:.0f} ms slower" if delay_us else "at normal speed"
            self._record(f"syncs {speed}")

    def repair_disk(self) -> None:
        """Undo `fill_disk`, `fail_disk`, `stall_disk` and `slow_disk`."""
        if self.disk is not None:
            self.slow_disk(0)
            self._set_disk_state(DiskState.HEALTHY)

    def erase_disk(self) -> None:
        """Kill the process and delete all files, as if the disk had been replaced."""
        with self._injecting_fault():
            disk = self._require_disk()
            self.kill()
            disk.erase()
            self._world.raft.on_disk_erased(self.name)
            self._record("gets an empty disk")

    # --- For random fault injection and `HostWorld` ---

    def restart(self) -> None:
        """Start a process for the program, unless it is running, was stopped, or has finished.

        Changes that the test has made to the files become durable first.
        """
        kernel = self._world.kernel
        is_startable = self.should_run and self.process is None
        if self._program is None or not is_startable or kernel.dispatcher.is_stopped:
            return
        with outside():
            modules = IsolatedModules()
            if self.disk is not None:
                self.disk.sync_test_changes()
            kernel.network.streams.restore_power(self.address)
            self.process = Process(
                kernel,
                self.name,
                self.address,
                self._on_exit,
                modules=modules,
                disk=self.disk,
                clock=self._clock,
                crash_points=self.crash_points if self.disk else None,
            )
            self.process.start(partial(self._call_program, modules, self._program))
            self._record("starts")

    def crash_at_call(
        self, is_due: Callable[[str, float], bool], crash: Callable[[], None]
    ) -> None:
        """Call `crash` at the first crash point for which `is_due`; see `PendingCrash`."""

        def record_and_crash(call: str) -> None:
            self._record(f"is about to call {call}")
            crash()

        self.crash_points.pending = PendingCrash(is_due, record_and_crash)

    # --- Helpers ---

    def _call_program(self, modules: IsolatedModules, program: Packed) -> object:
        return modules.call(program)

    def _end_process(self, *, loses_power: bool) -> bool:
        """Kill the process, and return whether there was one."""
        process, self.process = self.process, None
        if process is not None:
            process.kill(loses_power=loses_power)
            wake_all(self._waiters)
        return process is not None

    def _on_exit(self, result: object, error: BaseException | None) -> None:
        """Store the outcome of a program that has ended by itself."""
        process, self.process = self.process, None
        assert process is not None, "only a running process exits"
        self.result, self.error = result, error
        if self.disk is not None:
            self.disk.copy_to_new_inodes()
        self._record("exits" if error is None else f"exits with {type(error).__name__}: {error}")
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
            self._world.journal.restarts[reason] += 1
            scheduler.after(RESTART_US, self.restart)
        elif error is None or (isinstance(error, SystemExit) and not self.should_run):
            self.should_run = False
        elif isinstance(error, SystemExit):  # raising a `SystemExit` would end pytest itself
            failure = AssertionError(f"{self.name} exited with status {error.code}")
            failure.__cause__ = error
            process.dispatcher.fail(failure)
        else:
            process.dispatcher.fail(error)

    def _wait(self, is_over: Callable[[], bool]) -> None:
        thread = current_thread()
        assert thread is not None, "hosts exist only during a run"
        thread.wait(is_over, [self._waiters])

    def _require_disk(self) -> Disk:
        if self.disk is None:
            raise ValueError(f"{self.name} uses the real files; pass hosts= to get simulated disks")
        return self.disk

    def _set_disk_state(self, state: DiskState) -> None:
        if state is not (disk := self._require_disk()).state:
            disk.set_state(state)
            self._record(f"has a {state.value} disk")

    def _record(self, text: str) -> None:
        self._world.journal.record(self.name, text)

    @contextmanager
    def _injecting_fault(self) -> Generator[None]:
        """Wrap the injection of a fault, which may pause or kill the calling program itself.

        The block runs with the real system calls. Afterwards, the calling thread is suspended if
        its own process was hit.
        """
        with outside():
            yield
        if thread := current_thread():
            thread.stop_if_interrupted()


def _is_nth_call(call_numbers: Iterator[int], wanted: int, _call: str, _rarity: float) -> bool:
    return next(call_numbers) == wanted
