"""A small part of a history that has no order, and how it is shown.

To leave out a write can make a violation where there was none, so what may have left the state
that an operation found stays as long as that one does (`Model.found`).
"""

from collections.abc import Callable, Iterator, Sequence
from functools import wraps
from typing import Final, Generic, TypeVar, cast

import attrs

from leto_sim.lincheck.history import Json, OperationEncoder
from leto_sim.lincheck.model import CommandT, Model, Operation, ResultT, Verdict, with_states
from leto_sim.lincheck.search import Search

STEPS_PER_TRIAL: Final = 50_000
_TRIALS_MAX: Final = 400
_BARS_COLUMNS_MAX: Final = 36
_TEXT_COLUMNS_MAX: Final = 36


@attrs.frozen
class Witness(Generic[CommandT, ResultT]):
    operations: tuple[Operation[CommandT, ResultT], ...]  # by invocation
    explained: tuple[Operation[CommandT, ResultT], ...]  # the most of them, in an order
    left_out: int  # operations on the key that are not needed to see it


_FunctionT = TypeVar("_FunctionT", bound=Callable[..., object])


def _keyword_aliases(**names: str) -> Callable[[_FunctionT], _FunctionT]:
    """Has a function take arguments by the names that they had in another release, too."""

    def decorate(function: _FunctionT) -> _FunctionT:
        @wraps(function)
        def call(*arguments: object, **named: object) -> object:
            return function(*arguments, **{names.get(name, name): named[name] for name in named})

        vars(call)["also_named"] = names
        return cast("_FunctionT", call)

    return decorate


@_keyword_aliases(history="operations")
def find_witness(
    operations: Sequence[Operation[CommandT, ResultT]], model: Model[CommandT, ResultT]
) -> Witness[CommandT, ResultT]:
    """A witness in the operations of one key, which must have no order.

    Leaves out more and more, in pieces that get smaller and smaller, the latest first.
    """
    model = with_states(model, operations)
    operations = sorted(operations, key=lambda one: one.invoked)
    writers = [_possible_writers(operation, operations, model) for operation in operations]
    kept: Sequence[int] = range(len(operations))
    size, trials = len(kept), 0
    while size and trials < _TRIALS_MAX:
        size = size // 2 if size > 1 else 1
        was = len(kept)
        for start in range(len(kept) - size, -size, -size):
            piece = set(kept[max(start, 0) : start + size])
            fewer = _with_writers([one for one in kept if one not in piece], writers)
            if len(fewer) < len(kept):
                trials += 1
                search = Search(model, [operations[one] for one in fewer])
                if search.run(STEPS_PER_TRIAL) is Verdict.ILLEGAL:
                    kept = fewer
        if size == 1 and len(kept) == was:
            break
    needed = [operations[one] for one in kept]
    search = Search(model, needed, may_decide=False)
    search.run(STEPS_PER_TRIAL)
    return Witness(tuple(needed), tuple(search.longest_order), len(operations) - len(needed))


def _possible_writers(
    reader: Operation[CommandT, ResultT],
    operations: Sequence[Operation[CommandT, ResultT]],
    model: Model[CommandT, ResultT],
) -> Sequence[int]:
    """Those that may have left the state that the reader found."""
    found = () if reader.returned is None else model.found(reader)
    return [
        number
        for number, other in enumerate(operations if found else ())
        if other is not reader and model.may_change(other) and model.may_leave(other, found)
    ]


def _with_writers(numbers: Sequence[int], writers: Sequence[Sequence[int]]) -> Sequence[int]:
    needed, waiting = set(numbers), list(numbers)
    while waiting:
        missing = set(writers[waiting.pop()]) - needed
        needed |= missing
        waiting += missing
    return sorted(needed)


@_keyword_aliases(wording="dialect")
def timeline(
    witness: Witness[CommandT, ResultT],
    dialect: OperationEncoder[CommandT, ResultT],
    *,
    rows_max: int = 40,
) -> Iterator[str]:
    """The operations, a line each, and how far an order explains them."""
    shown = witness.operations[:rows_max]
    texts = [" -> ".join(describe_operation(one, dialect, has_key=False)) for one in shown]
    most = _TEXT_COLUMNS_MAX
    texts = [text if len(text) <= most else text[: most - 1] + "…" for text in texts]
    width = max(map(len, texts))
    clients = max(len(operation.client) for operation in shown)
    moments = {one.invoked for one in shown}
    moments |= {one.returned for one in shown if one.returned is not None}
    step = max(1, min(3, _BARS_COLUMNS_MAX // len(moments)))  # as far apart as there is room
    columns = {moment: place * step for place, moment in enumerate(sorted(moments))}
    places = {id(one): place for place, one in enumerate(witness.explained, start=1)}
    for operation, text in zip(shown, texts, strict=True):
        place, bar = places.get(id(operation), "-"), _format_bar(operation, columns)
        yield f"{place:>4}  {operation.client:<{clients}}  {text:<{width}}  {bar}".rstrip()
    if len(witness.operations) > len(shown):
        yield f"      … and {len(witness.operations) - len(shown)} more"


def describe_operation(
    operation: Operation[CommandT, ResultT],
    wording: OperationEncoder[CommandT, ResultT],
    *,
    has_key: bool = True,
) -> tuple[str, str]:
    """What was asked, and what the client was told: `?` if nothing."""
    key, (name, arguments) = operation.key, wording.encode(operation.command)
    words = [name, *map(_format_argument, arguments)]
    if has_key and key is not None:
        shown = key.decode(errors="backslashreplace") if isinstance(key, bytes) else str(key)
        words.insert(1, shown)
    told = (
        "?"
        if operation.returned is None
        else _format_argument(wording.encode_result(operation.result))
    )
    return " ".join(words), told


def _format_argument(value: Json) -> str:
    return "nil" if value is None else str(value)


def _format_bar(operation: Operation[CommandT, ResultT], columns: dict[int, int]) -> str:
    start = columns[operation.invoked]
    if operation.returned is None:
        return " " * start + "|" + "-" * (max(columns.values()) - start) + ">"
    return " " * start + "|" + "-" * (columns[operation.returned] - start - 1) + "|"
