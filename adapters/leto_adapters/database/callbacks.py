"""Guards that hide the uncommitted rows of other transactions from the application's callbacks.

A statement that is its own transaction reads such rows, because it returns nothing until they have
committed. But SQLite and `sqlite3` may call the application before that.
"""

import sqlite3
from typing import Final

from leto_adapters.database.file import DatabaseFile
from leto_adapters.database.vfs import calls

# Their converters only parse a value.
_LIBRARY_MODULES: Final = frozenset({"sqlite3.dbapi2", "django.db.backends.sqlite3.base"})


def guard(function: object, file: DatabaseFile) -> object:
    """Return a SQL function, or an aggregate's class, that first waits for those transactions.

    Any other argument of `create_function` is returned unchanged.
    """
    if not callable(function):
        return function

    def call(*arguments: object) -> object:
        if file.is_speculating:
            try:
                file.confirm()
            except BaseException as error:
                calls.error = error  # `sqlite3` would replace it
                raise
        return function(*arguments)

    return call


def shows_rows_to_application(cursor: sqlite3.Cursor) -> bool:
    """Return whether fetching a row may call code of the application."""
    return not (
        cursor.row_factory in (None, sqlite3.Row)
        and cursor.connection.text_factory in (str, bytes)
        and all(map(_is_from_library, list(sqlite3.converters.values())))
    )


def _is_from_library(converter: object) -> bool:
    is_method_of_bytes = type(getattr(converter, "__self__", None)) is bytes
    return is_method_of_bytes or getattr(converter, "__module__", None) in _LIBRARY_MODULES
