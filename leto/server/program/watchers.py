"""The parts of a program that wait for a change of their machine.

Responsible for waking them. The node reports each change. The world reports the node's end, because a node may also end by an
exception, or be cancelled.

Invariants:
    1. A watcher is woken once: after the next change, or when the node ends.
    2. No watcher waits after the node has ended.
"""

from collections.abc import Callable

from leto.server.program.failures import NodeStopped


class Watchers:
    """The watchers of one machine."""

    def __init__(self) -> None:
        self._callbacks: dict[Callable[[], None], None] = {}
        self._stop_reason: str | None = None

    def add(self, wake: Callable[[], None]) -> None:
        """Call `wake` once, when the machine may have changed, or the node has ended.

        Raises:
            NodeStopped: the node has ended, so no change will come.
        """
        if self._stop_reason is not None:
            raise NodeStopped(self._stop_reason)
        self._callbacks[wake] = None

    def remove(self, wake: Callable[[], None]) -> None:
        """Forget a watcher, if it still waits."""
        self._callbacks.pop(wake, None)

    def wake_all(self) -> None:
        """The machine may have changed."""
        if self._callbacks:
            waiting, self._callbacks = self._callbacks, {}
            for wake in waiting:
                wake()

    def on_node_stopped(self, why: str) -> None:
        """The node has ended for this reason."""
        self._stop_reason = why
        self.wake_all()
