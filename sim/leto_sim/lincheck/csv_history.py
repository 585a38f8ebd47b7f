"""Histories as tables, an operation a row: CSV, as programs and spreadsheets write it.

The columns are known by their names, in any order; others are for the eyes. Each row becomes a
record of our own format (`leto_sim.lincheck.history`).
"""

import csv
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
_PREAMBLE_LINES_MAX: Final = 10  # lines that may stand above the names of the columns
_REGISTER_OPS: Final = frozenset({"read", "write", "cas"})
_WITH_VALUE: Final = frozenset({"write", "set", "put", "append", "enqueue"})
_READS: Final = frozenset({"read", "get"})
_BOOLEANS: Final = {"true": True, "ok": True, "1": True, "false": False, "fail": False, "0": False}
_INTEGER: Final = re.compile(r"0|-?[1-9]\d{0,4000}")  # Python reads 4,300 digits
_NUMBER: Final = re.compile(r"-?\d+([.,]\d+)?([eE][+-]?\d+)?")


def records_in_table(text: str) -> Iterator[tuple[int, Record]] | None:
    """The operations, each with its line; None if the text is not a table with such columns."""
    lines = text.splitlines()
    for number, line in enumerate(lines[:_PREAMBLE_LINES_MAX], start=1):
        for delimiter in _DELIMITERS:
            names = next(csv.reader([line], delimiter=delimiter), [])
            columns = [_COLUMN_BY_ALIAS.get(name.strip().lower(), "") for name in names]
            if all(column in columns for column in _REQUIRED_COLUMNS):
                for column in _COLUMNS:
                    if columns.count(column) > 1:
                        raise HistoryError(f"line {number}: two columns mean {column!r}")
                return _parse_rows(lines[number:], number, columns, delimiter)
    return None


def _parse_rows(
    lines: Sequence[str], above: int, columns: Sequence[str], delimiter: str
) -> Iterator[tuple[int, Record]]:
    rows = csv.reader((f"{line}\n" for line in lines), delimiter=delimiter)
    while True:
        number = above + rows.line_num + 1
        try:
            row = next(rows, None)
            if row is None:
                return
            cells = [cell.strip() for cell in row]
            if any(cells):
                if len(cells) > len(columns) and any(cells[len(columns) :]):
                    raise HistoryError(f"line {number}: has more cells than there are columns")
                cells += [""] * (len(columns) - len(cells))
                yield number, _parse_row(dict(zip(columns, cells, strict=False)))
        except (csv.Error, FieldError) as error:
            raise HistoryError(f"line {number}: {error}") from None


def _parse_row(cells: Mapping[str, str]) -> Record:
    """What is known by the column `value` alone is an argument, or what was read."""
    name = cells["op"]
    if not name:
        raise FieldError("op", "is missing")
    if name.lower() in _REGISTER_OPS:  # a spreadsheet may have written it otherwise
        name = name.lower()
    is_read = name.lower() in _READS
    value = cells.get("value", "")
    given = cells.get("args") or ("" if is_read else value)
    if name.lower() in _WITH_VALUE and not {"value", "args"} & cells.keys():
        raise FieldError("value", f"is missing: {name} needs a column of that name")
    record: Record = {
        "client": cells.get("client", ""),
        "op": name,
        "key": cells.get("key", ""),
        "args": _parse_arguments(name, given),
        "invoked": _parse_time("invoked", cells["invoked"]),
    }
    if cells.get("returned"):
        record["returned"] = _parse_time("returned", cells["returned"])
        record["result"] = _parse_result(name, cells.get("result") or (value if is_read else ""))
    return record


def _parse_arguments(name: str, given: str) -> Sequence[Json]:
    if name == "cas":
        return [_parse_value(word) for word in re.findall(r"[^\s,;\[\]()]+", given)]
    return [_parse_value(given)] if given else ()


def _parse_result(name: str, told: str) -> Json:
    if name == "cas":
        if told.lower() not in _BOOLEANS:
            raise FieldError("result", f"must be true or false, not {format_value(told)}")
        return _BOOLEANS[told.lower()]
    return _parse_value(told) if told or name.lower() in _READS else UNKNOWN


def _parse_value(text: str) -> Json:
    """A number if it is written as one; nothing is what nothing has been written to."""
    return int(text) if _INTEGER.fullmatch(text) else text or None


def _parse_time(field: str, text: str) -> int | float:
    """A number, with a point or a comma; or a date and a time of day, as ISO 8601 has them."""
    if _INTEGER.fullmatch(text):
        return int(text)
    if _NUMBER.fullmatch(text):
        return float(text.replace(",", "."))
    try:
        return parse_iso_seconds(text)
    except ValueError:
        what = (
            f"must be a number, or a time such as 2026-12-22T03:50:00.125, not {format_value(text)}"
        )
        raise FieldError(field, what) from None
