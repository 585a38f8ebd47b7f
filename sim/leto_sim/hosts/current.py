"""The simulated thread that is running now, by which fake system calls find their process."""

from _thread import get_ident
from collections.abc import Generator
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from leto_sim.hosts.process import Process
    from leto_sim.hosts.threads import SimulatedThread


class _Current:
    thread: "SimulatedThread | None" = None  # None while the simulator's own code runs
    ident = 0  # the ID of the real thread that runs it


_current = _Current()


def set_current_thread(thread: "SimulatedThread | None") -> None:
    """Declare that the calling real thread now runs the code of `thread`, or the simulator's."""
    _current.thread, _current.ident = thread, get_ident()


def current_thread() -> "SimulatedThread | None":
    """Return the simulated thread whose code is calling, if any."""
    return _current.thread if _current.ident == get_ident() else None


def current_process() -> "Process | None":
    """Return the simulated process whose code is calling, if any."""
    thread = _current.thread
    return thread.process if thread is not None and _current.ident == get_ident() else None


@contextmanager
def outside() -> Generator[None]:
    """Run the block outside the simulation: with the real clock, files and threads.

    The fake system calls then find no current thread, and call the real functions. The block must
    not wait in simulated time.
    """
    thread = current_thread()
    if thread is None:
        yield
        return
    _current.thread = None
    try:
        yield
    finally:
        _current.thread = thread
