"""Deterministic rollback of commands that raise in a program's state machine.

If the machine has an `undo` method, that is used. Otherwise the machine is restored from a
checkpoint, and the later commands are replayed. The checkpoint is usually the last snapshot. Extra
checkpoints are taken only to bound the length of the replay.

Invariants:
    1. A command has the same outcome on every node, regardless of the machine's size and of what
       the node was doing. `consistency_check` verifies this.
"""

from collections.abc import Callable
from typing import Final

from leto.machine import StateMachine, UndoingMachine
from leto.recursion_limit import call_with_full_stack

COMMANDS_MIN: Final = 1_000  # the minimum number of commands between extra checkpoints
_BYTES_PER_COMMAND: Final = 20  # of the checkpoint; keeps checkpointing below 5% of the time


class RollbackApplier:
    """A wrapper that applies commands to a state machine, and rolls back those that raise."""

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._undo = machine.undo if isinstance(machine, UndoingMachine) else None
        self._checkpoint: bytes | None = None
        self._commands_since_checkpoint: list[bytes] = []
        self._commands_max = 0

    def set_checkpoint(self, content: bytes) -> None:
        """Use the serialized state `content` as the checkpoint, unless the machine has `undo`."""
        if self._undo is None:
            self._checkpoint = content
            self._commands_max = max(COMMANDS_MIN, len(content) // _BYTES_PER_COMMAND)
            self._commands_since_checkpoint.clear()

    def apply(self, command: bytes, on_error: Callable[[Exception], None]) -> bytes | None:
        """Apply a command and return its result.

        If the command raises, roll it back, pass the exception to `on_error`, and return None.
        After a `RecursionError`, first retry with the full stack depth, which is the same on every
        node.
        """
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
        except Exception as error:  # noqa: BLE001 - any error of the program becomes the command's reply
            self._roll_back()
            on_error(error)
            return None
        if self._undo is None:
            self._commands_since_checkpoint.append(command)
        return result

    def _roll_back(self) -> None:
        """Undo the failed command, with `undo` or by replaying from the checkpoint."""
        if self._undo is not None:
            self._undo()
            return
        assert self._checkpoint is not None, "`apply` takes a checkpoint before the command"
        self._machine.restore(self._checkpoint)
        for command in self._commands_since_checkpoint:
            self._machine.apply(command)
        # Avoid another long replay if a later command also raises.
        if len(self._commands_since_checkpoint) >= COMMANDS_MIN:
            self.set_checkpoint(self._machine.snapshot())


def _require_bytes(result: object) -> bytes:
    """Return the result of `apply` unchanged, or raise `TypeError` if it is not bytes."""
    if not isinstance(result, bytes):
        raise TypeError(f"apply returned {type(result).__name__}, not bytes")
    return result


def describe_error(error: Exception) -> str:
    """Format an exception with the file and line at which it was raised."""
    traceback = error.__traceback__
    while traceback is not None and traceback.tb_next is not None:
        traceback = traceback.tb_next
    location = (
        f" ({traceback.tb_frame.f_code.co_filename}:{traceback.tb_lineno})" if traceback else ""
    )
    return f"{type(error).__name__}: {error}{location}"
