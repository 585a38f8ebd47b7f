"""The subclasses of `sqlite3`'s connection and cursor, through which every call passes.

They close six gaps between Python's `sqlite3` and a file whose commits can fail:

- `sqlite3` drops the error of a commit that happens when it resets a statement. So each call checks
  for an error of the file, and a write with RETURNING runs to its end at once.
- `sqlite3` sometimes waits for SQLite's mutex while it holds the GIL, which a callback of the file
  needs. So each call first takes a lock of the connection.
- An unfinished cursor keeps its snapshot, so later statements would pass no read barrier. So its
  remaining rows are buffered before another statement starts outside of a transaction.
- SQLite reports any error of the file as "disk I/O error". The real exception replaces that.
- SQLite forgets a transaction after such an error. The connection remembers it; see `aborts`.
- The garbage collector closes cursors and blobs in any thread, even in one for which the connection
  is waiting. So closing never waits: a busy connection does it at the end of its call.
"""

# ruff: noqa: SLF001 - the two classes share their state, and hide it from programs' subclasses

import sqlite3
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import cache, partial, wraps
from typing import Any, Final, Self, cast

from leto_adapters.database.aborts import Abort, Savepoints
from leto_adapters.database.blob import Blob
from leto_adapters.database.callbacks import guard, shows_rows_to_application
from leto_adapters.database.errors import Conflict, NotCommitted, OutcomeUnknown
from leto_adapters.database.file import DatabaseFile, Intent
from leto_adapters.database.forks import MAY_FORK_UNNOTICED, notice_fork
from leto_adapters.database.statements import (
    START_LENGTH,
    Control,
    StatementKind,
    classify,
    guess_controls,
    may_add_database,
    parse_control,
)
from leto_adapters.database.transaction import SHARED
from leto_adapters.database.vfs import calls, is_in_callback

_NO_ROW: Final = sentinel("_NO_ROW")
# Each row needs these, and a global is faster than an attribute of an enum.
_UNCHECKED: Final = Intent.UNCHECKED
_READ: Final = Intent.READ
_WRITE: Final = Intent.WRITE
_ATTEMPTS_MAX: Final = 3  # of a statement that is a transaction of its own
_FINALIZER_WAIT_S: Final = 1.0
_FINALIZER_POLL_S: Final = 0.001
_READS: Final = StatementKind.READS
_CHANGES_ROWS: Final = StatementKind.CHANGES_ROWS
_is_sqlite_in_transaction: Final = vars(sqlite3.Connection)["in_transaction"].__get__
_count_sqlite_changes: Final = vars(sqlite3.Connection)["total_changes"].__get__
# The other methods that enter SQLite. `interrupt` is missing, because it must not wait.
_LOCKED_METHODS: Final = (
    *("backup", "serialize", "load_extension", "enable_load_extension"),
    *("create_aggregate", "create_collation", "create_function", "create_window_function"),
    *("set_authorizer", "set_progress_handler", "set_trace_callback"),
    *("getconfig", "setconfig", "getlimit", "setlimit"),
)
# After these, SQLite may call code of the application that no `guard` covers.
_HOOK_METHODS: Final = frozenset(
    {"create_collation", "load_extension", "enable_load_extension"}
    | {"set_authorizer", "set_progress_handler", "set_trace_callback"}
)
_FUNCTION_METHODS: Final = frozenset(
    {"create_aggregate", "create_function", "create_window_function"}
)


@cache
def combine(own_class: type, factory: type) -> type:
    """Return a class with the methods of a program's subclass, which call those of `own_class`."""
    if issubclass(factory, own_class):
        return factory
    if issubclass(own_class, factory):
        return own_class
    return type(factory.__name__, (factory, own_class), {"__module__": factory.__module__})


class Connection(sqlite3.Connection):
    """A `sqlite3.Connection` to the replicated database. `connect` creates one."""

    def __init__(self, *arguments: Any, **keywords: Any) -> None:  # noqa: ANN401 - those of `sqlite3`
        if calls.opening is None:
            raise TypeError("use leto_adapters.database.connect to open a connection")
        self._leto_file: DatabaseFile = calls.opening
        self._leto_lock = threading.RLock()
        self._leto_unfinished: dict[int, weakref.ref[Cursor]] = {}  # by `id`
        self._leto_failed: dict[int, weakref.ref[Cursor]] = {}  # those whose statement has raised
        self._leto_blobs = weakref.WeakSet[Blob]()
        self._leto_file.has_open_readers = partial(any, (self._leto_unfinished, self._leto_blobs))
        self._leto_deferred_closes: list[Callable[[], None]] = []
        self._leto_shares_barrier = False
        self._leto_has_other_databases = False
        self._leto_has_hooks = False
        # Not a part of the file, which lives until the connection is freed: the error's traceback
        # refers to the connection.
        self._leto_abort: Abort | None = None
        self._leto_savepoints = Savepoints()
        self._leto_last_state = [0, 0]  # the last known `in_transaction` and `total_changes`
        super().__init__(*arguments, **keywords)

    @property
    def in_transaction(self) -> bool:
        """True if a transaction is open, even one that has failed and awaits its rollback."""
        abort = self._leto_abort
        return bool(self._read_state()[0]) or (abort is not None and abort.is_open)

    @property
    def total_changes(self) -> int:
        """The number of rows that this connection has changed."""
        return self._read_state()[1]

    def _read_state(self) -> list[int]:
        """Ask SQLite, unless another thread is in it: recent versions would wait with the GIL."""
        if self._leto_lock.acquire(blocking=False):
            try:
                self._refresh_state()
            finally:
                self._leto_lock.release()
        return self._leto_last_state

    def _refresh_state(self) -> bool:
        """Ask SQLite while holding the lock, and return whether it has a transaction open."""
        state = self._leto_last_state
        is_in_transaction: bool = _is_sqlite_in_transaction(self)
        state[0], state[1] = is_in_transaction, _count_sqlite_changes(self)
        return is_in_transaction

    def share_read_barrier(self, is_shared: bool = True, /) -> None:  # noqa: FBT001, FBT002
        """Let the following reads outside of transactions share one read barrier, or end that.

        Such a read sees every write that was acknowledged before this call, and this connection's
        own writes. It may miss what other hosts write later. Call this at the start of each
        request of a web application. Transactions always pass their own barrier.
        """
        with self._leto_lock:
            self._leto_shares_barrier, self._leto_file.has_passed_barrier = is_shared, False

    def _call[ResultT](
        self, intent: Intent, method: Callable[..., ResultT], *arguments: object
    ) -> ResultT:
        """Call into SQLite, and raise the error that the file has met, even if SQLite does not.

        The caller must hold the connection's lock.
        """
        if MAY_FORK_UNNOTICED:
            notice_fork()
        try:
            was_in_transaction = _is_sqlite_in_transaction(self)
        except sqlite3.ProgrammingError:  # it is closed, which `close` must not report
            was_in_transaction = False
        file = self._leto_file
        outer_intent, outer_error = file.intent, calls.error  # a SQL function may have called
        file.intent = intent
        if outer_error is not None:
            calls.error = None
        try:
            if self._leto_deferred_closes:
                self._run_deferred_closes()
            return method(*arguments)
        finally:
            if self._leto_deferred_closes:
                self._run_deferred_closes()
            if (error := calls.error) is not outer_error:
                calls.error = outer_error
            file.intent = outer_intent
            if error is not None and was_in_transaction:
                self._remember_abort(error)
            if outer_intent is _UNCHECKED:
                file.end_call(has_failed=error is not None)
            if error is not None:
                raise error from None

    def _remember_abort(self, error: BaseException) -> None:
        """Keep the transaction failed, if this error has made SQLite roll it back."""
        with suppress(sqlite3.ProgrammingError):  # the call has closed the connection
            if self._leto_abort is None and not _is_sqlite_in_transaction(self):
                control = parse_control(self._leto_file.transaction.first_sql)
                savepoints = self._leto_savepoints if control is Control.SAVEPOINT else None
                self._leto_abort = Abort(error, savepoints)

    def _leave_abort(self, control: Control | None, sql: str = "") -> None:
        """Put an aborted transaction behind before such a statement, or reject the statement."""
        if self._leto_abort is None:
            return
        self._leto_abort.check(control, sql)
        # With `autocommit=False`, `sqlite3` relies on a transaction that is always open.
        needs_transaction = control is Control.ROLLBACK or (
            control is not Control.BEGIN and getattr(self, "autocommit", None) is False
        )
        if needs_transaction and not _is_sqlite_in_transaction(self):
            with closing(sqlite3.Cursor(self)) as cursor:
                self._call(_READ, cursor.execute, "begin")
        self._leto_abort = None

    def _prepare_for(self, kind: StatementKind) -> bool:
        """Prepare for an unusual read or a write; return whether it needs the write lock first."""
        if kind is _CHANGES_ROWS:
            return not self._leto_has_other_databases
        # With a stale schema, such a statement might wrongly find nothing to do.
        if kind is StatementKind.MAY_WRITE and not self._leto_file.is_stale:
            return False
        if kind is StatementKind.READS_PAGE_SIZE:
            with closing(sqlite3.Cursor(self)) as cursor:  # SQLite could read no header at first
                self._call(_READ, lambda: cursor.execute("pragma schema_version").fetchall())
            return False
        if kind is StatementKind.ADDS_DATABASE:
            self._leto_has_other_databases = True
        return kind is StatementKind.LOCKS or not self._leto_has_other_databases

    def _can_speculate(self) -> bool:
        """Return whether a change of rows would be its own transaction, with no other effect."""
        file = self._leto_file
        is_autocommit = self.isolation_level is None or getattr(self, "autocommit", None) is True
        if not is_autocommit or self.in_transaction or self._leto_has_hooks:
            return False
        if file.is_locked or file.intent is not _UNCHECKED:
            return False
        # It could copy uncommitted rows to a temporary or an attached table, even in a trigger.
        text_factory, self.text_factory = self.text_factory, bytes
        try:
            with closing(sqlite3.Cursor(self)) as databases:
                self._call(_READ, databases.execute, "pragma database_list")
                return len(databases.fetchall()) == 1
        finally:
            self.text_factory = text_factory

    def _close_without_waiting(self, close: Callable[[], None]) -> None:
        """Close a cursor or a blob now, or else when the connection can enter SQLite again."""
        if not self._leto_lock.acquire(blocking=False):
            self._leto_deferred_closes.append(close)
            return
        try:
            if self._leto_file.intent is not _UNCHECKED and is_in_callback():
                self._leto_deferred_closes.append(close)
            elif self._leto_file.is_locked:
                self._call(_READ, close)
            else:  # no statement uses the file
                close()
        finally:
            self._leto_lock.release()

    def _finalize(self, close: Callable[[], None]) -> None:
        """Close a cursor or a blob before `sqlite3` frees it, which would wait for SQLite."""
        try:
            self._close_without_waiting(close)
        except self.ProgrammingError:
            with suppress(self.ProgrammingError):
                _ = self.in_transaction  # raises if the connection is closed
                self._leto_deferred_closes.append(close)  # only its own thread may use it

    def _run_deferred_closes(self) -> None:
        while self._leto_deferred_closes:
            close = self._leto_deferred_closes.pop()
            try:
                close()
            except sqlite3.ProgrammingError:  # this thread may not use the connection
                self._leto_deferred_closes.append(close)
                return

    def _finish_cursors(self) -> None:
        """Buffer the remaining rows of all cursors, so that none of them keeps a snapshot."""
        file, unfinished = self._leto_file, self._leto_unfinished
        if not file.is_locked or file.intent is not _UNCHECKED:
            return
        for key, reference in unfinished.copy().items():
            if (cursor := reference()) is not None:
                cursor._buffer_rows()
                unfinished.pop(key, None)
        # A collection in another thread has found the others, and is about to finalize them.
        deadline = time.monotonic() + _FINALIZER_WAIT_S
        self._run_deferred_closes()
        while unfinished and self._leto_file.is_locked and not self.in_transaction:
            time.sleep(_FINALIZER_POLL_S)
            self._run_deferred_closes()
            if time.monotonic() > deadline:
                unfinished.clear()

    def cursor(self, factory: Any = sqlite3.Cursor) -> Any:  # noqa: ANN401 - the factory's type
        """Return a cursor. `factory` must be a subclass of `sqlite3.Cursor`."""
        if not (isinstance(factory, type) and issubclass(factory, sqlite3.Cursor)):
            raise TypeError("factory must be a subclass of sqlite3.Cursor")
        return super().cursor(combine(Cursor, factory))

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:  # noqa: ANN401
        return super().cursor(Cursor).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> sqlite3.Cursor:
        return super().cursor(Cursor).executemany(sql, parameters)

    def executescript(self, script: str, /) -> sqlite3.Cursor:
        return super().cursor(Cursor).executescript(script)

    def close(self) -> None:
        with self._leto_lock:
            # SQLite keeps the transaction and its files until no cursor has a statement. An error's
            # traceback refers to the failed cursor, even if the program has never seen that.
            for reference in self._leto_failed.copy().values():
                if (cursor := reference()) is not None:
                    with suppress(sqlite3.Error):  # then `close` itself reports what matters
                        self._call(_READ, sqlite3.Cursor.execute, cursor, "")
            self._call(_READ, super().close)

    def commit(self) -> None:
        self._commit_by(super().commit)

    def rollback(self) -> None:
        with self._leto_lock:
            self._roll_back_abort()
            try:
                self._call(_READ, super().rollback)
            finally:
                self._roll_back_abort()  # a signal has interrupted the rollback

    def _roll_back_abort(self) -> None:
        if self._leto_abort is not None:
            self._leto_abort.is_open = False
            self._leave_abort(None)

    def __exit__(self, *exception: object) -> Any:  # noqa: ANN401 - always False
        with self._leto_lock:
            try:
                if exception[0] is None:
                    return self._commit_by(super().__exit__, *exception)
                self._finish_cursors()
                self._roll_back_abort()
                return self._call(_READ, super().__exit__, *exception)
            finally:
                self._roll_back_abort()  # `sqlite3` too rolls back if this commit fails

    def __setattr__(self, name: str, value: object) -> None:
        if name not in {"isolation_level", "autocommit"}:
            super().__setattr__(name, value)
            return
        commits = value is (None if name == "isolation_level" else True)
        with self._leto_lock:
            if commits and self.in_transaction:
                self._commit_by(super().__setattr__, name, value)
            else:
                self._finish_cursors()
                self._call(_READ, super().__setattr__, name, value)

    def _commit_by[ResultT](self, method: Callable[..., ResultT], *arguments: object) -> ResultT:
        with self._leto_lock:
            self._finish_cursors()  # this too may abort the transaction
            self._leave_abort(Control.COMMIT)
            try:
                return self._call(_READ, method, *arguments)
            except sqlite3.OperationalError as error:  # also SQLite's own, as for a full disk
                self._remember_abort(error)
                raise
            finally:
                if self._leto_abort is not None:
                    self._leto_abort.on_caused_by(Control.COMMIT)

    def blobopen(self, *arguments: Any, readonly: bool = False, **keywords: Any) -> sqlite3.Blob:  # noqa: ANN401
        """Open a blob. To write it, a transaction must be open, whose commit can report errors."""
        with self._leto_lock:
            self._leave_abort(None)
            if not self.in_transaction:
                if not readonly:
                    raise sqlite3.NotSupportedError("a blob can be written only in a transaction")
                self._finish_cursors()
            blobopen = super().blobopen
            blob = self._call(
                _READ if readonly else Intent.WRITE,
                lambda: blobopen(*arguments, readonly=readonly, **keywords),
            )
            self._leto_blobs.add(proxy := Blob(self, blob))
            return cast("sqlite3.Blob", proxy)

    def deserialize(self, data: Any, /, *, name: str = "main") -> None:  # noqa: ANN401
        """Load an attached database. The main one would silently stop being replicated."""
        if name.lower() == "main":
            raise sqlite3.NotSupportedError("deserialize cannot replace the replicated database")
        deserialize = super().deserialize
        with self._leto_lock:
            self._call(_READ, lambda: deserialize(data, name=name))


def _locked(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def call(self: Connection, /, *arguments: object, **keywords: object) -> object:
        with self._leto_lock:
            if method.__name__ in {"backup", "serialize"} and not self.in_transaction:
                self._finish_cursors()
            elif method.__name__ in _HOOK_METHODS:
                self._leto_has_hooks = True
            elif method.__name__ in _FUNCTION_METHODS and not keywords.get("deterministic"):
                arguments = tuple(guard(each, self._leto_file) for each in arguments)
                keywords = {name: guard(each, self._leto_file) for name, each in keywords.items()}
            return self._call(_READ, lambda: method(self, *arguments, **keywords))

    return call


for _name in _LOCKED_METHODS:
    if hasattr(sqlite3.Connection, _name):
        setattr(Connection, _name, _locked(getattr(sqlite3.Connection, _name)))


class Cursor(sqlite3.Cursor):
    """A cursor of a `Connection`."""

    connection: Connection
    _leto_rows: deque[Any] | None = None  # the remaining rows, once they are buffered
    _leto_error: Exception | None = None  # what has ended the buffered rows
    _leto_may_have_statement = False

    def execute(self, sql: str, parameters: Any = (), /) -> Self:  # noqa: ANN401
        """Execute a statement. One that is its own transaction is repeated after a conflict."""
        connection = self.connection
        with connection._leto_lock:
            if connection._leto_abort is not None:
                connection._leave_abort(parse_control(sql), sql)
            if connection._refresh_state():
                return self._run(super().execute, sql, parameters, is_in_transaction=True)
            attempts_left = _ATTEMPTS_MAX
            while True:
                try:
                    is_first = attempts_left == _ATTEMPTS_MAX
                    return self._run(super().execute, sql, parameters, may_speculate=is_first)
                except Conflict:
                    attempts_left -= 1
                    if not attempts_left or connection.in_transaction:
                        raise

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        with self.connection._leto_lock:
            self.connection._leave_abort(None)
            is_open = self.connection._refresh_state()
            return self._run(super().executemany, sql, parameters, is_in_transaction=is_open)

    def executescript(self, script: str, /) -> Self:
        connection = self.connection
        with connection._leto_lock:
            self._forget_statement()
            connection._finish_cursors()
            if connection._leto_abort is not None:
                control = parse_control(script)
                if control is Control.ROLLBACK:  # `sqlite3` would commit an earlier BEGIN
                    control, script = Control.BEGIN, f"begin; {script}"
                elif script == connection._leto_abort.script:
                    control = Control.COMMIT
                connection._leave_abort(control, script)
            self._run_script(script)
            connection._leto_has_other_databases |= may_add_database(script)
        return self

    def _run_script(self, script: str) -> None:
        connection = self.connection
        commits_first = not isinstance(getattr(connection, "autocommit", None), bool)
        if commits_first and connection.in_transaction:
            self._commit_before(script)
        if not connection.in_transaction:
            connection._leto_file.transaction.first_sql = script
            connection._leto_savepoints.on_executed(script, was_in_transaction=False)
        try:
            connection._call(_READ, super().executescript, script)
        except (NotCommitted, OutcomeUnknown) as error:
            if guess_controls(script):  # it has begun a transaction of its own
                connection._remember_abort(error)
            raise
        finally:
            abort = connection._leto_abort
            if abort is not None and (commits_first or Control.COMMIT in guess_controls(script)):
                abort.on_caused_by(Control.COMMIT)

    def _commit_before(self, script: str) -> None:
        """Perform the commit with which `sqlite3` begins a script, to tell its failure apart."""
        try:
            self.connection._commit_by(super().executescript, script[:0])  # checks its type first
        finally:
            if (abort := self.connection._leto_abort) is not None:
                abort.script = script

    def _run(
        self,
        method: Callable[[str, Any], object],
        sql: str,
        parameters: object,
        *,
        is_in_transaction: bool = False,
        may_speculate: bool = False,
    ) -> Self:
        connection = self.connection
        file = connection._leto_file
        if file.is_speculating:  # a callback of such a statement runs this one
            file.confirm()
        if connection._leto_unfinished:
            self._forget_statement()
            if not is_in_transaction:
                connection._finish_cursors()
        if self._leto_rows is not None:
            self._leto_rows = self._leto_error = None
        kind = classify(sql[:START_LENGTH]) if isinstance(sql, str) else _READS  # type: ignore[redundant-expr]  # `sqlite3` reports it
        if kind is not _READS and connection._prepare_for(kind):
            speculates = may_speculate and kind is _CHANGES_ROWS and self._can_speculate(sql)
            intent = Intent.SPECULATIVE_WRITE if speculates else _WRITE
        elif connection._leto_shares_barrier and kind is _READS and not is_in_transaction:
            intent = Intent.SHARED_BARRIER_READ
        else:
            intent = _READ
        self._leto_may_have_statement = True
        if connection._leto_failed:
            connection._leto_failed.pop(id(self), None)
        if not is_in_transaction:
            file.transaction.first_sql = sql
        try:
            connection._call(intent, method, sql, parameters)
        except BaseException as error:
            connection._leto_failed[id(self)] = weakref.ref(self)
            if (
                is_in_transaction
                and isinstance(error, sqlite3.OperationalError)
                and parse_control(sql) in {Control.COMMIT, Control.RELEASE}
            ):
                connection._remember_abort(error)  # also SQLite's own, as for a full disk
            if connection._leto_abort is not None:
                connection._leto_abort.on_caused_by(parse_control(sql))
            raise
        lock_level, has_rows = file.transaction.lock_level, self.description is not None
        if lock_level > SHARED and not (connection._refresh_state() or connection.in_transaction):
            self._commit_statement(intent)
        elif lock_level and has_rows:
            connection._leto_unfinished[id(self)] = weakref.ref(self)
        elif (kind is _READS or not is_in_transaction) and _is_sqlite_in_transaction(connection):
            connection._leto_savepoints.on_executed(sql, was_in_transaction=is_in_transaction)
        if kind is _CHANGES_ROWS and not has_rows:  # it has run to its end
            self._leto_may_have_statement = False
        return self

    def _commit_statement(self, intent: Intent) -> None:
        """Buffer the rows of a write that is its own transaction, which commits at its end."""
        connection = self.connection
        try:
            self._leto_rows = deque(connection._call(intent, super().fetchall))
        except Exception:
            # The error of a conversion may quote a row, so it too must wait for the commit.
            if connection._leto_file.is_writing:
                connection._call(intent, super().execute, "")
            raise

    def _can_speculate(self, sql: str) -> bool:
        if "returning" in sql.lower() and shows_rows_to_application(self):
            return False
        return self.connection._can_speculate()

    def _forget_statement(self) -> None:
        """Reset a statement whose rows were not all fetched, without reading them."""
        self._leto_rows = self._leto_error = None
        if self.connection._leto_unfinished.pop(id(self), None) is not None:
            self.connection._call(_READ, super().execute, "")

    def _buffer_rows(self) -> None:
        """Read the remaining rows. An error is raised when the program reaches it."""
        if self._leto_rows is None:
            self._leto_rows = rows = deque[Any]()
            try:
                self.connection._call(_READ, rows.extend, iter(super().__next__, _NO_ROW))
            except sqlite3.Error as error:
                self._leto_error = error

    def _take_buffered(self, count: int) -> list[Any]:
        """Return up to `count` buffered rows, or all of them if it is negative."""
        rows = self._leto_rows
        assert rows is not None, "the rows are buffered"
        taken = [rows.popleft() for _ in range(len(rows) if count < 0 else min(count, len(rows)))]
        if len(taken) != count and (error := self._leto_error) is not None:
            self._leto_error = None
            raise error
        return taken

    def __next__(self) -> Any:  # noqa: ANN401 - a row
        with self.connection._leto_lock:
            if self._leto_rows is None:
                return self.connection._call(_READ, super().__next__)
            return next(iter(self._take_buffered(1)))

    def fetchone(self) -> Any:  # noqa: ANN401 - a row
        with self.connection._leto_lock:
            if self._leto_rows is None:
                return self.connection._call(_READ, super().fetchone)
            return next(iter(self._take_buffered(1)), None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        size = self.arraysize if size is None else size
        with self.connection._leto_lock:
            if self._leto_rows is None:
                return self.connection._call(_READ, super().fetchmany, size)
            return self._take_buffered(size)

    def fetchall(self) -> list[Any]:
        connection = self.connection
        with connection._leto_lock:
            if self._leto_rows is not None:
                return self._take_buffered(-1)
            rows = connection._call(_READ, super().fetchall)
            if connection._leto_unfinished.pop(id(self), None) is not None:
                self._leto_may_have_statement = False  # `sqlite3` releases it after the last row
            return rows

    def close(self) -> None:
        self.connection._close_without_waiting(self._close_now)
        self._leto_rows = self._leto_error = None

    def _close_now(self) -> None:
        super().close()
        self._leto_may_have_statement = False
        self.connection._leto_unfinished.pop(id(self), None)
        self.connection._leto_failed.pop(id(self), None)

    def __del__(self) -> None:
        if self._leto_may_have_statement:
            self.connection._finalize(self._close_now)
