"""The sources of scripts, or of libraries: what the cluster keeps of them, by name.

Responsible for changing them as plain commands do, so that the log can have these commands in place
of the script that was run.
"""

from typing import Final

from leto.kv.commands.table import Command, command_for
from leto.kv.storage.databases import Databases
from leto.resp import Request


class SourceCache:
    """What one of the databases holds that no client can select."""

    def __init__(self, databases: Databases, db_index: int) -> None:
        self._databases = databases
        self._db_index: Final = db_index

    def get(self, name: bytes) -> bytes | None:
        """The source of that name."""
        source = self._databases[self._db_index].get(name)
        return source if isinstance(source, bytes) else None

    def get_all(self) -> dict[bytes, bytes]:
        """Each with its name."""
        found = [(name, self.get(name)) for name in self._databases[self._db_index]]
        return {name: source for name, source in found if source is not None}

    def store(self, name: bytes, source: bytes) -> None:
        """Keep one for good."""
        self._execute_and_record((b"SET", name, source))

    def store_for(self, duration_ms: int, name: bytes, source: bytes) -> None:
        """Keep one for about so long from now, unless it is kept for longer."""
        keyspace = self._databases[self._db_index]
        if self.is_stored_for(duration_ms, name):
            return
        until_ms = b"%d" % (keyspace.stamp_ms + duration_ms)
        if self.get(name) is None:
            self._execute_and_record((b"SET", name, source, b"PXAT", until_ms))
        else:
            self._execute_and_record((b"PEXPIREAT", name, until_ms))

    def is_stored_for(self, duration_ms: int, name: bytes) -> bool:
        """Whether `store_for` would change nothing."""
        keyspace = self._databases[self._db_index]
        due_ms = keyspace.expires_at_ms(name)
        is_kept = due_ms is None or due_ms - keyspace.stamp_ms > duration_ms // 2
        return is_kept and self.get(name) is not None

    def remove(self, name: bytes) -> bool:
        """Forget one. Whether it was there."""
        is_there = self.get(name) is not None
        if is_there:
            self._execute_and_record((b"DEL", name))
        return is_there

    def clear(self) -> None:
        """Forget all."""
        self._execute_and_record((b"FLUSHDB",))

    def _execute_and_record(self, request: Request) -> None:
        command = command_for(request)
        assert isinstance(command, Command), request
        keyspace = self._databases[self._db_index]
        if command.database_function is not None:
            command.database_function(self._databases, self._db_index, request, keyspace.stamp_ms)
        else:
            assert command.function is not None, request
            command.function(keyspace, request, keyspace.stamp_ms)
        if self._databases.script_record is not None:
            self._databases.script_record.add(self._db_index, request)
