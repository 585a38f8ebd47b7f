"""The dump of a whole server, as redis-server loads it when it starts.

Responsible for what stands around the values: databases, expiry, libraries of functions, the checksum.
Redis 5 reads it if there are neither streams nor functions, else it takes 7.0: these are written in no
older form, since that would lose what they count.
"""

from collections.abc import Iterator
from typing import Final

from leto.kv.rdb.checksum import crc64
from leto.kv.rdb.output import encode_length, encode_string
from leto.kv.rdb.reader import CHECKSUM_BYTES, Opcode
from leto.kv.rdb.values import rdb_type_of, write_value
from leto.kv.storage.databases import DATABASE_COUNT, LIBRARIES_DB, FrozenDatabases
from leto.kv.storage.keyspace import FrozenKeyspace

_HEADER: Final = b"REDIS0009"
_PARTS_MAX: Final = 2_000  # of a piece: each must soon be done, however tiny its keys


def write_dump(databases: FrozenDatabases, chunk_bytes: int) -> Iterator[bytes]:
    """Write pieces of about `piece_bytes`, below twice that, each when it is asked for."""
    checksum = 0
    for piece in _join_into_chunks(_write_parts(databases), chunk_bytes):
        checksum = crc64(piece, checksum)
        yield piece
    yield checksum.to_bytes(CHECKSUM_BYTES, "little")


def _join_into_chunks(parts: Iterator[bytes], piece_bytes: int) -> Iterator[bytes]:
    gathered: list[bytes] = []
    size_bytes = 0
    for part in parts:
        for at in range(0, len(part), piece_bytes):
            gathered.append(part[at : at + piece_bytes])
            size_bytes += len(gathered[-1])
            if size_bytes >= piece_bytes or len(gathered) >= _PARTS_MAX:
                yield b"".join(gathered)
                gathered, size_bytes = [], 0
    yield b"".join(gathered)


def _write_parts(databases: FrozenDatabases) -> Iterator[bytes]:
    yield _HEADER
    created = b"%d" % (databases[0].stamp_ms // 1000)
    yield b"%c%b%b" % (Opcode.AUX, encode_string(b"ctime"), encode_string(created))
    if LIBRARIES_DB in databases:
        for _, source, _ in databases[LIBRARIES_DB].entries():
            assert isinstance(source, bytes), "a library is its source"
            yield b"%c%b" % (Opcode.LIBRARY, encode_string(source))
    for number, keys in databases.items():
        if number < DATABASE_COUNT and keys.key_count:
            yield b"%c%b" % (Opcode.DATABASE, encode_length(number))
            yield from _write_keys(keys)
    yield bytes([Opcode.END])


def _write_keys(keys: FrozenKeyspace) -> Iterator[bytes]:
    for key, value, due_ms in keys.entries():
        if keys.key_filter is not None and not keys.key_filter(key):
            continue  # another group has the current value
        due = (
            b""
            if due_ms is None
            else b"%c%b" % (Opcode.EXPIRE_TIME_MS, due_ms.to_bytes(8, "little"))
        )
        head = b"%b%c%b" % (due, rdb_type_of(value), encode_string(key))
        if isinstance(value, bytes):
            yield head + encode_string(value)
        else:
            yield head
            yield from write_value(value)
