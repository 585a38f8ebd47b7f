"""A streaming writer for RDB files that redis-server can load at startup.

The *dialect* is the variant of the format: for a version of Redis, or for Valkey.

This module writes the records around the values: database selection, expiry times, function
libraries and the checksum. Redis 5 can read the file unless it contains streams or functions, which
need Redis 7.0, expiring hash fields, which need 7.4, or the state of XADD IDMP or XNACK, which need
8.6 and 8.8. Redis 5's stream encoding is not used, because it would lose a stream's counters.
"""

from collections.abc import Iterator
from typing import Final

from leto.kv.rdb.checksum import crc64
from leto.kv.rdb.output import encode_length, encode_string
from leto.kv.rdb.reader import CHECKSUM_BYTES, Opcode
from leto.kv.rdb.values import rdb_type_of, write_value
from leto.kv.rdb_dialects import RdbDialect
from leto.kv.storage.databases import DATABASE_COUNT, LIBRARIES_DB, FrozenDatabases
from leto.kv.storage.keyspace import FrozenKeyspace

_REDIS_HEADER: Final = b"REDIS0009"
_VALKEY_HEADER: Final = b"VALKEY080"
_PARTS_MAX: Final = 2_000  # per chunk, to limit the time that a chunk of many tiny keys takes


def write_dump(
    databases: FrozenDatabases, chunk_bytes: int, dialect: RdbDialect = RdbDialect.REDIS
) -> Iterator[bytes]:
    """Generate an RDB file lazily, in chunks of about `chunk_bytes` and less than twice that."""
    checksum = 0
    for chunk in _join_into_chunks(_write_parts(databases, dialect), chunk_bytes):
        checksum = crc64(chunk, checksum)
        yield chunk
    yield checksum.to_bytes(CHECKSUM_BYTES, "little")


def _join_into_chunks(parts: Iterator[bytes], chunk_bytes: int) -> Iterator[bytes]:
    """Regroup parts of any size into chunks of about `chunk_bytes`, or of `_PARTS_MAX` parts."""
    buffered: list[bytes] = []
    size_bytes = 0
    for part in parts:
        for offset in range(0, len(part), chunk_bytes):
            buffered.append(part[offset : offset + chunk_bytes])
            size_bytes += len(buffered[-1])
            if size_bytes >= chunk_bytes or len(buffered) >= _PARTS_MAX:
                yield b"".join(buffered)
                buffered, size_bytes = [], 0
    yield b"".join(buffered)


def _write_parts(databases: FrozenDatabases, dialect: RdbDialect) -> Iterator[bytes]:
    """Yield the file without its checksum: header, function libraries, databases and end marker.

    `databases` is a point-in-time copy, taken at `stamp_ms`. Function libraries are stored as the
    values of the internal database `LIBRARIES_DB`. Only the databases below `DATABASE_COUNT` are
    visible to clients, so only those are written as databases.
    """
    yield _VALKEY_HEADER if dialect is RdbDialect.VALKEY else _REDIS_HEADER
    created_at_s = b"%d" % (databases[0].stamp_ms // 1000)
    yield b"%c%b%b" % (Opcode.AUX, encode_string(b"ctime"), encode_string(created_at_s))
    if LIBRARIES_DB in databases:
        for _, source, _ in databases[LIBRARIES_DB].entries():
            assert isinstance(source, bytes), "a library is stored as its source code"
            yield b"%c%b" % (Opcode.LIBRARY, encode_string(source))
    for db_index, keyspace in databases.items():
        if db_index < DATABASE_COUNT and keyspace.key_count:
            yield b"%c%b" % (Opcode.DATABASE, encode_length(db_index))
            yield from _write_keys(keyspace, dialect)
    yield bytes([Opcode.END])


def _write_keys(keyspace: FrozenKeyspace, dialect: RdbDialect) -> Iterator[bytes]:
    """Yield the RDB records of one database: the expiry, type, name and value of each key."""
    for key, value, expires_at_ms in keyspace.entries():
        if keyspace.key_filter is not None and not keyspace.key_filter(key):
            continue  # the key now belongs to another shard
        # While expiry is paused, a time can be negative. Redis would take -1 for "never".
        expiry_record = (
            b""
            if expires_at_ms is None
            else b"%c%b" % (Opcode.EXPIRE_TIME_MS, max(expires_at_ms, 1).to_bytes(8, "little"))
        )
        header = b"%b%c%b" % (expiry_record, rdb_type_of(value, dialect), encode_string(key))
        if isinstance(value, bytes):
            yield header + encode_string(value)
        else:
            yield header
            yield from write_value(value, dialect)
