"""All that the key-value machine holds, and time.

Responsible for the databases, users and sessions as one: what they take, how time passes for all of them,
and their snapshots. What requests do to them is known to `leto.kv.machine`.
"""

from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import TYPE_CHECKING, Final
from zlib import crc32

from leto.kv.acl import Users
from leto.kv.generic import commands as keys
from leto.kv.rdb import write_dump
from leto.kv.sharding.changes import BEGIN, StoredShardMap
from leto.kv.sharding.slots import first_session_id
from leto.kv.storage.databases import LIBRARIES_DB, SETTINGS_DB, Databases, release_databases
from leto.kv.storage.frozen_state import FrozenState
from leto.kv.storage.keyspace import DirtyKeys, Keyspace
from leto.kv.storage.snapshot import SnapshotReader
from leto.kv.types.streams.value import Stream
from leto.machine import SnapshotUnreadable
from leto.resp import Request, Simple
from leto.sessions import SessionTable
from leto.steps import ELEMENTS_AT_ONCE, Incremental, Steps

if TYPE_CHECKING:
    from leto.kv.sharding.shard_map import ShardMap

SNAPSHOT_CHUNK_BYTES: Final = 64 * 1024  # about 1 ms of work with small values
_DIGEST_BYTES: Final = 16


def _iter_then_call(pieces: Iterator[bytes], at_the_end: Callable[[], None]) -> Iterator[bytes]:
    """Yield the pieces, and call `at_the_end` after the last one to free their source."""
    yield from pieces
    at_the_end()


def _ignore_shard_map_change(_words: Request) -> None:
    """No door has asked for changes of the groups."""


class KeyValueState:
    """Databases, users and sessions."""

    def __init__(self, databases: Databases | None = None, users: Users | None = None) -> None:
        self.correction_ms = 0  # of the stamps, to be Unix time; the same
        self.command_level = 1  # that the log has reached; the same
        self._databases = Databases() if databases is None else databases
        self.users = Users(self._databases) if users is None else users
        self._sessions = SessionTable()
        self._parent_sessions: SessionTable | None = (
            None  # of a fork that has not needed its own yet
        )
        self._snapshot_reader: SnapshotReader | None = None
        self._on_users_changed: Callable[[int | None], None] = lambda _: None
        self._on_settings_changed: Callable[[], None] = lambda: None
        self.shard_map: ShardMap | None = None  # None while there is one group
        # Called with the words of each change of the groups; with none after a snapshot.
        self.on_shard_map_changed: Callable[[Request], None] = _ignore_shard_map_change

    @property
    def settings(self) -> dict[bytes, bytes]:
        """What CONFIG SET has set for all nodes, by name."""
        settings = self._databases.get_if_used(SETTINGS_DB)
        if settings is None:
            return {}
        found = {name: settings.get(name) for name in sorted(settings)}
        return {name: value for name, value in found.items() if isinstance(value, bytes)}

    def shared_digests(self) -> tuple[int, ...]:
        """Digests of the users, the functions and the settings: groups compare them."""
        functions = settings = 0
        libraries = self._databases.get_if_used(LIBRARIES_DB)
        for name in sorted(libraries or ()):
            functions = crc32(self._databases[LIBRARIES_DB].get_string(name) or b"", functions)
        for setting in self.settings.items():
            settings = crc32(b"%b=%b\n" % setting, settings)
        return self.users.fingerprint, functions, settings

    @property
    def stored_shard_map(self) -> StoredShardMap:
        """What the log says of the last division."""
        return StoredShardMap(self._databases)

    def _change_shard_map(self, words: Request) -> None:
        stored = self.stored_shard_map
        stored.apply(self.shard_map, words)
        self.shard_map = groups = stored.load()
        if words[0] == BEGIN and groups is not None:
            self._session_table().number_from(first_session_id(groups.own_slots.start))
        self.on_shard_map_changed(words)

    @property
    def stamp_ms(self) -> int:
        """The greatest stamp so far. Sessions know no other time."""
        return self.unix_ms - self.correction_ms

    @property
    def unix_ms(self) -> int:
        """The time by which keys expire: milliseconds since 1970, as far as the log knows."""
        return self._databases.first.stamp_ms

    @property
    def next_expiry_ms(self) -> int | None:
        """The Unix time at which the next key expires, None if none will."""
        return self._databases.next_expiry_ms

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
        return self._databases.items()

    @property
    def memory_bytes(self) -> int:
        """An estimate of the memory that keys, values and sessions occupy."""
        keys_bytes = sum([keyspace.memory_bytes for keyspace in self._databases])
        return keys_bytes + self._sessions.memory_bytes

    def freeze(self) -> FrozenState:
        """All that there is now, for other nodes to compare with theirs, or to take over."""
        # Sessions see time when they are used: by now all that are due have ended everywhere.
        databases, sessions = self._databases.freeze(), self._session_table().freeze()
        return FrozenState(databases, sessions, self.command_level)

    def _correct_time(self, correction_ms: int) -> None:
        """Let Unix time be another one; a key that has expired stays away."""
        unix_ms = self.stamp_ms + correction_ms
        self.correction_ms = correction_ms
        self._databases.set_time(unix_ms)

    def advance_time(self, stamp_ms: int) -> Incremental[None] | None:
        """Let time pass: keys and fields that are due by then are gone.

        If very many fields are, this is left to be done in steps, before anything else.
        """
        unix_ms = stamp_ms + self.correction_ms
        if self._databases.count_expired_elements(unix_ms) > ELEMENTS_AT_ONCE:
            return Incremental(self._advance_time_in_steps(unix_ms))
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
    def has_unfreed_values(self) -> bool:
        """Whether values that no key has any more still take memory."""
        return self._databases.has_unfreed_values

    def free_in_steps(self) -> Steps[None]:
        """Free them, however quiet the log is."""
        while self.has_unfreed_values:
            self._databases.free_some()
            yield

    def track_dirty_keys(self, dirty_keys: DirtyKeys | None) -> None:
        """Note there which keys change, or none any more."""
        self._databases.track_dirty_keys(dirty_keys)

    @property
    def script_calls(self) -> dict[str, int]:
        """How often scripts have called each command at this node."""
        return self._databases.script_calls

    def set_script_call_hook(self, show: Callable[[int, Request], None] | None) -> None:
        """Show the commands of scripts, with the numbers of their databases, or none any more."""
        self._databases.on_script_call = show

    def pop_script_read_flag(self) -> bool:
        """Tell if a script has read keys since this was last asked."""
        has_read, self._databases.scripts_have_read = self._databases.scripts_have_read, False
        return has_read

    def keyspace(self, number: int) -> Keyspace:
        """The database of a number."""
        return self._databases[number]

    def add_blocking_key(self, number: int, key: bytes) -> None:
        """Let `pop_ready_keys` tell of this key of a database."""
        self._databases[number].blocking_keys[key] = None

    def remove_blocking_key(self, number: int, key: bytes) -> None:
        """Take that back."""
        keyspace = self._databases[number]
        keyspace.blocking_keys.pop(key, None)
        keyspace.ready_keys.pop(key, None)

    def pop_ready_keys(self) -> list[tuple[int, bytes]]:
        """Say which awaited keys have changed since the last call."""
        return self._databases.pop_ready_keys()

    @property
    def is_restoring(self) -> bool:
        """Whether the machine holds only a part of a snapshot."""
        return self._snapshot_reader is not None

    def type_of(self, number: int, key: bytes) -> Simple:
        """What TYPE says of a key."""
        return keys.type_of(self._databases[number].get(key))

    def key_expires_at_ms(self, number: int, key: bytes) -> int | None:
        """The Unix time at which a key expires, None if it does not."""
        return self._databases[number].expires_at_ms(key)

    def last_stream_id(self, number: int, key: bytes, group: bytes | None = None) -> bytes | None:
        """The last id of a stream; None if there is none, or it has not that group."""
        value = self._databases[number].get(key)
        if not isinstance(value, Stream) or (group is not None and group not in value.groups):
            return None
        return value.last_id

    def snapshot(self, chunk_bytes: int = SNAPSHOT_CHUNK_BYTES) -> Iterator[bytes]:
        """Freeze the state now; write it a chunk at a time, whatever happens meanwhile."""
        content = self.freeze()
        return _iter_then_call(content.snapshot(chunk_bytes), content.release)

    def dump_rdb(self, chunk_bytes: int = SNAPSHOT_CHUNK_BYTES) -> Iterator[bytes]:
        """As `snapshot`, but for redis-server: keys and libraries, without sessions and users."""
        databases = self._databases.freeze()
        return _iter_then_call(
            write_dump(databases, chunk_bytes), lambda: release_databases(databases)
        )

    def begin_restore(self) -> None:
        """Forget everything; the chunks of a snapshot follow."""
        self._clear()
        self._snapshot_reader = SnapshotReader(self._databases, self._sessions)

    def restore_chunk(self, chunk: bytes) -> None:
        """Take the next bytes of the snapshot, however they were cut.

        Raises:
            SnapshotUnreadable: they are not a snapshot; the machine is empty.
        """
        assert self._snapshot_reader is not None, "begin_restore comes first"
        try:
            self._snapshot_reader.read(chunk)
        except SnapshotUnreadable:
            self._abandon_restore()
            raise
        self._databases.first.sweep()  # what begin_restore left behind

    def finish_restore(self) -> None:
        """Be the machine that the snapshot was taken of.

        Raises:
            SnapshotUnreadable: the snapshot was not whole; the machine is empty.
        """
        assert self._snapshot_reader is not None, "begin_restore comes first"
        try:
            self._snapshot_reader.finish()
        except SnapshotUnreadable:
            self._abandon_restore()
            raise
        self._set_command_level(self._snapshot_reader.command_level)
        if self.command_level > 1:  # else the table of sessions may be older
            self.correction_ms = self.unix_ms - self._sessions.stamp_ms
        self._databases.set_time(self.unix_ms)  # those that the snapshot does not name, too
        self._snapshot_reader = None
        self.users.on_restored()
        self._on_users_changed(None)
        self._on_settings_changed()
        self.shard_map = self.stored_shard_map.load()
        self.on_shard_map_changed(())

    def _set_command_level(self, level: int) -> None:
        self.command_level = self._databases.command_level = level

    def _abandon_restore(self) -> None:
        self._clear()
        self._snapshot_reader = None

    def _clear(self) -> None:
        self._set_command_level(1)
        self.correction_ms = 0
        self._databases.pause_expiry(0)
        self._databases.begin_restore()
        self.shard_map = self.stored_shard_map.load()
        self._sessions.clear()

    def digest(self) -> bytes:
        """Summarize the state, the order of the keys included. Looks at every key."""
        summary = blake2b(digest_size=_DIGEST_BYTES)
        for chunk in self.snapshot():
            summary.update(chunk)
        return summary.digest()

    def _session_table(self) -> SessionTable:
        """The sessions, at the log's time."""
        if self._parent_sessions is not None:
            self._sessions, self._parent_sessions = self._parent_sessions.fork(), None
        self._sessions.advance_time(self.stamp_ms)
        return self._sessions
