"""SQLite's integrity check, limited to the findings that mean damage."""

import re
import sqlite3
from collections.abc import Iterator
from typing import Final

from leto_adapters.replicated.sqlite.calls import quote_name

# Unused pages, and values that a column's definition does not allow, make no statement fail.
_HARMLESS: Final = re.compile(r"ok$|\*\*\* in database|Page \d+:? (is )?never used|\S+ value in ")
_FINDINGS_MAX: Final = 1_000_000


def find_corruption(connection: sqlite3.Connection) -> str | None:
    """Return the first damage in a database's tables and indexes, or None if they are intact."""
    connection.execute("pragma ignore_check_constraints = on")
    try:
        return next((line for line in _findings(connection) if not _HARMLESS.match(line)), None)
    except sqlite3.DatabaseError as error:
        if is_corruption(error):
            return str(error)
        raise


def is_corruption(error: sqlite3.Error) -> bool:
    """Return whether an error says that a database file is damaged."""
    code = getattr(error, "sqlite_errorcode", 0) & 0xFF
    return code in {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}


def _findings(connection: sqlite3.Connection) -> Iterator[str]:
    """Yield the lines of the check, without tables that need a program's function or collation."""
    lines = _run_check(connection, str(_FINDINGS_MAX))
    if lines is not None:
        yield from lines
        return
    tables = connection.execute("select name from sqlite_master where type = 'table'").fetchall()
    for (table,) in tables:
        yield from _run_check(connection, quote_name(table)) or ()


def _run_check(connection: sqlite3.Connection, argument: str) -> list[str] | None:
    """Return the lines of one check, or None if this connection cannot run it."""
    try:
        rows = connection.execute(f"pragma integrity_check({argument})").fetchall()
    except sqlite3.OperationalError as error:
        if getattr(error, "sqlite_errorcode", 0) & 0xFF != sqlite3.SQLITE_ERROR:
            raise
        return None
    return [line for (text,) in rows for line in text.splitlines()]
