"""A reader for histories in CSV, with one operation per row.

Columns are recognised by name, in any order; unknown ones are ignored. Each row is converted to a
record of the native format (`leto_sim.lincheck.history`).
"""

import csv
import io
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from leto_sim.lincheck.history import (
    UNKNOWN,
    FieldError,
    HistoryError,
    Json,
    Record,
    format_value,
    parse_iso_seconds,
)

_COLUMNS: Final[Mapping[str, Sequence[str]]] = {
    "client": ("client", "process", "worker", "thread"),
    "op": ("op", "operation", "f", "command"),
    "key": ("key",),
    "args": ("args", "arguments", "input"),
    "value": ("value",),
    "result": ("result", "output", "reply"),
    "invoked": ("invoked", "start", "call", "begin"),
    "returned": ("returned", "end", "return"),
}
_COLUMN_BY_ALIAS: Final = {name: column for column, names in _COLUMNS.items() for name in names}
_REQUIRED_COLUMNS: Final = ("op", "invoked", "returned")
_DELIMITERS: Final = ",;\t|"
_PREAMBLE_LINES_MAX: Final = 10  # how far down to look for the header row
_REGISTER_OPS: Final = frozenset({"read", "write", "cas"})
_OPERATIONS_WITH_VALUE: Final = frozenset({"write", "set", "put", "append", "enqueue"})
_READS: Final = frozenset({"read", "get"})
_BOOLEANS: Final = {"true": True, "ok": True, "1": True, "false": False, "fail": False, "0": False}
_INTEGER: Final = re.compile(r"0|-?[1-9]\d{0,4000}")  # `int()` accepts at most 4,300 digits
_NUMBER: Final = re.compile(r"-?\d+([.,]\d+)?([eE][+-]?\d+)?")


def records_in_table(text: str) -> Iterator[tuple[int, Record]] | None:
    """Return (line number, record) for each row, or None if no header row is found."""
    lines = io.StringIO(text, newline=None).readlines()
    for line_number, line in enumerate(lines[:_PREAMBLE_LINES_MAX], start=1):
        for delimiter in _DELIMITERS:
            header_cells = next(csv.reader([line], delimiter=delimiter), [])
            columns = [_COLUMN_BY_ALIAS.get(cell.strip().lower(), "") for cell in header_cells]
            if all(column in columns for column in _REQUIRED_COLUMNS):
                for column in _COLUMNS:
                    if columns.count(column) > 1:
                        raise HistoryError(
                            f"line {line_number}: more than one column is named {column!r} or a"
                            " synonym of that name"
                        )
                return _parse_rows(lines[line_number:], line_number, columns, delimiter)
    return None


def _parse_rows(
    lines: Sequence[str], header_line_number: int, columns: Sequence[str], delimiter: str
) -> Iterator[tuple[int, Record]]:
    """Yield (line number, record) for each non-blank row below the header.

    `columns` has the standard name of each column, or an empty string for an ignored one.
    """
    rows = csv.reader(lines, delimiter=delimiter)
    while True:
        line_number = header_line_number + rows.line_num + 1
        try:
            row = next(rows, None)
            if row is None:
                return
            cells = [cell.strip() for cell in row]
            if any(cells):
                if len(cells) > len(columns) and any(cells[len(columns) :]):
                    raise HistoryError(f"line {line_number}: has more cells than there are columns")
                cells += [""] * (len(columns) - len(cells))
                yield line_number, _parse_row(dict(zip(columns, cells, strict=False)))
        except (csv.Error, FieldError) as error:
            raise HistoryError(f"line {line_number}: {error}") from None


def _parse_row(cells: Mapping[str, str]) -> Record:
    """Convert a row to a record. Column `value` is a read's result, or else an argument."""
    operation_name = cells["op"]
    if not operation_name:
        raise FieldError("op", "is missing")
    if operation_name.lower() in _REGISTER_OPS:  # a spreadsheet may have changed the case
        operation_name = operation_name.lower()
    is_read = operation_name.lower() in _READS
    value = cells.get("value", "")
    args_text = cells.get("args") or ("" if is_read else value)
    if operation_name.lower() in _OPERATIONS_WITH_VALUE and not {"value", "args"} & cells.keys():
        raise FieldError("value", f"is missing: {operation_name} needs a column of that name")
    record: Record = {
        "client": cells.get("client", ""),
        "op": operation_name,
        "key": cells.get("key", ""),
        "args": _parse_arguments(operation_name, args_text),
        "invoked": _parse_time("invoked", cells["invoked"]),
    }
    if cells.get("returned"):
        record["returned"] = _parse_time("returned", cells["returned"])
        record["result"] = _parse_result(
            operation_name, cells.get("result") or (value if is_read else "")
        )
    return record


def _parse_arguments(name: str, text: str) -> Sequence[Json]:
    """Parse an operation's arguments cell: two values for `cas`, or else at most one."""
    if name == "cas":
        return [_parse_value(token) for token in re.findall(r"[^\s,;\[\]()]+", text)]
    return [_parse_value(text)] if text else ()


def _parse_result(name: str, text: str) -> Json:
    """Parse an operation's result cell. Except for a read, a blank cell means unknown."""
    if name == "cas":
        if text.lower() not in _BOOLEANS:
            raise FieldError("result", f"must be true or false, not {format_value(text)}")
        return _BOOLEANS[text.lower()]
    return _parse_value(text) if text or name.lower() in _READS else UNKNOWN


def _parse_value(text: str) -> Json:
    """Parse a cell as an integer if possible, else keep the text; a blank cell is None."""
    return int(text) if _INTEGER.fullmatch(text) else text or None


def _parse_time(field: str, text: str) -> int | float:
    """Parse a timestamp: a number with a decimal point or comma, or an ISO 8601 date and time."""
    if _INTEGER.fullmatch(text):
        return int(text)
    if _NUMBER.fullmatch(text):
        return float(text.replace(",", "."))
    try:
        return parse_iso_seconds(text)
    except ValueError:
        message = (
            f"must be a number, or a time such as 2026-12-22T03:50:00.125, not {format_value(text)}"
        )
        raise FieldError(field, message) from None
