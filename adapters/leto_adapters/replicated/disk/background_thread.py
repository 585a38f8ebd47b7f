"""A thread that runs functions one after the other.

Unlike a `ThreadPoolExecutor`, it keeps working after the main thread has ended. A node in the
background must serve the program's other threads until then, and stops in an `atexit` function.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from queue import SimpleQueue
from typing import Any


class BackgroundThread:
    """A daemon thread with a queue of functions."""

    def __init__(self, name: str) -> None:
        self._queue = SimpleQueue[tuple[Future[Any], Callable[[], object]] | None]()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def submit[**Arguments, ResultT](
        self,
        work: Callable[Arguments, ResultT],
        /,
        *arguments: Arguments.args,
        **keywords: Arguments.kwargs,
    ) -> Future[ResultT]:
        """Queue a call, and return a future for its result."""
        result = Future[ResultT]()
        self._queue.put((result, partial(work, *arguments, **keywords)))
        return result

    def shutdown(self) -> None:
        """Wait for the queued calls, and end the thread."""
        self._queue.put(None)
        self._thread.join()

    def _run(self) -> None:
        while (task := self._queue.get()) is not None:
            result, work = task
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(work())
                except Exception as error:  # noqa: BLE001 - it is the caller's
                    result.set_exception(error)
