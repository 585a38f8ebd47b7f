"""Witnesses: small non-linearizable subsets of a history, and their display.

Removing a write can create a violation that was not there. So as long as an operation is kept, all
writes that it may have observed (`Model.found`) are kept too.
"""

from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from leto_sim.lincheck.history import Json, OperationEncoder
from leto_sim.lincheck.model import (
    Model,
    Operation,
    Verdict,
)
from leto_sim.lincheck.search import Search

STEPS_PER_TRIAL: Final = 50_000
_TRIALS_MAX: Final = 400
_BARS_COLUMNS_MAX: Final = 36
_TEXT_COLUMNS_MAX: Final = 36


@attrs.frozen
class Witness[CommandT, ResultT]:
    """A small subset of one key's operations that is not linearizable.

    Attributes:
        operations: The subset, in order of invocation.
        explained: The longest valid order of some of these operations.
        left_out: The number of the key's operations that are not needed to show the violation.
    """

    operations: tuple[Operation[CommandT, ResultT], ...]
    explained: tuple[Operation[CommandT, ResultT], ...]
    left_out: int


def find_witness[CommandT, ResultT](
    operations: Sequence[Operation[CommandT, ResultT]], model: Model[CommandT, ResultT]
) -> Witness[CommandT, ResultT]:
    """Shrink a non-linearizable history to a small witness.

    This is delta debugging: it removes ever smaller chunks of operations, the latest first, as long
    as the rest stays illegal.

    Args:
        operations: The operations on one key, which must not be linearizable.
        model: The sequential specification that they violate.

    Returns:
        The witness. It need not be minimal, because the number of trials is limited.
    """
    operations = sorted(operations, key=lambda operation: operation.invoked)
    writers = [_possible_writers(operation, operations, model) for operation in operations]
    kept: Sequence[int] = range(len(operations))
    chunk_size, trials = len(kept), 0
    while chunk_size and trials < _TRIALS_MAX:
        chunk_size = chunk_size // 2 if chunk_size > 1 else 1
        kept_count_before = len(kept)
        for start in range(len(kept) - chunk_size, -chunk_size, -chunk_size):
            chunk = set(kept[max(start, 0) : start + chunk_size])
            candidate = _with_writers([index for index in kept if index not in chunk], writers)
            if len(candidate) < len(kept):
                trials += 1
                search = Search(model, [operations[index] for index in candidate])
                if search.run(STEPS_PER_TRIAL) is Verdict.ILLEGAL:
                    kept = candidate
        if chunk_size == 1 and len(kept) == kept_count_before:
            break
    needed = [operations[index] for index in kept]
    search = Search(model, needed, may_decide=False)
    search.run(STEPS_PER_TRIAL)
    return Witness(tuple(needed), tuple(search.longest_order), len(operations) - len(needed))


def _possible_writers[CommandT, ResultT](
    reader: Operation[CommandT, ResultT],
    operations: Sequence[Operation[CommandT, ResultT]],
    model: Model[CommandT, ResultT],
) -> Sequence[int]:
    """Return the indexes of the operations that can have written what `reader` observed.

    `model.found` gives the states that the reader can have seen, and `model.may_leave` tells
    whether another operation can have produced one of them.
    """
    observed = () if reader.returned is None else model.found(reader)
    return [
        index
        for index, candidate in enumerate(operations if observed else ())
        if candidate is not reader
        and model.may_change(candidate)
        and model.may_leave(candidate, observed)
    ]


def _with_writers(indexes: Sequence[int], writers: Sequence[Sequence[int]]) -> Sequence[int]:
    """Return `indexes` plus, transitively, the possible writers of those operations.

    `writers[n]` lists the operations that can have written what operation `n` observed.
    """
    needed, to_visit = set(indexes), list(indexes)
    while to_visit:
        missing = set(writers[to_visit.pop()]) - needed
        needed |= missing
        to_visit += missing
    return sorted(needed)


def timeline[CommandT, ResultT](
    witness: Witness[CommandT, ResultT],
    dialect: OperationEncoder[CommandT, ResultT],
    *,
    rows_max: int = 40,
) -> Iterator[str]:
    """Format a witness as a text diagram.

    Args:
        witness: The operations to show.
        dialect: The encoder of their commands and results.
        rows_max: The most operations to show.

    Yields:
        One line per operation: its rank in the longest valid order (or `-`), its client, its
        command and result, and a bar from its invocation to its return.
    """
    rows = witness.operations[:rows_max]
    texts = [" -> ".join(describe_operation(row, dialect, has_key=False)) for row in rows]
    text_width_max = _TEXT_COLUMNS_MAX
    texts = [
        text if len(text) <= text_width_max else text[: text_width_max - 1] + "…" for text in texts
    ]
    text_width = max(map(len, texts))
    client_width = max(len(operation.client) for operation in rows)
    times = {row.invoked for row in rows}
    times |= {row.returned for row in rows if row.returned is not None}
    columns_per_time = max(1, min(3, _BARS_COLUMNS_MAX // len(times)))  # columns per point in time
    columns = {time: rank * columns_per_time for rank, time in enumerate(sorted(times))}
    ranks = {id(row): rank for rank, row in enumerate(witness.explained, start=1)}
    for operation, text in zip(rows, texts, strict=True):
        rank, bar = ranks.get(id(operation), "-"), _format_bar(operation, columns)
        yield f"{rank:>4}  {operation.client:<{client_width}}  {text:<{text_width}}  {bar}".rstrip()
    if len(witness.operations) > len(rows):
        yield f"      … and {len(witness.operations) - len(rows)} more"


def describe_operation[CommandT, ResultT](
    operation: Operation[CommandT, ResultT],
    encoder: OperationEncoder[CommandT, ResultT],
    *,
    has_key: bool = True,
) -> tuple[str, str]:
    """Return an operation's command and result as text. The result is `?` if it never returned."""
    key, (command_name, arguments) = operation.key, encoder.encode(operation.command)
    parts = [command_name, *map(_format_argument, arguments)]
    if has_key and key is not None:
        key_text = key.decode(errors="backslashreplace") if isinstance(key, bytes) else str(key)
        parts.insert(1, key_text)
    result_text = (
        "?"
        if operation.returned is None
        else _format_argument(encoder.encode_result(operation.result))
    )
    return " ".join(parts), result_text


def _format_argument(value: Json) -> str:
    return "nil" if value is None else str(value)


def _format_bar[CommandT, ResultT](
    operation: Operation[CommandT, ResultT], columns: dict[int, int]
) -> str:
    """Draw an operation's duration as `|---|`, or as `|--->` if it never returned."""
    start = columns[operation.invoked]
    if operation.returned is None:
        return " " * start + "|" + "-" * (max(columns.values()) - start) + ">"
    return " " * start + "|" + "-" * (columns[operation.returned] - start - 1) + "|"
