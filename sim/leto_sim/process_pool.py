"""Processes that run seeds, and end when they are told to.

What a pool does not do of itself: leave Ctrl-C to the first process, from the very beginning;
end without waiting for what is under way; and end if the first process dies, however suddenly.
"""

import os
import signal
from collections.abc import Callable, Generator
from concurrent.futures import BrokenExecutor, Future, ProcessPoolExecutor
from contextlib import contextmanager
from multiprocessing import active_children, get_context, parent_process
from multiprocessing.connection import wait
from threading import Event, Thread, current_thread, main_thread
from typing import Final, TypeVar

EXIT_ORPHANED: Final = 128 + 1  # as a shell says of SIGHUP
_SHUTDOWN_WAIT_SECONDS: Final = 10
ResultT = TypeVar("ResultT")


class WorkerPool(ProcessPoolExecutor):
    def __init__(self, jobs: int) -> None:
        # Spawned ones share nothing with this one, not even the hash seed.
        super().__init__(jobs, mp_context=get_context("spawn"), initializer=_init_worker)
        self._unrelated_children = set(active_children())

    def submit(
        self, fn: Callable[..., ResultT], /, *args: object, **kwargs: object
    ) -> "Future[ResultT]":
        # A process that begins now inherits what this thread blocks.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        try:
            with _defer_interrupts():
                return super().submit(fn, *args, **kwargs)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)

    def terminate(self) -> None:
        """Ends every process, whatever it is doing, and waits until nothing is left of the pool."""
        is_told = Event()
        try:
            self.submit(int).add_done_callback(lambda _: is_told.set())
        except BrokenExecutor:
            is_told.set()
        closing = Thread(target=self.shutdown, kwargs={"cancel_futures": True})
        closing.start()
        # The pool's own thread must have forgotten what was cancelled before it sees its
        # processes die: it would take the one for the other, and fail with a traceback.
        is_told.wait(_SHUTDOWN_WAIT_SECONDS)
        for process in set(active_children()) - self._unrelated_children:
            process.terminate()
        closing.join()  # else Python might end just then, and talk to a thread that is gone


@contextmanager
def sigterm_as_interrupt() -> Generator[None]:
    """SIGTERM interrupts the program, as Ctrl-C does."""
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)


@contextmanager
def _defer_interrupts() -> Generator[None]:
    """Else a process that has just begun might never be told what to do, and fail with a traceback.

    To block the signal is not enough: another thread may take it, and Python interrupts this one.
    """
    if current_thread() is not main_thread():
        yield
        return
    came: list[int] = []
    before = {
        number: signal.signal(number, lambda number, _: came.append(number))
        for number in (signal.SIGINT, signal.SIGTERM)
    }
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
        if came:
            signal.raise_signal(came[0])


def _init_worker() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    Thread(target=_exit_with_parent, name="watches the parent", daemon=True).start()


def _exit_with_parent() -> None:
    """Without its parent this process would run on for ever, for nothing."""
    parent = parent_process()
    assert parent is not None, "a worker has a parent"
    wait([parent.sentinel])
    os._exit(EXIT_ORPHANED)
