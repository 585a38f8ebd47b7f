"""The `DiskMachine` of the replicated database, which owns its files.

The database is in WAL mode, and commits do not sync: Leto's log makes the writes durable. A frozen
state is a read transaction on a second connection, from which SQLite's backup API makes a copy.

The file is `database-N.db`, and each install creates the next N. A WAL file is tied to its database
only by name, so replacing a file under the same name could not be atomic.

Invariants:
    1. A database file gets its name only when it is complete and durable.
    2. The file with the highest N is the state; all other files in the directory are leftovers.
"""

import re
import sqlite3
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from leto.server.world import LogLevel
from leto_adapters import logs
from leto_adapters.replicated.disk.hooks import MachineHooks
from leto_adapters.replicated.sqlite.calls import COMPARE, NO_RESULT, VOTE, DecodedCall
from leto_adapters.replicated.sqlite.comparison import Comparison, digest_database
from leto_adapters.replicated.sqlite.failed_syncs import rewrite_unsynced
from leto_adapters.replicated.sqlite.files import copy_database
from leto_adapters.replicated.sqlite.import_checks import check_import
from leto_adapters.replicated.sqlite.readers import Readers, begin_reading, connect_read_only
from leto_adapters.replicated.sqlite.versions import (
    ANY_VERSION,
    OtherSqliteVersion,
    is_cluster_version,
)
from leto_adapters.replicated.sqlite.writer import Writer
from leto_adapters.runtime.directory import sync_directory, sync_file
from leto_adapters.sqlite_api import offer_temporary_directory, withdraw_temporary_directory

_DATABASE_NAME: Final = re.compile(r"database-(\d+)\.db")
_INCOMING_NAME: Final = "incoming.partial"


class SqliteMachine(MachineHooks):
    """A SQLite database as a state machine on disk. Its commands are those of `calls`.

    Attributes:
        readers: Runs queries, once the machine is open.
        comparison: The last comparison of the nodes' data that was applied to this database.
    """

    readers: Readers
    _directory: Path
    _file_number: int
    _writer: Writer

    def __init__(self, *, foreign_keys: bool, sqlite_version: int = ANY_VERSION) -> None:
        """Prepare a machine.

        Args:
            foreign_keys: Whether to enforce them, if this machine creates or imports the database.
            sqlite_version: Its own version, unless it executes the calls of any; see `versions`.
        """
        self._foreign_keys = foreign_keys
        self._sqlite_version = sqlite_version
        self.comparison: Comparison | None = None
        self._frozen_states: list[sqlite3.Connection] = []  # whose copies are not finished

    @property
    def enforces_foreign_keys(self) -> bool:
        """True if the database was created with `foreign_keys=True`."""
        return self._writer.enforces_foreign_keys

    @property
    def _path(self) -> Path:
        return self._directory / f"database-{self._file_number}.db"

    def open(self, directory: Path) -> Mapping[bytes, bytes]:
        """Open or create the database, and return its notes."""
        self._directory = directory
        name_matches = (_DATABASE_NAME.fullmatch(file.name) for file in directory.iterdir())
        self._file_number = max(
            (int(name_match[1]) for name_match in name_matches if name_match), default=1
        )
        rewrite_unsynced(self._path)
        self._delete_leftovers()
        self._writer = Writer(self._path, foreign_keys=self._foreign_keys)
        self.readers = Readers(self._path, foreign_keys=self.enforces_foreign_keys)
        offer_temporary_directory(directory)
        self._warn_if_foreign_keys_ignored()
        return self._writer.read_notes()

    def prepare_to_write(self) -> Future[bool] | None:
        """Return the checkpoint for which writes must wait, if there is one."""
        return self._writer.prepare_to_write()

    def apply(self, command: bytes, now_ms: int) -> bytes:
        """Execute the statements of a call, and return their results or their error."""
        call = DecodedCall.of(command)
        if call.method_name == COMPARE:
            self._begin_comparison(*call.arguments)
            return NO_RESULT
        if call.method_name == VOTE:
            name, node_name, digest = call.arguments
            if self.comparison is not None and self.comparison.name == name:
                self.comparison.votes[node_name] = digest
            return NO_RESULT
        version = call.options.get("sqlite", ANY_VERSION)
        if not self._may_execute(version):
            raise OtherSqliteVersion(version)
        return self._writer.apply(command, call, now_ms)

    def _may_execute(self, call_version: int) -> bool:
        own = self._sqlite_version
        if own == ANY_VERSION or call_version in (ANY_VERSION, own):
            return True
        view = None if self.server_status is None else self.server_status().cluster_view
        return view is not None and is_cluster_version(own, view)

    def _begin_comparison(self, name: str) -> None:
        """Begin to digest the data as of now, unless the database is already past this call."""
        self.comparison = None
        if not self._writer.is_database_ahead:
            self._writer.commit_early()
            self.comparison = comparison = Comparison(name)
            comparison.digest = self.readers.submit_scan(
                digest_database, lambda: self.comparison is not comparison
            )

    def _warn_if_foreign_keys_ignored(self) -> None:
        if self._foreign_keys and not self.enforces_foreign_keys:
            logs.log(
                LogLevel.WARNING,
                "foreign_keys=True is ignored, because the cluster was created without it",
            )

    def commit(self, notes: Mapping[bytes, bytes | None]) -> None:
        """Commit the commands and the notes. The WAL is not checkpointed during a copy."""
        self._writer.commit(notes, may_checkpoint=not self._frozen_states)

    def sync(self) -> None:
        """Make all commits durable."""
        self._writer.sync_guard.sync_wal()

    def freeze(self) -> Callable[[Path], None]:
        """Begin a read transaction, and return the function that copies what it sees."""
        frozen_connection = connect_read_only(self._path)
        begin_reading(frozen_connection)
        self._frozen_states.append(frozen_connection)
        return partial(self._write_frozen, frozen_connection)

    def _write_frozen(self, frozen_connection: sqlite3.Connection, file: Path) -> None:
        """Copy the state that a connection's read transaction sees to `file`, and close it."""
        try:
            with closing(frozen_connection):
                copy_database(frozen_connection, file)
        finally:
            self._frozen_states.remove(frozen_connection)

    def install(self, file: Path) -> Mapping[bytes, bytes]:
        """Replace the database by a copy of `file`, and return its notes.

        Raises:
            sqlite3.DatabaseError: `file` is not a database, or is an initial file that is
                damaged or cannot be replicated.
        """
        incoming = self._directory / _INCOMING_NAME
        with closing(connect_read_only(file)) as source:
            begin_reading(source)
            copy_database(source, incoming)
        if not self._writer.read_notes():  # this node has not started yet
            check_import(incoming, foreign_keys=self._foreign_keys)
        sync_file(incoming)
        self.comparison = None
        self._file_number += 1
        incoming.rename(self._path)
        sync_directory(self._directory)
        old_writer, self._writer = self._writer, Writer(self._path, foreign_keys=self._foreign_keys)
        self.readers.switch_to(self._path, foreign_keys=self.enforces_foreign_keys)
        old_writer.close()
        self._warn_if_foreign_keys_ignored()
        self._delete_leftovers()
        return self._writer.read_notes()

    def close(self) -> None:
        """Close all connections."""
        self.comparison = None
        self.readers.close()
        self._writer.close()
        withdraw_temporary_directory(self._directory)

    def _delete_leftovers(self) -> None:
        """Delete older databases and unfinished copies, once the current name is durable."""
        sync_directory(self._directory)
        for file in sorted(self._directory.iterdir()):
            is_database = _DATABASE_NAME.match(file.name) or file.name.startswith(_INCOMING_NAME)
            if is_database and not file.name.startswith(self._path.name):
                file.unlink(missing_ok=True)
