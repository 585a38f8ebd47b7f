"""The checks of a file from which a new cluster starts.

They run only at the import. A database that a cluster has accepted always opens again.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from leto.server.world import LogLevel
from leto_adapters import logs
from leto_adapters.replicated.sqlite.calls import quote_name
from leto_adapters.replicated.sqlite.functions import DeterministicFunctions, rejected_uses
from leto_adapters.replicated.sqlite.integrity import find_corruption
from leto_adapters.replicated.sqlite.schema import Schema, read_definitions
from leto_adapters.replicated.sqlite.sql_text import check_statement


def check_import(file: Path, *, foreign_keys: bool) -> None:
    """Check that a database is intact and can be replicated, and warn about unusable tables.

    A backup of a `Sqlite` gets only warnings, because it may be the last copy of the data.

    Raises:
        sqlite3.DatabaseError: The database is damaged.
        sqlite3.NotSupportedError: It has a definition or a row that cannot be replicated.
    """
    with closing(sqlite3.connect(file, isolation_level=None)) as connection:
        is_backup = connection.execute(
            "select 1 from sqlite_master where name = '_leto_notes'"
        ).fetchall()
        corruption = find_corruption(connection)
        if is_backup:
            if corruption is not None:
                logs.log(LogLevel.WARNING, "the imported database is damaged", damage=corruption)
            return
        if corruption is not None:
            raise sqlite3.DatabaseError(
                f"the initial file is damaged: {corruption}. Repair a copy of it with REINDEX, or"
                " with the command .recover of the program sqlite3"
            )
        with closing(DeterministicFunctions(connection)):
            _check_definitions(connection, foreign_keys=foreign_keys)
            for name, reason in _unwritable_definitions(connection):
                logs.log(
                    LogLevel.WARNING,
                    "writes that use this imported table or trigger will fail",
                    name=name,
                    reason=reason,
                )


def _check_definitions(connection: sqlite3.Connection, *, foreign_keys: bool) -> None:
    for kind, name, sql in read_definitions(connection.execute):
        try:
            check_statement(sql, enforces_foreign_keys=foreign_keys, is_definition=True)
        except sqlite3.NotSupportedError as error:
            raise sqlite3.NotSupportedError(f"the {kind} {name} {error}") from None
    schema = Schema(lambda sql: connection.execute(sql).fetchall())
    schema.load()
    schema.check_names()
    schema.check_all_rowids()


def _unwritable_definitions(connection: sqlite3.Connection) -> Iterator[tuple[str, str]]:
    """Yield the tables and triggers that make an ordinary write fail, each with the reason."""
    for kind, name, sql in read_definitions(connection.execute):
        if kind in {"table", "trigger"}:
            yield from ((name, reason) for reason in rejected_uses(sql))
        if kind == "table":
            try:
                connection.execute(f"explain insert into {quote_name(name)} default values").close()
            except sqlite3.OperationalError as error:
                if str(error).startswith(("no such", "unknown function")):
                    yield name, str(error)
