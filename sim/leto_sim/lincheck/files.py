"""Histories in files, from any tool: which format it is, and which model is meant.

Lines of JSON (`leto_sim.lincheck.history`), events as Jepsen has them (`events`), or a table
(`tables`). Everything becomes records of our own format, and one place says what is wrong with them.
"""

import codecs
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from pkgutil import resolve_name
from typing import Any, Final, TypeAlias, cast

import attrs

from leto_sim.lincheck.append import Transaction
from leto_sim.lincheck.csv_history import records_in_table
from leto_sim.lincheck.events import (
    events_in_edn,
    events_in_log,
    is_log,
    records_of,
    transactions_of,
    with_default_function,
)
from leto_sim.lincheck.history import (
    Dialect,
    HistoryError,
    Json,
    Record,
    as_operations,
    format_value,
    records_in,
)
from leto_sim.lincheck.model import Model, Operation
from leto_sim.lincheck.objects import OBJECT_MODELS, CallDialect
from leto_sim.lincheck.register import Register, RegisterDialect
from leto_sim.lincheck.strings import KeyDialect, StringKey, Verb

MODELS: Final = ("kv", "register", *OBJECT_MODELS)
_WORKBOOK: Final = b"PK\x03\x04"  # a zip file
_BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose mark it begins with
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_REGISTER_NAMES: Final = frozenset({"read", "write", "cas"})
_KEY_NAMES: Final = {"PUT": "SET"} | {verb: verb for verb in Verb.__members__}
_RETURNS_VALUE: Final = frozenset({"GET", "GETSET", "GETDEL"})
_EMPTY_MESSAGE: Final = "has no operations"

Records: TypeAlias = Sequence[tuple[int, Record]]


class _FileFormat(Enum):
    NATIVE = "records in our own format"
    EVENTS = "events as Jepsen has them"
    TABLE = "rows of a table"


@attrs.frozen
class HistoryFile:
    """What a file says. The types of commands and results are those of its dialect."""

    dialect: Dialect[Any, Any]
    model: Model[Any, Any]
    operations: Sequence[Operation[Any, Any]]


def read_file(data: bytes, model: str | None = None, initial: str | None = None) -> HistoryFile:
    """Reads a history. `model` and `initial`, what a key holds at first, overrule the file.

    Raises:
        HistoryError: it is in no format that is known, or a line is wrong.
    """
    kind, records = _parse(_decode_text(data))
    if kind is _FileFormat.EVENTS:
        records = list(records_of(records))
    header = records[0][1] if records and "format" in records[0][1] else {}
    operations = records[1:] if header else records
    if not records:
        raise HistoryError(_EMPTY_MESSAGE)
    name = model or str(header.get("model") or _guess_model(operations))
    if ":" in name or name in OBJECT_MODELS:
        dialect = CallDialect(
            name, OBJECT_MODELS[name]() if name in OBJECT_MODELS else _load_custom_model(name)
        )
        return HistoryFile(dialect, dialect.model, as_operations(records, dialect))
    if name not in MODELS:
        raise HistoryError(
            f"line 1: there is no model {format_value(name)}, only {', '.join(MODELS)}, or your own: module:Model"
        )
    begins: Json = header.get("initial") if initial is None else _parse_value(initial)
    if name == "register":
        if isinstance(begins, bool) or not isinstance(begins, int | str | None):
            raise HistoryError(
                f"a register begins with a number or a text, not {format_value(begins)}"
            )
        register = RegisterDialect()
        return HistoryFile(register, Register(begins), as_operations(records, register))
    keys = KeyDialect()
    if kind is not _FileFormat.NATIVE:
        records = [(line, _stringify_record(record)) for line, record in records]
        if begins is None and _keys_start_empty(records):
            begins = ""
    content = None if begins is None else str(begins).encode()
    return HistoryFile(keys, StringKey(content), as_operations(records, keys))


def _load_custom_model(name: str) -> Model[Any, Any]:
    try:
        found = resolve_name(name)
    except (ImportError, AttributeError, ValueError) as error:
        raise HistoryError(f"needs the model {name}: {error}") from None
    return cast("Model[Any, Any]", found())


def read_transactions(data: bytes) -> Sequence[Transaction]:
    """The transactions of a history on append-only lists, as Jepsen has it; none if it is another.

    Raises:
        HistoryError: a transaction is wrong.
    """
    text = _decode_text(data)
    kind, events = (
        _parse(text) if re.search(r"\b(txn|append)\b", text) else (_FileFormat.NATIVE, ())
    )
    return list(transactions_of(events)) if kind is _FileFormat.EVENTS else ()


def _decode_text(data: bytes) -> str:
    if data.startswith(_WORKBOOK):
        raise HistoryError("is a workbook or an archive: save the table as CSV")
    marked = (encoding for mark, encoding in _BYTE_ORDER_MARKS if data.startswith(mark))
    encoding = next(marked, "utf-8")
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise HistoryError(
            f"line {line}: is not {encoding[:5].upper()}: save it as UTF-8"
        ) from None
    if "\0" in text:
        raise HistoryError("is not text, or UTF-16 without a byte-order mark: save it as UTF-8")
    return text


def _parse(text: str) -> tuple[_FileFormat, Records]:
    """What the text has, line by line, and what that is."""
    start = text.lstrip()
    if not start:
        raise HistoryError(_EMPTY_MESSAGE)
    try:
        if is_log(text):
            return _FileFormat.EVENTS, list(events_in_log(text))
        if start[0] in "{[" and _is_json(start):
            records = list(_parse_json_objects(text))
            if any("type" in record and "process" in record for _, record in records):
                return _FileFormat.EVENTS, [
                    (line, with_default_function(record)) for line, record in records
                ]
            return _FileFormat.NATIVE, records
        if (table := records_in_table(text)) is not None:
            return _FileFormat.TABLE, list(table)
        if start[0] in "{[(#;":
            return _FileFormat.EVENTS, [
                (line, with_default_function(one)) for line, one in events_in_edn(text)
            ]
    except RecursionError:
        raise HistoryError("is nested too deeply") from None
    raise HistoryError(
        "is in no format that is known: lines of JSON, EDN, a log of Jepsen's, or a table with"
        " the columns op, key, value, start and end"
    )


def _is_json(text: str) -> bool:
    """As opposed to EDN, whose maps have keywords."""
    return re.match(r"[\[{\s]*(\"|\}|\]|\Z)", text) is not None


def _parse_json_objects(text: str) -> Iterator[tuple[int, Record]]:
    """An object a line, or all of them in one array."""
    if not text.lstrip().startswith("["):
        yield from records_in(text.splitlines())
        return
    try:
        items: object = json.loads(text)
    except json.JSONDecodeError as error:
        raise HistoryError(f"line {error.lineno}: is not JSON: {error.msg}") from None
    except ValueError:  # Python reads 4,300 digits
        raise HistoryError("has a number with too many digits") from None
    for number, item in enumerate(items if isinstance(items, list) else [items], start=1):
        if not isinstance(item, dict):
            raise HistoryError(f"item {number}: must be an object, not {format_value(item)}")
        yield number, item


def _guess_model(records: Records) -> str:
    """The one whose operations the first ones are; what is wrong with the others is said later."""
    for line, record in records:
        name = str(record.get("op"))
        if name == "read" and isinstance(record.get("result"), Mapping):
            return "bank"
        if name in _REGISTER_NAMES and name != "read":
            return "register"
        for kind, model in OBJECT_MODELS.items():
            if name in model.names and name != "read":
                return kind
        if name.upper() in _KEY_NAMES:
            return "kv"
        if "op" in record and name != "read":
            others = [other for model in OBJECT_MODELS.values() for other in model.names]
            known = ", ".join(dict.fromkeys([*sorted(_REGISTER_NAMES), *_KEY_NAMES, *others]))
            what = f"field 'op' must be one of {known}, not {format_value(record['op'])}"
            raise HistoryError(f"line {line}: {what}")
    return "register" if any(record.get("op") == "read" for _, record in records) else MODELS[0]


def _stringify_record(record: Record) -> Record:
    """Keys hold texts, also those that look like numbers."""
    name = _KEY_NAMES.get(str(record["op"]).upper(), record["op"])
    arguments, result = record["args"], record.get("result")
    if isinstance(arguments, Sequence):
        record = record | {"op": name, "args": [_stringify(value) for value in arguments]}
    is_told = name in _RETURNS_VALUE and "returned" in record
    return record | {"result": _stringify(result)} if is_told else record


def _stringify(value: Json) -> Json:
    return str(value) if isinstance(value, int) else value


def _keys_start_empty(records: Records) -> bool:
    """Whether what was never put is read as an empty text, and not as nothing."""
    told: list[Json] = []
    for _, record in records:
        if record["op"] not in {"GET", "SET", "APPEND"}:
            return False
        if record["op"] == "GET" and "returned" in record:
            told.append(record.get("result"))
    return "" in told and None not in told


def _parse_value(text: str) -> Json:
    return int(text) if re.fullmatch(r"0|-?[1-9]\d{0,4000}", text) else text
