"""The limits on the work and the memory of one command.

Every node executes each command, so one that never ends or that exhausts memory would stop them
all, and again after each restart. The limits count work instead of time, so that a command exceeds
them on all nodes or on none. There is one exception: SQLite's count of instructions is approximate,
and depends on its version. If the nodes disagree about a command that is very close to that limit,
the comparison of their results reveals it.
"""

import sqlite3
from typing import Any, Final, Self

INSTRUCTIONS_MAX: Final = 200_000_000  # of SQLite's virtual machine; they take several seconds
_INSTRUCTIONS_PER_CHECK: Final = 1000
_VALUE_BYTES_MAX: Final = 64 << 20
_RESULT_BYTES_MAX: Final = 16 << 20
_BYTES_PER_VALUE: Final = 8  # counted in addition to the length of a string or blob


class CommandLimits:
    """A context in which the statements on `connection` share the limits of one command.

    Args:
        connection: The connection that executes the command.
        counts_instructions: False for a command that is known to end.
    """

    def __init__(self, connection: sqlite3.Connection, *, counts_instructions: bool) -> None:
        self._connection = connection
        self._counts_instructions = counts_instructions
        self._instruction_count = 0
        self._result_bytes = 0
        self._previous_value_bytes_max = connection.getlimit(sqlite3.SQLITE_LIMIT_LENGTH)

    def __enter__(self) -> Self:
        """Limit the size of values, and start counting SQLite's instructions if that is enabled."""
        self._connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _VALUE_BYTES_MAX)
        if self._counts_instructions:
            self._connection.set_progress_handler(self._count_instructions, _INSTRUCTIONS_PER_CHECK)
        return self

    def __exit__(self, _type: object, error: object, _traceback: object) -> None:
        """Lift the limits, and explain the error of a command that has been interrupted."""
        self._connection.set_progress_handler(None, 0)
        self._connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, self._previous_value_bytes_max)
        if isinstance(error, sqlite3.Error) and self._instruction_count > INSTRUCTIONS_MAX:
            explanation = (
                f"interrupted after {INSTRUCTIONS_MAX:,} instructions of SQLite, the limit for one"
                " call: check for an endless recursion, or split the work into batches"
            )
            error.args = (explanation,)

    def _count_instructions(self) -> bool:
        """Record SQLite's progress, and return whether it must interrupt the statement."""
        self._instruction_count += _INSTRUCTIONS_PER_CHECK
        return self._instruction_count > INSTRUCTIONS_MAX

    def fetch_rows(self, cursor: sqlite3.Cursor) -> list[Any]:
        """Return all rows of a statement.

        Raises:
            sqlite3.DataError: The rows of the command's statements are too large together.
        """
        rows = []
        for row in cursor:
            self._result_bytes += _BYTES_PER_VALUE * len(row) + sum(
                len(value) for value in row if isinstance(value, str | bytes)
            )
            if self._result_bytes > _RESULT_BYTES_MAX:
                raise sqlite3.DataError(
                    f"a write can return at most {_RESULT_BYTES_MAX >> 20} MiB of rows: read them"
                    " with query()"
                )
            rows.append(row)
        return rows
