"""Histories as lines of JSON: `docs/reference/history-format.md`.

How a model's commands and results are written is its `Dialect`.
"""

import json
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from math import isfinite
from typing import Final, Protocol, TypeAlias, TypeVar, cast

import attrs

from leto_sim.lincheck.model import CommandT, Model, Operation, ResultT

FORMAT = "leto-history"
VERSION = 1

Json: TypeAlias = "bool | int | float | str | Sequence[Json] | Mapping[str, Json] | None"
Record: TypeAlias = dict[str, Json]
"""One operation, as a line has it."""

UNKNOWN: Final[Mapping[str, Json]] = {"unknown": True}
"""In place of a result: it is known when the client was answered, but not what."""

_FIELDS = frozenset({"client", "op", "key", "args", "invoked", "returned", "result"})


class HistoryError(Exception):
    """A line is not what the format says. The message names line and field."""


class FieldError(Exception):
    def __init__(self, field: str, what: str) -> None:
        super().__init__(f"field {field!r} {what}")


@contextmanager
def errors_at_line(number: int) -> Generator[None]:
    """What is wrong with a field there is a mistake of the history."""
    try:
        yield
    except FieldError as error:
        raise HistoryError(f"line {number}: {error}") from None


_Command_contra = TypeVar("_Command_contra", contravariant=True)
_Result_contra = TypeVar("_Result_contra", contravariant=True)


class OperationEncoder(Protocol[_Command_contra, _Result_contra]):
    """How commands and results are shown."""

    def encode(self, command: _Command_contra) -> tuple[str, Sequence[Json]]:
        """Name and arguments."""

    def encode_result(self, result: _Result_contra | None) -> Json:
        """What the client was told."""


class Dialect(OperationEncoder[CommandT, ResultT], Protocol[CommandT, ResultT]):
    """How commands and results of one model are written, and read. May raise `FieldError`."""

    name: str
    model: Model[CommandT, ResultT]
    silent: frozenset[str] = frozenset()  # names of commands without a result

    def decode(self, name: str, arguments: Sequence[Json]) -> CommandT:
        """The command."""

    def decode_result(self, command: CommandT, result: Json) -> ResultT | None:
        """What the client was told."""

    def result_is_needed(self, command: CommandT) -> bool:
        """Whether an operation that has returned must say what the client was told."""
        name, _ = self.encode(command)
        return name not in self.silent


def write_history(
    history: Iterable[Operation[CommandT, ResultT]], dialect: Dialect[CommandT, ResultT]
) -> Iterator[str]:
    """The lines of a history, by invocation."""
    yield json.dumps({"format": FORMAT, "version": VERSION, "model": dialect.name})
    for operation in sorted(history, key=lambda one: one.invoked):
        (name, arguments), key = dialect.encode(operation.command), operation.key
        if isinstance(key, bytes):
            key = key.decode(errors="backslashreplace")
        record: dict[str, Json] = {
            "client": operation.client,
            "op": name,
            "key": key if isinstance(key, int | str) else repr(key),
            "args": arguments,
            "invoked": operation.invoked,
        }
        if operation.returned is not None:
            record["returned"] = operation.returned
            record["result"] = dialect.encode_result(operation.result)
        yield json.dumps(record)


def read_history(
    lines: Iterable[str], dialect: Dialect[CommandT, ResultT]
) -> list[Operation[CommandT, ResultT]]:
    """The operations of a history. Raises `HistoryError`."""
    return as_operations(records_in(lines), dialect)


def records_in(lines: Iterable[str]) -> Iterator[tuple[int, Record]]:
    """The objects that the lines are, each with its line. Raises `HistoryError`."""
    for number, line in enumerate(lines, start=1):
        if line.strip():
            try:
                yield number, _parse_object(line)
            except (ValueError, RecursionError) as error:
                raise HistoryError(f"line {number}: {error}") from None


def as_operations(
    records: Iterable[tuple[int, Record]], dialect: Dialect[CommandT, ResultT]
) -> list[Operation[CommandT, ResultT]]:
    """What the records mean, the first of which may be a header. Raises `HistoryError`."""
    history: list[Operation[CommandT, ResultT]] = []
    for number, record in records:
        with errors_at_line(number):
            if "format" in record:
                _check_header(record, dialect.name, is_first=not history)
            else:
                history.append(_as_operation(record, dialect))
    return _with_ranked_times(history)


def _with_ranked_times(
    history: list[Operation[CommandT, ResultT]],
) -> list[Operation[CommandT, ResultT]]:
    """With places in their order for moments, if one of them is not an integer."""
    moments = {one.invoked for one in history}
    moments |= {one.returned for one in history if one.returned is not None}
    if all(isinstance(moment, int) for moment in moments):
        return history
    places = {moment: place for place, moment in enumerate(sorted(moments))}
    return [
        attrs.evolve(
            one,
            invoked=places[one.invoked],
            returned=None if one.returned is None else places[one.returned],
        )
        for one in history
    ]


def _parse_object(line: str) -> Record:
    try:
        record: object = json.loads(line)
    except json.JSONDecodeError as error:
        raise ValueError(f"is not JSON: {error.msg} at column {error.colno}") from None
    if not isinstance(record, dict):
        raise ValueError(f"must be an object, not {format_value(record)}")  # noqa: TRY004 - no caller's mistake
    return cast("dict[str, Json]", record)


def _check_header(record: Mapping[str, Json], model: str, *, is_first: bool) -> None:
    if not is_first:
        raise FieldError("format", "belongs to the first line only")
    if record["format"] != FORMAT:
        raise FieldError("format", f"must be {FORMAT!r}, not {format_value(record['format'])}")
    if record.get("version") != VERSION:
        raise FieldError("version", f"must be {VERSION}, not {format_value(record.get('version'))}")
    if record.get("model", model) != model:
        raise FieldError(
            "model", f"is {format_value(record['model'])}, but {model!r} was asked for"
        )


def _as_operation(
    record: Mapping[str, Json], dialect: Dialect[CommandT, ResultT]
) -> Operation[CommandT, ResultT]:
    for field in record:
        if field not in _FIELDS:
            raise FieldError(field, f"is unknown; there are {', '.join(sorted(_FIELDS))}")
    name, key, arguments = (
        _required_field(record, "op"),
        _required_field(record, "key"),
        record.get("args", ()),
    )
    if not isinstance(name, str):
        raise FieldError("op", f"must be a string, not {format_value(name)}")
    if isinstance(key, bool) or not isinstance(key, int | str):
        raise FieldError("key", f"must be a string or an integer, not {format_value(key)}")
    if isinstance(arguments, str) or not isinstance(arguments, Sequence):
        raise FieldError("args", f"must be an array, not {format_value(arguments)}")
    command = dialect.decode(name, arguments)
    invoked, returned = _parse_time(record, "invoked"), None
    if record.get("returned") is not None:
        returned = _parse_time(record, "returned")
        if returned < invoked:
            raise FieldError("returned", f"is {returned}, before it was invoked at {invoked}")
        if dialect.result_is_needed(command):
            _required_field(record, "result")
    elif record.get("result") is not None:
        raise FieldError("result", "is known, but not when it returned")
    result = None if returned is None else dialect.decode_result(command, record.get("result"))
    return Operation(
        key=key,
        command=command,
        invoked=invoked,
        returned=returned,
        result=result,
        client=str(record.get("client", "")),
    )


def _parse_time(record: Mapping[str, Json], field: str) -> int:
    moment = _required_field(record, field)
    if isinstance(moment, str):
        with suppress(ValueError):
            moment = parse_iso_seconds(moment)
    if isinstance(moment, bool) or not isinstance(moment, int | float) or not isfinite(moment):
        raise FieldError(field, f"must be a number or an ISO 8601 time, not {format_value(moment)}")
    return cast("int", moment)  # see `_with_ranked_times`


def parse_iso_seconds(text: str) -> float:
    """The moment that a date and a time of day mean, as ISO 8601 has them; or a ValueError."""
    moment = datetime.fromisoformat(text)
    return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()


def _required_field(record: Mapping[str, Json], field: str) -> Json:
    if field not in record:
        raise FieldError(field, "is missing")
    return record[field]


def format_value(value: object, at_most: int = 40) -> str:
    text = json.dumps(value, default=repr)
    return text if len(text) <= at_most else text[: at_most - 1] + "…"
