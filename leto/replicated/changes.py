"""What a command has changed so far, and how it is taken back.

Responsible for one rule: a machine changes in its commands alone, and a command that raises has
changed nothing. That costs as much as the changes do, however much the machine holds.
"""

from collections.abc import Callable
from typing import TypeAlias

Undo: TypeAlias = Callable[..., object]


class ReadOnly(TypeError):
    """A machine was changed outside its commands: that would change one node alone."""


class UndoLog:
    """Those of one machine, and of the machines in it."""

    __slots__ = ("_undo", "is_open")

    def __init__(self) -> None:
        self.is_open = True  # while it is made, or a command works on it
        self._undo: list[tuple[Undo, tuple[object, ...]]] = []

    def record(self, undo: Undo, *arguments: object) -> None:
        """Something changes now, and `undo` takes it back.

        Raises:
            ReadOnly: no command is at work.
        """
        if not self.is_open:
            raise ReadOnly("only a @command may change a machine: here one node alone would change")
        self._undo.append((undo, arguments))

    def begin(self) -> None:
        """A command begins."""
        self.is_open = True

    def commit(self) -> None:
        """The command has returned: its changes stay."""
        self.is_open = False
        self._undo.clear()

    def roll_back(self) -> None:
        """The command has raised: undo all its changes."""
        while self._undo:
            undo, arguments = self._undo.pop()
            undo(*arguments)
        self.is_open = False
