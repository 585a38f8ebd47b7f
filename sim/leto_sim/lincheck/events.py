"""A reader for Jepsen's histories, which have separate invocation and completion events.

A step is one read or write within a transaction, such as `[:append 3 1]`.

Events come as EDN, JSON or log lines. Each pair becomes a record of the native format
(`leto_sim.lincheck.history`). The order of the events defines the history, so their positions serve
as times, and timestamps are ignored.
"""

import io
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, TypeAlias, cast

import attrs

from leto_sim.lincheck.append import List, Transaction, Value
from leto_sim.lincheck.edn import NotEdn, read_items, read_values
from leto_sim.lincheck.history import (
    UNKNOWN,
    FieldError,
    HistoryError,
    Json,
    Record,
    errors_at_line,
    format_value,
)

Event: TypeAlias = Record  # its `value` may have any type

# Matches `INFO  jepsen.util - 3 :ok :cas [3 0]` after any prefix, or a line of `history.txt`.
_LOG_LINE: Final = re.compile(
    r"(?:\bjepsen\.util:?\s+-?\s*:?(\S+)|^:?([\w-]+))\s+(:(?:invoke|ok|fail|info)\s+:.*)",
    re.MULTILINE,
)
_NEMESIS: Final = "nemesis"  # the process whose events are faults, not operations
_REGISTER_OPS: Final = {"read": "read", "write": "write", "cas": "cas"}
_KEY_OPS: Final = {"get": "GET", "put": "SET", "set": "SET", "append": "APPEND"}


def events_in_log(text: str) -> Iterator[tuple[int, Event]]:
    """Yield (line number, event) for each line of a Jepsen log that holds an event."""
    for line_number, line in enumerate(io.StringIO(text, newline=None), start=1):
        if match := _LOG_LINE.search(line):
            try:
                event_type, function, value, *_ = (*read_values(match[3]), None)
            except NotEdn as error:
                raise HistoryError(f"line {line_number}: {error}") from None
            event = {
                "process": match[1] or match[2],
                "type": event_type,
                "f": function,
                "value": value,
            }
            yield line_number, cast("Event", event)


def is_log(text: str) -> bool:
    """Return whether the text has a line that looks like an event in a Jepsen log."""
    return _LOG_LINE.search(text) is not None


def events_in_edn(text: str) -> Iterator[tuple[int, Event]]:
    """Yield (line number, event) for each top-level map, or for each map in a vector."""
    try:
        for line, event in read_items(text):
            if not isinstance(event, dict):
                raise HistoryError(f"line {line}: must be a map, not {format_value(event)}")
            yield line, cast("Event", event)
    except NotEdn as error:
        raise HistoryError(f"line {error.line}: {error}") from None


@attrs.frozen
class _Operation:
    """An invocation event with its completion, which is None if the outcome is unknown."""

    line: int
    process: str
    invocation: Event
    invoked: int  # the position of the event in the history
    completion_line: int = 0  # 0 if there is no completion
    completion: Event | None = None
    returned: int | None = None


def records_of(events: Iterable[tuple[int, Event]]) -> Iterator[tuple[int, Record]]:
    """Pair up events, and yield (line of the invocation, record). May raise `HistoryError`."""
    events = [operation for operation in events if operation[1].get("process") != _NEMESIS]
    # With several registers, every value is `[key value]`, even that of a read.
    is_keyed = any(
        event.get("f") == "read" and isinstance(event.get("value"), list) for _, event in events
    )
    for operation in _pair_events(events):
        with errors_at_line(operation.completion_line or operation.line):
            yield operation.line, _to_record(operation, is_keyed=is_keyed)


def transactions_of(events: Iterable[tuple[int, Event]]) -> Iterator[Transaction]:
    """Yield the list-append transactions, such as `[[:append 3 1] [:r 3 [1]]]`.

    Yield nothing if the transactions write registers instead. May raise `HistoryError`.
    """
    events = [operation for operation in events if operation[1].get("f") == "txn"]
    if any(_writes_register(event.get("value")) for _, event in events):
        return
    for operation in _pair_events(events):
        with errors_at_line(operation.completion_line or operation.line):
            steps = (operation.completion or operation.invocation).get("value")
            if not isinstance(steps, list):
                raise FieldError("value", f"must be a vector of steps, not {format_value(steps)}")
            yield Transaction(
                steps=tuple(
                    _parse_step(step) for step in steps if not _is_read_without_result(step)
                ),
                invoked=operation.invoked,
                returned=operation.returned,
                client=operation.process,
            )


def _pair_events(events: Iterable[tuple[int, Event]]) -> Iterator[_Operation]:
    """Match each invocation with its completion, and yield the operations.

    Failed operations are dropped, because they had no effect. Those with an unknown outcome come
    last.
    """
    pending_by_process: dict[str, _Operation] = {}
    indeterminate: list[_Operation] = []
    for position, (line, event) in enumerate(events):
        with errors_at_line(line):
            process, event_type = (
                str(_required_field(event, "process")),
                _required_field(event, "type"),
            )
            pending = pending_by_process.pop(process, None)
            if event_type == "invoke":
                if pending is not None:
                    message = f"{process} invokes an operation while the one on line {pending.line} is still pending"
                    raise FieldError("process", message)
                pending_by_process[process] = _Operation(line, process, event, position)
                continue
            if not isinstance(event_type, str) or event_type not in {"ok", "fail", "info"}:
                raise FieldError(
                    "type", f"must be invoke, ok, fail or info, not {format_value(event_type)}"
                )
            if pending is None:
                raise FieldError(
                    "process", f"{process} completes an operation that it never invoked"
                )
        if event_type == "ok":
            yield attrs.evolve(pending, completion_line=line, completion=event, returned=position)
        elif event_type == "info":
            indeterminate.append(pending)
    yield from (*indeterminate, *pending_by_process.values())


def with_default_function(event: Event) -> Event:
    """Add `:f :txn` to a transaction event that lacks it, as Elle's examples do."""
    steps = event.get("value")
    if (
        "f" in event
        or not isinstance(steps, list)
        or not all(isinstance(step, list) for step in steps)
    ):
        return event
    return event | {"f": "txn"}


def _writes_register(steps: object) -> bool:
    """Return whether a transaction's value contains a register write, `[:w key value]`."""
    return isinstance(steps, list) and any(
        isinstance(step, list) and step[:1] == ["w"] for step in steps
    )


def _is_read_without_result(step: object) -> bool:
    """Return whether a step is a read whose result is unknown."""
    return isinstance(step, list) and step[:1] == ["r"] and step[-1] is None


def _parse_step(step: object) -> tuple[str, Value | List]:
    """Convert a Jepsen step to (key, appended value) or (key, list read)."""
    match step:
        case ["append", key, int() | str() as value]:
            return str(key), value
        case ["r", key, list(values)]:
            return str(key), tuple(values)
        case _:
            raise FieldError(
                "value", f"must have [:append key value] or [:r key list], not {format_value(step)}"
            )


def _required_field(event: Event, field: str) -> object:
    if event.get(field) is None:
        raise FieldError(field, "is missing")
    return event[field]


def _to_record(operation: _Operation, *, is_keyed: bool) -> Record:
    """Convert a Jepsen operation to a native record. If `is_keyed`, values are `[key value]`.

    A command without a useful value in Jepsen gets a fixed result: its completion means success. An
    operation without a completion has neither a return time nor a result.
    """
    function, value = (
        str(_required_field(operation.invocation, "f")),
        operation.invocation.get("value"),
    )
    native_name = _REGISTER_OPS.get(function) or _KEY_OPS.get(function)
    result = None if operation.completion is None else operation.completion.get("value")
    record: Record = {"client": operation.process, "invoked": operation.invoked}
    if native_name is None or isinstance(
        result, dict
    ):  # another model, such as a bank: see `objects`
        record |= {"op": function, "key": "", "args": () if value is None else (value,)}
    else:
        key, argument = (
            _parse_pair(value) if is_keyed else (operation.invocation.get("key", ""), value)
        )
        record |= {
            "op": native_name,
            "key": _to_scalar(key),
            "args": _parse_arguments(native_name, argument),
        }
        if native_name not in {"read", "GET"}:
            result = {"cas": True, "write": None, "SET": "OK"}.get(native_name, UNKNOWN)
        elif operation.completion is not None:
            result = _to_scalar(_parse_pair(result)[1] if is_keyed else result)
    return (
        record
        if operation.completion is None
        else record | {"returned": operation.returned, "result": result}
    )


def _parse_arguments(name: str, argument: object) -> Sequence[Json]:
    """Convert the value of a Jepsen invocation to the argument list of the named operation."""
    if name in {"read", "GET"}:
        return ()
    return [
        _to_scalar(value) for value in (_parse_pair(argument) if name == "cas" else (argument,))
    ]


def _parse_pair(value: object) -> tuple[object, object]:
    """Return the two items of a Jepsen vector, or raise `FieldError` if it is anything else."""
    if not isinstance(value, list) or len(value) != 2:  # noqa: PLR2004 - a pair has two parts
        raise FieldError("value", f"must be a vector of two elements, not {format_value(value)}")
    return value[0], value[1]


def _to_scalar(value: object) -> Json:
    """Keep integers, strings and None; replace other values by their JSON text."""
    return value if isinstance(value, int | str | None) else format_value(value)
