"""Undoes a command on which a program's machine raises, on every node alike.

Responsible for the machine's way back. A machine may bring its own, `undo`. Any other goes back to a copy of
its content, and then the commands since are applied again. The copy is the last snapshot; there are
others only so that there are never too many commands to repeat.

Invariants:
    1. A command has the same outcome on every node, however large the machine is and whatever a node
       was doing. `comparison` looks whether that is so.
"""

from collections.abc import Callable
from typing import Final

from leto.machine import StateMachine, UndoingMachine
from leto.recursion_limit import call_with_full_stack

COMMANDS_MIN: Final = 1_000  # between two copies
_BYTES_PER_COMMAND: Final = 20  # of the copy: so that copying takes a twentieth of the time at most


class RollbackApplier:
    """Applies commands to a machine, and undoes those on which it raises."""

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._undo = machine.undo if isinstance(machine, UndoingMachine) else None
        self._checkpoint: bytes | None = None
        self._commands_since_checkpoint: list[bytes] = []
        self._commands_max = 0

    def set_checkpoint(self, content: bytes) -> None:
        """Note the machine's content."""
        if self._undo is None:
            self._checkpoint = content
            self._commands_max = max(COMMANDS_MIN, len(content) // _BYTES_PER_COMMAND)
            self._commands_since_checkpoint.clear()

    def apply(self, command: bytes, on_error: Callable[[Exception], None]) -> bytes | None:
        """Apply a command and return its result; if the machine raises, call `otherwise` with the error."""
        if self._undo is None and (
            self._checkpoint is None or len(self._commands_since_checkpoint) >= self._commands_max
        ):
            self.set_checkpoint(self._machine.snapshot())
        try:
            try:
                result = _require_bytes(self._machine.apply(command))
            except RecursionError:
                self._roll_back()
                result = call_with_full_stack(lambda: _require_bytes(self._machine.apply(command)))
        except Exception as error:  # noqa: BLE001 - the program's own: the answer tells it
            self._roll_back()
            on_error(error)
            return None
        if self._undo is None:
            self._commands_since_checkpoint.append(command)
        return result

    def _roll_back(self) -> None:
        if self._undo is not None:
            self._undo()
            return
        assert self._checkpoint is not None, "there was one before the command"
        self._machine.restore(self._checkpoint)
        for earlier in self._commands_since_checkpoint:
            self._machine.apply(earlier)
        if len(self._commands_since_checkpoint) >= COMMANDS_MIN:  # another command may raise soon
            self.set_checkpoint(self._machine.snapshot())


def _require_bytes(result: object) -> bytes:
    if not isinstance(result, bytes):
        raise TypeError(f"apply returned {type(result).__name__}, not bytes")
    return result


def describe_error(error: Exception) -> str:
    """Describe an error, with the line that has raised it."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    where = f" ({trace.tb_frame.f_code.co_filename}:{trace.tb_lineno})" if trace else ""
    return f"{type(error).__name__}: {error}{where}"
