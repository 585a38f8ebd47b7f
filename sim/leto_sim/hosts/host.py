"""A simulated machine (host) that runs one program, and the faults that a test can inject."""

import signal
from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

from leto_sim.hosts.current import current_process, current_thread, outside
from leto_sim.hosts.disk import Disk, DiskState
from leto_sim.hosts.failures import is_assertion, is_caused_by_disk_error
from leto_sim.hosts.isolation.marshalling import Packed, pack_each
from leto_sim.hosts.isolation.modules import IsolatedModules
from leto_sim.hosts.process import Process
from leto_sim.world.randomness import stream
from leto_sim.world.time import SECOND, Clock

if TYPE_CHECKING:
    from pathlib import Path

    from leto_sim.hosts.world import HostWorld

_CLOCK_DRIFT: Final = 0.001
_RESTART_US: Final = SECOND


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

    def __init__(self, world: "HostWorld", name: str, address: str, directory: "Path") -> None:
        """Create a host with an empty disk at `directory`, a drifting clock, and no program yet."""
        self.name, self.address, self.directory = name, address, directory
        self.result: object = None
        self.error: BaseException | None = None
        self._world = world
        self._disk = Disk(directory, world.kernel.scheduler, world.seed)
        self._clock = Clock.draw(stream(world.seed, "clock", name), _CLOCK_DRIFT)
        self._power_rng = stream(world.seed, "power", name)
        self._program: Packed | None = None
        self._process: Process | None = None
        self._restarts = False
        self._should_run = False  # the program has neither been stopped nor finished its work

    def __repr__(self) -> str:
        return f"<host {self.name}>"

    @property
    def is_running(self) -> bool:
        """True if the host's process exists, even if it is paused."""
        return self._process is not None

    @property
    def is_paused(self) -> bool:
        """True between `pause` and `resume`."""
        return self._process is not None and self._process.is_paused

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
        if main is not None and self._process is not None:
            caller = current_process() or self._process
            caller.reject(
                f"cannot start a second process on {self.name}; use a thread, or another host"
            )
        if main is None and self._program is None:
            raise ValueError(f"{self.name} has no program yet; pass a function to start()")
        if main is not None:
            self._program, self._restarts = pack_each([main, *arguments]), restarts
        self._should_run = True
        self._restart()

    def stop(self) -> None:
        """Send SIGTERM, and return at once. A program without a handler for it is killed."""
        self._should_run = False
        if self._process is not None:
            self._record("gets SIGTERM")
            if not self._process.send_signal(signal.SIGTERM):
                self.kill()

    def kill(self) -> None:
        """Kill the process. It loses its memory, but everything that it wrote to files stays."""
        with self._injecting_fault():
            if (process := self._process) is not None:
                self._process = None
                process.kill()
                self._disk.copy_to_new_inodes()
                self._record("is killed")

    def cut_power(self) -> None:
        """Switch the host off. What was not synced may be lost or torn, and no peer is notified."""
        self._cut_power(self._power_rng.getrandbits(64))

    def pause(self) -> None:
        """Suspend the process, as SIGSTOP or a long garbage collection would."""
        with self._injecting_fault():
            if self._process is not None and not self._process.is_paused:
                self._process.pause()
                self._record("is paused")

    def resume(self) -> None:
        """Continue a paused process."""
        if self._process is not None and self._process.is_paused:
            self._process.resume()
            self._record("resumes")

    # --- The disk ---

    def fill_disk(self) -> None:
        """Make each write that extends a file fail with `ENOSPC`, until `repair_disk`."""
        self._set_disk_state(DiskState.FULL)

    def break_disk(self) -> None:
        """Make each write and sync fail with `EIO`, until `repair_disk`."""
        self._set_disk_state(DiskState.FAILING)

    def slow_disk(self, delay_s: float = 0.02) -> None:
        """Make each sync take `delay_s` longer, until `repair_disk`.

        Raises:
            ValueError: `delay_s` is negative.
        """
        if delay_s < 0:
            raise ValueError(f"delay_s must not be negative, but is {delay_s}")
        if (delay_us := round(delay_s * SECOND)) != self._disk.sync_delay_us:
            self._disk.sync_delay_us = delay_us
            speed = f"{delay_s * 1000:.0f} ms slower" if delay_us else "at normal speed"
            self._record(f"syncs {speed}")

    def repair_disk(self) -> None:
        """Undo `fill_disk`, `break_disk` and `slow_disk`."""
        self.slow_disk(0)
        self._set_disk_state(DiskState.HEALTHY)

    def erase_disk(self) -> None:
        """Kill the process and delete all files, as if the disk had been replaced."""
        with self._injecting_fault():
            self.kill()
            self._disk.erase()
            self._world.raft.on_disk_erased(self.name)
            self._record("gets an empty disk")

    # --- For random fault injection and `HostWorld` ---

    def _restart(self) -> None:
        """Start a process for the program, unless it is running, was stopped, or has finished.

        Changes that the test has made to the files become durable first. The process imports its
        own copy of the user's modules. `outside()` runs all this with the real system calls.
        """
        if self._process is not None or self._program is None or not self._should_run:
            return
        with outside():
            kernel, modules = self._world.kernel, IsolatedModules()
            self._disk.sync_test_changes()
            kernel.network.streams.restore_power(self.address)
            self._process = Process(
                kernel,
                self.name,
                self.address,
                self._on_exit,
                modules=modules,
                disk=self._disk,
                clock=self._clock,
            )
            self._process.start(partial(modules.call, self._program))
            self._record("starts")

    def _cut_power(self, seed: int) -> None:
        """Kill the process and lose some unsynced data, chosen by `seed`; record what was lost.

        Paths that test-case shrinking has marked as spared lose nothing.
        """
        with self._injecting_fault():
            process, self._process = self._process, None
            if process is not None:
                process.kill(loses_power=True)
            else:
                self._world.kernel.network.streams.cut_power(None, self.address)
                self._disk.sync_test_changes()
            spared = {path for host, path in self._world.selection.spared if host == self.name}
            losses = self._disk.cut_power(seed, spared)
            self._world.journal.record(self.name, "loses power", losses)

    # --- Helpers ---

    def _on_exit(self, result: object, error: BaseException | None) -> None:
        """Store the outcome of the program, and decide what follows its exit.

        The program restarts after a delay if an injected disk error has caused the exit, or if it
        has crashed with `restarts` set. It stays down after a clean exit or a requested stop. Any
        other exit fails the run, and so does every failed assertion.
        """
        process, self._process = self._process, None
        assert process is not None, "only a running process exits"
        self.result, self.error = result, error
        self._disk.copy_to_new_inodes()
        self._record("exits" if error is None else f"exits with {type(error).__name__}: {error}")
        kernel, disk_error_us = self._world.kernel, process.last_disk_error_us
        is_excused = (error is not None and self._restarts) or (
            disk_error_us is not None
            and is_caused_by_disk_error(error, kernel.scheduler.now - disk_error_us)
        )
        if is_excused and not is_assertion(error):
            reason = "a disk error" if error is None else type(error).__name__
            self._world.journal.restarts[reason] += 1
            kernel.scheduler.after(_RESTART_US, self._restart)
        elif error is None or (isinstance(error, SystemExit) and not self._should_run):
            self._should_run = False
        elif isinstance(error, SystemExit):  # raising a `SystemExit` would end pytest itself
            failure = AssertionError(f"{self.name} exited with status {error.code}")
            failure.__cause__ = error
            kernel.dispatcher.fail(failure)
        else:
            kernel.dispatcher.fail(error)

    def _set_disk_state(self, state: DiskState) -> None:
        if state is not self._disk.state:
            self._disk.state = state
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
