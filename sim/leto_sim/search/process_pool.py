"""A process pool for running seeds that shuts down promptly and cleanly.

It adds three things to `ProcessPoolExecutor`: workers ignore Ctrl-C from their very start, they can
be terminated in the middle of a task, and they exit if the parent dies.
"""

import gc
import os
import signal
from collections.abc import Callable, Generator
from concurrent.futures import BrokenExecutor, Future, ProcessPoolExecutor
from contextlib import contextmanager
from multiprocessing import active_children, get_context, parent_process
from multiprocessing.connection import wait
from threading import Event, Thread, current_thread, main_thread
from typing import Final

from leto.platforms import require_posix

EXIT_ORPHANED: Final = 128 + 1  # the shell's convention for SIGHUP
_SHUTDOWN_WAIT_SECONDS: Final = 10
_ALLOCATIONS_PER_COLLECTION: Final = 100_000


class WorkerPool(ProcessPoolExecutor):
    """A pool of `jobs` spawned worker processes."""

    def __init__(self, jobs: int) -> None:
        require_posix("A campaign")
        # Spawned workers share nothing with this process, not even the hash seed.
        # An interrupt while a semaphore is being created would leak it.
        with _defer_interrupts():
            super().__init__(jobs, mp_context=get_context("spawn"), initializer=_init_worker)
        self._unrelated_children = set(active_children())

    def submit[ResultT](
        self, fn: Callable[..., ResultT], /, *args: object, **kwargs: object
    ) -> Future[ResultT]:
        """Submit a task with interrupts deferred, because this may start a worker."""
        # A new worker inherits this thread's signal mask.
        previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        try:
            with _defer_interrupts():
                return super().submit(fn, *args, **kwargs)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)

    def terminate(self) -> None:
        """Kill all workers, even busy ones, and wait until the pool has shut down."""
        marker_done = Event()
        try:
            self.submit(int).add_done_callback(lambda _: marker_done.set())
        except BrokenExecutor:
            marker_done.set()
        shutdown_thread = Thread(target=self.shutdown, kwargs={"cancel_futures": True})
        shutdown_thread.start()
        # Wait for the marker task: the pool's manager thread must drop the cancelled futures before
        # it sees the workers die, or it tries to fail them and prints a traceback.
        marker_done.wait(_SHUTDOWN_WAIT_SECONDS)
        for process in set(active_children()) - self._unrelated_children:
            process.terminate()
        shutdown_thread.join()  # otherwise Python could exit and signal a thread that is gone


@contextmanager
def sigterm_as_interrupt() -> Generator[None]:
    """Make SIGTERM raise `KeyboardInterrupt` within the block, as Ctrl-C does."""
    previous_handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, previous_handler)


@contextmanager
def _defer_interrupts() -> Generator[None]:
    """Postpone SIGINT and SIGTERM until the end of the block.

    Otherwise a worker that has just started might never get its initial data, and print a
    traceback. Blocking the signals is not enough: another thread could receive one, and Python
    would still interrupt the main thread.
    """
    if current_thread() is not main_thread():
        yield
        return
    received: list[int] = []
    previous_handlers = {
        signal_number: signal.signal(
            signal_number, lambda signal_number, _: received.append(signal_number)
        )
        for signal_number in (signal.SIGINT, signal.SIGTERM)
    }
    try:
        yield
    finally:
        for signal_number, handler in previous_handlers.items():
            signal.signal(signal_number, handler)
        if received:
            signal.raise_signal(received[0])


def collect_garbage_rarely() -> None:
    """Tune the garbage collector of a process that only runs seeds.

    A run's objects mostly live until it ends, so frequent collections only scan them repeatedly.
    """
    gc.set_threshold(_ALLOCATIONS_PER_COLLECTION)


def _init_worker() -> None:
    collect_garbage_rarely()
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    Thread(target=_exit_with_parent, name="watches the parent", daemon=True).start()


def _exit_with_parent() -> None:
    """Wait until the parent process dies, then exit, so that no orphan keeps running."""
    parent = parent_process()
    assert parent is not None, "a worker has a parent"
    wait([parent.sentinel])
    os._exit(EXIT_ORPHANED)
