"""All that a machine holds, as it was at one entry of the log: for nodes to compare, and to take over.

Responsible for digests from which two nodes see whether they hold the same, and by which keys they differ.
The keys are in parts, by their shards; the last digest is of what belongs to no key.
"""

from collections.abc import Iterator
from hashlib import blake2b
from itertools import islice
from typing import Final, TypeAlias

import attrs

from leto.control_commands import SESSION_OWNERS_LEVEL
from leto.kv.storage.databases import FrozenDatabases, release_databases
from leto.kv.storage.keyspace import BUCKET_COUNT, Value
from leto.kv.storage.snapshot import write_snapshot
from leto.resp import RESP3, encode_reply
from leto.sessions.snapshot import write_sessions
from leto.sessions.table import FrozenSessions
from leto.steps import ELEMENTS_PER_STEP, Steps

PART_COUNT: Final = 1_024
DIGEST_BYTES: Final = 8
_BUCKETS_PER_PART: Final = BUCKET_COUNT // PART_COUNT

KeyDigest: TypeAlias = tuple[int, bytes, bytes]
"""The number of a database, a key, and what its value and expiry are known by."""


@attrs.define(eq=False)
class FrozenState:
    """What a machine held; costs nothing until that changes."""

    _databases: FrozenDatabases
    _sessions: FrozenSessions
    _command_level: int

    def digests(self) -> Steps[bytes]:
        """The digest of each part, and of the rest."""
        digests: list[bytes] = []
        elements = 0  # since the last step
        for part in range(PART_COUNT):
            digest = blake2b(digest_size=DIGEST_BYTES)
            for piece in self._serialize_part(part):
                digest.update(piece)
                elements += 1
                if elements >= ELEMENTS_PER_STEP:
                    elements = 0
                    yield
            digests.append(digest.digest())
        rest = blake2b(digest_size=DIGEST_BYTES)
        for piece in self._serialize_metadata():
            rest.update(piece)
            elements += 1
            if elements % ELEMENTS_PER_STEP == 0:
                yield
        return b"".join((*digests, rest.digest()))

    def key_digests(self, part: int) -> list[KeyDigest]:
        """The keys of a part."""
        return [
            (number, key, _key_digest(key, value, due_ms))
            for number, keys in self._databases.items()
            for key, value, due_ms in keys.entries_in_buckets(_buckets_of_part(part))
        ]

    def snapshot(self, chunk_bytes: int) -> Iterator[bytes]:
        """The bytes from which a machine is restored to this content."""
        return write_snapshot(self._databases, self._sessions, chunk_bytes, self._command_level)

    def release(self) -> None:
        """Release the frozen data: the comparison is over."""
        release_databases(self._databases)

    def _serialize_part(self, part: int) -> Iterator[bytes]:
        for number, keys in self._databases.items():
            for key, value, due_ms in keys.entries_in_buckets(_buckets_of_part(part)):
                yield b"%d " % number
                yield from _serialize_key(key, value, due_ms)

    def _serialize_metadata(self) -> Iterator[bytes]:
        for number, keys in self._databases.items():
            state = (number, keys.state.change_count, keys.state.prng_state)
            yield encode_reply((*state, keys.stamp_ms, keys.expiry_paused_until_ms), RESP3)
        yield b"%d" % self._command_level
        with_owners = self._command_level >= SESSION_OWNERS_LEVEL
        yield from write_sessions(self._sessions, with_owners=with_owners)


def _buckets_of_part(part: int) -> range:
    return range(part * _BUCKETS_PER_PART, (part + 1) * _BUCKETS_PER_PART)


def _key_digest(key: bytes, value: Value, due_ms: int | None) -> bytes:
    digest = blake2b(digest_size=DIGEST_BYTES)
    for piece in _serialize_key(key, value, due_ms):
        digest.update(piece)
    return digest.digest()


def _serialize_key(key: bytes, value: Value, due_ms: int | None) -> Iterator[bytes]:
    """The bytes that say what a key holds, and nothing else."""
    if isinstance(value, bytes):
        yield b"%d %d %d %b%b" % (len(key), due_ms or 0, len(value), key, value)
        return
    version, count = value.version, value.string_count
    yield b"%d %d %d %d %d %b" % (len(key), due_ms or 0, value.code, version, count, key)
    strings = value.dump()
    while some := list(islice(strings, 100)):
        yield b"".join([b"%d %b" % (len(string), string) for string in some])
