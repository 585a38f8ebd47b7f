"""What takes changes back: for a script that needed more than it may have."""

from collections.abc import Callable


class UndoLog:
    """Steps that undo what was done, each told before or after its change."""

    def __init__(self) -> None:
        self._steps: list[Callable[[], object]] = []
        self._is_open = True

    def add(self, step: Callable[[], object]) -> None:
        """Remember how to take back one change."""
        if self._is_open:
            self._steps.append(step)

    def discard(self) -> None:
        """What was done stays."""
        self._is_open = False
        self._steps.clear()

    def undo(self) -> None:
        """Take everything back, the last change first."""
        self._is_open = False  # the steps are changes, too
        while self._steps:
            self._steps.pop()()
