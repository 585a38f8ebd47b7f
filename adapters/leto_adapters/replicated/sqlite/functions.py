"""Replacements for the SQL functions whose results would differ between nodes.

An authorizer cannot do this job, because it does not see the functions in a column's DEFAULT. The
date and time functions use the log's time for 'now'. The others reject the statement.
"""

import sqlite3
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final, NoReturn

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
_EPOCH: Final = datetime.fromtimestamp(0, UTC).replace(tzinfo=None)


class DeterministicFunctions:
    """The replaced functions of one connection.

    Attributes:
        now_ms: The log's time, which the caller sets before each command.
        rejection: The reason why a function has failed the current command, if one has.
        called_with_now: The functions in which the current command has used the time 'now'.
    """

    def __init__(self, connection: sqlite3.Connection) -> None:
        self.now_ms = 0
        self.rejection: str | None = None
        self.called_with_now: set[str] = set()
        self._builtins = sqlite3.connect(":memory:", check_same_thread=False)
        for name, reason in _REASON_BY_FUNCTION.items():
            connection.create_function(name, -1, partial(self._reject, f"{name}() {reason}"))
        for name in _TIME_ARGUMENTS:
            # Only a deterministic function may be used in an index.
            connection.create_function(
                name, -1, partial(self._call_at_log_time, name), deterministic=True
            )
        for keyword, name in _FUNCTION_BY_KEYWORD.items():
            connection.create_function(keyword, 0, partial(self._format_log_time, name))

    def close(self) -> None:
        """Close the connection that provides SQLite's own date and time functions."""
        self._builtins.close()

    def _reject(self, reason: str, *_arguments: object) -> NoReturn:
        """Fail the current statement. `sqlite3` drops the exception, so the reason is kept here."""
        self.rejection = reason
        raise ValueError(reason)

    def _call_at_log_time(self, name: str, *arguments: object) -> Any:  # noqa: ANN401 - a SQL value
        """Call a date and time function of SQLite, with the log's time in place of 'now'."""
        time_positions = _TIME_ARGUMENTS[name]
        if len(arguments) == time_positions[0]:
            arguments += ("now",)
        replaced: list[object] = []
        for position, argument in enumerate(arguments):
            word = _as_word(argument)
            if position > time_positions[-1] and word in {"localtime", "utc"}:
                self._reject(f"the modifier '{word}' depends on each host's time zone")
            if position in time_positions and word in {"now", "subsec", "subsecond"}:
                self.called_with_now.add(name)
                replaced += [self._log_time] if word == "now" else [self._log_time, word]
            else:
                replaced.append(argument)
        return self._call_builtin(name, replaced)

    def _format_log_time(self, name: str) -> Any:  # noqa: ANN401 - a SQL value
        return self._call_builtin(name, [self._log_time])

    @property
    def _log_time(self) -> str:
        return (_EPOCH + timedelta(milliseconds=self.now_ms)).isoformat(" ", "milliseconds")

    def _call_builtin(self, name: str, arguments: list[object]) -> Any:  # noqa: ANN401 - a SQL value
        placeholders = ",".join("?" * len(arguments))
        return self._builtins.execute(f"select {name}({placeholders})", arguments).fetchone()[0]


def _as_word(argument: object) -> str | None:
    """Return an argument as SQLite compares it with words: in lower case, and up to any NUL."""
    if isinstance(argument, bytes):
        argument = argument.decode("latin-1")
    return argument.partition("\0")[0].lower() if isinstance(argument, str) else None
