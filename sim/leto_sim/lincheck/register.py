"""The model of a register with read, write and compare-and-set."""

from collections.abc import Hashable, Sequence
from typing import Final, TypeAlias

import attrs

from leto_sim.lincheck.history import Dialect, FieldError, Json, format_value
from leto_sim.lincheck.model import IMPOSSIBLE, Impossible, Model, Operation, States

RegisterValue: TypeAlias = int | str | None
"""The value of a register; None until something is written."""


@attrs.frozen
class Read:
    """A read of the register. Its result is the register's value."""


@attrs.frozen
class WriteValue:
    """A write of `value` to the register. Its result is None.

    Attributes:
        value: The new value.
    """

    value: RegisterValue


@attrs.frozen
class CompareAndSet:
    """A write of `value` if the register holds `expected`. Its result is whether it wrote.

    Attributes:
        expected: The value that the register must hold.
        value: The new value.
    """

    expected: RegisterValue
    value: RegisterValue


RegisterCommand: TypeAlias = Read | WriteValue | CompareAndSet
RegisterResult: TypeAlias = int | str | bool
RegisterOperation: TypeAlias = Operation[RegisterCommand, RegisterResult]
_ARGUMENT_COUNTS: Final = {"read": 0, "write": 1, "cas": 2}  # by command name


class Register(Model[RegisterCommand, RegisterResult]):
    """The model of a register: a read returns the value that was written last.

    Args:
        initial: The value before the first write.
    """

    def __init__(self, initial: RegisterValue = None) -> None:
        self._initial = initial

    def initial(self) -> Hashable:
        return self._initial

    def step(self, state: Hashable, operation: RegisterOperation) -> Hashable | Impossible:
        """Return the next value, or `IMPOSSIBLE` if the operation's result contradicts `state`."""
        command, is_unanswered = operation.command, operation.returned is None
        if isinstance(command, WriteValue):
            return command.value
        if isinstance(command, Read):
            return state if is_unanswered or state == operation.result else IMPOSSIBLE
        is_equal = state == command.expected
        if not is_unanswered and is_equal != (operation.result is True):
            return IMPOSSIBLE
        return command.value if is_equal else state

    def may_change(self, operation: RegisterOperation) -> bool:
        return not (isinstance(operation.command, Read) or _is_failed_comparison(operation))

    def found(self, operation: RegisterOperation) -> States:
        """Return the value that the register must have held before the operation; empty if any."""
        command = operation.command
        if isinstance(command, WriteValue) or _is_failed_comparison(operation):
            return ()
        return (command.expected if isinstance(command, CompareAndSet) else operation.result,)

    def found_before(self, operation: RegisterOperation, left: States) -> States:
        """Return the value before an operation that took effect: known only for compare-and-set.

        `left`, the possible values after the operation, adds no information for a register.
        """
        del left
        command = operation.command
        return (command.expected,) if isinstance(command, CompareAndSet) else ()

    def left(self, operation: RegisterOperation) -> States:
        """Return the value that the register holds after the operation; empty if unknown."""
        if _is_failed_comparison(operation):
            return ()
        if not isinstance(operation.command, Read):
            return (operation.command.value,)
        return () if operation.returned is None else (operation.result,)

    def relevant(self, operations: Sequence[RegisterOperation]) -> Sequence[RegisterOperation]:
        """Return the operations that can affect the verdict.

        An unanswered operation is dropped if no other operation has observed the value that it
        writes. `found` gives the value that an operation observed, and `left` the one it wrote.
        """
        if any(map(_is_failed_comparison, operations)):  # a failed CAS may have observed any value
            return super().relevant(operations)
        observed = {state for operation in operations for state in self.found(operation)}
        return [
            operation
            for operation in operations
            if operation.returned is not None or not observed.isdisjoint(self.left(operation))
        ]


def _is_failed_comparison(operation: RegisterOperation) -> bool:
    """Return whether the operation is a compare-and-set that returned without writing."""
    is_comparison = isinstance(operation.command, CompareAndSet)
    return is_comparison and operation.returned is not None and operation.result is not True


class RegisterDialect(Dialect[RegisterCommand, RegisterResult]):
    """The dialect of a register's operations.

    They are `read`, `write` (value) and `cas` (expected value, new value).
    """

    name = "register"
    silent = frozenset({"write"})
    model = Register()

    def decode(self, name: str, arguments: Sequence[Json]) -> RegisterCommand:
        """Return the command with this name and these JSON arguments, or raise `FieldError`."""
        match name, [_decode_value(value) for value in arguments]:
            case "read", []:
                return Read()
            case "write", [value]:
                return WriteValue(value)
            case "cas", [expected, value]:
                return CompareAndSet(expected, value)
        if name not in _ARGUMENT_COUNTS:
            raise FieldError("op", f"must be one of {', '.join(_ARGUMENT_COUNTS)}")
        raise FieldError(
            "args", f"must be {_ARGUMENT_COUNTS[name]} for {name}, not {len(arguments)}"
        )

    def decode_result(self, command: RegisterCommand, result: Json) -> RegisterResult | None:
        """Decode a command's result: None for a write, a bool for `cas`, or the value read."""
        if isinstance(command, WriteValue):
            return None
        if isinstance(command, CompareAndSet):
            if not isinstance(result, bool):
                raise FieldError("result", f"must be true or false, not {format_value(result)}")
            return result
        return _decode_value(result, "result")

    def encode(self, command: RegisterCommand) -> tuple[str, Sequence[Json]]:
        """Return a command's name and its arguments for JSON."""
        if isinstance(command, Read):
            return "read", ()
        if isinstance(command, WriteValue):
            return "write", (command.value,)
        return "cas", (command.expected, command.value)

    def encode_result(self, result: RegisterResult | None) -> Json:
        return result


def _decode_value(value: Json, field: str = "args") -> RegisterValue:
    """Return a JSON value as a register value, or raise `FieldError` about `field`."""
    if isinstance(value, bool) or not isinstance(value, int | str | None):
        raise FieldError(field, f"must be integers, strings or null, not {format_value(value)}")
    return value
