"""Models of locks, queues, bank accounts and transactions on registers.

Their commands are generic: a name with arguments. Custom models use the same representation, and
need only `initial` and `step`: `leto-sim lincheck --model my_module:Model`.
"""

from collections.abc import Hashable, Mapping, Sequence
from typing import Final, TypeAlias, cast

import attrs

from leto_sim.lincheck.history import Dialect, FieldError, Json, format_value
from leto_sim.lincheck.model import IMPOSSIBLE, Impossible, Model, Operation

HashableValue: TypeAlias = "int | float | str | bool | tuple[HashableValue, ...] | None"
"""A JSON value made hashable: lists become tuples, and maps tuples of sorted pairs."""

_ITEMS_PER_ACCESS: Final = 3  # type, key and value


@attrs.frozen
class Call:
    """A generic command: a name and its arguments."""

    name: str
    arguments: tuple[HashableValue, ...] = ()


CallOperation: TypeAlias = Operation[Call, HashableValue]


class Lock(Model[Call, HashableValue]):
    """A mutex with `acquire` and `release`. The state is whether it is held.

    An `acquire` with the result `false` found the lock taken.
    """

    names = ("acquire", "release")

    def initial(self) -> Hashable:
        return False

    def step(self, state: Hashable, operation: CallOperation) -> Hashable | Impossible:
        """Return whether the lock is held afterwards, or `IMPOSSIBLE` for a wrong result."""
        if operation.command.name == "release":
            return False if state is True else IMPOSSIBLE
        if operation.returned is None:
            return True
        was_acquired = operation.result is not False
        return True if was_acquired != state else IMPOSSIBLE


class Queue(Model[Call, HashableValue]):
    """A FIFO queue: `enqueue` adds a value, and `dequeue` returns the oldest one, or null."""

    names = ("enqueue", "dequeue")

    def initial(self) -> Hashable:
        return ()

    def step(self, state: Hashable, operation: CallOperation) -> Hashable | Impossible:
        """Return the queue after the operation, or `IMPOSSIBLE` if it dequeued the wrong value."""
        items = cast("tuple[HashableValue, ...]", state)
        if operation.command.name == "enqueue":
            return (*items, *operation.command.arguments)
        oldest = items[0] if items else None
        matches = operation.returned is None or operation.result == oldest
        return items[1:] if matches else IMPOSSIBLE


class Bank(Model[Call, HashableValue]):
    """Bank accounts: `transfer` takes `{from, to, amount}`, and `read` returns all balances.

    A history does not give the initial balances, so the first `read` defines them. The state is
    (whether the balances are known, balances); until that read, it holds only the net transfers.
    """

    names = ("transfer", "read")

    def initial(self) -> Hashable:
        return False, ()

    def step(self, state: Hashable, operation: CallOperation) -> Hashable | Impossible:
        """Apply a transfer or check a read; return the next state, or `IMPOSSIBLE`.

        The state is (whether the balances are known, balances). The first read makes them known.
        """
        is_known, balance_pairs = cast("tuple[bool, tuple[tuple[HashableValue, int], ...]]", state)
        if operation.command.name == "read":
            if operation.returned is None or (is_known and operation.result == balance_pairs):
                return state
            return IMPOSSIBLE if is_known else (True, operation.result)
        balances = dict(balance_pairs)
        (argument,) = operation.command.arguments
        transfer = dict(cast("tuple[tuple[str, int], ...]", argument))
        for side, sign in (("from", -1), ("to", 1)):
            balance = balances.get(transfer[side], 0)
            balances[transfer[side]] = balance + sign * transfer["amount"]
        return is_known, _sorted_pairs(balances)


class Transactions(Model[Call, HashableValue]):
    """Atomic transactions: `txn` with the steps `["w", key, value]` and `["r", key, value]`."""

    names = ("txn",)

    def initial(self) -> Hashable:
        return ()

    def step(self, state: Hashable, operation: CallOperation) -> Hashable | Impossible:
        """Return the registers after a transaction, or `IMPOSSIBLE` if it read a wrong value."""
        registers = dict(cast("tuple[tuple[HashableValue, HashableValue], ...]", state))
        (requested_accesses,) = operation.command.arguments
        is_unanswered = operation.returned is None
        accesses = cast(
            "tuple[tuple[str, HashableValue, HashableValue], ...]",
            requested_accesses if is_unanswered else operation.result,
        )
        for access_type, key, value in accesses:
            if access_type == "w":
                registers[key] = value
            elif not is_unanswered and registers.get(key) != value:
                return IMPOSSIBLE
        return _sorted_pairs(registers)


OBJECT_MODELS: Final[Mapping[str, type[Lock | Queue | Bank | Transactions]]] = {
    "lock": Lock,
    "queue": Queue,
    "bank": Bank,
    "transactions": Transactions,
}


class CallDialect(Dialect[Call, HashableValue]):
    """The dialect of generic operations.

    Any name and arguments are read as a `Call`, and any JSON value as a result.
    """

    def __init__(self, name: str, model: Model[Call, HashableValue]) -> None:
        self.name = name
        self.model = model
        self._names: Sequence[str] = getattr(model, "names", ())

    def decode(self, name: str, arguments: Sequence[Json]) -> Call:
        """Return the call with this name and these arguments.

        Raise `FieldError` if the model has no such operation, or if the arguments of a built-in
        model's transfer or transaction are malformed.
        """
        if self._names and name not in self._names:
            raise FieldError(
                "op", f"must be one of {', '.join(self._names)}, not {format_value(name)}"
            )
        call = Call(name, tuple([to_hashable(value) for value in arguments]))
        if name == "transfer" and self.name == "bank":
            _check_transfer(call)
        if name == "txn" and self.name == "transactions":
            _check_steps("args", call.arguments[0] if call.arguments else None)
        return call

    def decode_result(self, command: Call, result: Json) -> HashableValue:
        """Return a JSON result as a hashable value; validate it if it is a transaction's."""
        decoded = to_hashable(result)
        if command.name == "txn" and self.name == "transactions":
            _check_steps("result", decoded)
        return decoded

    def result_is_needed(self, command: Call) -> bool:
        return command.name in {"dequeue", "read", "txn"}

    def encode(self, command: Call) -> tuple[str, Sequence[Json]]:
        """Return a call's name, and its arguments as JSON values."""
        return command.name, [
            list(argument) if isinstance(argument, tuple) else argument
            for argument in command.arguments
        ]

    def encode_result(self, result: HashableValue) -> Json:
        return result


def to_hashable(value: object) -> HashableValue:
    """Convert a JSON or EDN value to a `HashableValue`."""
    if isinstance(value, Mapping):
        return _sorted_pairs({to_hashable(key): to_hashable(item) for key, item in value.items()})
    if isinstance(value, list | tuple):
        return tuple([to_hashable(element) for element in value])
    return value if isinstance(value, int | float | str | None) else format_value(value)


def _sorted_pairs(
    pairs: Mapping[HashableValue, HashableValue],
) -> tuple[tuple[HashableValue, HashableValue], ...]:
    """Return a mapping's items as a hashable tuple, in an order that depends only on them."""
    return tuple(sorted(pairs.items(), key=repr))


def _check_transfer(call: Call) -> None:
    """Raise `FieldError` unless the call has one argument, with `amount`, `from` and `to`."""
    match call.arguments:
        case [(("amount", int()), ("from", _), ("to", _))]:
            return
    raise FieldError("value", f"must have from, to and amount, not {format_value(call.arguments)}")


def _check_steps(field: str, steps: HashableValue) -> None:
    """Raise `FieldError` unless `steps` is a tuple of ("r" or "w", key, value)."""
    is_valid = isinstance(steps, tuple) and all(
        isinstance(step, tuple) and len(step) == _ITEMS_PER_ACCESS and step[0] in {"r", "w"}
        for step in steps
    )
    if not is_valid:
        raise FieldError(
            field, f"must have [:w key value] or [:r key value], not {format_value(steps)}"
        )
