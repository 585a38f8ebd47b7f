"""Histories as Jepsen has them: an event when a client asks, and one when it is answered.

They come as EDN, as JSON, or as lines of a log. Each operation becomes a record of our own format
(`leto_sim.lincheck.history`). Its moments are the places of its events, since their order is the
history; times are for the eyes.
"""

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

Event: TypeAlias = Record  # its value is whatever the file has

# Such as `INFO  jepsen.util - 3 :ok :cas [3 0]`, whatever stands before it; or a line of `history.txt`.
_LOG_LINE: Final = re.compile(
    r"(?:\bjepsen\.util:?\s+-?\s*:?(\S+)|^:?([\w-]+))\s+(:(?:invoke|ok|fail|info)\s+:.*)",
    re.MULTILINE,
)
_NEMESIS: Final = "nemesis"  # its events are faults, not operations
_REGISTER_OPS: Final = {"read": "read", "write": "write", "cas": "cas"}
_KEY_OPS: Final = {"get": "GET", "put": "SET", "set": "SET", "append": "APPEND"}


def events_in_log(text: str) -> Iterator[tuple[int, Event]]:
    """The events among the lines of a log, each with its line."""
    for number, line in enumerate(text.splitlines(), start=1):
        if found := _LOG_LINE.search(line):
            try:
                kind, function, value, *_ = (*read_values(found[3]), None)
            except NotEdn as error:
                raise HistoryError(f"line {number}: {error}") from None
            event = {"process": found[1] or found[2], "type": kind, "f": function, "value": value}
            yield number, cast("Event", event)


def is_log(text: str) -> bool:
    return _LOG_LINE.search(text) is not None


def events_in_edn(text: str) -> Iterator[tuple[int, Event]]:
    """The events of a history, one after the other or in a vector; each with its line."""
    try:
        for line, event in read_items(text):
            if not isinstance(event, dict):
                raise HistoryError(f"line {line}: must be a map, not {format_value(event)}")
            yield line, cast("Event", event)
    except NotEdn as error:
        raise HistoryError(f"line {error.line}: {error}") from None


@attrs.frozen
class _Operation:
    """What a process asked for and was answered; nothing is known of what came of it, otherwise."""

    line: int
    process: str
    invocation: Event
    invoked: int  # a place
    completion_line: int = 0  # a line
    completion: Event | None = None
    returned: int | None = None


def records_of(events: Iterable[tuple[int, Event]]) -> Iterator[tuple[int, Record]]:
    """The operations, each with the line where it was asked for. Raises `HistoryError`."""
    events = [one for one in events if one[1].get("process") != _NEMESIS]
    # Where there are several registers, a value is `[key value]`, also that of a read.
    is_keyed = any(
        event.get("f") == "read" and isinstance(event.get("value"), list) for _, event in events
    )
    for one in _pair_events(events):
        with errors_at_line(one.completion_line or one.line):
            yield one.line, _to_record(one, is_keyed=is_keyed)


def transactions_of(events: Iterable[tuple[int, Event]]) -> Iterator[Transaction]:
    """Those on append-only lists: `[[:append 3 1] [:r 3 [1]]]`. Raises `HistoryError`."""
    events = [one for one in events if one[1].get("f") == "txn"]
    if any(_writes_register(event.get("value")) for _, event in events):
        return
    for one in _pair_events(events):
        with errors_at_line(one.completion_line or one.line):
            steps = (one.completion or one.invocation).get("value")
            if not isinstance(steps, list):
                raise FieldError("value", f"must be a vector of steps, not {format_value(steps)}")
            yield Transaction(
                steps=tuple(_parse_step(step) for step in steps if not _is_unread(step)),
                invoked=one.invoked,
                returned=one.returned,
                client=one.process,
            )


def _pair_events(events: Iterable[tuple[int, Event]]) -> Iterator[_Operation]:
    """Those that may have had an effect: what failed was certainly not done."""
    waiting: dict[str, _Operation] = {}
    given_up: list[_Operation] = []
    for place, (line, event) in enumerate(events):
        with errors_at_line(line):
            process, kind = str(_required_field(event, "process")), _required_field(event, "type")
            asked = waiting.pop(process, None)
            if kind == "invoke":
                if asked is not None:
                    what = f"{process} asks again, though line {asked.line} has no answer"
                    raise FieldError("process", what)
                waiting[process] = _Operation(line, process, event, place)
                continue
            if not isinstance(kind, str) or kind not in {"ok", "fail", "info"}:
                raise FieldError(
                    "type", f"must be invoke, ok, fail or info, not {format_value(kind)}"
                )
            if asked is None:
                raise FieldError("process", f"{process} is answered, but has asked for nothing")
        if kind == "ok":
            yield attrs.evolve(asked, completion_line=line, completion=event, returned=place)
        elif kind == "info":
            given_up.append(asked)
    yield from (*given_up, *waiting.values())


def with_default_function(event: Event) -> Event:
    """The event with its `:f`, which Elle's examples leave out."""
    steps = event.get("value")
    if "f" in event or not isinstance(steps, list) or not all(isinstance(s, list) for s in steps):
        return event
    return event | {"f": "txn"}


def _writes_register(steps: object) -> bool:
    return isinstance(steps, list) and any(
        isinstance(step, list) and step[:1] == ["w"] for step in steps
    )


def _is_unread(step: object) -> bool:
    """Whether a list was to be read, and is not known."""
    return isinstance(step, list) and step[:1] == ["r"] and step[-1] is None


def _parse_step(step: object) -> tuple[str, Value | List]:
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


def _to_record(one: _Operation, *, is_keyed: bool) -> Record:
    function, value = str(_required_field(one.invocation, "f")), one.invocation.get("value")
    name = _REGISTER_OPS.get(function) or _KEY_OPS.get(function)
    told = None if one.completion is None else one.completion.get("value")
    record: Record = {"client": one.process, "invoked": one.invoked}
    if name is None or isinstance(
        told, dict
    ):  # another kind of object, such as a bank: see `objects`
        record |= {"op": function, "key": "", "args": () if value is None else (value,)}
    else:
        key, given = _parse_pair(value) if is_keyed else (one.invocation.get("key", ""), value)
        record |= {"op": name, "key": _to_scalar(key), "args": _parse_arguments(name, given)}
        if name not in {"read", "GET"}:
            told = {"cas": True, "write": None, "SET": "OK"}.get(name, UNKNOWN)
        elif one.completion is not None:
            told = _to_scalar(_parse_pair(told)[1] if is_keyed else told)
    return record if one.completion is None else record | {"returned": one.returned, "result": told}


def _parse_arguments(name: str, given: object) -> Sequence[Json]:
    if name in {"read", "GET"}:
        return ()
    return [_to_scalar(value) for value in (_parse_pair(given) if name == "cas" else (given,))]


def _parse_pair(value: object) -> tuple[object, object]:
    if not isinstance(value, list) or len(value) != 2:  # noqa: PLR2004 - a pair has two parts
        raise FieldError("value", f"must be a vector of two, not {format_value(value)}")
    return value[0], value[1]


def _to_scalar(value: object) -> Json:
    """As a model takes it; what is neither a number nor a text is compared by its look."""
    return value if isinstance(value, int | str | None) else format_value(value)
