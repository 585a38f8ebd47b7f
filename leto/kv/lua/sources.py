"""The sources of scripts, or of libraries: what the cluster keeps of them, by name.

Responsible for changing them as plain commands do, so that the log can have these commands in place
of the script that was run.
"""

from typing import Final

from leto.kv.commands.table import Command, command_for
from leto.kv.storage.databases import Databases
from leto.resp import Request


class Sources:
    """What one of the databases holds that no client can select."""

    def __init__(self, databases: Databases, number: int) -> None:
        self._databases = databases
        self._number: Final = number

    def get(self, name: bytes) -> bytes | None:
        """The source of that name."""
        source = self._databases[self._number].get(name)
        return source if isinstance(source, bytes) else None

    def all(self) -> dict[bytes, bytes]:
        """Each with its name."""
        found = [(name, self.get(name)) for name in self._databases[self._number]]
        return {name: source for name, source in found if source is not None}

    def keep(self, name: bytes, source: bytes) -> None:
        """Keep one for good."""
        self._do((b"SET", name, source))

    def keep_for(self, duration_ms: int, name: bytes, source: bytes) -> None:
        """Keep one for about so long from now, unless it is kept for longer."""
        keyspace = self._databases[self._number]
        if self.is_kept_for(duration_ms, name):
            return
        until_ms = b"%d" % (keyspace.stamp_ms + duration_ms)
        if self.get(name) is None:
            self._do((b"SET", name, source, b"PXAT", until_ms))
        else:
            self._do((b"PEXPIREAT", name, until_ms))

    def is_kept_for(self, duration_ms: int, name: bytes) -> bool:
        """Whether `keep_for` would change nothing."""
        keyspace = self._databases[self._number]
        due_ms = keyspace.due_ms(name)
        is_kept = due_ms is None or due_ms - keyspace.stamp_ms > duration_ms // 2
        return is_kept and self.get(name) is not None

    def forget(self, name: bytes) -> bool:
        """Forget one. Whether it was there."""
        is_there = self.get(name) is not None
        if is_there:
            self._do((b"DEL", name))
        return is_there

    def clear(self) -> None:
        """Forget all."""
        self._do((b"FLUSHDB",))

    def _do(self, request: Request) -> None:
        command = command_for(request)
        assert isinstance(command, Command), request
        keyspace = self._databases[self._number]
        if command.across is not None:
            command.across(self._databases, self._number, request, keyspace.stamp_ms)
        else:
            assert command.function is not None, request
            command.function(keyspace, request, keyspace.stamp_ms)
        if self._databases.script_record is not None:
            self._databases.script_record.add(self._number, request)
