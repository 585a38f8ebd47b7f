"""The checks of SQL statements that need only their text, and the splitting of scripts.

SQLite's authorizer sees neither conflict clauses nor deferred constraints. They are found here,
before a statement enters the log.
"""

import re
import sqlite3
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

RESERVED_PREFIX: Final = "_leto_"
"""The start of the names of Leto's own tables. No statement of a program may contain it."""

_COMMENT: Final = r"--[^\n]*|/\*.*?(?:\*/|\Z)"
_COMMENT_OR_QUOTED: Final = re.compile(
    rf"({_COMMENT})|'[^']*'|\"[^\"]*\"|`[^`]*`|\[[^]]*]", re.DOTALL
)
_ROLLBACK_CLAUSE: Final = re.compile(r"\b(?:or\s+|conflict\s+|raise\s*\(\s*)rollback\b")
_DEFERRED_CLAUSE: Final = re.compile(r"\binitially\s+deferred\b")
_LOCAL_STATEMENT: Final = re.compile(
    r"[\s;\ufeff]*(vacuum|explain|pragma(?!\s+(?:main\s*\.\s*)?(?:user_version|application_id)\b))\b"
)
_GENERATED_COLUMN: Final = re.compile(r"\bas\s*\(")
_CALLED_FUNCTION: Final = re.compile(r"(\w+)\s*\(")
_REASON_BY_STATEMENT: Final = {
    "vacuum": "VACUUM may renumber rows, and cannot run in a transaction",
    "explain": "EXPLAIN has different results on each node: run it with query()",
    "pragma": (
        "only the pragmas user_version and application_id can be set. To read other pragmas, use"
        " query(). To enforce foreign keys, use Sqlite(foreign_keys=True)"
    ),
}


def not_replicable_error(reason: str) -> sqlite3.NotSupportedError:
    """Return the error for a statement that would make replicas differ."""
    return sqlite3.NotSupportedError(f"cannot be replicated: {reason}")


@lru_cache(maxsize=256)
def check_statement(sql: str, *, enforces_foreign_keys: bool) -> None:
    """Raise `sqlite3.NotSupportedError` if the text shows that a statement cannot be replicated."""
    sql.encode()  # raises for a lone surrogate, as `sqlite3` does
    if RESERVED_PREFIX in sql.lower():
        raise not_replicable_error(f"names that contain {RESERVED_PREFIX} are reserved")
    keywords = _keywords_of(sql)
    if local_statement := _LOCAL_STATEMENT.match(keywords):
        raise not_replicable_error(_REASON_BY_STATEMENT[local_statement[1]])
    if _ROLLBACK_CLAUSE.search(keywords):
        raise not_replicable_error(
            "several calls are committed together, so ROLLBACK as a conflict resolution would"
            " also undo the statements of other calls: use ABORT"
        )
    if enforces_foreign_keys and _DEFERRED_CLAUSE.search(keywords):
        raise not_replicable_error(
            "several calls are committed together, so one violation of a deferred foreign key would"
            " make them all fail: remove INITIALLY DEFERRED, or do not pass foreign_keys=True"
        )


def functions_with_stored_results(kind: str, sql: str) -> Iterator[str]:
    """Yield the functions that the definition of an index, or of a generated column, calls."""
    keywords = _keywords_of(sql)
    if kind == "index":
        yield from _CALLED_FUNCTION.findall(keywords)
    elif kind == "table":
        for column in _GENERATED_COLUMN.finditer(keywords):
            yield from _CALLED_FUNCTION.findall(
                _until_closing_parenthesis(keywords[column.end() :])
            )


def split_script(script: str) -> list[str]:
    """Split a script into its statements. A trigger with its body is one statement."""
    statements, start = [], 0
    for semicolon in re.finditer(";", script):
        if sqlite3.complete_statement(script[start : semicolon.end()]):
            statements.append(script[start : semicolon.end()])
            start = semicolon.end()
    if script[start:].strip():
        statements.append(script[start:])
    return statements


def _keywords_of(sql: str) -> str:
    """Return a statement in lower case, without its comments, strings and quoted names."""
    return _COMMENT_OR_QUOTED.sub(lambda match: " " if match[1] else " ? ", sql).lower()


def _until_closing_parenthesis(text: str) -> str:
    """Return the start of `text`, up to the first closing parenthesis that it has not opened."""
    depth = 0
    for position, character in enumerate(text):
        depth += (character == "(") - (character == ")")
        if depth < 0:
            return text[:position]
    return text
