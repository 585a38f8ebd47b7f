"""All that the key-value machine holds, and time.

Responsible for the databases, users and sessions as one: what they take, how time passes for all of them,
and their snapshots. What requests do to them is known to `leto.kv.machine`.
"""

from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import TYPE_CHECKING, Final
from zlib import crc32

from leto.kv.groups.changes import BEGIN, StoredGroups
from leto.kv.groups.slots import first_session_id
from leto.kv.keys import commands as keys
from leto.kv.rdb import write_dump
from leto.kv.storage.content import Content
from leto.kv.storage.databases import LIBRARIES, SETTINGS, Databases, let_go
from leto.kv.storage.keyspace import Keyspace, Noted
from leto.kv.storage.snapshot import SnapshotReader
from leto.kv.types.streams.value import Stream
from leto.kv.users import Users
from leto.machine import SnapshotUnreadable
from leto.resp import Request, Simple
from leto.sessions import SessionTable
from leto.steps import ELEMENTS_AT_ONCE, Long, Steps

if TYPE_CHECKING:
    from leto.kv.groups.table import GroupTable

SNAPSHOT_CHUNK_BYTES: Final = 64 * 1024  # about 1 ms of work with small values
_DIGEST_BYTES: Final = 16


def _to_the_end(pieces: Iterator[bytes], at_the_end: Callable[[], None]) -> Iterator[bytes]:
    """Yield the pieces, and call `at_the_end` after the last one to free their source."""
    yield from pieces
    at_the_end()


def _ignore(_words: Request) -> None:
    """No door has asked for changes of the groups."""


class Holdings:
    """Databases, users and sessions."""

    def __init__(self, databases: Databases | None = None, users: Users | None = None) -> None:
        self.correction_ms = 0  # of the stamps, to be Unix time; the same
        self.command_level = 1  # that the log has reached; the same
        self._databases = Databases() if databases is None else databases
        self.users = Users(self._databases) if users is None else users
        self._sessions = SessionTable()
        self._origin: SessionTable | None = None  # of a fork that has not needed its own yet
        self._restoring: SnapshotReader | None = None
        self._users_changed: Callable[[int | None], None] = lambda _: None
        self._settings_changed: Callable[[], None] = lambda: None
        self.groups: GroupTable | None = None  # None while there is one group
        # Called with the words of each change of the groups; with none after a snapshot.
        self.groups_changed: Callable[[Request], None] = _ignore

    @property
    def settings(self) -> dict[bytes, bytes]:
        """What CONFIG SET has set for all nodes, by name."""
        settings = self._databases.used(SETTINGS)
        if settings is None:
            return {}
        found = {name: settings.get(name) for name in sorted(settings)}
        return {name: value for name, value in found.items() if isinstance(value, bytes)}

    def shared_digests(self) -> tuple[int, ...]:
        """Digests of the users, the functions and the settings: groups compare them."""
        functions = settings = 0
        libraries = self._databases.used(LIBRARIES)
        for name in sorted(libraries or ()):
            functions = crc32(self._databases[LIBRARIES].string(name) or b"", functions)
        for setting in self.settings.items():
            settings = crc32(b"%b=%b\n" % setting, settings)
        return self.users.fingerprint, functions, settings

    @property
    def stored_groups(self) -> StoredGroups:
        """What the log says of the last division."""
        return StoredGroups(self._databases)

    def _change_groups(self, words: Request) -> None:
        stored = self.stored_groups
        stored.change(self.groups, words)
        self.groups = groups = stored.read()
        if words[0] == BEGIN and groups is not None:
            self._table().number_from(first_session_id(groups.own_slots.start))
        self.groups_changed(words)

    @property
    def stamp_ms(self) -> int:
        """The greatest stamp so far. Sessions know no other time."""
        return self.unix_ms - self.correction_ms

    @property
    def unix_ms(self) -> int:
        """The time by which keys expire: milliseconds since 1970, as far as the log knows."""
        return self._databases.first.stamp_ms

    @property
    def next_due_ms(self) -> int | None:
        """The Unix time at which the next key expires, None if none will."""
        return self._databases.next_due_ms

    @property
    def key_count(self) -> int:
        """Keys that exist."""
        return sum([keyspace.key_count for keyspace in self._databases])

    @property
    def summary(self) -> str:
        """What there is, in two words."""
        return f"{self.key_count} keys"

    @property
    def expiring_count(self) -> int:
        """Keys that exist and will expire."""
        return sum([keyspace.expiring_count for keyspace in self._databases])

    @property
    def expired_count(self) -> int:
        """Keys that have expired at this node since it started."""
        return sum([keyspace.expired_count for keyspace in self._databases])

    def keyspaces(self) -> Iterator[tuple[int, Keyspace]]:
        """The databases that clients have used, by number."""
        return self._databases.numbered()

    @property
    def memory_bytes(self) -> int:
        """An estimate of the memory that keys, values and sessions occupy."""
        keys_bytes = sum([keyspace.memory_bytes for keyspace in self._databases])
        return keys_bytes + self._sessions.memory_bytes

    def content(self) -> Content:
        """All that there is now, for other nodes to compare with theirs, or to take over."""
        # Sessions see time when they are used: by now all that are due have ended everywhere.
        databases, sessions = self._databases.freeze(), self._table().freeze()
        return Content(databases, sessions, self.command_level)

    def _correct_time(self, correction_ms: int) -> None:
        """Let Unix time be another one; a key that has expired stays away."""
        unix_ms = self.stamp_ms + correction_ms
        self.correction_ms = correction_ms
        self._databases.set_time(unix_ms)

    def advance_time(self, stamp_ms: int) -> Long[None] | None:
        """Let time pass: keys and fields that are due by then are gone.

        If very many fields are, this is left to be done in steps, before anything else.
        """
        unix_ms = stamp_ms + self.correction_ms
        if self._databases.due_element_count(unix_ms) > ELEMENTS_AT_ONCE:
            return Long(self._advance_time_in_steps(unix_ms))
        self._advance_time(unix_ms)
        return None

    def _advance_time_in_steps(self, unix_ms: int) -> Steps[None]:
        yield from self._databases.expire_elements(unix_ms)
        self._advance_time(unix_ms)

    def _advance_time(self, unix_ms: int) -> None:
        self._databases.advance_time(unix_ms)
        if self._sessions.memory_bytes:
            self._sessions.advance_time(self.stamp_ms)

    @property
    def has_unfreed(self) -> bool:
        """Whether values that no key has any more still take memory."""
        return self._databases.has_unfreed

    def free_in_steps(self) -> Steps[None]:
        """Free them, however quiet the log is."""
        while self.has_unfreed:
            self._databases.free()
            yield

    def note_changes(self, noted: Noted | None) -> None:
        """Note there which keys change, or none any more."""
        self._databases.note_changes(noted)

    @property
    def script_calls(self) -> dict[str, int]:
        """How often scripts have called each command at this node."""
        return self._databases.script_calls

    def show_calls(self, show: Callable[[int, Request], None] | None) -> None:
        """Show the commands of scripts, with the numbers of their databases, or none any more."""
        self._databases.show_call = show

    def take_script_reads(self) -> bool:
        """Tell if a script has read keys since this was last asked."""
        has_read, self._databases.scripts_have_read = self._databases.scripts_have_read, False
        return has_read

    def keyspace(self, number: int) -> Keyspace:
        """The database of a number."""
        return self._databases[number]

    def await_key(self, number: int, key: bytes) -> None:
        """Let `take_changed` tell of this key of a database."""
        self._databases[number].awaited_keys[key] = None

    def forget_key(self, number: int, key: bytes) -> None:
        """Take that back."""
        keyspace = self._databases[number]
        keyspace.awaited_keys.pop(key, None)
        keyspace.changed_keys.pop(key, None)

    def take_changed(self) -> list[tuple[int, bytes]]:
        """Say which awaited keys have changed since the last call."""
        return self._databases.take_changed()

    @property
    def is_restoring(self) -> bool:
        """Whether the machine holds only a part of a snapshot."""
        return self._restoring is not None

    def type_of(self, number: int, key: bytes) -> Simple:
        """What TYPE says of a key."""
        return keys.type_of(self._databases[number].get(key))

    def due_ms_of(self, number: int, key: bytes) -> int | None:
        """The Unix time at which a key expires, None if it does not."""
        return self._databases[number].due_ms(key)

    def last_id_of(self, number: int, key: bytes, group: bytes | None = None) -> bytes | None:
        """The last id of a stream; None if there is none, or it has not that group."""
        value = self._databases[number].get(key)
        if not isinstance(value, Stream) or (group is not None and group not in value.groups):
            return None
        return value.last_id

    def snapshot(self, chunk_bytes: int = SNAPSHOT_CHUNK_BYTES) -> Iterator[bytes]:
        """Freeze the state now; write it a chunk at a time, whatever happens meanwhile."""
        content = self.content()
        return _to_the_end(content.snapshot(chunk_bytes), content.let_go)

    def dump(self, piece_bytes: int = SNAPSHOT_CHUNK_BYTES) -> Iterator[bytes]:
        """As `snapshot`, but for redis-server: keys and libraries, without sessions and users."""
        databases = self._databases.freeze()
        return _to_the_end(write_dump(databases, piece_bytes), lambda: let_go(databases))

    def begin_restore(self) -> None:
        """Forget everything; the chunks of a snapshot follow."""
        self._clear()
        self._restoring = SnapshotReader(self._databases, self._sessions)

    def restore_chunk(self, chunk: bytes) -> None:
        """Take the next bytes of the snapshot, however they were cut.

        Raises:
            SnapshotUnreadable: they are not a snapshot; the machine is empty.
        """
        assert self._restoring is not None, "begin_restore comes first"
        try:
            self._restoring.read(chunk)
        except SnapshotUnreadable:
            self._abandon_restore()
            raise
        self._databases.first.sweep()  # what begin_restore left behind

    def finish_restore(self) -> None:
        """Be the machine that the snapshot was taken of.

        Raises:
            SnapshotUnreadable: the snapshot was not whole; the machine is empty.
        """
        assert self._restoring is not None, "begin_restore comes first"
        try:
            self._restoring.finish()
        except SnapshotUnreadable:
            self._abandon_restore()
            raise
        self._reach_level(self._restoring.command_level)
        if self.command_level > 1:  # else the table of sessions may be older
            self.correction_ms = self.unix_ms - self._sessions.stamp_ms
        self._databases.set_time(self.unix_ms)  # those that the snapshot does not name, too
        self._restoring = None
        self.users.restored()
        self._users_changed(None)
        self._settings_changed()
        self.groups = self.stored_groups.read()
        self.groups_changed(())

    def _reach_level(self, level: int) -> None:
        self.command_level = self._databases.command_level = level

    def _abandon_restore(self) -> None:
        self._clear()
        self._restoring = None

    def _clear(self) -> None:
        self._reach_level(1)
        self.correction_ms = 0
        self._databases.hold_expiry(0)
        self._databases.begin_restore()
        self.groups = self.stored_groups.read()
        self._sessions.clear()

    def digest(self) -> bytes:
        """Summarize the state, the order of the keys included. Looks at every key."""
        summary = blake2b(digest_size=_DIGEST_BYTES)
        for chunk in self.snapshot():
            summary.update(chunk)
        return summary.digest()

    def _table(self) -> SessionTable:
        """The sessions, at the log's time."""
        if self._origin is not None:
            self._sessions, self._origin = self._origin.fork(), None
        self._sessions.advance_time(self.stamp_ms)
        return self._sessions
