"""Replacements for the SQL functions whose results would differ between nodes.

An authorizer cannot do this job, because it does not see the functions in a column's DEFAULT. The
date and time functions use the log's time for 'now'. The others reject the statement.
"""

import re
import sqlite3
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final, NoReturn

from leto_adapters.replicated.sqlite.sql_text import called_functions

_RANDOM: Final = "differs between nodes: compute the value in Python, and pass it as a parameter"
_PER_CONNECTION: Final = "differs after a restart: use the rowcount of the result"
_PER_BUILD: Final = "depends on each node's SQLite: pass it to query()"
_REASON_BY_FUNCTION: Final = {
    "random": _RANDOM,
    "randomblob": _RANDOM,
    "changes": _PER_CONNECTION,
    "total_changes": _PER_CONNECTION,
    "sqlite_version": _PER_BUILD,
    "sqlite_source_id": _PER_BUILD,
    "fts5_source_id": _PER_BUILD,
    "sqlite_compileoption_get": _PER_BUILD,
    "sqlite_compileoption_used": _PER_BUILD,
    "sqlite_offset": _PER_BUILD,
    "load_extension": "would load code on each node",
}
# The positions of the arguments that are points in time.
_TIME_ARGUMENTS: Final = {
    "date": (0,),
    "time": (0,),
    "datetime": (0,),
    "julianday": (0,),
    "unixepoch": (0,),
    "strftime": (1,),
    "timediff": (0, 1),
}
_FUNCTION_BY_KEYWORD: Final = {
    "current_date": "date",
    "current_time": "time",
    "current_timestamp": "datetime",
}
_TIME_ZONE_MODIFIER: Final = re.compile(r",\s*'(localtime|utc)'\s*[,)]")
_EPOCH: Final = datetime.fromtimestamp(0, UTC).replace(tzinfo=None)


class DeterministicFunctions:
    """The replaced functions of one connection.

    Attributes:
        now_ms: The log's time, which the caller sets before each command.
        rejection: The reason why a function has failed the current command, if one has.
        called_with_now: The functions in which the current command has used the time 'now'.
    """

    def __init__(self, connection: sqlite3.Connection) -> None:
        """Replace the nondeterministic SQL functions of `connection`.

        SQLite's own date and time functions remain available through a second connection.
        """
        self.now_ms = 0
        self.rejection: str | None = None
        self.called_with_now: set[str] = set()
        self._builtins = sqlite3.connect(":memory:", check_same_thread=False)
        for function_name, reason in _REASON_BY_FUNCTION.items():
            connection.create_function(
                function_name, -1, partial(self._reject, f"{function_name}() {reason}")
            )
        for function_name in _TIME_ARGUMENTS:
            # Only a deterministic function may be used in an index.
            connection.create_function(
                function_name,
                -1,
                partial(self._call_at_log_time, function_name),
                deterministic=True,
            )
        for keyword, function_name in _FUNCTION_BY_KEYWORD.items():
            connection.create_function(keyword, 0, partial(self._format_log_time, function_name))

    def close(self) -> None:
        """Close the connection that provides SQLite's own date and time functions."""
        self._builtins.close()

    def _reject(self, reason: str, *_arguments: object) -> NoReturn:
        """Fail the current statement. `sqlite3` drops the exception, so the reason is kept here."""
        self.rejection = reason
        raise ValueError(reason)

    def _call_at_log_time(self, function_name: str, *arguments: object) -> Any:  # noqa: ANN401 - a SQL value
        """Call a date and time function of SQLite, with the log's time in place of 'now'."""
        time_positions = _TIME_ARGUMENTS[function_name]
        if len(arguments) == time_positions[0]:
            arguments += ("now",)
        replaced_arguments: list[object] = []
        for position, argument in enumerate(arguments):
            keyword = _as_keyword(argument)
            if position > time_positions[-1] and keyword in {"localtime", "utc"}:
                self._reject(_time_zone_reason(keyword))
            if position in time_positions and keyword in {"now", "subsec", "subsecond"}:
                self.called_with_now.add(function_name)
                replaced_arguments += (
                    [self._log_time] if keyword == "now" else [self._log_time, keyword]
                )
            else:
                replaced_arguments.append(argument)
        return self._call_builtin(function_name, replaced_arguments)

    def _format_log_time(self, function_name: str) -> Any:  # noqa: ANN401 - a SQL value
        """Return the log's time as SQLite's `date`, `time` or `datetime` function formats it."""
        return self._call_builtin(function_name, [self._log_time])

    @property
    def _log_time(self) -> str:
        """The timestamp of the current log entry, as a date and time in SQLite's format."""
        return (_EPOCH + timedelta(milliseconds=self.now_ms)).isoformat(" ", "milliseconds")

    def _call_builtin(self, function_name: str, arguments: list[object]) -> Any:  # noqa: ANN401 - a SQL value
        """Call SQLite's original function, on the connection where it has not been replaced."""
        placeholders = ",".join("?" * len(arguments))
        return self._builtins.execute(
            f"select {function_name}({placeholders})", arguments
        ).fetchone()[0]


def rejected_uses(sql: str) -> Iterator[str]:
    """Yield the reasons why the functions in a definition will probably be rejected."""
    functions = called_functions(sql)
    for name, reason in _REASON_BY_FUNCTION.items():
        if name in functions:
            yield f"{name}() {reason}"
    modifier = _TIME_ZONE_MODIFIER.search(sql.lower())
    if modifier and not _TIME_ARGUMENTS.keys().isdisjoint(functions):
        yield _time_zone_reason(modifier[1])


def _time_zone_reason(modifier: str) -> str:
    return f"the modifier '{modifier}' depends on each host's time zone"


def _as_keyword(argument: object) -> str | None:
    """Return a text argument as SQLite compares it with keywords such as 'now'; else None.

    That is in lower case, and up to any NUL.
    """
    if isinstance(argument, bytes):
        argument = argument.decode("latin-1")
    return argument.partition("\0")[0].lower() if isinstance(argument, str) else None
