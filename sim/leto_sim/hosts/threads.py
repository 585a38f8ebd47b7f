"""Simulated threads and locks, of which only one thread runs at a time.

Each simulated thread runs on a real one, so blocking code runs unchanged. Threads switch only where
they wait: for a lock, a socket, a timer or a sync. Python's conditions, events, queues and
executors are all built on `Lock`, and need nothing of their own.
"""

import threading
from _thread import allocate_lock
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, TypeAlias

from leto.raft.types import Micros
from leto_sim.hosts.current import current_thread, outside, set_current_thread
from leto_sim.hosts.errors import Killed

if TYPE_CHECKING:
    from leto_sim.hosts.process import Process

WaitQueue: TypeAlias = list["SimulatedThread"]

_KILL_ATTEMPTS_MAX: Final = 1_000


class SimulatedThread:
    """A thread of a simulated process: a real thread that runs only when the scheduler resumes it.

    Attributes:
        real_thread: The real thread, which is also the object that the program sees.
        resume_lock: The lock on which the real thread blocks until the dispatcher resumes it.
        joiners: The threads that wait for this one to end.
        has_timer: Whether its current wait has a timeout.
        last_ran_at: When it was last resumed.
    """

    def __init__(self, process: "Process", real_thread: threading.Thread) -> None:
        """Start the real thread suspended, add it to `process`, and schedule its first run."""
        self.process = process
        self.real_thread = real_thread
        self.joiners: WaitQueue = []
        self.is_done = self.has_timer = False
        self._scheduler, self._dispatcher = process.kernel.scheduler, process.kernel.dispatcher
        self.last_ran_at: Micros = self._scheduler.now
        self._current_wait_id = 0  # lets a wake-up for an earlier wait be ignored
        self._is_wakeup_scheduled = False
        self._kill_attempts = 0
        with outside():
            self.resume_lock = allocate_lock()
            self.resume_lock.acquire()
            self._start_real_thread()
        process.threads.append(self)
        self.wake()

    def wake(self) -> None:
        """Schedule the thread to resume soon, unless that is already scheduled.

        It resumes at least `run_interval_min_us` after its last run, so that simulated time passes
        even if it polls. A random delay is added, so that threads overtake each other.
        """
        if not self._is_wakeup_scheduled:
            self._is_wakeup_scheduled = True
            wake_at = max(self._scheduler.now, self.last_ran_at + self.process.run_interval_min_us)
            self._scheduler.at(
                wake_at + self.process.draw_jitter_us(), self._resume, self._current_wait_id
            )

    def wait(
        self,
        is_ready: Callable[[], object],
        queues: Sequence[WaitQueue] = (),
        timeout_s: float | None = None,
    ) -> bool:
        """Wait until `is_ready()`, which is checked again whenever one of `queues` is woken.

        Return False if the timeout expires first. The main thread runs signal handlers meanwhile.
        """
        deadline_us = None if timeout_s is None else self.process.time_after(timeout_s)
        while not is_ready():
            if deadline_us is not None and self._scheduler.now >= deadline_us:
                return False
            for queue in queues:
                queue.append(self)
            try:
                self._suspend(deadline_us)
            finally:
                for queue in queues:
                    queue.remove(self)
            self.process.handle_signals(self)
        return True

    def sleep(self, seconds: float) -> None:
        """Let other threads run until `seconds` of simulated time have passed. Zero only yields.

        The wait's condition `bool()` is always False, so only the timeout ends it.
        """
        if seconds > 0:
            self.wait(bool, timeout_s=seconds)
        else:
            self.wake()
            self._suspend(None)
            self.process.handle_signals(self)

    def block_until(self, time_us: Micros) -> None:
        """Wait until the simulated time `time_us` without handling signals, as disk I/O does."""
        self._suspend(time_us)
        while self._scheduler.now < time_us:
            self._suspend(time_us)

    def stop_if_interrupted(self) -> None:
        """Suspend the calling thread if its process is paused or has ended, or the run is over."""
        if self.process.is_paused or self.process.has_ended or self._dispatcher.is_stopped:
            self.wake()
            self._suspend(None)

    def _suspend(self, deadline_us: Micros | None) -> None:
        """Suspend the thread until `wake` is called, or until the simulated time `deadline_us`.

        It resumes no sooner than `run_interval_min_us` after its last run. During the clean-up
        after the run (`is_unwinding`), raise `Killed` instead, to unwind the thread.
        """
        if not self.process.is_unwinding and not self.is_done:
            self.has_timer = deadline_us is not None
            if deadline_us is not None:
                wake_at = max(deadline_us, self.last_ran_at + self.process.run_interval_min_us)
                jitter_us = self.process.draw_jitter_us()
                self._scheduler.at(wake_at + jitter_us, self._resume, self._current_wait_id)
            self._dispatcher.switch_from(self)
        if self.process.is_unwinding or self.is_done:
            self._kill_attempts += 1
            if self._kill_attempts > _KILL_ATTEMPTS_MAX and not self.is_done:
                # The program keeps catching `Killed`, so give up, and block this thread forever.
                self._dispatcher.return_control(self)
                self.resume_lock.acquire()
            raise Killed

    def _resume(self, wait_id: int) -> None:
        """Handle a scheduled wake-up: let the thread run next, unless its process is paused.

        The wake-up is stale, and is ignored, if the thread has been resumed since it was scheduled.
        """
        if wait_id != self._current_wait_id or self.is_done or self.process.has_ended:
            return
        if self.process.is_paused:
            self._is_wakeup_scheduled = False  # `Process.resume` wakes it again
            return
        self._current_wait_id += 1
        self._is_wakeup_scheduled, self.last_ran_at = False, self._scheduler.now
        self._dispatcher.choose(self)

    def _start_real_thread(self) -> None:
        """Start the real thread, as a daemon, so that a stuck one cannot keep Python alive."""
        attributes, run = vars(self.real_thread), self.real_thread.run
        is_daemon = self.real_thread.daemon
        attributes.update(run=lambda: self._run(run), _daemonic=True)
        threading.Thread.start(self.real_thread)  # a subclass has already run its own `start`
        attributes["_daemonic"] = is_daemon

    def _run(self, run: Callable[[], None]) -> None:
        """Be the real thread's body: wait to be scheduled, call `run`, then give up control."""
        self.resume_lock.acquire()
        set_current_thread(self)
        del vars(self.real_thread)["run"]
        try:
            if not self.process.is_unwinding:
                run()
        except SystemExit:
            pass
        except BaseException as error:  # noqa: BLE001 - the process decides what it means
            self.process.on_thread_error(error)
        finally:
            self.is_done = True
            wake_all(self.joiners)
            self._dispatcher.return_control(self)


def wake_all(queue: WaitQueue) -> None:
    for thread in queue:
        thread.wake()


class Lock:
    """A `threading.Lock` that waits in simulated time.

    It also works after the run, because a package that a program has imported may keep it.
    """

    def __init__(self) -> None:
        with outside():
            self._real = allocate_lock()
        self._waiters: WaitQueue = []

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:  # noqa: FBT001, FBT002
        """Acquire the lock like `threading.Lock`. A simulated thread waits in simulated time."""
        if self._real.acquire(blocking=False):
            return True
        thread = current_thread()
        if thread is None or not blocking:
            return self._real.acquire(blocking, timeout)
        timeout_s = None if timeout < 0 else timeout
        return thread.wait(lambda: self._real.acquire(blocking=False), [self._waiters], timeout_s)

    def release(self) -> None:
        self._real.release()
        wake_all(self._waiters)

    def locked(self) -> bool:
        return self._real.locked()

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()

    def _at_fork_reinit(self) -> None:
        """Unlock it in a forked child, as `threading` expects of every lock."""
        self._real = allocate_lock()
