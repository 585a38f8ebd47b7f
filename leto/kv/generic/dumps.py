"""DUMP and RESTORE: a value as bytes.

Responsible for the two forms that there are. Redis's is that of its files (`leto.kv.rdb`), with two
bytes for their version and a checksum (CRC-64) behind the value. Until the log reaches level 3 there is
only Leto's own, which is restored for good:

    1 byte   0 for a string, or the code of a collection (255: of libraries of functions)
             the string, or the collection's strings, each behind its length (4 bytes)
    1        the format's version, 1
    4        checksum (CRC-32) of all that is before it

Anyone can compute a checksum, so a dump is loaded only once its type has accepted it.
"""

import struct
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final, TypeAlias
from zlib import crc32

from leto.control_commands import COMMAND_LEVEL
from leto.kv import errors
from leto.kv.commands.options import at_least_parser, read_at_least, read_integer, read_options
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError, required
from leto.kv.rdb import ChunkedCollection, MalformedRdb, RdbInput
from leto.kv.rdb.checksum import crc64, crc64_in_steps
from leto.kv.rdb.input import STRING_BYTES_MAX, StringTooBig
from leto.kv.rdb.output import encode_string
from leto.kv.rdb.reader import CHECKSUM_BYTES, FIRST_VALKEY_VERSION, Opcode, read_value
from leto.kv.rdb.values import (
    CHUNK_ELEMENTS,
    EXPIRING_HASH,
    STREAM,
    STRING,
    Chunk,
    rdb_type_of,
    read_collection,
    read_string,
    write_value,
)
from leto.kv.storage.collection import Collection
from leto.kv.storage.keyspace import BYTES_PER_WORK_UNIT, Keyspace, Value
from leto.kv.types.expiring_hashes import ExpiringHash
from leto.kv.types.registry import COLLECTION_TYPES
from leto.resp import INTEGER_MAX, OK, Reply, Request
from leto.steps import ELEMENTS_AT_ONCE, Incremental, Steps, iter_chunks, run_steps, start_steps

command = CommandGroup("generic")

REDIS_DUMP_FORMAT_LEVEL: Final = 3
"""The command level from which on dumps are Redis's."""

NEWER_RDB_TYPES_LEVEL: Final = 4
"""The command level from which on RESTORE reads what Redis 7.4 and Valkey 9 first wrote."""

_LIBRARIES_CODE: Final = 255
_STRING_CODE: Final = 0
_LENGTH: Final = struct.Struct(">I")
_VERSION: Final = b"\x01"
_CHECKSUM: Final = struct.Struct(">I")
_FOOTER_BYTES: Final = len(_VERSION) + _CHECKSUM.size

_REDIS_VERSION: Final = struct.Struct("<H")
_REDIS_FOOTER_BYTES: Final = _REDIS_VERSION.size + CHECKSUM_BYTES
_RDB_VERSION_REDIS_5: Final = 9  # the version of Redis 5 to 6.2, which takes no later one
_RDB_VERSION_REDIS_7: Final = 10  # of 7.0, the first that knows our streams, and functions
_RDB_VERSION_BY_TYPE: Final = {STREAM: _RDB_VERSION_REDIS_7, EXPIRING_HASH: 12}  # 12: of 7.4

_STRING_BYTES_PER_ELEMENT: Final = 64  # of a string, whose checksum takes as long
_ELEMENT_BYTES: Final = 50  # that an element takes beside its own, at the least
_OVERHEAD_BYTES_MAX: Final = 300  # that an element takes beside its own, at the most
_SCRIPT_RESTORE_BYTES_MAX: Final = 32 * 1024 * 1024  # of a value with 600,000 elements
_LIBRARY_BYTES_MAX: Final = 64 * 1024 * 1024  # of all sources of one dump


@command("DUMP key", "readonly; 2.6.0", "Serialize a value for RESTORE")
def dump(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    value = keyspace.get(arguments[1])
    if value is None:
        return None
    if keyspace.command_level >= REDIS_DUMP_FORMAT_LEVEL:
        count = len(value) // _STRING_BYTES_PER_ELEMENT if isinstance(value, bytes) else len(value)
        if dump_bytes_min(value) > _STRING_BYTES_PER_ELEMENT * ELEMENTS_AT_ONCE:
            count = max(count, ELEMENTS_AT_ONCE + 1)  # a few large elements need steps, too
        return keyspace.run_steps(_dump_for_redis(value), count)
    keyspace.charge_work(
        len(value) // BYTES_PER_WORK_UNIT if isinstance(value, bytes) else 10 * len(value)
    )
    if isinstance(value, bytes):
        return _add_leto_footer(bytes([_STRING_CODE]) + value)
    strings = list(value.dump())
    if not value.is_valid_dump(strings):
        return errors.TYPE_NOT_DUMPABLE  # rather than bytes that RESTORE would refuse
    return dump_strings(value.code, strings)


def dump_bytes_min(value: Value | None) -> int:
    """A low estimate of the size of a value's dump."""
    if value is None or isinstance(value, bytes):
        return len(value or b"")
    return value.size_bytes - len(value) * _OVERHEAD_BYTES_MAX


def _dump_for_redis(value: Value) -> Steps[Reply]:
    form = rdb_type_of(value)
    parts = [bytes([form])]
    for piece in iter_chunks(write_value(value)):
        parts.append(b"".join(piece))
        yield
    parts.append(_REDIS_VERSION.pack(_RDB_VERSION_BY_TYPE.get(form, _RDB_VERSION_REDIS_5)))
    content = b"".join(parts)
    checksum = yield from crc64_in_steps(content)
    return content + checksum.to_bytes(CHECKSUM_BYTES, "little")


def dump_strings(code: int, strings: Iterable[bytes]) -> bytes:
    """Return the dump of a collection in Leto's own form, which every release restores."""
    parts = [bytes([code])]
    for string in strings:
        parts += _LENGTH.pack(len(string)), string
    return _add_leto_footer(b"".join(parts))


def dump_libraries(sources: Iterable[bytes], command_level: int) -> bytes:
    """Return what FUNCTION DUMP gives."""
    if command_level < REDIS_DUMP_FORMAT_LEVEL:
        return dump_strings(_LIBRARIES_CODE, sources)
    parts = [b"%c%b" % (Opcode.LIBRARY, encode_string(source)) for source in sources]
    return _add_redis_footer(b"".join(parts), _RDB_VERSION_REDIS_7)


def _add_leto_footer(content: bytes) -> bytes:
    content += _VERSION
    return content + _CHECKSUM.pack(crc32(content))


def _add_redis_footer(content: bytes, version: int) -> bytes:
    content += _REDIS_VERSION.pack(version)
    return content + crc64(content).to_bytes(CHECKSUM_BYTES, "little")


def _strip_leto_footer(payload: bytes) -> bytes | None:
    """Return the content of a dump of our own, which has at least its code; None if it is none."""
    content, footer = payload[:-_FOOTER_BYTES], payload[-_FOOTER_BYTES:]
    checksum = _CHECKSUM.pack(crc32(payload[: -_CHECKSUM.size]))
    return content if content and footer == _VERSION + checksum else None


def _strip_redis_footer(payload: bytes) -> Steps[bytes | None]:
    """Return the content of a dump of Redis's; None if it is none."""
    if len(payload) < _REDIS_FOOTER_BYTES:
        return None
    checksum = yield from crc64_in_steps(payload[:-CHECKSUM_BYTES])
    is_whole = payload.endswith(checksum.to_bytes(CHECKSUM_BYTES, "little"))
    return payload[:-_REDIS_FOOTER_BYTES] if is_whole else None


def level_of_dump(payload: bytes) -> int:
    """The command level of the nodes that can restore it, if it is whole."""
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
    due_ms = ttl_ms if "ABSTTL" in options else stamp_ms + ttl_ms
    return start_steps(_restore(keyspace, arguments, due_ms if ttl_ms else None))


def _restore(keyspace: Keyspace, arguments: Request, due_ms: int | None) -> Steps[Reply]:
    _, key, _, payload, *_ = arguments
    opened = yield from _open_dump(payload, keyspace.command_level)
    kind, parts = required(opened, errors.NOT_A_DUMP)
    keyspace.charge_work(len(payload) // BYTES_PER_WORK_UNIT)
    collection = None if kind is None else keyspace.new_collection(kind)
    try:
        value = yield from _load_value(parts, collection, value_bytes_max(payload))
        if due_ms is not None and due_ms > INTEGER_MAX:
            raise CommandError(errors.invalid_expire_time("restore"))  # noqa: TRY301 - discards the value
    except CommandError:
        if collection is not None:
            keyspace.discard(collection)
        raise
    keyspace.charge_work(10 * len(value) if collection is not None else 0)
    keyspace.put(key, value)
    if due_ms is not None:
        keyspace.expire_at(key, due_ms)
    yield from keyspace.expire_elements(keyspace.stamp_ms)  # fields may have expired since the dump
    return OK


def _load_value(
    parts: Iterator[Chunk], collection: Collection | None, bytes_left: int
) -> Steps[Value]:
    """Return the string, or the collection with all that the dump has for it."""
    string = b""
    try:
        for number, piece in enumerate(parts):
            if number:
                yield
            bytes_left -= _chunk_memory_bytes(piece)
            if bytes_left < 0:
                raise CommandError(errors.DUMP_TOO_BIG)
            if collection is None:
                string = b"".join(piece)
            elif piece and not collection.load_checked(piece):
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
    frequency = read_integer(text)
    if not 0 <= frequency <= 255:  # noqa: PLR2004 - Redis's
        raise CommandError(errors.INVALID_FREQUENCY)
    return frequency


def value_bytes_max(payload: bytes) -> int:
    """How much memory the value of this dump may take.

    Compressed strings can stand for much more than they have. What is not compressed always fits.
    """
    return STRING_BYTES_MAX + _ELEMENT_BYTES * len(payload)


def unpacked_size(payload: bytes, bytes_max: int) -> Steps[int]:
    """How much memory the value of a dump takes; 0 if it is damaged.

    The steps end as soon as that is more than `bytes_max`.
    """
    content = _strip_leto_footer(payload)
    is_of_redis = content is None and len(payload) > _REDIS_FOOTER_BYTES
    if is_of_redis:
        _, parts = _open_redis_dump(payload, COMMAND_LEVEL, max(bytes_max, 0))
    else:
        _, parts = _open_leto_dump(content)
    size_bytes = 0
    try:
        for piece in parts:
            size_bytes += _chunk_memory_bytes(piece)
            if size_bytes > bytes_max:
                break
            yield
    except StringTooBig:
        return bytes_max + 1
    except MalformedRdb:
        return 0
    return size_bytes


def has_large_value(payload: bytes) -> bool:
    """Whether a script would take too long to restore a dump."""
    return run_steps(unpacked_size(payload, _SCRIPT_RESTORE_BYTES_MAX)) > _SCRIPT_RESTORE_BYTES_MAX


def _chunk_memory_bytes(piece: Chunk) -> int:
    return sum(map(len, piece)) + _ELEMENT_BYTES * len(piece)


_OpenedDump: TypeAlias = tuple[type[Collection] | None, Iterator[Chunk]]
"""The type of a dump's value, None if that is a string, and its pieces."""


def _open_dump(payload: bytes, command_level: int) -> Steps[_OpenedDump | None]:
    """Open a dump; None if it is none."""
    content = _strip_leto_footer(payload)
    if content is not None:
        if content[0] == ExpiringHash.code and command_level < NEWER_RDB_TYPES_LEVEL:
            return None, _unknown_type_chunks()
        return _open_leto_dump(content)
    if command_level < REDIS_DUMP_FORMAT_LEVEL or (yield from _strip_redis_footer(payload)) is None:
        return None
    return _open_redis_dump(payload, command_level)


def _open_leto_dump(content: bytes | None) -> _OpenedDump:
    if content and content[0] == _STRING_CODE:
        return None, iter([[content[1:]]])
    kind = COLLECTION_TYPES.get(content[0]) if content else None
    return kind, _unknown_type_chunks() if kind is None or content is None else _iter_string_chunks(
        content
    )


def _open_redis_dump(
    payload: bytes, command_level: int, string_bytes_max: int = STRING_BYTES_MAX
) -> _OpenedDump:
    source, size = _make_rdb_input(payload, command_level), len(payload) - _REDIS_FOOTER_BYTES
    source.string_bytes_max = min(string_bytes_max, STRING_BYTES_MAX)
    if not size or (form := source.read_byte()) == STRING:
        return None, _iter_and_check_end(source, size, read_string(source))
    found = read_collection(form, source)
    return (
        (None, _unknown_type_chunks())
        if found is None
        else (found[0], _iter_and_check_end(source, size, found[1]))
    )


def _unknown_type_chunks() -> Iterator[Chunk]:
    yield []
    raise MalformedRdb("this Leto does not know the type")


def _iter_and_check_end(source: RdbInput, size: int, parts: Iterator[Chunk]) -> Iterator[Chunk]:
    yield from parts
    if source.offset < size:
        raise source.malformed_error("the value ends")


def read_redis_dump(payload: bytes) -> bytes | ChunkedCollection | None:
    """Read what a redis-server's DUMP gave; None if it is an empty collection.

    Raises:
        Malformed: it is damaged, or of a type that is not known.
    """
    source = _make_rdb_input(payload, COMMAND_LEVEL)
    return read_value(source, source.read_byte())


def _make_rdb_input(payload: bytes, command_level: int) -> RdbInput:
    """The value in a dump of Redis's, to be read as all nodes of that command level read it."""
    source = RdbInput(
        [payload[:-_REDIS_FOOTER_BYTES]],
        is_below_level_4=command_level < NEWER_RDB_TYPES_LEVEL,
    )
    (version,) = _REDIS_VERSION.unpack_from(payload, len(payload) - _REDIS_FOOTER_BYTES)
    source.is_valkey = version >= FIRST_VALKEY_VERSION
    return source


def decode_library_dump(payload: bytes, command_level: int) -> list[bytes] | None:
    """Return the sources that FUNCTION DUMP was given; None if it is damaged, or another dump."""
    content = _strip_leto_footer(payload)
    if content is not None and content[0] == _LIBRARIES_CODE:
        sources: Iterator[bytes] = chain.from_iterable(_iter_string_chunks(content))
    elif command_level >= REDIS_DUMP_FORMAT_LEVEL:
        sources = _iter_redis_libraries(run_steps(_strip_redis_footer(payload)))
    else:
        return None
    restored: list[bytes] = []
    size_bytes = 0
    try:
        for source in sources:
            restored.append(source)
            size_bytes += len(source)
            if size_bytes > _LIBRARY_BYTES_MAX:
                return None
    except MalformedRdb:
        return None
    return restored


def _iter_redis_libraries(content: bytes | None) -> Iterator[bytes]:
    if content is None:
        raise MalformedRdb("this is not a dump of Redis's")
    source = RdbInput([content])
    while source.offset < len(content):
        if source.read_byte() != Opcode.LIBRARY:
            raise source.malformed_error("something that is not a library stands")
        yield source.read_string()


def _iter_string_chunks(content: bytes) -> Iterator[Chunk]:
    """List the strings behind the code, each behind its length."""
    strings: Chunk = []
    at = 1
    while at < len(content):
        if len(content) - at < _LENGTH.size:
            raise MalformedRdb("half a length")
        (size,) = _LENGTH.unpack_from(content, at)
        at += _LENGTH.size
        strings.append(content[at : at + size])
        at += size
        if len(strings) == CHUNK_ELEMENTS:
            yield strings
            strings = []
    if at > len(content):
        raise MalformedRdb("half a string")
    yield strings
