"""The encoding of SQL statements in the log, and of their results and errors.

Both use `leto.replicated.encoding`. A call has the same form as that of a `Machine`:

    call      ["execute", [sql, parameters]]
              ["executemany", [sql, [parameters, ...]]]
              ["transaction", [[[sql, parameters], ...]]]
              ["compare", [name]] and ["vote", [name, node, digest]]; see `comparison`
    response  [[rowcount, lastrowid, columns, rows], ...], with one element for each statement
              {"raised": class name, "message": text, "code": number, "name": the code's name}
              null, for the calls of a comparison

From command level 8 on, a call with statements has a third element, which selects that level's
behaviour: `{"sqlite": version}` (see `versions`), with `"foreign_keys": false` if the call turns
their enforcement off.
"""

import re
import sqlite3
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from typing import Any, Final, TypeAlias

import attrs

from leto.replicated import Call
from leto.replicated.call_format import encode_call
from leto.replicated.encoding import from_bytes, to_bytes

Parameters: TypeAlias = Sequence[Any] | Mapping[str, Any]
type RowFactory = Callable[[sqlite3.Cursor, Any], Any]

COMPARE: Final = "compare"
VOTE: Final = "vote"
NO_RESULT: Final = b"null"

_INTEGERS: Final = range(-(1 << 63), 1 << 63)


@attrs.frozen(kw_only=True)
class Result:
    """The result of one statement.

    Attributes:
        rowcount: The number of rows that an INSERT, UPDATE, DELETE or REPLACE has changed; else -1.
        lastrowid: The rowid of the last row that this call has inserted so far, or None.
        rows: The rows of a RETURNING clause, or of a SELECT.
        index: The index of the call's log entry, for `query(at_least=...)`. A repeated call gets
            that of the repetition. It is 0 in `Change.result`: use `Change.index`.
    """

    rowcount: int
    lastrowid: int | None
    rows: list[Any]
    index: int = attrs.field(default=0, eq=False, repr=False)


@attrs.frozen
class DecodedCall:
    """A call as it is stored in the log."""

    method_name: str
    arguments: list[Any]
    options: dict[str, Any] = attrs.Factory(dict)

    @classmethod
    def of(cls, command: bytes) -> DecodedCall:
        """Decode a command."""
        return cls(*from_bytes(command))

    @property
    def is_level_7(self) -> bool:
        """True if the call has the behaviour of command level 7."""
        return not self.options

    @property
    def suspends_foreign_keys(self) -> bool:
        """True if foreign keys are not enforced during this call."""
        return not self.options.get("foreign_keys", True)

    @property
    def statements(self) -> list[tuple[str, Any, bool]]:
        """Each statement's SQL, its parameters, and whether those are a list for `executemany`."""
        if self.method_name == "transaction":
            return [(sql, parameters, False) for sql, parameters in self.arguments[0]]
        sql, parameters = self.arguments
        return [(sql, parameters, self.method_name == "executemany")]


class SqlCodec:
    """The encoding of calls to the database. `row_factory` is applied to the rows of results."""

    version = 1

    def __init__(self, row_factory: RowFactory | None) -> None:
        self._row_factory = row_factory

    def build_call(
        self, method_name: str, arguments: tuple[Any, ...], options: Mapping[str, object]
    ) -> Call:
        """Encode a call whose parameters have been through `to_sqlite_parameters`."""
        return Call(method_name, self.version, encode_call(method_name, list(arguments), options))

    def decode_result(self, method_name: str, response: bytes) -> Result | list[Result] | None:
        """Return the result of each statement of a transaction, or that of a single statement.

        Raises:
            sqlite3.Error: The call has failed, and has changed nothing.
        """
        decoded = from_bytes(response)
        if decoded is None:
            return None
        if isinstance(decoded, dict):
            error = getattr(sqlite3, decoded["raised"])(decoded["message"])
            if decoded["code"] is not None:
                error.sqlite_errorcode, error.sqlite_errorname = decoded["code"], decoded["name"]
            raise error
        results = [
            Result(rowcount=rowcount, lastrowid=lastrowid, rows=self._build_rows(columns, rows))
            for rowcount, lastrowid, columns, rows in decoded
        ]
        return results if method_name == "transaction" else results[0]

    def decode_call(self, body: bytes) -> tuple[str, dict[str, Any]]:
        """Return the name of the method of `Sqlite` that was called, and its arguments by name."""
        method_name, arguments, *_ = from_bytes(body)
        if method_name == "transaction":
            return method_name, {"statements": [tuple(statement) for statement in arguments[0]]}
        sql, parameters = arguments
        return method_name, {"sql": sql, "parameters": parameters}

    def canonical_forms(self, body: bytes) -> Iterator[bytes]:
        """Yield a call's statements and parameters. The version of SQLite does not count."""
        yield to_bytes(_canonical(DecodedCall.of(body).arguments))

    def is_failure(self, response: bytes) -> bool:
        """Return whether a call has changed nothing, so that its response is no list of results."""
        return not response.startswith(b"[")

    def _build_rows(self, columns: list[str], rows: list[list[object]]) -> list[Any]:
        """Convert decoded rows to tuples, or with the row factory."""
        if self._row_factory is None or not rows:
            return [tuple(row) for row in rows]
        # A row factory takes the names of the columns from a real cursor.
        with closing(sqlite3.connect(":memory:")) as connection:
            named_nulls = ", ".join(f"null as {quote_name(column)}" for column in columns)
            cursor = connection.execute(f"select {named_nulls}")
            return [self._row_factory(cursor, tuple(row)) for row in rows]


def _canonical(plain: Any) -> object:  # noqa: ANN401 - plain data
    """Sort named parameters, and turn booleans into the integers that SQLite receives."""
    if type(plain) is list:
        return list(map(_canonical, plain))
    if type(plain) is dict:
        return {name: _canonical(plain[name]) for name in sorted(plain)}
    return int(plain) if type(plain) is bool else plain


def quote_name(name: str) -> str:
    """Quote the name of a table or column for use in SQL."""
    escaped = name.replace('"', '""')
    return f'"{escaped}"'


def encode_error(error: Exception) -> bytes:
    """Encode the error of a statement as a response."""
    is_sqlite_error = isinstance(error, sqlite3.Error)
    return to_bytes(
        {
            "raised": type(error).__name__ if is_sqlite_error else "ProgrammingError",
            "message": str(error),
            "code": getattr(error, "sqlite_errorcode", None),
            "name": getattr(error, "sqlite_errorname", None),
        }
    )


def to_sqlite_parameters(sql: str, parameters: object) -> list[object] | dict[str, object]:
    """Convert the parameters of a statement to SQLite's own types, with `sqlite3`'s adapters.

    Raises:
        sqlite3.ProgrammingError: They are not a sequence or a mapping, or one has a wrong type.
        OverflowError: An integer has more than 64 bits.
    """
    if isinstance(parameters, Mapping):
        return _plain_values_by_name(sql, parameters)
    if not isinstance(parameters, Sequence):
        raise sqlite3.ProgrammingError("parameters are of unsupported type")
    return [_plain_value(number, value) for number, value in enumerate(parameters, 1)]


def _plain_values_by_name(sql: str, parameters: Mapping[object, object]) -> dict[str, object]:
    """Convert named parameters. As in `sqlite3`, one that `sql` does not use may have any type."""
    values = {}
    for name, value in parameters.items():
        if isinstance(name, str) and "\0" not in name:  # no statement can refer to any other
            try:
                values[name] = _plain_value(repr(name), value)
            except sqlite3.ProgrammingError, OverflowError, UnicodeEncodeError:
                if re.search(rf"[:@$?]{re.escape(name)}(?![\w$])", sql):
                    raise
    return values


def _plain_value(label: str | int, value: Any) -> object:  # noqa: ANN401 - any parameter
    """Convert one parameter to None, a number, a string or bytes. `label` names it in errors."""
    value = sqlite3.adapt(value, sqlite3.PrepareProtocol, value)
    if isinstance(value, int) and int(value) not in _INTEGERS:
        raise OverflowError("Python int too large to convert to SQLite INTEGER")
    if isinstance(value, str) and not value.isascii():
        value.encode()  # raises for a lone surrogate, as `sqlite3` does
    if value is None or isinstance(value, int | float | str):
        return value
    try:
        return value if type(value) is bytes else memoryview(value).tobytes()
    except TypeError:
        raise sqlite3.ProgrammingError(
            f"Error binding parameter {label}: type '{type(value).__name__}' is not supported"
        ) from None
