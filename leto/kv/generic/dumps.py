"""DUMP and RESTORE, which serialize a single value.

A payload is in Redis's RDB format, or in Leto's own older format, depending on the command level. A
*chunk* is a batch of a value's strings.

There are two payload formats. Redis's format is a value in RDB encoding (`leto.kv.rdb`), followed
by a 2-byte RDB version and a CRC-64. Below command level 3, only Leto's own format is used. RESTORE
accepts that at every level:

    1 byte   0 for a string, the code of a collection, or 255 for function libraries
             the string, or the collection's strings, each with a 4-byte length prefix
    1        the format's version, 1
    4        the CRC-32 of all preceding bytes

A client can forge a checksum, so each collection type validates a payload before loading it.
"""

import struct
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final, TypeAlias
from zlib import crc32

from leto.kv import errors
from leto.kv.commands.options import at_least_parser, read_at_least, read_integer, read_options
from leto.kv.commands.stepwise import run_stepwise
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError, required
from leto.kv.rdb import ChunkedCollection, MalformedRdb, RdbDialect, RdbInput
from leto.kv.rdb.checksum import crc64, crc64_in_steps
from leto.kv.rdb.input import STRING_BYTES_MAX, StringTooBig
from leto.kv.rdb.output import encode_string
from leto.kv.rdb.reader import CHECKSUM_BYTES, FIRST_VALKEY_VERSION, Opcode, read_value
from leto.kv.rdb.values import (
    CHUNK_ELEMENTS,
    EXPIRING_HASH,
    STREAM,
    STREAM_WITH_PRODUCERS,
    STREAM_WITH_RELEASED,
    STRING,
    Chunk,
    rdb_type_of,
    read_collection,
    read_string,
    write_value,
)
from leto.kv.storage.collection import Collection, Value
from leto.kv.storage.keyspace import Keyspace
from leto.kv.storage.meter import BYTES_PER_WORK_UNIT
from leto.kv.storage.paged_string import (
    STRING_TYPES,
    iter_parts,
)
from leto.kv.types.expiring_hashes import ExpiringHash
from leto.kv.types.registry import COLLECTION_TYPES
from leto.levels import (
    COMMAND_LEVEL,
    NEWER_RDB_TYPES_LEVEL,
    PORTABLE_PRODUCERS_LEVEL,
    REDIS_DUMP_FORMAT_LEVEL,
    WHOLE_ELEMENT_CHUNKS_LEVEL,
)
from leto.resp import INTEGER_MAX, OK, Reply, Request
from leto.steps import ELEMENTS_AT_ONCE, Incremental, Steps, iter_chunks, run_steps, start_steps

command = CommandGroup("generic")

_LIBRARIES_CODE: Final = 255
_STRING_CODE: Final = 0
_LENGTH: Final = struct.Struct(">I")
_VERSION: Final = b"\x01"
_CHECKSUM: Final = struct.Struct(">I")
_FOOTER_BYTES: Final = len(_VERSION) + _CHECKSUM.size

_REDIS_VERSION: Final = struct.Struct("<H")
_REDIS_FOOTER_BYTES: Final = _REDIS_VERSION.size + CHECKSUM_BYTES
_RDB_VERSION_REDIS_5: Final = 9  # the newest version that Redis 5 to 6.2 accept
_RDB_VERSION_REDIS_7: Final = 10  # Redis 7.0, the first with our stream encoding and with functions
_RDB_VERSION_BY_TYPE: Final = {
    STREAM: _RDB_VERSION_REDIS_7,
    EXPIRING_HASH: 12,  # Redis 7.4
    STREAM_WITH_PRODUCERS: 13,  # Redis 8.6
    STREAM_WITH_RELEASED: 14,  # Redis 8.8
}

_STRING_BYTES_PER_ELEMENT: Final = 64  # checksumming this many bytes takes as long as one element
_ELEMENT_BYTES: Final = 50  # the minimum memory overhead of an element
_OVERHEAD_BYTES_MAX: Final = 300  # the maximum memory overhead of an element
_SCRIPT_RESTORE_BYTES_MAX: Final = 32 * 1024 * 1024  # about 600,000 elements
_LIBRARY_BYTES_MAX: Final = 64 * 1024 * 1024  # the total size of the sources in one dump


@command("DUMP key", "readonly; 2.6.0", "Serialize a value for RESTORE")
def dump(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    """Serialize a key's value, in Redis's format unless the cluster's command level is too old.

    `element_count` estimates the work, and the dump runs in steps if it exceeds `ELEMENTS_AT_ONCE`.
    `charge_work` counts CPU time towards the limits of scripts and the next pause.
    """
    value = keyspace.get(arguments[1])
    if value is None:
        return None
    # The payload is in memory twice while its parts are joined.
    keyspace.meter.reserve_temporary(2 * _dump_bytes_estimate(value))
    if keyspace.command_level >= REDIS_DUMP_FORMAT_LEVEL:
        element_count = (
            len(value) // _STRING_BYTES_PER_ELEMENT
            if isinstance(value, STRING_TYPES)
            else len(value)
        )
        if dump_bytes_min(value) > _STRING_BYTES_PER_ELEMENT * ELEMENTS_AT_ONCE:
            element_count = max(
                element_count, ELEMENTS_AT_ONCE + 1
            )  # a few large elements need steps, too
        keeps_idempotency_state = keyspace.command_level >= PORTABLE_PRODUCERS_LEVEL
        rdb_variant = RdbDialect.REDIS if keeps_idempotency_state else RdbDialect.REDIS_7
        return run_stepwise(keyspace, _dump_for_redis(value, rdb_variant), element_count)
    keyspace.charge_work(
        len(value) // BYTES_PER_WORK_UNIT if isinstance(value, STRING_TYPES) else 10 * len(value)
    )
    if isinstance(value, STRING_TYPES):
        return _add_leto_footer(b"".join([bytes([_STRING_CODE]), *iter_parts(value)]))
    strings = list(value.dump())
    if not value.is_valid_dump(strings):
        return errors.TYPE_NOT_DUMPABLE  # RESTORE would reject this dump
    return dump_strings(value.code, strings)


def _dump_bytes_estimate(value: Value) -> int:
    """Estimate the size of a value's dump."""
    if isinstance(value, STRING_TYPES):
        return len(value)
    return value.size_bytes - len(value) * _ELEMENT_BYTES


def dump_bytes_min(value: Value | None) -> int:
    """Return a low estimate of the size of a value's dump."""
    if value is None or isinstance(value, STRING_TYPES):
        return len(value or b"")
    return value.size_bytes - len(value) * _OVERHEAD_BYTES_MAX


def _dump_for_redis(value: Value, rdb_variant: RdbDialect) -> Steps[Reply]:
    """Serialize a value in Redis's DUMP format, for the servers that `rdb_variant` names."""
    rdb_type = rdb_type_of(value, rdb_variant)
    parts = [bytes([rdb_type])]
    for chunk in iter_chunks(write_value(value, rdb_variant)):
        parts.append(b"".join(chunk))
        yield
    parts.append(_REDIS_VERSION.pack(_RDB_VERSION_BY_TYPE.get(rdb_type, _RDB_VERSION_REDIS_5)))
    checksum = 0
    for part in parts:
        checksum = yield from crc64_in_steps(part, checksum)
        yield
    return b"".join([*parts, checksum.to_bytes(CHECKSUM_BYTES, "little")])


def dump_strings(code: int, strings: Iterable[bytes]) -> bytes:
    """Build a collection's payload in Leto's own format, which every release can restore."""
    parts = [bytes([code])]
    for string in strings:
        parts += _LENGTH.pack(len(string)), string
    return _add_leto_footer(b"".join(parts))


def dump_libraries(sources: Iterable[bytes], command_level: int) -> bytes:
    """Build the FUNCTION DUMP payload for these library sources, in this level's format."""
    if command_level < REDIS_DUMP_FORMAT_LEVEL:
        return dump_strings(_LIBRARIES_CODE, sources)
    parts = [b"%c%b" % (Opcode.LIBRARY, encode_string(source)) for source in sources]
    return _add_redis_footer(b"".join(parts), _RDB_VERSION_REDIS_7)


def _add_leto_footer(content: bytes) -> bytes:
    """Append the version and CRC-32 of Leto's own dump format."""
    content += _VERSION
    return content + _CHECKSUM.pack(crc32(content))


def _add_redis_footer(content: bytes, version: int) -> bytes:
    """Append the RDB version and CRC-64 of Redis's dump format."""
    content += _REDIS_VERSION.pack(version)
    return content + crc64(content).to_bytes(CHECKSUM_BYTES, "little")


def _strip_leto_footer(payload: bytes) -> bytes | None:
    """Return a payload without its footer, or None if it is not a valid dump in Leto's format.

    The result is never empty: it has at least the type code.
    """
    content, footer = payload[:-_FOOTER_BYTES], payload[-_FOOTER_BYTES:]
    checksum = _CHECKSUM.pack(crc32(payload[: -_CHECKSUM.size]))
    return content if content and footer == _VERSION + checksum else None


def _strip_redis_footer(payload: bytes) -> Steps[bytes | None]:
    """Verify a Redis dump's CRC-64 in steps. Return it without its footer, or None if invalid."""
    if len(payload) < _REDIS_FOOTER_BYTES:
        return None
    checksum = yield from crc64_in_steps(payload[:-CHECKSUM_BYTES])
    is_checksum_valid = payload.endswith(checksum.to_bytes(CHECKSUM_BYTES, "little"))
    return payload[:-_REDIS_FOOTER_BYTES] if is_checksum_valid else None


def level_of_dump(payload: bytes) -> int:
    """Return the command level that is needed to restore a payload, judging by its format."""
    return REDIS_DUMP_FORMAT_LEVEL if _strip_leto_footer(payload) is None else 1


@command(
    "RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ frequency]",
    "write denyoom @dangerous; OW update; 2.6.0",
    "Create a key from a serialized value",
)
def restore(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
    options = read_options(
        arguments, IDLETIME=at_least_parser(0, errors.NEGATIVE_IDLE_TIME), FREQ=_read_frequency
    )
    if "REPLACE" not in options and keyspace.get(arguments[1]) is not None:
        return errors.BUSY_KEY
    ttl_ms = read_at_least(arguments[2], 0, errors.NEGATIVE_TTL)
    expires_at_ms = ttl_ms if "ABSTTL" in options else stamp_ms + ttl_ms
    return start_steps(_restore(keyspace, arguments, expires_at_ms if ttl_ms else None))


def _restore(keyspace: Keyspace, arguments: Request, expires_at_ms: int | None) -> Steps[Reply]:
    """Load the payload of a RESTORE request in steps, and store the value under its key.

    Raises:
        CommandError: The payload or the expiry time is invalid. The key is left unchanged.
    """
    _, key, _, payload, *_ = arguments
    opened = yield from _open_dump(payload, keyspace.command_level)
    collection_type, chunks = required(opened, errors.NOT_A_DUMP)
    keyspace.charge_work(len(payload) // BYTES_PER_WORK_UNIT)
    collection = None if collection_type is None else keyspace.new_collection(collection_type)
    try:
        value = yield from _load_value(chunks, collection, value_bytes_max(payload))
        if expires_at_ms is not None and expires_at_ms > INTEGER_MAX:
            raise CommandError(errors.invalid_expire_time("restore"))  # noqa: TRY301 - the handler below frees the value
    except CommandError:
        if collection is not None:
            keyspace.discard(collection)
        raise
    keyspace.charge_work(10 * len(value) if collection is not None else 0)
    keyspace.put(key, value)
    if expires_at_ms is not None:
        keyspace.expire_at(key, expires_at_ms)
    yield from keyspace.expire_elements(keyspace.stamp_ms)  # fields may have expired since the dump
    return OK


def _load_value(
    chunks: Iterator[Chunk], collection: Collection | None, bytes_left: int
) -> Steps[Value]:
    """Load a dump's chunks into `collection` and return it, or return a string if it is None.

    Raises:
        CommandError: The dump is malformed, or needs more memory than `bytes_left`.
    """
    string = b""
    try:
        for index, chunk in enumerate(chunks):
            if index:
                yield
            bytes_left -= _chunk_memory_bytes(chunk)
            if bytes_left < 0:
                raise CommandError(errors.DUMP_TOO_BIG)
            if collection is None:
                string = b"".join(chunk)
            elif chunk and not collection.load_checked(chunk):
                raise CommandError(errors.BAD_DUMP)
    except StringTooBig:
        raise CommandError(errors.STRING_TOO_BIG) from None
    except MalformedRdb:
        raise CommandError(errors.BAD_DUMP) from None
    if collection is None:
        return string
    if not collection.is_complete:
        raise CommandError(errors.BAD_DUMP)
    return collection


def _read_frequency(text: bytes) -> int:
    """Parse the FREQ option of RESTORE, or raise `CommandError`."""
    frequency = read_integer(text)
    if not 0 <= frequency <= 255:  # noqa: PLR2004 - the range of Redis's LFU counter
        raise CommandError(errors.INVALID_FREQUENCY)
    return frequency


def value_bytes_max(payload: bytes) -> int:
    """Return the memory limit for the value that is restored from this payload.

    Compressed strings can expand to much more than their size. An uncompressed payload always fits
    within the limit.
    """
    return STRING_BYTES_MAX + _ELEMENT_BYTES * len(payload)


def unpacked_size(payload: bytes, bytes_max: int) -> Steps[int]:
    """Estimate in steps how much memory a dump's value needs. Return 0 if it is malformed.

    Stop early, with a result above `bytes_max`, as soon as that limit is exceeded.
    """
    content = _strip_leto_footer(payload)
    is_redis_format = content is None and len(payload) > _REDIS_FOOTER_BYTES
    if is_redis_format:
        _, chunks = _open_redis_dump(payload, COMMAND_LEVEL, max(bytes_max, 0))
    else:
        _, chunks = _open_leto_dump(content, COMMAND_LEVEL)
    size_bytes = 0
    try:
        for chunk in chunks:
            size_bytes += _chunk_memory_bytes(chunk)
            if size_bytes > bytes_max:
                break
            yield
    except StringTooBig:
        return bytes_max + 1
    except MalformedRdb:
        return 0
    return size_bytes


def is_too_large_for_script(payload: bytes) -> bool:
    """Return whether a dump's value is too large for a script to restore."""
    return run_steps(unpacked_size(payload, _SCRIPT_RESTORE_BYTES_MAX)) > _SCRIPT_RESTORE_BYTES_MAX


def _chunk_memory_bytes(chunk: Chunk) -> int:
    """Estimate the memory that the strings of a chunk need once they are loaded."""
    return sum(map(len, chunk)) + _ELEMENT_BYTES * len(chunk)


_OpenedDump: TypeAlias = tuple[type[Collection] | None, Iterator[Chunk]]
"""The collection type of a dump's value, or None for a string, and an iterator over its chunks."""


def _open_dump(payload: bytes, command_level: int) -> Steps[_OpenedDump | None]:
    """Detect a payload's format, verify its checksum, and return its type and chunks.

    Return None if the checksum is wrong, or if this command level does not support the format.

    The type is None for a string. For a type that this level does not know, iterating over the
    chunks raises `MalformedRdb`.
    """
    content = _strip_leto_footer(payload)
    if content is not None:
        if content[0] == ExpiringHash.code and command_level < NEWER_RDB_TYPES_LEVEL:
            return None, _unknown_type_chunks()
        return _open_leto_dump(content, command_level)
    if command_level < REDIS_DUMP_FORMAT_LEVEL or (yield from _strip_redis_footer(payload)) is None:
        return None
    return _open_redis_dump(payload, command_level)


def _open_leto_dump(content: bytes | None, command_level: int) -> _OpenedDump:
    """Return the type and chunks of a dump in Leto's format, given without its footer.

    If the content is missing or its type is unknown, iterating over the chunks raises
    `MalformedRdb`.
    """
    if content and content[0] == _STRING_CODE:
        return None, iter([[content[1:]]])
    collection_type = COLLECTION_TYPES.get(content[0]) if content else None
    if collection_type is None or content is None:
        return None, _unknown_type_chunks()
    strings_per_chunk = CHUNK_ELEMENTS
    if command_level >= WHOLE_ELEMENT_CHUNKS_LEVEL:
        strings_per_chunk -= CHUNK_ELEMENTS % collection_type.strings_per_element
    return collection_type, _iter_string_chunks(content, strings_per_chunk)


def _open_redis_dump(
    payload: bytes, command_level: int, string_bytes_max: int = STRING_BYTES_MAX
) -> _OpenedDump:
    """Return the type and chunks of a dump in Redis's format, without verifying its checksum.

    If the type is unknown, iterating over the chunks raises `MalformedRdb`.
    """
    rdb_input, content_bytes = (
        _make_rdb_input(payload, command_level),
        len(payload) - _REDIS_FOOTER_BYTES,
    )
    rdb_input.string_bytes_max = min(string_bytes_max, STRING_BYTES_MAX)
    if not content_bytes or (rdb_type := rdb_input.read_byte()) == STRING:
        return None, _iter_and_check_end(rdb_input, content_bytes, read_string(rdb_input))
    type_and_chunks = read_collection(rdb_type, rdb_input)
    return (
        (None, _unknown_type_chunks())
        if type_and_chunks is None
        else (type_and_chunks[0], _iter_and_check_end(rdb_input, content_bytes, type_and_chunks[1]))
    )


def _unknown_type_chunks() -> Iterator[Chunk]:
    """Yield one empty chunk and then raise `MalformedRdb`, for a value of an unknown type."""
    yield []
    raise MalformedRdb("the value has an unknown type")


def _iter_and_check_end(
    source: RdbInput, content_bytes: int, chunks: Iterator[Chunk]
) -> Iterator[Chunk]:
    """Yield the chunks, then raise `MalformedRdb` unless all `content_bytes` were consumed."""
    yield from chunks
    if source.offset < content_bytes:
        raise source.malformed_error("unexpected data after the value")


def read_redis_dump(payload: bytes) -> bytes | ChunkedCollection | None:
    """Decode a DUMP payload from a Redis server. Return None for an empty collection.

    Raises:
        MalformedRdb: The payload is corrupt, or its type is unknown.
    """
    source = _make_rdb_input(payload, COMMAND_LEVEL)
    return read_value(source, source.read_byte())


def _make_rdb_input(payload: bytes, command_level: int) -> RdbInput:
    """Return an RDB reader for a Redis dump that accepts only what this command level supports.

    At older levels, the reader rejects newer RDB types, and drops the state of idempotent stream
    producers (XADD IDMP). The version in the footer shows whether Valkey wrote the dump.
    """
    rdb_input = RdbInput(
        [payload[:-_REDIS_FOOTER_BYTES]],
        is_below_level_4=command_level < NEWER_RDB_TYPES_LEVEL,
    )
    (version,) = _REDIS_VERSION.unpack_from(payload, len(payload) - _REDIS_FOOTER_BYTES)
    rdb_input.skips_producers = command_level < PORTABLE_PRODUCERS_LEVEL
    rdb_input.is_valkey = version >= FIRST_VALKEY_VERSION
    return rdb_input


def decode_library_dump(payload: bytes, command_level: int) -> list[bytes] | None:
    """Return the library sources in a FUNCTION DUMP payload, or None if invalid or too large."""
    content = _strip_leto_footer(payload)
    if content is not None and content[0] == _LIBRARIES_CODE:
        sources: Iterator[bytes] = chain.from_iterable(_iter_string_chunks(content, CHUNK_ELEMENTS))
    elif command_level >= REDIS_DUMP_FORMAT_LEVEL:
        sources = _iter_redis_libraries(run_steps(_strip_redis_footer(payload)))
    else:
        return None
    decoded: list[bytes] = []
    size_bytes = 0
    try:
        for source in sources:
            decoded.append(source)
            size_bytes += len(source)
            if size_bytes > _LIBRARY_BYTES_MAX:
                return None
    except MalformedRdb:
        return None
    return decoded


def _iter_redis_libraries(content: bytes | None) -> Iterator[bytes]:
    """Yield the library sources in a Redis function dump, given without its footer.

    Raises:
        MalformedRdb: The content is None, or contains something other than libraries.
    """
    if content is None:
        raise MalformedRdb("the payload is not a Redis dump")
    reader = RdbInput([content])
    while reader.offset < len(content):
        if reader.read_byte() != Opcode.LIBRARY:
            raise reader.malformed_error("a record that is not a library")
        yield reader.read_string()


def _iter_string_chunks(content: bytes, strings_per_chunk: int) -> Iterator[Chunk]:
    """Yield the length-prefixed strings after the type code of a Leto dump, in chunks.

    Raises:
        MalformedRdb: The content is truncated.
    """
    strings: Chunk = []
    offset = 1
    while offset < len(content):
        if len(content) - offset < _LENGTH.size:
            raise MalformedRdb("the dump ends inside a length")
        (size,) = _LENGTH.unpack_from(content, offset)
        offset += _LENGTH.size
        strings.append(content[offset : offset + size])
        offset += size
        if len(strings) == strings_per_chunk:
            yield strings
            strings = []
    if offset > len(content):
        raise MalformedRdb("the dump ends inside a string")
    yield strings
