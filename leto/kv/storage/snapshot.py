"""The bytes of a snapshot: frozen databases, written and read back.

Responsible for the format alone; whether the bytes arrived whole (checksums) is
known to those parts that store and send them. The stream may be cut anywhere.

    header   8 bytes  "leto-kv" and the format's version, 1 to 4
             8        stamp in milliseconds
             8        count of keys; in version 3 the time until which expiry is held (6 bytes; since
                      command level 3), and the command level (2 bytes)
    sessions          not in version 1: see `leto.sessions.snapshot`
    entry    4        length of the key
             4        length of the value
             8        due time in milliseconds, 0 if the key does not expire
                      key, value

Version 3 also has collections and further databases. There an entry begins with one byte: 0 and
the above for a string, or the code of a collection, and then

             4        length of the key
             8        due time in milliseconds, 0 if the key does not expire
             8        version of the value
             8        count of strings
                      key, then each string behind its length (4 bytes)

and there is a header of each database, the first one's directly behind the sessions:

             1        its number
             8        count of its keys
             8        changes of collections so far
             8        the state of chance

Version 4 is written from command level 6 on. It is version 3 with the owners of sessions.

All numbers are big-endian and unsigned. Entries stand in the keyspace's order,
expired keys are left out: nodes with the same state write the same bytes. A version is
written only once something needs it, so what an older Leto could hold, it can read.
"""

import struct
from collections.abc import Iterator
from typing import Final

import attrs

from leto.control_commands import SESSION_OWNERS_LEVEL
from leto.kv.storage.collection import Collection
from leto.kv.storage.databases import SHARD_MAP_DB, Databases, FrozenDatabases
from leto.kv.storage.keyspace import FrozenKeyspace, KeyspaceState
from leto.kv.types.registry import COLLECTION_TYPES
from leto.machine import SnapshotUnreadable
from leto.sessions import SessionTable
from leto.sessions.snapshot import SessionsReader, write_sessions
from leto.sessions.table import FrozenSessions

_MAGIC_WITHOUT_SESSIONS: Final = b"leto-kv\x01"
_MAGIC_WITH_SESSIONS: Final = b"leto-kv\x02"
_MAGIC_WITH_COLLECTIONS: Final = b"leto-kv\x03"
_WITH_OWNERS: Final = b"leto-kv\x04"
_HEADER: Final = struct.Struct(">8sQQ")
_DATABASE: Final = struct.Struct(">BQQQ")
_ENTRY: Final = struct.Struct(">IIQ")
_CODE: Final = struct.Struct(">B")
_COLLECTION: Final = struct.Struct(">IQQQ")
_LENGTH: Final = struct.Struct(">I")

_STRING: Final = b"\0"  # in place of a collection's code
_LEVEL_BITS: Final = 16
_PARTS_MAX: Final = 4_000  # of a chunk: each must soon be done, however tiny its keys


def write_snapshot(
    databases: FrozenDatabases,
    sessions: FrozenSessions,
    chunk_bytes: int,
    command_level: int = 1,
) -> Iterator[bytes]:
    """Write chunks of about `chunk_bytes`, below twice that, each when it is asked for.

    Where the content is small things, chunks are smaller: each costs a bounded time.
    """
    parts: list[bytes] = []
    size_bytes = 0
    for part in _split_large_parts(_write_parts(databases, sessions, command_level), chunk_bytes):
        parts.append(part)
        size_bytes += len(part)
        if size_bytes >= chunk_bytes or len(parts) >= _PARTS_MAX:
            yield b"".join(parts)
            parts.clear()
            size_bytes = 0
    if parts:
        yield b"".join(parts)


def _write_parts(
    databases: FrozenDatabases, sessions: FrozenSessions, command_level: int
) -> Iterator[bytes]:
    first = databases[0]
    has_only_strings = command_level == 1 and len(databases) == 1 and first.state == KeyspaceState()
    if not has_only_strings:
        magic = _WITH_OWNERS if command_level >= SESSION_OWNERS_LEVEL else _MAGIC_WITH_COLLECTIONS
        number = first.expiry_paused_until_ms << _LEVEL_BITS | command_level
    else:
        magic = _MAGIC_WITH_SESSIONS if sessions.registered else _MAGIC_WITHOUT_SESSIONS
        number = first.key_count
    yield _HEADER.pack(magic, first.stamp_ms, number)
    if magic != _MAGIC_WITHOUT_SESSIONS:
        yield from write_sessions(sessions, with_owners=magic == _WITH_OWNERS)
    if has_only_strings:
        for key, value, due_ms in first.entries():
            assert isinstance(value, bytes), "a collection has changed the state"
            yield b"%b%b" % (_ENTRY.pack(len(key), len(value), due_ms or 0), key)
            yield value
        return
    for number, keys in databases.items():
        state = keys.state
        yield _DATABASE.pack(number, keys.key_count, state.change_count, state.prng_state)
        yield from _write_entries(keys)


def _write_entries(keys: FrozenKeyspace) -> Iterator[bytes]:
    for key, value, due_ms in keys.entries():
        if isinstance(value, bytes):
            yield b"%b%b%b" % (_STRING, _ENTRY.pack(len(key), len(value), due_ms or 0), key)
            yield value
            continue
        header = _COLLECTION.pack(len(key), due_ms or 0, value.version, value.string_count)
        yield b"%b%b%b" % (_CODE.pack(value.code), header, key)
        for string in value.dump():
            yield _LENGTH.pack(len(string)) + string


def _split_large_parts(parts: Iterator[bytes], part_bytes_max: int) -> Iterator[bytes]:
    for part in parts:
        if len(part) <= part_bytes_max:
            yield part
            continue
        for at in range(0, len(part), part_bytes_max):
            yield part[at : at + part_bytes_max]


@attrs.define
class _PartialCollection:
    """A collection of which not all strings have been read."""

    value: Collection
    key: bytes
    expires_at_ms: int
    version: int
    remaining_strings: int  # strings


class SnapshotReader:
    """Fills databases and a table of sessions from a snapshot, however it was cut."""

    def __init__(self, databases: Databases, table: SessionTable) -> None:
        self.command_level = 1
        self._databases = databases
        self._session_table = table
        self._sessions_reader: SessionsReader | None = None  # while these are being read
        self._keyspace = databases.first  # which the next entries belong to
        self._stamp_ms = 0
        self._remaining_entries: int | None = (
            None  # entries of this database; None before the header
        )
        self._has_collections = False  # and with them several databases
        self._collection: _PartialCollection | None = None  # while its strings are being read
        self._chunks: list[bytes] = []  # from the first byte not understood yet
        self._chunks_bytes = 0
        self._needed_bytes = _HEADER.size  # with fewer there is nothing to read

    def read(self, chunk: bytes) -> None:
        """Take in what this chunk completes.

        Raises:
            SnapshotUnreadable: what arrived cannot be the beginning of a snapshot.
        """
        self._chunks.append(chunk)
        self._chunks_bytes += len(chunk)
        if self._chunks_bytes < self._needed_bytes:
            return
        data = b"".join(self._chunks)
        at, after = -1, 0
        while after != at and len(data) - after >= self._needed_bytes:
            at, after = after, self._read_part(data, after)
        self._chunks = [data[after:]]
        self._chunks_bytes = len(data) - after

    def finish(self) -> None:
        """Make sure that the snapshot was whole.

        Raises:
            SnapshotUnreadable: it was not.
        """
        if self._remaining_entries is None:
            raise SnapshotUnreadable("the snapshot ends within its header")
        if self._sessions_reader is not None:
            raise SnapshotUnreadable("the snapshot ends within its sessions")
        if self._remaining_entries:
            raise SnapshotUnreadable(
                f"the snapshot ends {self._remaining_entries} entries too early"
            )
        if self._collection is not None or self._chunks_bytes:
            raise SnapshotUnreadable("the snapshot ends within an entry")

    def _read_part(self, data: bytes, at: int) -> int:
        """Take in one part, or many of the same kind; return where the rest begins."""
        if self._remaining_entries is None:
            return self._read_header(data)
        if self._sessions_reader is not None:
            return self._read_sessions(self._sessions_reader, data, at)
        if self._collection is not None:
            return self._read_elements(self._collection, data, at)
        if self._remaining_entries:
            is_string = not self._has_collections or not data[at]
            return self._read_strings(data, at) if is_string else self._read_collection(data, at)
        if self._has_collections:
            return self._read_database(data, at)
        raise SnapshotUnreadable(f"{len(data) - at} bytes follow the snapshot's last entry")

    def _read_header(self, data: bytes) -> int:
        magic, self._stamp_ms, self._remaining_entries = _HEADER.unpack_from(data)
        if magic not in {
            _MAGIC_WITHOUT_SESSIONS,
            _MAGIC_WITH_SESSIONS,
            _MAGIC_WITH_COLLECTIONS,
            _WITH_OWNERS,
        }:
            raise SnapshotUnreadable(f"not a snapshot that this version reads: {magic!r}")
        self._keyspace.restore_state(self._stamp_ms, KeyspaceState())
        if magic != _MAGIC_WITHOUT_SESSIONS:
            self._sessions_reader = SessionsReader(
                self._session_table, with_owners=magic == _WITH_OWNERS
            )
        if magic in {_MAGIC_WITH_COLLECTIONS, _WITH_OWNERS}:
            self._has_collections = True
            self.command_level = self._remaining_entries & (1 << _LEVEL_BITS) - 1
            self._databases.pause_expiry(self._remaining_entries >> _LEVEL_BITS)
            self._remaining_entries = 0  # their headers count the keys
        self._needed_bytes = 1
        return _HEADER.size

    def _read_sessions(self, reader: SessionsReader, data: bytes, at: int) -> int:
        at = reader.read(data, at)
        self._needed_bytes = reader.wanted_bytes
        if reader.is_done:
            self._sessions_reader = None
            self._needed_bytes = 1
        return at

    def _read_database(self, data: bytes, at: int) -> int:
        self._needed_bytes = _DATABASE.size
        if len(data) - at < _DATABASE.size:
            return at
        number, self._remaining_entries, change_count, chance = _DATABASE.unpack_from(data, at)
        if number > SHARD_MAP_DB:
            raise SnapshotUnreadable(f"there is no database {number}")
        self._keyspace = self._databases[number]
        self._keyspace.restore_state(self._stamp_ms, KeyspaceState(change_count, chance))
        self._needed_bytes = 1
        return at + _DATABASE.size

    def _read_strings(self, data: bytes, at: int) -> int:
        """Take in keys with string values, as far as there are any."""
        assert self._remaining_entries is not None, "entries follow the header"
        unpack, end, code_bytes = _ENTRY.unpack_from, len(data), int(self._has_collections)
        header_bytes = code_bytes + _ENTRY.size
        keys: list[bytes] = []
        values: list[bytes] = []
        due: list[tuple[int, bytes]] = []
        self._needed_bytes = 1
        for _ in range(self._remaining_entries):
            key_at = at + header_bytes
            if key_at > end or (code_bytes and data[at]):
                self._needed_bytes = header_bytes
                break
            key_bytes, value_bytes, due_ms = unpack(data, at + code_bytes)
            value_at = key_at + key_bytes
            after = value_at + value_bytes
            if after > end:
                self._needed_bytes = after - at
                break
            keys.append(data[key_at:value_at])
            values.append(data[value_at:after])
            if due_ms:
                due.append((due_ms, keys[-1]))
            at = after
        self._keyspace.restore_strings(keys, values, due)
        self._remaining_entries -= len(keys)
        return at

    def _read_collection(self, data: bytes, at: int) -> int:
        """Take in a key with the collection that its elements are to fill."""
        self._needed_bytes = _CODE.size + _COLLECTION.size
        if len(data) - at < self._needed_bytes:
            return at
        header: tuple[int, int, int, int] = _COLLECTION.unpack_from(data, at + _CODE.size)
        key_bytes, due_ms, version, count = header
        key_at = at + self._needed_bytes
        self._needed_bytes += key_bytes
        if len(data) - at < self._needed_bytes:
            return at
        kind = COLLECTION_TYPES.get(data[at])
        if kind is None:
            raise SnapshotUnreadable(f"not a type that this version knows: {data[at]}")
        self._collection = _PartialCollection(
            kind(), data[key_at : key_at + key_bytes], due_ms, version, count
        )
        self._needed_bytes = _LENGTH.size
        return key_at + key_bytes

    def _read_elements(self, reading: _PartialCollection, data: bytes, at: int) -> int:
        """Take in as many strings of a collection as are whole; keep it when it has all."""
        strings: list[bytes] = []
        ends = [at]
        while len(strings) < reading.remaining_strings:
            self._needed_bytes = _LENGTH.size
            if len(data) - at < self._needed_bytes:
                break
            (size,) = _LENGTH.unpack_from(data, at)
            self._needed_bytes += size
            if len(data) - at < self._needed_bytes:
                break
            strings.append(data[at + _LENGTH.size : at + self._needed_bytes])
            at += self._needed_bytes
            ends.append(at)
        value = reading.value
        whole = len(strings) - len(strings) % value.strings_per_element
        value.load(strings[:whole])
        reading.remaining_strings -= whole
        if whole < len(strings):
            self._needed_bytes += at - ends[whole]  # an element is taken in as a whole
        if not reading.remaining_strings:
            self._keyspace.restore_collection(reading.key, value, reading.version)
            if reading.expires_at_ms:
                self._keyspace.expire_at(reading.key, reading.expires_at_ms)
            assert self._remaining_entries is not None, "entries follow the header"
            self._remaining_entries -= 1
            self._collection = None
            self._needed_bytes = 1
        return ends[whole]
