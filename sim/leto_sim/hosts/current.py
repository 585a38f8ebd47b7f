"""The record of which simulated thread is running, by which fake system calls find their caller.

`threads.current_thread` and `process.current_process` read it.
"""

from _thread import get_ident
from typing import Any, Final


class _Current:
    thread: Any = None  # a `SimulatedThread`, or None while the simulator's own code runs
    ident = 0  # the ID of the real thread that runs it


CURRENT: Final = _Current()


def set_current_thread(thread: object) -> None:
    """Declare that the calling real thread now runs the code of `thread`, or the simulator's."""
    CURRENT.thread, CURRENT.ident = thread, get_ident()


class outside:  # noqa: N801 - used like a function, but faster than `contextmanager`
    """A context manager that runs its block with the real clock, files and threads.

    The fake system calls then find no current thread, and call the real functions. The block must
    not wait in simulated time.
    """

    __slots__ = ("_thread",)

    def __enter__(self) -> None:
        self._thread = CURRENT.thread if CURRENT.ident == get_ident() else None
        if self._thread is not None:
            CURRENT.thread = None

    def __exit__(self, *_: object) -> None:
        if self._thread is not None:
            CURRENT.thread = self._thread
