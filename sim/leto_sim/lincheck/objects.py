"""Objects of other kinds: locks, queues, bank accounts, and registers in transactions.

A command is a name with its arguments, and the result is what the client was told. So a model of your own
needs only `initial` and `step`: `leto-sim lincheck --model my_module:Model`.
"""

from collections.abc import Hashable, Mapping, Sequence
from typing import Final, TypeAlias, cast

import attrs

from leto_sim.lincheck.history import Dialect, FieldError, Json, format_value
from leto_sim.lincheck.model import IMPOSSIBLE, Impossible, Model, Operation

HashableValue: TypeAlias = "int | float | str | bool | tuple[HashableValue, ...] | None"
"""What a file says, as a value that can be compared: lists are tuples, and maps tuples of sorted pairs."""

_PAIR: Final = 2


@attrs.frozen
class Call:
    """What a client asked for."""

    name: str
    arguments: tuple[HashableValue, ...] = ()


CallOperation: TypeAlias = Operation[Call, HashableValue]


class Lock(Model[Call, HashableValue]):
    """`acquire` and `release`. An `acquire` that was told `false` found the lock taken."""

    names = ("acquire", "release")

    def initial(self) -> Hashable:
        return False

    def step(self, state: Hashable, operation: CallOperation) -> Hashable | Impossible:
        if operation.command.name == "release":
            return False if state is True else IMPOSSIBLE
        if operation.returned is None:
            return True
        has_it = operation.result is not False
        return True if has_it != state else IMPOSSIBLE


class Queue(Model[Call, HashableValue]):
    """`enqueue` with a value, and `dequeue`, which is told the oldest one, or null if there is none."""

    names = ("enqueue", "dequeue")

    def initial(self) -> Hashable:
        return ()

    def step(self, state: Hashable, operation: CallOperation) -> Hashable | Impossible:
        waiting = cast("tuple[HashableValue, ...]", state)
        if operation.command.name == "enqueue":
            return (*waiting, *operation.command.arguments)
        oldest = waiting[0] if waiting else None
        is_right = operation.returned is None or operation.result == oldest
        return waiting[1:] if is_right else IMPOSSIBLE


class Bank(Model[Call, HashableValue]):
    """`transfer` with `{from, to, amount}`, and `read`, which is told the balance of every account.

    A history does not say what the accounts hold at first: the first `read` does. Until then, the state is
    what transfers have changed.
    """

    names = ("transfer", "read")

    def initial(self) -> Hashable:
        return False, ()

    def step(self, state: Hashable, operation: CallOperation) -> Hashable | Impossible:
        is_known, pairs = cast("tuple[bool, tuple[tuple[HashableValue, int], ...]]", state)
        if operation.command.name == "read":
            if operation.returned is None or (is_known and operation.result == pairs):
                return state
            return IMPOSSIBLE if is_known else (True, operation.result)
        balances = dict(pairs)
        (given,) = operation.command.arguments
        transfer = dict(cast("tuple[tuple[str, int], ...]", given))
        for account, change in (("from", -1), ("to", 1)):
            balance = balances.get(transfer[account], 0)
            balances[transfer[account]] = balance + change * transfer["amount"]
        return is_known, _sorted_pairs(balances)


class Transactions(Model[Call, HashableValue]):
    """`txn` with steps on registers, `["w", key, value]` and `["r", key, value]`, done at once."""

    names = ("txn",)

    def initial(self) -> Hashable:
        return ()

    def step(self, state: Hashable, operation: CallOperation) -> Hashable | Impossible:
        registers = dict(cast("tuple[tuple[HashableValue, HashableValue], ...]", state))
        (asked,) = operation.command.arguments
        is_open = operation.returned is None
        steps = cast(
            "tuple[tuple[str, HashableValue, HashableValue], ...]",
            asked if is_open else operation.result,
        )
        for kind, key, value in steps:
            if kind == "w":
                registers[key] = value
            elif not is_open and registers.get(key) != value:
                return IMPOSSIBLE
        return _sorted_pairs(registers)


OBJECT_MODELS: Final[Mapping[str, type[Lock | Queue | Bank | Transactions]]] = {
    "lock": Lock,
    "queue": Queue,
    "bank": Bank,
    "transactions": Transactions,
}


class CallDialect(Dialect[Call, HashableValue]):
    """Commands by their names, with whatever arguments and results a file has."""

    def __init__(self, name: str, model: Model[Call, HashableValue]) -> None:
        self.name = name
        self.model = model
        self._names: Sequence[str] = getattr(model, "names", ())

    def decode(self, name: str, arguments: Sequence[Json]) -> Call:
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
        told = to_hashable(result)
        if command.name == "txn" and self.name == "transactions":
            _check_steps("result", told)
        return told

    def result_is_needed(self, command: Call) -> bool:
        return command.name in {"dequeue", "read", "txn"}

    def encode(self, command: Call) -> tuple[str, Sequence[Json]]:
        return command.name, [
            list(one) if isinstance(one, tuple) else one for one in command.arguments
        ]

    def encode_result(self, result: HashableValue) -> Json:
        return result


def to_hashable(value: object) -> HashableValue:
    """A value of a file's, as one that can be compared."""
    if isinstance(value, Mapping):
        return _sorted_pairs({to_hashable(key): to_hashable(of) for key, of in value.items()})
    if isinstance(value, list | tuple):
        return tuple([to_hashable(one) for one in value])
    return value if isinstance(value, int | float | str | None) else format_value(value)


def _sorted_pairs(
    pairs: Mapping[HashableValue, HashableValue],
) -> tuple[tuple[HashableValue, HashableValue], ...]:
    return tuple(sorted(pairs.items(), key=repr))


def _check_transfer(call: Call) -> None:
    match call.arguments:
        case [(("amount", int()), ("from", _), ("to", _))]:
            return
    raise FieldError("value", f"must have from, to and amount, not {format_value(call.arguments)}")


def _check_steps(field: str, steps: HashableValue) -> None:
    is_right = isinstance(steps, tuple) and all(
        isinstance(step, tuple) and len(step) == _PAIR + 1 and step[0] in {"r", "w"}
        for step in steps
    )
    if not is_right:
        raise FieldError(
            field, f"must have [:w key value] or [:r key value], not {format_value(steps)}"
        )
