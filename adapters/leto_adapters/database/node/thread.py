"""The node in a thread of the application, for programs that cannot give it a process.

Each such program has a thread. The one that gets the directory's lock runs the node. The others
stay connected to its socket, and try for the lock when that closes.
"""

import asyncio
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from leto_adapters.database.node.runner import NodeRunner
from leto_adapters.database.node.settings import NodeSettings

_POLL_INTERVAL_S: Final = 0.05
_DELAY_AFTER_FORK_S: Final = 1.0  # a server forks its workers one after the other


class NodeThread:
    """The thread that runs a node, or waits to take it over from another process.

    Args:
        settings: The settings with which it runs the node.
        on_store_seen: Called with the name of each store that the node opens in this process. Its
            object must live as long as the thread, and in a simulation no longer.
    """

    def __init__(self, settings: NodeSettings, on_store_seen: Callable[[str], None]) -> None:
        self._runner = NodeRunner(settings, has_own_process=False, on_new_store=on_store_seen)
        self._thread: threading.Thread | None = None
        self._task: asyncio.Task[None] | None = None
        self._is_wanted = False  # true once a connection waits for the node
        self._wait_reason = ""

    @property
    def is_started(self) -> bool:
        """True if the thread runs."""
        return self._thread is not None and self._thread.is_alive()

    def start(self, *, delay_s: float = 0) -> None:
        """Start the thread unless it runs. It waits `delay_s`, or until the next such call."""
        self._is_wanted = not delay_s
        if not self.is_started:
            self._runner.failure = None
            self._task = asyncio.new_event_loop().create_task(self._run(delay_s))
            self._thread = threading.Thread(
                target=_run_task, args=[self._task], name="leto", daemon=True
            )
            self._thread.start()

    def stop(self) -> None:
        """Stop the thread, and the node if it runs here."""
        if self._thread is not None and self._task is not None and self.is_started:
            self._task.get_loop().call_soon_threadsafe(self._task.cancel)
            try:
                self._thread.join()
            finally:  # after an interrupt, the thread still ends, so `start` must make another
                self._thread = None
        self._thread = self._task = None

    def diagnose(self) -> tuple[str | None, str]:
        """Return why the node has failed, and what it was waiting for at the previous call."""
        if (task := self._task) is not None:
            with suppress(RuntimeError):  # another thread has just stopped it
                task.get_loop().call_soon_threadsafe(self._update_wait_reason)
        return self._runner.failure, self._wait_reason

    def before_fork(self) -> None:
        """Stop the node, because the child would keep its port and the directory's lock."""
        self.stop()

    def after_fork(self) -> None:
        """Start the node again, in the parent."""
        self.start(delay_s=_DELAY_AFTER_FORK_S)

    def _update_wait_reason(self) -> None:
        self._wait_reason = self._runner.wait_reason

    async def _run(self, delay_s: float) -> None:
        loop = asyncio.get_running_loop()
        start_at = loop.time() + delay_s
        while not self._is_wanted and loop.time() < start_at:  # noqa: ASYNC110 - set by a thread
            await asyncio.sleep(_POLL_INTERVAL_S)
        await self._runner.run_forever()


def _run_task(task: asyncio.Task[None]) -> None:
    """Run a task's event loop until the task is cancelled, and then close the loop."""
    with closing(task.get_loop()) as loop:
        with suppress(asyncio.CancelledError):
            loop.run_until_complete(task)
        loop.run_until_complete(loop.shutdown_asyncgens())
