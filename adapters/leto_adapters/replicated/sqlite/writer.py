"""The connection that executes replicated SQL commands, and stores Leto's notes (its bookkeeping
rows, such as the applied index). Statements that could make replicas differ are rejected.

Many commands share one transaction, and each has a savepoint within it. Nodes commit at different
points, and restart at different times. So a command must not depend on the boundaries of
transactions, on the state of the connection, or on the host.

Invariants:
    1. A command that fails changes nothing, and leaves the transaction open. After some errors,
       SQLite rolls back the whole transaction, so its earlier commands are executed again.
    2. No table has the largest possible rowid, after which SQLite would choose rowids at random.
    3. The time 'now' never reaches an index or a generated column, whose values must be repeatable.
"""

import shutil
import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

from leto.replicated.encoding import from_bytes, to_bytes
from leto_adapters.replicated.sqlite.calls import encode_error, quote_name
from leto_adapters.replicated.sqlite.functions import DeterministicFunctions
from leto_adapters.replicated.sqlite.limits import CommandLimits
from leto_adapters.replicated.sqlite.sql_text import (
    RESERVED_PREFIX,
    check_statement,
    functions_with_stored_results,
    not_replicable_error,
)

SCHEMA_PRAGMAS: Final = frozenset(
    {
        *("table_info", "table_xinfo", "index_list", "index_info", "index_xinfo"),
        *("foreign_key_list", "foreign_key_check", "quick_check", "integrity_check"),
    }
)
"""The pragmas that only read, even with an argument."""

_ROWID_MAX: Final = (1 << 63) - 1
_TABLES_PER_CHECK: Final = 200  # below SQLite's limit on the terms of a compound SELECT
_WAL_BYTES_KEPT: Final = 16 << 20
_FREE_BYTES_MIN: Final = 1 << 20  # a disk with less is full
_FOREIGN_KEYS_NOTE: Final = b"sqlite:foreign_keys"
# FTS and R-trees use the last two internally. `check_statement` rejects them as statements.
_ALLOWED_PRAGMAS: Final = SCHEMA_PRAGMAS | {
    "user_version",
    "application_id",
    "data_version",
    "page_size",
}
_LOCAL_TABLES: Final = frozenset(
    {"dbstat", "sqlite_dbpage", "sqlite_stmt", "pragma_data_version", "pragma_page_size"}
)
_TRANSACTION_CONTROL: Final = (
    "each call is a transaction of its own: pass several statements to transaction()"
)
_REASON_BY_ACTION: Final = {
    sqlite3.SQLITE_TRANSACTION: _TRANSACTION_CONTROL,
    sqlite3.SQLITE_SAVEPOINT: _TRANSACTION_CONTROL,
    sqlite3.SQLITE_ATTACH: "an attached database exists on one host only",
    sqlite3.SQLITE_DETACH: "an attached database exists on one host only",
}
_ACTIONS_WITHOUT_SCHEMA_CHANGE: Final = frozenset(
    {
        *(sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ, sqlite3.SQLITE_RECURSIVE),
        *(sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE),
        *(sqlite3.SQLITE_FUNCTION, sqlite3.SQLITE_PRAGMA),
    }
)
# These errors depend on the host. As the result of a command, they would make replicas differ.
_HOST_ERRORS: Final = frozenset(
    {
        *(sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_NOMEM, sqlite3.SQLITE_BUSY),
        *(sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_CANTOPEN),
        *(sqlite3.SQLITE_READONLY, sqlite3.SQLITE_PERM, sqlite3.SQLITE_PROTOCOL),
    }
)


class Writer:
    """The only connection that changes the database file at `path`.

    Args:
        path: The database file, which is created if it does not exist.
        foreign_keys: Whether to enforce foreign keys, unless the database already records that.
        spills_to_disk: Whether a large transaction may write to files before its commit.

    Raises:
        sqlite3.NotSupportedError: The database has a definition that cannot be replicated.
    """

    def __init__(self, path: Path, *, foreign_keys: bool, spills_to_disk: bool = True) -> None:
        self._path = path
        self._uncommitted_commands: list[
            tuple[bytes, int]
        ] = []  # successful commands, with their times
        """Open and configure the database, and check that its schema and rows can be replicated."""
        self._connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
        self._functions = DeterministicFunctions(self._connection)
        self._is_in_command = False
        self._may_have_changed_schema = False
        self._rejection: str | None = None  # why the authorizer has denied the current command
        self._rowid_checks: list[str] = []
        self._functions_with_stored_results: set[str] = set()
        self._checkpoints_automatically = True
        try:
            if not spills_to_disk:
                self._run("pragma cache_spill = off")
                self._run("pragma temp_store = memory")
            self.enforces_foreign_keys = self._set_up(foreign_keys=foreign_keys)
            self._check_definitions()
            self._load_schema()
            self._check_rowids()
        except BaseException:
            self.close()
            raise

    def _set_up(self, *, foreign_keys: bool) -> bool:
        """Configure the connection, create Leto's tables, and return whether to enforce keys."""
        self._run("pragma journal_mode = wal")
        self._run("pragma synchronous = normal")  # a commit is atomic, but is not synced
        self._run("pragma fullfsync = on")  # on macOS, an ordinary sync is not durable
        self._run(f"pragma journal_size_limit = {_WAL_BYTES_KEPT}")
        self._run("create temp table _leto_rowid (unused)")
        self._run(
            "create table if not exists _leto_notes (key blob primary key, value blob) without rowid"
        )
        self._run(
            "insert or ignore into _leto_notes values (?, ?)", _FOREIGN_KEYS_NOTE, foreign_keys
        )
        [(is_enforced,)] = self._run(
            "select value from _leto_notes where key = ?", _FOREIGN_KEYS_NOTE
        )
        self._run(f"pragma foreign_keys = {is_enforced:d}")
        self._connection.set_authorizer(self._authorize)
        return bool(is_enforced)

    def close(self) -> None:
        """Discard an open transaction, and close the connection."""
        self._functions.close()
        self._connection.close()

    def _run(self, sql: str, *parameters: object) -> list[Any]:
        """Execute one of Leto's own statements, and return its rows.

        `sqlite3` caches statements by their text, and a cached one is not authorized again. The
        comment keeps these statements apart from those of the program.
        """
        return self._connection.execute(f"{sql} -- {RESERVED_PREFIX}", parameters).fetchall()

    # --- transactions and notes ----------------------------------------------------------

    def read_notes(self) -> dict[bytes, bytes]:
        """Return Leto's notes."""
        return dict(self._run("select * from _leto_notes where key != ?", _FOREIGN_KEYS_NOTE))

    def commit(self, notes: Mapping[bytes, bytes | None], *, may_checkpoint: bool) -> None:
        """Commit the open transaction with `notes`; perhaps also checkpoint SQLite's WAL."""
        self._begin()
        for key, value in notes.items():
            if value is None:
                self._run("delete from _leto_notes where key = ?", key)
            else:
                self._run("replace into _leto_notes values (?, ?)", key, value)
        if may_checkpoint != self._checkpoints_automatically:
            self._checkpoints_automatically = may_checkpoint
            self._run(f"pragma wal_autocheckpoint = {1000 if may_checkpoint else 0}")
        self._run("commit")
        self._uncommitted_commands.clear()

    def _begin(self) -> None:
        """Begin a write transaction, unless one is open."""
        if not self._connection.in_transaction:
            self._run("begin immediate")

    # --- commands ------------------------------------------------------------------------

    def apply(self, command: bytes, now_ms: int) -> bytes:
        """Execute an encoded call atomically, and return its encoded results or error.

        Raises:
            sqlite3.Error: This host has failed, for example because its disk is full.
        """
        try:
            response = self._execute_command(command, now_ms)
        except (sqlite3.Error, sqlite3.Warning, ValueError) as error:
            if _is_full(error) and self._is_full_on_every_host(command, now_ms):
                error.args = ("an AUTOINCREMENT column has used up its values",)
            elif _is_host_error(error):
                raise
            response = encode_error(self._with_rejection_reason(error))
            self._undo_command()
        else:
            self._uncommitted_commands.append((command, now_ms))
        return response

    def _execute_command(self, command: bytes, now_ms: int, *, is_replay: bool = False) -> bytes:
        """Execute a command in a savepoint, which an error leaves open, and return its results."""
        self._begin()
        self._run("savepoint command")
        self._run("replace into _leto_rowid (rowid) values (0)")  # resets last_insert_rowid()
        self._functions.now_ms = now_ms
        self._functions.rejection = self._rejection = None
        with CommandLimits(self._connection, counts_instructions=not is_replay) as limits:
            results = [self._execute(limits, *statement) for statement in _statements_of(command)]
        response = to_bytes(results)
        self._may_have_changed_schema = False
        self._run("release command")
        return response

    def _undo_command(self) -> None:
        """Return to the state before the command that has just failed."""
        if not self._connection.in_transaction:
            self._load_schema()
            self._replay(self._uncommitted_commands)
            return
        self._run("rollback to command")
        if self._may_have_changed_schema:
            self._load_schema()
        self._may_have_changed_schema = False
        self._run("release command")

    def _replay(self, commands: list[tuple[bytes, int]]) -> None:
        """Begin a transaction with commands that have succeeded in one that was rolled back."""
        self._begin()
        for command, now_ms in commands:
            self._execute_command(command, now_ms, is_replay=True)

    def _is_full_on_every_host(self, command: bytes, now_ms: int) -> bool:
        """Roll back the transaction, and return whether SQLITE_FULL was the command's own fault.

        SQLite reports an exhausted AUTOINCREMENT exactly like a full disk. To tell them apart,
        repeat the transaction on a connection that keeps all changes in memory.
        """
        self._connection.rollback()
        if shutil.disk_usage(self._path).free < _FREE_BYTES_MIN:
            return False  # a command that has filled the disk may not fit into memory
        with closing(
            Writer(self._path, foreign_keys=self.enforces_foreign_keys, spills_to_disk=False)
        ) as in_memory:
            in_memory._replay(self._uncommitted_commands)  # noqa: SLF001 - the same class
            try:
                in_memory._execute_command(command, now_ms)  # noqa: SLF001 - the same class
            except (sqlite3.Error, sqlite3.Warning, ValueError) as error:
                return _is_full(error)
        return False

    def _with_rejection_reason(self, error: Exception) -> Exception:
        """Replace SQLite's vague error if a function or the authorizer has rejected the command."""
        rejection = self._functions.rejection or self._rejection
        return error if rejection is None else not_replicable_error(rejection)

    def _execute(
        self,
        limits: CommandLimits,
        sql: str,
        parameters: Any,  # noqa: ANN401 - as decoded
        is_repeated: bool,  # noqa: FBT001
    ) -> list[object]:
        """Execute one statement, and return its row count, last rowid, column names and rows.

        `is_repeated` selects `executemany`. Fail if the statement has used up a table's rowids, or
        has passed the time 'now' to a function whose results an index or generated column stores.
        """
        cursor = self._connection.cursor()
        self._functions.called_with_now.clear()
        self._is_in_command = True
        try:
            (cursor.executemany if is_repeated else cursor.execute)(sql, parameters)
            rows = limits.fetch_rows(cursor)
            columns = [column[0] for column in cursor.description or ()]
            result: list[object] = [cursor.rowcount, cursor.lastrowid or None, columns, rows]
        finally:
            self._is_in_command = False
            cursor.close()
        if self._may_have_changed_schema:
            self._load_schema()
        self._check_rowids()
        if misused := self._functions.called_with_now & self._functions_with_stored_results:
            raise not_replicable_error(
                f"{min(misused)}() is used in an index or a generated column, so it does not accept"
                " 'now': pass CURRENT_TIMESTAMP to it"
            )
        return result

    def _authorize(
        self, action: int, subject: str | None, detail: str | None, *_context: str | None
    ) -> int:
        """Decide whether a statement that is being compiled may perform an action.

        `subject` is usually a table or a pragma, and `detail` a column, table or module.
        """
        if not self._is_in_command:
            return sqlite3.SQLITE_OK
        if action == sqlite3.SQLITE_ANALYZE and (subject or "").startswith(RESERVED_PREFIX):
            return sqlite3.SQLITE_IGNORE
        if action not in _ACTIONS_WITHOUT_SCHEMA_CHANGE:
            self._may_have_changed_schema = True
        rejection = _check_action(action, (subject or "").lower(), (detail or "").lower())
        self._rejection = self._rejection or rejection
        return sqlite3.SQLITE_OK if rejection is None else sqlite3.SQLITE_DENY

    # --- the schema ----------------------------------------------------------------------

    def _definitions(self) -> list[tuple[str, str, str]]:
        """Return the kind, name and SQL of each table, index, view and trigger of the program."""
        return self._run(
            "select type, name, sql from sqlite_master where sql not null and name != '_leto_notes'"
        )

    def _check_definitions(self) -> None:
        """Raise `sqlite3.NotSupportedError` if an imported definition cannot be replicated."""
        for kind, name, sql in self._definitions():
            try:
                check_statement(sql, enforces_foreign_keys=self.enforces_foreign_keys)
            except sqlite3.NotSupportedError as error:
                raise sqlite3.NotSupportedError(f"the {kind} {name} {error}") from None

    def _load_schema(self) -> None:
        """Read the schema, reject temporary objects, and prepare the checks after each statement.

        Those need the functions whose results an index or a generated column stores, and queries
        that find a table with the largest possible rowid. One temporary table is Leto's own.
        """
        if len(self._run("select 1 from sqlite_temp_master")) > 1:
            raise not_replicable_error("a temporary table, view or trigger is lost at each restart")
        definitions = self._definitions()
        self._functions_with_stored_results = {
            function
            for kind, _, sql in definitions
            for function in functions_with_stored_results(kind, sql)
        }
        queries = [
            query
            for kind, name, sql in definitions
            if kind == "table" and not sql.startswith("CREATE VIRTUAL")
            for query in self._rowid_queries(name)
        ]
        self._rowid_checks = [
            " union all ".join(queries[start : start + _TABLES_PER_CHECK])
            for start in range(0, len(queries), _TABLES_PER_CHECK)
        ]

    def _rowid_queries(self, table: str) -> Iterator[str]:
        """Yield the queries that return a row if a table has used up its rowids."""
        if table == "sqlite_sequence":
            yield f"select 1 from sqlite_sequence where seq >= {_ROWID_MAX}"  # noqa: S608
        query = f"select 1 from main.{quote_name(table)} where _rowid_ = {_ROWID_MAX}"  # noqa: S608 - quoted
        with suppress(sqlite3.OperationalError):  # the table is WITHOUT ROWID
            self._run(f"explain {query}")
            yield query

    def _check_rowids(self) -> None:
        """Raise `sqlite3.NotSupportedError` if any table has used up its rowids."""
        if any(self._run(check) for check in self._rowid_checks):
            raise not_replicable_error(
                f"after the rowid {_ROWID_MAX}, SQLite chooses rowids at random"
            )


def _statements_of(command: bytes) -> list[tuple[str, Any, bool]]:
    """Decode a call into its statements: SQL, parameters, and whether those are a list of many."""
    method_name, arguments = from_bytes(command)
    if method_name == "transaction":
        return [(sql, parameters, False) for sql, parameters in arguments[0]]
    sql, parameters = arguments
    return [(sql, parameters, method_name == "executemany")]


def _check_action(action: int, subject: str, detail: str) -> str | None:
    """Return why a command may not perform an action of the authorizer, or None if it may."""
    if action == sqlite3.SQLITE_PRAGMA and subject not in _ALLOWED_PRAGMAS:
        return f"the pragma {subject} concerns only one node"
    table = detail if action == sqlite3.SQLITE_CREATE_VTABLE else subject
    if table in _LOCAL_TABLES or table.startswith(RESERVED_PREFIX):
        return f"{table} differs between nodes"
    return _REASON_BY_ACTION.get(action)


def _is_full(error: Exception) -> bool:
    """Return whether an error is SQLITE_FULL: a full disk, or an exhausted AUTOINCREMENT."""
    return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL


def _is_host_error(error: Exception) -> bool:
    """Return whether an error is a fault of this host, which other nodes would not have."""
    code = getattr(error, "sqlite_errorcode", 0)
    # A program causes SQLITE_CORRUPT_VTAB by letting an FTS index and its content table diverge.
    return code & 0xFF in _HOST_ERRORS and code != sqlite3.SQLITE_CORRUPT_VTAB
