"""A frozen view of the machine's state at one log entry, for consistency checks and snapshots.

To locate differences between replicas, the keys are partitioned by hash into *parts*, each with its
own digest.

Nodes compare digests to find out whether their states are equal, and which keys differ. There are
`PART_COUNT` parts, each a range of buckets. One more digest covers the state that belongs to no
key.
"""

from collections.abc import Iterator
from hashlib import blake2b
from itertools import islice
from typing import Final, TypeAlias

import attrs

from leto.kv.storage.collection import Value
from leto.kv.storage.databases import FrozenDatabases, release_databases
from leto.kv.storage.keyspace import BUCKET_COUNT
from leto.kv.storage.paged_string import (
    PagedString,
    iter_parts,
)
from leto.kv.storage.snapshot import write_snapshot
from leto.levels import SESSION_OWNERS_LEVEL
from leto.resp import RESP3, encode_reply
from leto.sessions.snapshot import write_sessions
from leto.sessions.table import FrozenSessions
from leto.steps import ELEMENTS_PER_STEP, Steps

PART_COUNT: Final = 1_024
DIGEST_BYTES: Final = 8
_BUCKETS_PER_PART: Final = BUCKET_COUNT // PART_COUNT

KeyDigest: TypeAlias = tuple[int, bytes, bytes]
"""A database index, a key, and a digest of the key's value and expiry time."""


@attrs.define(eq=False)
class FrozenState:
    """A copy-on-write view of a machine's state. It uses memory only as the machine changes."""

    _databases: FrozenDatabases
    _sessions: FrozenSessions
    _command_level: int

    def digests(self) -> Steps[bytes]:
        """Compute the digests of all parts and of the metadata in steps, and concatenate them."""
        digests: list[bytes] = []
        chunk_count = 0  # since the last yield
        for part in range(PART_COUNT):
            digest = blake2b(digest_size=DIGEST_BYTES)
            for chunk in self._serialize_part(part):
                digest.update(chunk)
                chunk_count += 1
                if chunk_count >= ELEMENTS_PER_STEP:
                    chunk_count = 0
                    yield
            digests.append(digest.digest())
        metadata_digest = blake2b(digest_size=DIGEST_BYTES)
        for chunk in self._serialize_metadata():
            metadata_digest.update(chunk)
            chunk_count += 1
            if chunk_count % ELEMENTS_PER_STEP == 0:
                yield
        return b"".join((*digests, metadata_digest.digest()))

    def key_digests(self, part: int) -> list[KeyDigest]:
        """Return a digest for each key in one part, so that nodes can find the keys that differ."""
        return [
            (db_index, key, _key_digest(key, value, expires_at_ms))
            for db_index, keyspace in self._databases.items()
            for key, value, expires_at_ms in keyspace.entries_in_buckets(_buckets_of_part(part))
        ]

    def snapshot(self, chunk_bytes: int) -> Iterator[bytes]:
        """Return an iterator over the chunks of a snapshot of this state."""
        return write_snapshot(self._databases, self._sessions, chunk_bytes, self._command_level)

    def release(self) -> None:
        """Release the frozen data. The view must not be used afterwards."""
        release_databases(self._databases)

    def _serialize_part(self, part: int) -> Iterator[bytes]:
        """Yield the bytes to hash for one part: the database index and contents of each key."""
        for db_index, keyspace in self._databases.items():
            for key, value, expires_at_ms in keyspace.entries_in_buckets(_buckets_of_part(part)):
                yield b"%d " % db_index
                yield from _serialize_key(key, value, expires_at_ms)

    def _serialize_metadata(self) -> Iterator[bytes]:
        """Yield the bytes to hash for everything but keys: counters, time, level and sessions."""
        for db_index, keyspace in self._databases.items():
            state = (db_index, keyspace.state.change_count, keyspace.state.prng_state)
            yield encode_reply((*state, keyspace.stamp_ms, keyspace.expiry_paused_until_ms), RESP3)
        yield b"%d" % self._command_level
        with_owners = self._command_level >= SESSION_OWNERS_LEVEL
        yield from write_sessions(self._sessions, with_owners=with_owners)


def _buckets_of_part(part: int) -> range:
    """Return the indexes of the keyspace buckets that make up a part."""
    return range(part * _BUCKETS_PER_PART, (part + 1) * _BUCKETS_PER_PART)


def _key_digest(key: bytes, value: Value, expires_at_ms: int | None) -> bytes:
    """Return a digest of a key, its value and its expiry time."""
    digest = blake2b(digest_size=DIGEST_BYTES)
    for chunk in _serialize_key(key, value, expires_at_ms):
        digest.update(chunk)
    return digest.digest()


def _serialize_key(key: bytes, value: Value, expires_at_ms: int | None) -> Iterator[bytes]:
    """Yield an unambiguous encoding of a key, its value and its expiry time, for hashing."""
    if isinstance(value, bytes):
        yield b"%d %d %d %b%b" % (len(key), expires_at_ms or 0, len(value), key, value)
        return
    if isinstance(value, PagedString):
        yield b"%d %d %d %b" % (len(key), expires_at_ms or 0, len(value), key)
        yield from iter_parts(value)
        return
    version, count = value.version, value.string_count
    yield b"%d %d %d %d %d %b" % (len(key), expires_at_ms or 0, value.code, version, count, key)
    strings = value.dump()
    while batch := list(islice(strings, 100)):
        yield b"".join([b"%d %b" % (len(string), string) for string in batch])
