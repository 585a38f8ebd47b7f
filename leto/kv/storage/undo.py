"""An undo log, which rolls back a script that has exceeded a limit."""

from collections.abc import Callable


class UndoLog:
    """A stack of callbacks, each of which reverts one change."""

    def __init__(self) -> None:
        self._callbacks: list[Callable[[], object]] = []
        self._is_open = True

    def add(self, callback: Callable[[], object]) -> None:
        """Add a callback that reverts one change. Do nothing after `undo` or `discard`."""
        if self._is_open:
            self._callbacks.append(callback)

    def discard(self) -> None:
        """Keep all changes: drop the callbacks and stop recording."""
        self._is_open = False
        self._callbacks.clear()

    def undo(self) -> None:
        """Revert all recorded changes, newest first."""
        self._is_open = False  # do not record the changes that the callbacks make
        while self._callbacks:
            self._callbacks.pop()()
