"""The kinds of statements, by the start of their text.

A statement that will write takes the cluster's write lock before its snapshot, which saves a second
attempt. But it then keeps that lock while it runs, even if it writes only a temporary table. So a
wrong guess of `classify` only costs time.
"""

import re
from enum import Enum, auto
from functools import lru_cache
from typing import Final

START_LENGTH: Final = 200
"""How much of a statement `classify` needs."""

_SPACE: Final = r"(?:\s|--[^\n]*\n|/\*(?>.*?\*/))*+"
_FLAGS: Final = re.IGNORECASE | re.DOTALL
_OTHER_DATABASE: Final = re.compile(
    rf"(?:^|;){_SPACE}(?:attach|create\b[^;(]{{0,40}}\btemp(?:orary)?)\b", _FLAGS
)
_LOCK: Final = re.compile(rf"{_SPACE}begin\s+(?:immediate|exclusive)\b", _FLAGS)
_ROW_CHANGE: Final = re.compile(rf"{_SPACE}(?:insert|update|delete|replace)\b", _FLAGS)
_WRITE: Final = re.compile(
    rf"{_SPACE}(?:create|drop|alter|reindex|analyze"
    r"|vacuum(?!.*\binto\b))\b",
    _FLAGS,
)
# Libraries run these at each start, and they then change nothing.
_CONDITIONAL_WRITE: Final = re.compile(
    rf"{_SPACE}(?:create|drop)\s+(?:\w+\s+){{1,2}}if\s+(?:not\s+)?exists\b", _FLAGS
)
_PAGE_SIZE_QUERY: Final = re.compile(rf"{_SPACE}pragma\s+(?:main\.)?page_size[\s;]*$", _FLAGS)
_NAME: Final = r"""(?:\w++|"[^"]*"|'[^']*'|`[^`]*`|\[[^]]*])"""
_CONTROL: Final = re.compile(
    rf"(?:{_SPACE};)*{_SPACE}(?:(?P<BEGIN>begin)|(?P<COMMIT>commit|end)"
    rf"|(?P<ROLLBACK_TO>rollback{_SPACE}(?:transaction{_SPACE}(?:{_NAME}{_SPACE})?)?to)"
    r"|(?P<ROLLBACK>rollback)|(?P<SAVEPOINT>savepoint)|(?P<RELEASE>release))\b",
    _FLAGS,
)
_SAVEPOINT_NAME: Final = re.compile(rf"{_SPACE}(?:savepoint\b{_SPACE})?({_NAME})", _FLAGS)


class Control(Enum):
    """The statements that control a transaction."""

    BEGIN = auto()
    COMMIT = auto()
    ROLLBACK = auto()
    SAVEPOINT = auto()
    RELEASE = auto()
    ROLLBACK_TO = auto()


class StatementKind(Enum):
    """The apparent effect of a statement."""

    READS = auto()
    READS_PAGE_SIZE = auto()  # which SQLite reports without a look at the file
    MAY_WRITE = auto()  # but usually does not
    WRITES = auto()  # any of the connection's databases
    CHANGES_ROWS = auto()  # likewise, and certainly begins no transaction
    LOCKS = auto()  # all of them
    ADDS_DATABASE = auto()  # a temporary or an attached one


@lru_cache(maxsize=256)
def classify(start_of_sql: str) -> StatementKind:
    """Guess what a statement does."""
    if may_add_database(start_of_sql):
        return StatementKind.ADDS_DATABASE
    if _ROW_CHANGE.match(start_of_sql):
        return StatementKind.CHANGES_ROWS
    if _LOCK.match(start_of_sql):
        return StatementKind.LOCKS
    if _CONDITIONAL_WRITE.match(start_of_sql):
        return StatementKind.MAY_WRITE
    if _PAGE_SIZE_QUERY.match(start_of_sql):
        return StatementKind.READS_PAGE_SIZE
    return StatementKind.WRITES if _WRITE.match(start_of_sql) else StatementKind.READS


def may_add_database(sql: str) -> bool:
    """Guess whether a statement or a script attaches a database, or creates a temporary table."""
    return _OTHER_DATABASE.search(sql) is not None


def parse_control(sql: object) -> Control | None:
    """Return how the first statement of a text controls the transaction; None if it does not."""
    match = _CONTROL.match(sql) if isinstance(sql, str) else None
    return Control[match.lastgroup] if match and match.lastgroup else None


def parse_savepoint(sql: str) -> str:
    """Return the name after SAVEPOINT, RELEASE or ROLLBACK TO, in lower case and without quotes."""
    control = _CONTROL.match(sql)
    name = control and _SAVEPOINT_NAME.match(sql, control.end())
    return name[1].strip("\"'`[]").lower() if name else ""


def guess_controls(script: str) -> list[Control]:
    """Return the controls of a script. A semicolon in a literal or a trigger may add false ones."""
    return [control for part in script.split(";") if (control := parse_control(part)) is not None]
