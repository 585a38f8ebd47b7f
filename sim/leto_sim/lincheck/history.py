"""The native history format, JSON lines: see `docs/reference/history-format.md`.

A `Dialect` is the codec that translates one model's commands and results to and from JSON. A record
is the JSON object of one operation.
"""

import json
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from math import isfinite
from typing import Final, Protocol, TypeAlias, cast

import attrs

from leto_sim.lincheck.model import Model, Operation

FORMAT = "leto-history"
VERSION = 1

Json: TypeAlias = "bool | int | float | str | Sequence[Json] | Mapping[str, Json] | None"
Record: TypeAlias = dict[str, Json]
"""The JSON object of one operation."""

UNKNOWN: Final[Mapping[str, Json]] = {"unknown": True}
"""A placeholder for the result of an operation that returned with an unknown result."""

_FIELDS = frozenset({"client", "op", "key", "args", "invoked", "returned", "result"})


class HistoryError(Exception):
    """Raised for an invalid history. The message names the line and the field."""


class FieldError(Exception):
    """An invalid field of a record; `errors_at_line` turns it into a `HistoryError`."""

    def __init__(self, field: str, problem: str) -> None:
        super().__init__(f"field {field!r} {problem}")


@contextmanager
def errors_at_line(line_number: int) -> Generator[None]:
    """Convert a `FieldError` raised in the block into a `HistoryError` with the line number."""
    try:
        yield
    except FieldError as error:
        raise HistoryError(f"line {line_number}: {error}") from None


class OperationEncoder[CommandT, ResultT](Protocol):
    """The protocol for converting commands and results to JSON, for files and display."""

    def encode(self, command: CommandT) -> tuple[str, Sequence[Json]]:
        """Return the command's name and arguments."""

    def encode_result(self, result: ResultT | None) -> Json:
        """Return the result as JSON."""


class Dialect[CommandT, ResultT](OperationEncoder[CommandT, ResultT], Protocol):
    """The JSON encoding of one model's commands and results. Decoding may raise `FieldError`.

    Attributes:
        name: The name by which a history file selects this model.
        model: The sequential specification that the history is checked against.
        silent: The names of the commands that have no result.
    """

    name: str
    model: Model[CommandT, ResultT]
    silent: frozenset[str] = frozenset()

    def decode(self, name: str, arguments: Sequence[Json]) -> CommandT:
        """Return the command with this name and these arguments."""

    def decode_result(self, command: CommandT, result: Json) -> ResultT | None:
        """Return the command's result, decoded from JSON."""

    def result_is_needed(self, command: CommandT) -> bool:
        """Return whether a completed operation with this command must have a `result` field."""
        name, _ = self.encode(command)
        return name not in self.silent


def write_history[CommandT, ResultT](
    history: Iterable[Operation[CommandT, ResultT]], dialect: Dialect[CommandT, ResultT]
) -> Iterator[str]:
    """Serialize a history in the native format.

    Args:
        history: The operations, in any order.
        dialect: The encoding of their commands and results.

    Yields:
        A header line, then one line of JSON per operation, in order of invocation.
    """
    yield json.dumps({"format": FORMAT, "version": VERSION, "model": dialect.name})
    for operation in sorted(history, key=lambda item: item.invoked):
        (command_name, arguments), key = dialect.encode(operation.command), operation.key
        if isinstance(key, bytes):
            key = key.decode(errors="backslashreplace")
        record: dict[str, Json] = {
            "client": operation.client,
            "op": command_name,
            "key": key if isinstance(key, int | str) else repr(key),
            "args": arguments,
            "invoked": operation.invoked,
        }
        if operation.returned is not None:
            record["returned"] = operation.returned
            record["result"] = dialect.encode_result(operation.result)
        yield json.dumps(record)


def read_history[CommandT, ResultT](
    lines: Iterable[str], dialect: Dialect[CommandT, ResultT]
) -> list[Operation[CommandT, ResultT]]:
    """Parse a history in the native format.

    Args:
        lines: Lines of JSON, optionally starting with a header.
        dialect: The encoding of the commands and results.

    Returns:
        The operations, in the order of the lines.

    Raises:
        HistoryError: A line is invalid.
    """
    return as_operations(records_in(lines), dialect)


def records_in(lines: Iterable[str]) -> Iterator[tuple[int, Record]]:
    """Yield (line number, JSON object) for each non-blank line. May raise `HistoryError`."""
    for line_number, line in enumerate(lines, start=1):
        if line.strip():
            try:
                yield line_number, _parse_object(line)
            except (ValueError, RecursionError) as error:
                raise HistoryError(f"line {line_number}: {error}") from None


def as_operations[CommandT, ResultT](
    records: Iterable[tuple[int, Record]], dialect: Dialect[CommandT, ResultT]
) -> list[Operation[CommandT, ResultT]]:
    """Validate records, and convert them to operations. The first record may be a header.

    Raises:
        HistoryError: A record is invalid.
    """
    history: list[Operation[CommandT, ResultT]] = []
    for line_number, record in records:
        with errors_at_line(line_number):
            if "format" in record:
                _check_header(record, dialect.name, is_first=not history)
            else:
                history.append(_as_operation(record, dialect))
    return _with_ranked_times(history)


def _with_ranked_times[CommandT, ResultT](
    history: list[Operation[CommandT, ResultT]],
) -> list[Operation[CommandT, ResultT]]:
    """Replace all times by their ranks in sorted order, unless they are all integers already."""
    times = {operation.invoked for operation in history}
    times |= {operation.returned for operation in history if operation.returned is not None}
    if all(isinstance(time, int) for time in times):
        return history
    ranks = {time: rank for rank, time in enumerate(sorted(times))}
    return [
        attrs.evolve(
            operation,
            invoked=ranks[operation.invoked],
            returned=None if operation.returned is None else ranks[operation.returned],
        )
        for operation in history
    ]


def _parse_object(line: str) -> Record:
    """Parse a line as a JSON object, or raise `ValueError`."""
    try:
        record: object = json.loads(line)
    except json.JSONDecodeError as error:
        raise ValueError(f"is not JSON: {error.msg} at column {error.colno}") from None
    if not isinstance(record, dict):
        raise ValueError(f"must be an object, not {format_value(record)}")  # noqa: TRY004 - bad input, not a caller's mistake
    return cast("dict[str, Json]", record)


def _check_header(record: Mapping[str, Json], model: str, *, is_first: bool) -> None:
    """Check that a header comes first, and has the expected format, version and model."""
    if not is_first:
        raise FieldError("format", "is allowed only on the first line")
    if record["format"] != FORMAT:
        raise FieldError("format", f"must be {FORMAT!r}, not {format_value(record['format'])}")
    if record.get("version") != VERSION:
        raise FieldError("version", f"must be {VERSION}, not {format_value(record.get('version'))}")
    if record.get("model", model) != model:
        raise FieldError(
            "model", f"is {format_value(record['model'])}, but {model!r} was requested"
        )


def _as_operation[CommandT, ResultT](
    record: Mapping[str, Json], dialect: Dialect[CommandT, ResultT]
) -> Operation[CommandT, ResultT]:
    """Validate one record, and convert it to an operation. May raise `FieldError`."""
    for field in record:
        if field not in _FIELDS:
            raise FieldError(field, f"is unknown; the fields are {', '.join(sorted(_FIELDS))}")
    command_name, key, arguments = (
        _required_field(record, "op"),
        _required_field(record, "key"),
        record.get("args", ()),
    )
    if not isinstance(command_name, str):
        raise FieldError("op", f"must be a string, not {format_value(command_name)}")
    if isinstance(key, bool) or not isinstance(key, int | str):
        raise FieldError("key", f"must be a string or an integer, not {format_value(key)}")
    if isinstance(arguments, str) or not isinstance(arguments, Sequence):
        raise FieldError("args", f"must be an array, not {format_value(arguments)}")
    command = dialect.decode(command_name, arguments)
    invoked, returned = _parse_time(record, "invoked"), None
    if record.get("returned") is not None:
        returned = _parse_time(record, "returned")
        if returned < invoked:
            raise FieldError(
                "returned", f"is {returned}, but the operation was invoked later, at {invoked}"
            )
        if dialect.result_is_needed(command):
            _required_field(record, "result")
    elif record.get("result") is not None:
        raise FieldError(
            "result", "is given, but the time at which the operation returned is missing"
        )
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
    """Read a time field, which is a number or an ISO 8601 string."""
    time = _required_field(record, field)
    if isinstance(time, str):
        with suppress(ValueError):
            time = parse_iso_seconds(time)
    if isinstance(time, bool) or not isinstance(time, int | float) or not isfinite(time):
        raise FieldError(field, f"must be a number or an ISO 8601 time, not {format_value(time)}")
    return cast("int", time)  # may be a float; `_with_ranked_times` replaces it


def parse_iso_seconds(text: str) -> float:
    """Parse an ISO 8601 time, UTC by default, into Unix seconds. May raise `ValueError`."""
    moment = datetime.fromisoformat(text)
    return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()


def _required_field(record: Mapping[str, Json], field: str) -> Json:
    if field not in record:
        raise FieldError(field, "is missing")
    return record[field]


def format_value(value: object, at_most: int = 40) -> str:
    """Format a value as JSON for an error message, truncated to `at_most` characters."""
    text = json.dumps(value, default=repr)
    return text if len(text) <= at_most else text[: at_most - 1] + "…"
