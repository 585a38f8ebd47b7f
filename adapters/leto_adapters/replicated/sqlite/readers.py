"""The read-only connections that run queries, in threads.

A slow query therefore delays neither the node nor the program's event loop. Each query sees the
last commit before it starts.
"""

import sqlite3
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from leto_adapters.replicated.sqlite.calls import Parameters, RowFactory

SCHEMA_PRAGMAS: Final = frozenset(
    {
        *("table_info", "table_xinfo", "index_list", "index_info", "index_xinfo"),
        *("foreign_key_list", "foreign_key_check", "quick_check", "integrity_check"),
    }
)
"""The pragmas that only read, even with an argument."""

_THREADS_MAX: Final = 32  # each starts when a query finds no idle one
_IDLE_CONNECTIONS_MAX: Final = 8
_INSTRUCTIONS_PER_CHECK: Final = 1_000_000  # a running query is interrupted within about 20 ms
_INSTRUCTIONS_PER_SCAN_CHECK: Final = 10_000  # a scan spends most of its time outside SQLite
_READING_PRAGMAS: Final = SCHEMA_PRAGMAS | {"table_list"}
# These would change a connection for the queries that use it later.
_DENIED_ACTIONS: Final = frozenset(
    {sqlite3.SQLITE_TRANSACTION, sqlite3.SQLITE_SAVEPOINT, sqlite3.SQLITE_ATTACH}
)


def connect_read_only(path: Path) -> sqlite3.Connection:
    """Open a database file for reading, for use in any one thread at a time."""
    uri = f"{path.absolute().as_uri()}?mode=ro"
    return sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False)


def begin_reading(connection: sqlite3.Connection) -> None:
    """Begin a read transaction, which sees no later commit."""
    connection.execute("begin")
    connection.execute("select count(*) from sqlite_master").fetchall()


class Readers:
    """A pool of threads and read-only connections for the database file at `path`.

    `foreign_keys` is the writer's setting, which a query of that pragma reports.
    """

    def __init__(self, path: Path, *, foreign_keys: bool) -> None:
        self._threads = ThreadPoolExecutor(_THREADS_MAX, thread_name_prefix="leto-query")
        self._is_closing = False
        self._lock = threading.Lock()  # protects the following attributes
        self._path = path
        self._foreign_keys = foreign_keys
        self._idle: list[sqlite3.Connection] = []

    def submit(
        self,
        sql: str,
        parameters: Parameters,
        row_factory: RowFactory | None,
        is_abandoned: Callable[[], bool] = lambda: False,
    ) -> Future[list[Any]]:
        """Start a query, and return a future for its rows. It is interrupted if `is_abandoned`."""
        return self._threads.submit(self._query, sql, parameters, row_factory, is_abandoned)

    def submit_scan(
        self, scan: Callable[[sqlite3.Connection], str], is_abandoned: Callable[[], bool]
    ) -> Future[str]:
        """Call `scan` in a thread, with a connection that sees the last commit as of now."""
        connection = connect_read_only(self._path)
        begin_reading(connection)
        connection.set_progress_handler(
            lambda: self._is_closing or is_abandoned(), _INSTRUCTIONS_PER_SCAN_CHECK
        )
        result = self._threads.submit(scan, connection)
        result.add_done_callback(lambda _: connection.close())
        return result

    def switch_to(self, path: Path, *, foreign_keys: bool) -> None:
        """Use another file from now on. Running queries finish on the old one, even if deleted."""
        with self._lock:
            self._path, self._foreign_keys = path, foreign_keys
            while self._idle:
                self._idle.pop().close()

    def close(self) -> None:
        """Interrupt long queries, and close all connections."""
        self._is_closing = True
        self._threads.shutdown()
        self.switch_to(self._path, foreign_keys=self._foreign_keys)

    def _query(
        self,
        sql: str,
        parameters: Parameters,
        row_factory: RowFactory | None,
        is_abandoned: Callable[[], bool],
    ) -> list[Any]:
        """Run a query on a connection from the pool, and return its rows."""
        with self._lock:
            path, connection = self._path, self._idle.pop() if self._idle else self._connect()
        connection.set_progress_handler(
            lambda: self._is_closing or is_abandoned(), _INSTRUCTIONS_PER_CHECK
        )
        cursor = connection.cursor()
        try:
            cursor.row_factory = row_factory
            return cursor.execute(sql, parameters).fetchall()
        finally:
            cursor.close()
            with self._lock:
                if path == self._path and len(self._idle) < _IDLE_CONNECTIONS_MAX:
                    self._idle.append(connection)
                else:
                    connection.close()

    def _connect(self) -> sqlite3.Connection:
        """Open a new connection, which can change neither the database nor itself."""
        connection = connect_read_only(self._path)
        connection.execute("pragma query_only = on")
        connection.execute(f"pragma foreign_keys = {self._foreign_keys:d}")
        connection.execute("pragma schema_version").fetchall()  # opens the WAL while it exists
        connection.set_authorizer(_authorize)
        return connection


def _authorize(action: int, subject: str | None, argument: str | None, *_: str | None) -> int:
    """Deny the actions of a query that would change its connection."""
    sets_pragma = (
        action == sqlite3.SQLITE_PRAGMA
        and argument is not None
        and (subject or "").lower() not in _READING_PRAGMAS
    )
    return sqlite3.SQLITE_DENY if sets_pragma or action in _DENIED_ACTIONS else sqlite3.SQLITE_OK
