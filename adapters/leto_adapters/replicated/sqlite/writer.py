"""The connection that executes replicated SQL commands, and stores Leto's notes.

Many commands share one transaction, and each has a savepoint within it. Nodes commit at different
points, and restart at different times. So a command must not depend on the boundaries of
transactions, on the state of the connection, or on the host. One that would is rejected.

Invariants:
    1. A command that fails changes nothing, and leaves the transaction open. After some errors,
       SQLite rolls back the whole transaction, so its earlier commands are executed again.
    2. From command level 8 on, a command finds the schema and the planner's statistics as a new
       connection would load them from the file.
    3. The time 'now' never reaches an index or a generated column, whose values must be repeatable.
"""

import shutil
import sqlite3
from collections.abc import Iterator, Mapping
from concurrent.futures import Future
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final

from leto.replicated.encoding import to_bytes
from leto_adapters.replicated.sqlite.calls import DecodedCall, encode_error
from leto_adapters.replicated.sqlite.checkpoints import Checkpoints
from leto_adapters.replicated.sqlite.early_commits import EarlyCommits
from leto_adapters.replicated.sqlite.functions import DeterministicFunctions
from leto_adapters.replicated.sqlite.limits import CommandLimits
from leto_adapters.replicated.sqlite.readers import SCHEMA_PRAGMAS
from leto_adapters.replicated.sqlite.schema import Schema, StatementWrites
from leto_adapters.replicated.sqlite.sql_text import RESERVED_PREFIX, not_replicable_error

_REMEMBERED_STATEMENTS_MAX: Final = 128
_WAL_BYTES_KEPT: Final = 4 << 20  # a WAL that has grown by this much more is cut to this size
_FREE_BYTES_MIN: Final = 1 << 20  # a disk with less is full
_FOREIGN_KEYS_NOTE: Final = b"sqlite:foreign_keys"
_EARLY_COMMITS_NOTE: Final = b"sqlite:early_commits"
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
_FOREIGN_KEYS_PRAGMA: Final = sqlite3.SQLITE_PRAGMA, "foreign_keys"
_WRITES: Final = frozenset({sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE})
# The authorizer gets the table of these actions as its second name.
_ACTIONS_ON_TABLES: Final = frozenset(
    {sqlite3.SQLITE_ALTER_TABLE, sqlite3.SQLITE_CREATE_INDEX, sqlite3.SQLITE_CREATE_TRIGGER}
)
_ACTIONS_WITHOUT_SCHEMA_CHANGE: Final = frozenset(
    {
        *(sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ, sqlite3.SQLITE_RECURSIVE),
        *_WRITES,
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
    """

    def __init__(self, path: Path, *, foreign_keys: bool, spills_to_disk: bool = True) -> None:
        self._path = path
        wal = Path(f"{path}-wal")
        self._uncommitted_calls: list[tuple[DecodedCall, int]] = []  # successful ones, with times
        self._connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
        self._functions = DeterministicFunctions(self._connection)
        self._checkpoints = Checkpoints(
            path, self._run, lambda: wal.stat().st_size, _WAL_BYTES_KEPT
        )
        self.sync_guard = self._checkpoints.sync_guard
        self._schema = Schema(self._run)
        # SQLite calls the authorizer only when it compiles a statement, so its reports are kept.
        self._writes_by_sql: dict[str, StatementWrites] = {}
        self._running: tuple[DecodedCall, StatementWrites] | None = None
        self._schema_change_count = 0  # grows whenever a statement may have changed the schema
        self._may_differ_from_file = False  # the schema or the statistics in SQLite's memory
        self._rejection: str | None = None  # why the authorizer has denied the current command
        self._has_inserted_rowid_0 = False  # in the current command
        try:
            if not spills_to_disk:
                self._run("pragma cache_spill = off")
                self._run("pragma temp_store = memory")
            self.enforces_foreign_keys = self._set_up(foreign_keys=foreign_keys)
            self._stored_early_commits = self._read_all_notes().get(_EARLY_COMMITS_NOTE)
            self._early_commits = EarlyCommits(self._stored_early_commits)
            self._load_schema()
        except BaseException:
            self.close()
            raise

    def _set_up(self, *, foreign_keys: bool) -> bool:
        """Configure the connection, create Leto's tables, and return whether to enforce keys."""
        self._run("pragma journal_mode = wal")
        self._run("pragma synchronous = normal")  # a commit is atomic, but is not synced
        self._run("pragma fullfsync = on")  # on macOS, an ordinary sync is not durable
        self._run("pragma wal_autocheckpoint = 0")  # SQLite would ignore a failed sync in it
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
        self._checkpoints.close()
        self._functions.close()
        self.sync_guard.close_writer(self._connection.close)

    def _run(self, sql: str, *parameters: object) -> list[Any]:
        """Execute one of Leto's own statements, and return its rows.

        `sqlite3` caches statements by their text, and a cached one is not authorized again. The
        comment keeps these statements apart from those of the program.
        """
        return self._connection.execute(f"{sql} -- {RESERVED_PREFIX}", parameters).fetchall()

    # --- transactions and notes ----------------------------------------------------------

    def read_notes(self) -> dict[bytes, bytes]:
        """Return Leto's notes, without those of the writer itself."""
        notes = self._read_all_notes()
        return {key: value for key, value in notes.items() if not key.startswith(b"sqlite:")}

    def _read_all_notes(self) -> dict[bytes, bytes]:
        return dict(self._run("select * from _leto_notes"))

    def prepare_to_write(self) -> Future[bool] | None:
        """Return None if the connection is free, or else the checkpoint that is using it."""
        return self._checkpoints.prepare_between_transactions(self._connection)

    def commit(self, notes: Mapping[bytes, bytes | None], *, may_checkpoint: bool) -> None:
        """Commit the open transaction with `notes`; perhaps also start a checkpoint."""
        self._begin()
        for key, value in notes.items():
            self._write_note(key, value)
        self._early_commits.on_notes_written()
        self.commit_early()
        if may_checkpoint:
            self._checkpoints.on_committed()

    def commit_early(self) -> None:
        """Commit the commands so far, even if Leto's notes do not cover them yet."""
        self._begin()
        encoded = self._early_commits.encode()
        if encoded != self._stored_early_commits:
            self._write_note(_EARLY_COMMITS_NOTE, encoded)
            self._stored_early_commits = encoded
        self.sync_guard.check()
        self._run("commit")
        self._uncommitted_calls.clear()

    @property
    def is_database_ahead(self) -> bool:
        """True if the database contains commands that Leto has yet to apply again."""
        return self._early_commits.is_database_ahead

    def _write_note(self, key: bytes, value: bytes | None) -> None:
        if value is None:
            self._run("delete from _leto_notes where key = ?", key)
        else:
            self._run("replace into _leto_notes values (?, ?)", key, value)

    def _begin(self) -> None:
        """Begin a write transaction, unless one is open."""
        if not self._connection.in_transaction:
            self._run("begin immediate")

    # --- commands ------------------------------------------------------------------------

    def apply(self, command: bytes, call: DecodedCall, now_ms: int) -> bytes:
        """Execute the call that `command` encodes atomically, and return its results or error.

        Raises:
            sqlite3.Error: This host has failed, for example because its disk is full.
        """
        response = self._early_commits.take_stored_response(command, now_ms)
        with self._foreign_keys_as_needed(call):
            response = response or self._execute_or_undo(call, now_ms)
            self._early_commits.on_applied(command, now_ms, response)
        return response

    @contextmanager
    def _foreign_keys_as_needed(self, call: DecodedCall) -> Iterator[None]:
        """Turn foreign keys off if the call asks for it, which works only between transactions."""
        if not (self.enforces_foreign_keys and call.suspends_foreign_keys):
            yield
            return
        self.commit_early()
        self._run("pragma foreign_keys = off")
        yield  # after an exception, the node stops
        self.commit_early()
        self._run("pragma foreign_keys = on")

    def _execute_or_undo(self, call: DecodedCall, now_ms: int) -> bytes:
        """Execute a call, and return its encoded results, or undo it and return its error."""
        schema_change_count = self._schema_change_count
        try:
            response = self._execute_call(call, now_ms)
        except (sqlite3.Error, sqlite3.Warning, ValueError) as error:
            if _is_full(error) and self._is_full_on_every_host(call, now_ms):
                error.args = ("an AUTOINCREMENT column has used up its values",)
            elif _is_host_error(error):
                raise
            response = encode_error(self._with_rejection_reason(error))
            self._undo_call(has_changed_schema=self._schema_change_count != schema_change_count)
        else:
            self._uncommitted_calls.append((call, now_ms))
        return response

    def _execute_call(self, call: DecodedCall, now_ms: int, *, is_replay: bool = False) -> bytes:
        """Execute a call in a savepoint, which an error leaves open, and return its results."""
        self._begin()
        if self._may_differ_from_file and not call.is_level_7:
            self._run("pragma writable_schema = reset")  # reads the schema and statistics again
            self._may_differ_from_file = False
        self._run("savepoint command")
        self._run("replace into _leto_rowid (rowid) values (0)")  # resets last_insert_rowid()
        self._has_inserted_rowid_0 = False
        self._functions.now_ms = now_ms
        self._functions.rejection = self._rejection = None
        with CommandLimits(self._connection, counts_instructions=not is_replay) as limits:
            results = [self._execute(call, limits, *statement) for statement in call.statements]
        response = to_bytes(results)
        self._run("release command")
        return response

    def _undo_call(self, *, has_changed_schema: bool) -> None:
        """Return to the state before the call that has just failed."""
        if self._connection.in_transaction and not has_changed_schema:
            self._run("rollback to command")
            self._run("release command")
            return
        # A savepoint does not undo the pending writes of a virtual table that was created in it.
        self._connection.rollback()
        self._may_differ_from_file = True
        self._load_schema()
        self._replay(self._uncommitted_calls)

    def _replay(self, calls: list[tuple[DecodedCall, int]]) -> None:
        """Begin a transaction with calls that have succeeded in one that was rolled back."""
        self._begin()
        for call, now_ms in calls:
            self._execute_call(call, now_ms, is_replay=True)

    def _is_full_on_every_host(self, call: DecodedCall, now_ms: int) -> bool:
        """Roll back the transaction, and return whether SQLITE_FULL was the call's own fault.

        SQLite reports an exhausted AUTOINCREMENT exactly like a full disk. To tell them apart,
        repeat the transaction on a connection that keeps all changes in memory.
        """
        self._connection.rollback()
        if shutil.disk_usage(self._path).free < _FREE_BYTES_MIN:
            return False  # a command that has filled the disk may not fit into memory
        with closing(
            Writer(self._path, foreign_keys=self.enforces_foreign_keys, spills_to_disk=False)
        ) as in_memory:
            if call.suspends_foreign_keys:
                in_memory._run("pragma foreign_keys = off")  # noqa: SLF001 - the same class
            in_memory._replay(self._uncommitted_calls)  # noqa: SLF001 - the same class
            try:
                in_memory._execute_call(call, now_ms)  # noqa: SLF001 - the same class
            except (sqlite3.Error, sqlite3.Warning, ValueError) as error:
                return _is_full(error)
        return False

    def _with_rejection_reason(self, error: Exception) -> Exception:
        """Replace SQLite's vague error if a function or the authorizer has rejected the command."""
        rejection = self._functions.rejection or self._rejection
        return error if rejection is None else not_replicable_error(rejection)

    def _execute(
        self,
        call: DecodedCall,
        limits: CommandLimits,
        sql: str,
        parameters: Any,  # noqa: ANN401 - as decoded
        is_repeated: bool,  # noqa: FBT001
    ) -> list[object]:
        """Execute one statement, and return its row count, last rowid, column names and rows.

        `is_repeated` selects `executemany`.
        """
        if len(self._writes_by_sql) >= _REMEMBERED_STATEMENTS_MAX:
            self._forget_statements()
        writes = self._writes_by_sql.setdefault(sql, StatementWrites())
        schema_change_count, cursor = self._schema_change_count, self._connection.cursor()
        self._functions.called_with_now.clear()
        self._running = call, writes
        try:
            (cursor.executemany if is_repeated else cursor.execute)(sql, parameters)
            rows = limits.fetch_rows(cursor)
            columns = [column[0] for column in cursor.description or ()]
            result: list[object] = [
                cursor.rowcount,
                self._last_rowid(call, cursor, writes),
                columns,
                rows,
            ]
        finally:
            self._running = None
            cursor.close()
            if any(table.startswith("sqlite_stat") for table in writes.tables):
                self._may_differ_from_file = True
        if self._schema_change_count != schema_change_count:
            self._load_schema()
            if not call.is_level_7:
                self._schema.check_names()
        self._schema.check_rowids(writes.tables)
        self._check_uses_of_now(call)
        return result

    def _last_rowid(
        self, call: DecodedCall, cursor: sqlite3.Cursor, writes: StatementWrites
    ) -> int | None:
        """Return the last rowid that the call has inserted. SQLite reports 0 if there is none."""
        if cursor.lastrowid == 0 and cursor.rowcount > 0 and not call.is_level_7:
            self._has_inserted_rowid_0 |= self._schema.has_rowid_0(writes.insert_target)
        return cursor.lastrowid if cursor.lastrowid or self._has_inserted_rowid_0 else None

    def _check_uses_of_now(self, call: DecodedCall) -> None:
        """Reject a statement that has passed 'now' to a function whose results are stored."""
        called = self._functions.called_with_now
        if called and (
            misused := called & self._schema.stored_functions(is_level_7=call.is_level_7)
        ):
            raise not_replicable_error(
                f"{min(misused)}() is used in an index or a generated column, so it does not accept"
                " 'now': pass CURRENT_TIMESTAMP to it"
            )

    def _authorize(
        self, action: int, subject: str | None, detail: str | None, *_context: str | None
    ) -> int:
        """Decide whether a statement that is being compiled may perform an action.

        `subject` is usually a table or a pragma, and `detail` a column, table or module.
        """
        if self._running is None:
            return sqlite3.SQLITE_OK
        (call, writes), subject = self._running, subject or ""
        if action == sqlite3.SQLITE_ANALYZE and subject.startswith(RESERVED_PREFIX):
            return sqlite3.SQLITE_IGNORE
        if call.suspends_foreign_keys and (action, subject.lower()) == _FOREIGN_KEYS_PRAGMA:
            return sqlite3.SQLITE_OK  # inside a transaction, it has no effect
        if action in _WRITES:
            writes.add(subject, is_insert=action == sqlite3.SQLITE_INSERT)
        elif action not in _ACTIONS_WITHOUT_SCHEMA_CHANGE:
            self._schema_change_count += 1
            self._may_differ_from_file = True
        rejection = _check_action(action, subject.lower(), (detail or "").lower())
        self._rejection = self._rejection or rejection
        return sqlite3.SQLITE_OK if rejection is None else sqlite3.SQLITE_DENY

    def _load_schema(self) -> None:
        self._forget_statements()
        self._schema.load()

    def _forget_statements(self) -> None:
        """Forget the writes of all statements, and make SQLite compile each of them again."""
        self._writes_by_sql.clear()
        self._connection.set_authorizer(self._authorize)


def _check_action(action: int, subject: str, detail: str) -> str | None:
    """Return why a command may not perform an action of the authorizer, or None if it may."""
    if action == sqlite3.SQLITE_PRAGMA and subject not in _ALLOWED_PRAGMAS:
        return f"the pragma {subject} concerns only one node"
    table = detail if action == sqlite3.SQLITE_CREATE_VTABLE else subject
    if table in _LOCAL_TABLES or table.startswith(RESERVED_PREFIX):
        return f"{table} differs between nodes"
    if action in _ACTIONS_ON_TABLES and detail.startswith(RESERVED_PREFIX):
        return f"{detail} differs between nodes"
    return _REASON_BY_ACTION.get(action)


def _is_full(error: Exception) -> bool:
    """Return whether an error is SQLITE_FULL: a full disk, or an exhausted AUTOINCREMENT."""
    return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL


def _is_host_error(error: Exception) -> bool:
    """Return whether an error is a fault of this host, which other nodes would not have."""
    code = getattr(error, "sqlite_errorcode", 0)
    # A program causes SQLITE_CORRUPT_VTAB by letting an FTS index and its content table diverge.
    return code & 0xFF in _HOST_ERRORS and code != sqlite3.SQLITE_CORRUPT_VTAB
