"""The undo log that makes commands atomic.

A machine changes only inside commands, and a command that raises is rolled back. The cost is
proportional to the changes, not to the size of the machine.
"""

from collections.abc import Callable
from typing import TypeAlias

Undo: TypeAlias = Callable[..., object]


class ReadOnly(TypeError):
    """The error for a change that would not be replicated, such as one outside a command."""


class UndoLog:
    """The undo operations of the current command, shared by a machine and its nested machines."""

    __slots__ = ("_undo", "is_open", "is_under_construction")

    def __init__(self) -> None:
        self.is_open = True  # changes are allowed: during construction, or in a command
        self.is_under_construction = True  # until the machine is replicated
        self._undo: list[tuple[Undo, tuple[object, ...]]] = []

    def record(self, undo: Undo, *arguments: object) -> None:
        """Record that `undo(*arguments)` reverts the change that is about to be made.

        Raises:
            ReadOnly: No command is running.
        """
        if not self.is_open:
            raise ReadOnly(
                "only a @command may change a machine: a change outside a command would not reach"
                " the other nodes"
            )
        self._undo.append((undo, arguments))

    def begin(self) -> None:
        """Allow changes, at the start of a command."""
        self.is_open, self.is_under_construction = True, False

    def commit(self) -> None:
        """Keep the command's changes, and forbid further ones."""
        self.is_open = self.is_under_construction = False
        self._undo.clear()

    def roll_back(self) -> None:
        """Revert the command's changes in reverse order, and forbid further ones."""
        while self._undo:
            undo, arguments = self._undo.pop()
            undo(*arguments)
        self.is_open = False
