"""What the writer knows about the database's schema, for the checks after each statement.

The cost of these checks depends on the tables that a statement writes, and not on the size of the
schema.

Invariants:
    1. No table has the largest possible rowid, after which SQLite would choose rowids at random.
"""

import sqlite3
from collections.abc import Callable, Iterable
from typing import Any, Final

import attrs

from leto_adapters.replicated.sqlite.calls import quote_name
from leto_adapters.replicated.sqlite.sql_text import (
    RESERVED_PREFIX,
    functions_with_stored_results,
    not_replicable_error,
)

_ROWID_MAX: Final = (1 << 63) - 1
_SEQUENCES: Final = "sqlite_sequence"


@attrs.define
class StatementWrites:
    """The tables that a statement changes, as the authorizer has reported while compiling it.

    Attributes:
        tables: Their names, including the tables that triggers and foreign keys change.
        insert_target: The table that the statement names, if it is an INSERT.
    """

    tables: set[str] = attrs.Factory(set)
    insert_target: str | None = None

    def add(self, table: str, *, is_insert: bool) -> None:
        """Record a write. The first one is that of the statement itself."""
        if table != "sqlite_master":  # connecting to a virtual table seems to update it
            if is_insert and not self.tables:
                self.insert_target = table
            self.tables.add(table)


@attrs.frozen
class _Definition:
    """What follows from the SQL of one table, index, view or trigger."""

    has_rowids: bool
    is_virtual: bool
    stored_functions: frozenset[str]
    stored_functions_at_level_7: frozenset[str]


class Schema:
    """The definitions in a database. `run` executes a statement and returns its rows."""

    def __init__(self, run: Callable[[str], list[Any]]) -> None:
        self._run = run
        self._definitions: dict[tuple[str, str, str], _Definition] = {}
        self._tables: dict[str, _Definition] = {}
        self._stored_functions: dict[bool, set[str]] = {}

    def load(self) -> None:
        """Read the schema.

        Raises:
            sqlite3.NotSupportedError: There is a temporary object, other than Leto's one table.
        """
        if len(self._run("select 1 from sqlite_temp_master")) > 1:
            raise not_replicable_error("a temporary table, view or trigger is lost at each restart")
        known = self._definitions
        self._definitions = {
            row: known.get(row) or self._describe(*row) for row in read_definitions(self._run)
        }
        self._tables = {
            name: definition
            for (kind, name, _), definition in self._definitions.items()
            if kind == "table"
        }
        self._stored_functions.clear()

    def _describe(self, kind: str, name: str, sql: str) -> _Definition:
        is_virtual = sql.startswith("CREATE VIRTUAL")
        return _Definition(
            has_rowids=kind == "table" and not is_virtual and self._has_rowids(name),
            is_virtual=is_virtual,
            stored_functions=frozenset(functions_with_stored_results(kind, sql)),
            stored_functions_at_level_7=frozenset(
                functions_with_stored_results(kind, sql, includes_table_name=True)
            ),
        )

    def _has_rowids(self, table: str) -> bool:
        try:
            self._run(f"explain {_rowid_query(table, 0)}")
        except sqlite3.OperationalError:  # the table is WITHOUT ROWID
            return False
        return True

    def has_rowid_0(self, table: str | None) -> bool:
        """Return whether `table` is an ordinary table that has a row with the rowid 0."""
        if table not in self._tables or not self._tables[table].has_rowids:
            return False
        return bool(self._run(_rowid_query(table, 0)))

    def stored_functions(self, *, is_level_7: bool) -> set[str]:
        """Return the functions whose results an index or a generated column stores."""
        if is_level_7 not in self._stored_functions:
            self._stored_functions[is_level_7] = {
                function
                for each in self._definitions.values()
                for function in (
                    each.stored_functions_at_level_7 if is_level_7 else each.stored_functions
                )
            }
        return self._stored_functions[is_level_7]

    def check_names(self) -> None:
        """Raise `sqlite3.NotSupportedError` if the program has taken a name that is reserved."""
        if any(name.lower().startswith(RESERVED_PREFIX) for _, name, _ in self._definitions):
            raise not_replicable_error(f"names that contain {RESERVED_PREFIX} are reserved")

    def check_all_rowids(self) -> None:
        """Raise `sqlite3.NotSupportedError` if any table has used up its rowids."""
        self.check_rowids(self._tables)

    def check_rowids(self, written_tables: Iterable[str]) -> None:
        """Raise `sqlite3.NotSupportedError` if one of these tables has used up its rowids."""
        for name in written_tables:
            table = self._tables.get(name)
            if table is None:
                continue
            if table.is_virtual:  # its data is in tables whose names start with its own
                self.check_rowids(other for other in self._tables if other.startswith(f"{name}_"))
            elif table.has_rowids:
                self._reject_if_found(_rowid_query(name, _ROWID_MAX))
        if _SEQUENCES in self._tables:
            self._reject_if_found(f"select 1 from {_SEQUENCES} where seq >= {_ROWID_MAX}")  # noqa: S608

    def _reject_if_found(self, query: str) -> None:
        if self._run(query):
            raise not_replicable_error(
                f"after the rowid {_ROWID_MAX}, SQLite chooses rowids at random"
            )


def read_definitions(run: Callable[[str], Iterable[Any]]) -> list[tuple[str, str, str]]:
    """Return the kind, name and SQL of each table, index, view and trigger of the program."""
    return list(
        run(
            "select type, name, sql from sqlite_master where sql not null and name != '_leto_notes'"
        )
    )


def _rowid_query(table: str, rowid: int) -> str:
    return f"select 1 from main.{quote_name(table)} where _rowid_ = {rowid}"  # noqa: S608 - quoted
