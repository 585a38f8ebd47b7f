"""Replicated storage for the source code of scripts and function libraries.

The sources are string keys in an internal database. They are changed through ordinary commands such
as SET and DEL, so that the log can record these commands as the effects of a script.
"""

from typing import Final

from leto.kv.commands.table import Command, command_for
from leto.kv.storage.databases import Databases, request_size_bytes
from leto.resp import Request


class SourceCache:
    """A mapping from names to source code, stored in a database that clients cannot select."""

    def __init__(self, databases: Databases, db_index: int) -> None:
        self._databases = databases
        self._db_index: Final = db_index

    def get(self, name: bytes) -> bytes | None:
        """Return the source stored under `name`, or None."""
        source = self._databases[self._db_index].get(name)
        return source if isinstance(source, bytes) else None

    def get_all(self) -> dict[bytes, bytes]:
        """Return all stored sources by name."""
        entries = [(name, self.get(name)) for name in self._databases[self._db_index]]
        return {name: source for name, source in entries if source is not None}

    def store(self, name: bytes, source: bytes) -> None:
        """Store a source without an expiry."""
        self._execute_and_record((b"SET", name, source))

    def store_for(self, duration_ms: int, name: bytes, source: bytes) -> None:
        """Store a source for `duration_ms`, or extend the expiry of an existing one.

        To avoid a write on every use, do nothing while more than half of that duration remains.
        """
        if self.has_half_of_ttl_left(duration_ms, name):
            return
        expires_at_ms = b"%d" % (self._databases[self._db_index].stamp_ms + duration_ms)
        if self.get(name) is None:
            self._execute_and_record((b"SET", name, source, b"PXAT", expires_at_ms))
        else:
            self._execute_and_record((b"PEXPIREAT", name, expires_at_ms))

    def has_half_of_ttl_left(self, duration_ms: int, name: bytes) -> bool:
        """Return whether `name` is stored, and has more than half of `duration_ms` left to live."""
        keyspace = self._databases[self._db_index]
        expires_at_ms = keyspace.expires_at_ms(name)
        lasts_long_enough = (
            expires_at_ms is None or expires_at_ms - keyspace.stamp_ms > duration_ms // 2
        )
        return lasts_long_enough and keyspace.get(name) is not None

    def remove(self, name: bytes) -> bool:
        """Remove a source, and return whether it existed."""
        exists = self.get(name) is not None
        if exists:
            self._execute_and_record((b"DEL", name))
        return exists

    def clear(self) -> None:
        """Remove all sources."""
        self._execute_and_record((b"FLUSHDB",))

    def _execute_and_record(self, request: Request) -> None:
        """Execute a write on the internal database, and record it for replication.

        Only a leader that is running a scripting command has a record, whose writes go into the
        log.
        """
        command = command_for(request)
        assert isinstance(command, Command), request
        keyspace = self._databases[self._db_index]
        if command.database_function is not None:
            command.database_function(self._databases, self._db_index, request, keyspace.stamp_ms)
        else:
            assert command.function is not None, request
            command.function(keyspace, request, keyspace.stamp_ms)
        if self._databases.script_record is not None:
            self._databases.script_record.add(self._db_index, request, request_size_bytes(request))
