"""Reading and writing values in the RDB format, for every type and encoding since Redis 2.

This module maps each RDB type number to a collection type and a reader. A value may be larger than
memory, so a reader yields *chunks*, which are lists of its strings in the format of
`Collection.dump`. An empty chunk only lets the caller pause. `Collection.is_valid_dump` checks
their meaning, for example that members are unique and ids are ascending.
"""

import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, TypeAlias

from leto.kv.rdb.input import RdbInput
from leto.kv.rdb.output import encode_length, encode_string
from leto.kv.rdb.packed import (
    CorruptEncoding,
    Unpack,
    decode_intset,
    decode_listpack,
    decode_ziplist,
    decode_zipmap,
)
from leto.kv.rdb.streams import lossless_version_of, read_stream, write_stream
from leto.kv.rdb_dialects import RdbDialect
from leto.kv.storage.collection import Collection, Value
from leto.kv.storage.paged_string import (
    STRING_TYPES,
    PagedString,
    iter_parts,
)
from leto.kv.types.expiring_hashes import ExpiringHash
from leto.kv.types.hashes import Hash
from leto.kv.types.lists import List
from leto.kv.types.sets import Set
from leto.kv.types.sorted_sets.commands import SCORE, SortedSet
from leto.kv.types.streams.value import Stream
from leto.resp import parse_double

Chunk: TypeAlias = list[bytes]
"""A batch of strings in the format of `Collection.dump`. An element never spans two chunks."""

STRING: Final = 0
STREAM: Final = 19  # since Redis 7.0; older stream types lack some of the counters
EXPIRING_HASH: Final = 24  # since Redis 7.4
STREAM_WITH_PRODUCERS: Final = 26  # since Redis 8.6
STREAM_WITH_RELEASED: Final = 27  # since Redis 8.8
_VALKEY_EXPIRING_HASH: Final = 22  # since Valkey 9
CHUNK_ELEMENTS: Final = 1_000
CHUNK_BYTES: Final = 1 << 20  # a soft limit, because elements are never split

_LITTLE_ENDIAN_DOUBLE: Final = struct.Struct("<d")
_TIME: Final = struct.Struct("<q")
# Special values of a text score's length byte.
_SPECIAL_SCORES: Final = {253: "nan", 254: "inf", 255: "-inf"}
_QUICKLIST_PLAIN_NODE: Final = 1  # a quicklist node that holds one large element, not a listpack

type _ValueReader = Callable[[RdbInput], Iterable[Chunk]]


def read_string(source: RdbInput) -> Iterator[Chunk]:
    """Read a string value: yield empty chunks as pauses, and then one chunk with the string."""
    yield [(yield from source.read_string_in_steps())]


def read_collection(
    rdb_type: int, source: RdbInput
) -> tuple[type[Collection], Iterator[Chunk]] | None:
    """Return the collection type for `rdb_type` and an iterator over its chunks.

    Return None if the type is unknown. An empty chunk is a pause in a long read. The iterator
    raises `MalformedRdb` if the data is corrupt.
    """
    type_and_reader = _READERS.get(rdb_type)
    if type_and_reader is None and not source.is_below_level_4:
        newer_readers = _VALKEY_READERS if source.is_valkey else _READERS_SINCE_LEVEL_4
        type_and_reader = newer_readers.get(rdb_type)
    return (
        None
        if type_and_reader is None
        else (type_and_reader[0], _read_and_translate_errors(source, type_and_reader[1]))
    )


def _read_and_translate_errors(source: RdbInput, read: _ValueReader) -> Iterator[Chunk]:
    """Yield the chunks of `read`, converting `CorruptEncoding` to `MalformedRdb` with an offset."""
    try:
        yield from read(source)
    except CorruptEncoding as error:
        raise source.malformed_error(str(error)) from error


def _read_elements(
    source: RdbInput,
    count: int,
    strings_per_element: int,
    read_suffix: Callable[[RdbInput], bytes] | None = None,
    read_prefix: Callable[[RdbInput], bytes] | None = None,
) -> Iterator[Chunk]:
    """Read `count` elements that are stored one after another, and yield them in chunks.

    Each element has `strings_per_element` strings. `read_suffix` reads an extra field after them,
    and `read_prefix` one before them. In the output, either field follows the element's strings.
    """
    chunk: Chunk = []
    size_bytes = 0
    for read_count in range(1, count + 1):
        prefix = None if read_prefix is None else read_prefix(source)
        for _ in range(strings_per_element):
            string = source.read_uncompressed_string()
            if string is None:
                string = yield from source.read_string_in_steps()
            chunk.append(string)
            size_bytes += len(string)
        if read_suffix is not None:
            chunk.append(read_suffix(source))
        if prefix is not None:
            chunk.append(prefix)
        if read_count % CHUNK_ELEMENTS == 0 or size_bytes >= CHUNK_BYTES:
            yield chunk
            chunk, size_bytes = [], 0
    yield chunk


def _read_strings(source: RdbInput) -> Iterator[Chunk]:
    """Read a list or set that is stored as a count followed by its strings."""
    return _read_elements(source, source.read_length(), strings_per_element=1)


def _read_pairs(source: RdbInput) -> Iterator[Chunk]:
    """Read a hash that is stored as a count followed by its fields and values."""
    return _read_elements(source, source.read_length(), strings_per_element=2)


def _read_binary_scores(source: RdbInput) -> Iterator[Chunk]:
    """Read a sorted set whose scores are stored as little-endian doubles.

    The chunks alternate members and scores. Each score is converted to the big-endian double
    (`SCORE`) that `SortedSet.dump` uses.
    """

    def read_score(source: RdbInput) -> bytes:
        (score,) = _LITTLE_ENDIAN_DOUBLE.unpack(source.read_bytes(_LITTLE_ENDIAN_DOUBLE.size))
        return SCORE.pack(score)

    return _read_elements(
        source, source.read_length(), strings_per_element=1, read_suffix=read_score
    )


def _read_text_scores(source: RdbInput) -> Iterator[Chunk]:
    """Read a sorted set whose scores are stored as decimal text (the old encoding).

    Each score starts with a length byte. The lengths in `_SPECIAL_SCORES` stand for NaN and the
    infinities, and no text follows them.
    """

    def read_score(source: RdbInput) -> bytes:
        size = source.read_byte()
        special_text = _SPECIAL_SCORES.get(size)
        return _convert_text_score(
            source.read_bytes(size) if special_text is None else special_text.encode()
        )

    return _read_elements(
        source, source.read_length(), strings_per_element=1, read_suffix=read_score
    )


def _convert_text_score(text: bytes) -> bytes:
    """Convert a score from decimal text to the binary format of `SortedSet.dump`."""
    score = parse_double(text)
    if score is None:
        raise CorruptEncoding("a score that is not a number")
    return SCORE.pack(score)


def _packed_reader(unpack: Unpack, strings_per_element: int = 1) -> _ValueReader:
    """Return a reader for a collection that is packed into one string, which `unpack` decodes."""

    def read(source: RdbInput) -> Iterator[Chunk]:
        chunks = (
            source.read_listpack()
            if unpack is decode_listpack
            else unpack((yield from source.read_string_in_steps()))
        )
        for chunk in chunks:
            if len(chunk) % strings_per_element:
                raise CorruptEncoding("an incomplete element")
            yield chunk

    return read


def _packed_scores_reader(unpack: Unpack) -> _ValueReader:
    """Return a reader for a packed sorted set, which alternates members and text scores."""

    def read(source: RdbInput) -> Iterator[Chunk]:
        for chunk in _packed_reader(unpack, strings_per_element=2)(source):
            chunk[1::2] = map(_convert_text_score, chunk[1::2])
            yield chunk

    return read


def _read_ziplist_quicklist(source: RdbInput) -> Iterator[Chunk]:
    """Read a list that is stored as a sequence of ziplists (before Redis 7.0)."""
    for _ in range(source.read_length()):
        yield from decode_ziplist((yield from source.read_string_in_steps()))


def _read_listpack_quicklist(source: RdbInput) -> Iterator[Chunk]:
    """Read a list that is stored as a sequence of listpacks and single large elements."""
    for _ in range(source.read_length()):
        is_single_element = source.read_length() == _QUICKLIST_PLAIN_NODE
        if is_single_element:
            yield [(yield from source.read_string_in_steps())]
        else:
            yield from source.read_listpack()


def _read_expiring_fields(source: RdbInput) -> Iterator[Chunk]:
    """Read a hash with field expiry, and yield each field, its value and its expiry time.

    Each expiry is stored as an offset from the earliest one, plus 1. Zero means no expiry, and
    becomes an empty string.
    """
    min_expiry_ms = source.read_time_ms()

    def read_expiry(source: RdbInput) -> bytes:
        offset_ms = source.read_length()
        return b"%d" % (min_expiry_ms + offset_ms - 1) if offset_ms else b""

    return _read_elements(
        source, source.read_length(), strings_per_element=2, read_prefix=read_expiry
    )


def _read_packed_expiring_fields(source: RdbInput) -> Iterator[Chunk]:
    """Read a hash with field expiry from a listpack of field, value and expiry (0 for none)."""
    source.read_time_ms()  # the earliest expiry, which is not needed
    for chunk in _packed_reader(decode_listpack, strings_per_element=3)(source):
        chunk[2::3] = [b"" if expiry == b"0" else expiry for expiry in chunk[2::3]]
        yield chunk


def _read_valkey_expiring_fields(source: RdbInput) -> Iterator[Chunk]:
    """Read Valkey's hash with field expiry, in which a negative time means no expiry."""

    def read_expiry(source: RdbInput) -> bytes:
        expires_at_ms = source.read_time_ms()
        return b"" if expires_at_ms < 0 else b"%d" % expires_at_ms

    return _read_elements(
        source, source.read_length(), strings_per_element=2, read_suffix=read_expiry
    )


_READERS: Final[Mapping[int, tuple[type[Collection], _ValueReader]]] = {
    1: (List, _read_strings),
    2: (Set, _read_strings),
    3: (SortedSet, _read_text_scores),
    4: (Hash, _read_pairs),
    5: (SortedSet, _read_binary_scores),
    9: (Hash, _packed_reader(decode_zipmap, 2)),
    10: (List, _packed_reader(decode_ziplist)),
    11: (Set, _packed_reader(decode_intset)),
    12: (SortedSet, _packed_scores_reader(decode_ziplist)),
    13: (Hash, _packed_reader(decode_ziplist, 2)),
    14: (List, _read_ziplist_quicklist),
    15: (Stream, lambda source: read_stream(source, 1)),
    16: (Hash, _packed_reader(decode_listpack, 2)),
    17: (SortedSet, _packed_scores_reader(decode_listpack)),
    18: (List, _read_listpack_quicklist),
    19: (Stream, lambda source: read_stream(source, 2)),
    20: (Set, _packed_reader(decode_listpack)),
    21: (Stream, lambda source: read_stream(source, 3)),
}
_READERS_SINCE_LEVEL_4: Final[Mapping[int, tuple[type[Collection], _ValueReader]]] = {
    EXPIRING_HASH: (ExpiringHash, _read_expiring_fields),
    25: (ExpiringHash, _read_packed_expiring_fields),
    STREAM_WITH_PRODUCERS: (Stream, lambda source: read_stream(source, 4)),
    STREAM_WITH_RELEASED: (Stream, lambda source: read_stream(source, 5)),
}
_VALKEY_READERS: Final[Mapping[int, tuple[type[Collection], _ValueReader]]] = {
    _VALKEY_EXPIRING_HASH: (ExpiringHash, _read_valkey_expiring_fields),
}

_LIST: Final = 1  # Leto writes these unpacked types, which Redis has read since 4.0
_SET: Final = 2
_HASH: Final = 4
_SORTED_SET: Final = 5
_STREAM_VERSION_BY_TYPE: Final = {STREAM: 2, STREAM_WITH_PRODUCERS: 4, STREAM_WITH_RELEASED: 5}
_STREAM_TYPE_BY_VERSION: Final = {
    version: rdb_type for rdb_type, version in _STREAM_VERSION_BY_TYPE.items()
}
_VALKEY_NO_EXPIRY: Final = -1


def rdb_type_of(value: Value, dialect: RdbDialect) -> int:
    """Return the RDB type number with which this value is written.

    `dialect` says which servers must load it: a version of Redis, or Valkey.
    """
    match value:
        case bytes() | PagedString():
            return STRING
        case List():
            return _LIST
        case Set():
            return _SET
        case ExpiringHash() if value.next_expiry_ms is not None:
            return _VALKEY_EXPIRING_HASH if dialect is RdbDialect.VALKEY else EXPIRING_HASH
        case Hash():
            return _HASH
        case SortedSet():
            return _SORTED_SET
        case Stream() if dialect in (RdbDialect.REDIS, RdbDialect.REDIS_8_8):
            return _STREAM_TYPE_BY_VERSION[lossless_version_of(value)]
        case Stream():
            return STREAM
        case _:
            raise AssertionError(f"Redis has no type {value.type_name.text}")


def write_value(value: Value, dialect: RdbDialect) -> Iterator[bytes]:
    """Yield a value in small parts, in the encoding from `rdb_type_of`, without its type byte.

    `dialect` says which servers must load it: a version of Redis, or Valkey.
    """
    if isinstance(value, STRING_TYPES):
        yield encode_length(len(value))
        yield from iter_parts(value)
    elif isinstance(value, Stream):
        rdb_type = rdb_type_of(value, dialect)
        has_short_backlens = (
            dialect in (RdbDialect.REDIS_8_8, RdbDialect.VALKEY) or rdb_type == STREAM_WITH_RELEASED
        )
        version = _STREAM_VERSION_BY_TYPE[rdb_type]
        yield from write_stream(value, version, has_short_backlens=has_short_backlens)
    elif isinstance(value, SortedSet):
        yield encode_length(len(value))
        strings = value.dump()
        for member, score in zip(strings, strings, strict=True):
            yield (encode_string(member) + score[::-1])  # RDB scores are little-endian
    elif isinstance(value, ExpiringHash):
        is_for_valkey = rdb_type_of(value, dialect) == _VALKEY_EXPIRING_HASH
        yield from _write_valkey_hash(value) if is_for_valkey else _write_expiring_hash(value)
    else:
        yield encode_length(len(value))
        yield from map(encode_string, value.dump())


def _write_expiring_hash(value: ExpiringHash) -> Iterator[bytes]:
    """Yield the RDB encoding of a hash with field expiry, or of an ordinary hash if none expires.

    Each expiry is written as an offset from the earliest one, plus 1. Zero means no expiry.
    """
    min_expiry_ms = value.next_expiry_ms
    if min_expiry_ms is not None:
        yield _TIME.pack(min_expiry_ms)
    yield encode_length(len(value))
    for field, field_value in value.fields.items():
        if min_expiry_ms is not None:
            expires_at_ms = value.expires_at_ms(field)
            yield encode_length(0 if expires_at_ms is None else expires_at_ms - min_expiry_ms + 1)
        yield encode_string(field) + encode_string(field_value)


def _write_valkey_hash(value: ExpiringHash) -> Iterator[bytes]:
    """Yield Valkey's encoding of a hash with field expiry: each field, its value and its expiry."""
    yield encode_length(len(value))
    for field, field_value in value.fields.items():
        expires_at_ms = value.expires_at_ms(field)
        expiry = _TIME.pack(_VALKEY_NO_EXPIRY if expires_at_ms is None else expires_at_ms)
        yield encode_string(field) + encode_string(field_value) + expiry
