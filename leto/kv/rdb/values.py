"""Values in Redis's dumps, of every type and in every form since Redis 2.

Responsible for which number stands for which type and form, and for what the elements are. A value
that is read comes out as the strings of `Collection.dump`, some at a time: it may be larger than memory. Whether
they make a value (no member twice, ids in order) is for `Collection.is_valid_dump` to say.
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
from leto.kv.rdb.streams import read_stream, write_stream
from leto.kv.storage.collection import Collection
from leto.kv.storage.keyspace import Value
from leto.kv.types.expiring_hashes import ExpiringHash
from leto.kv.types.hashes import Hash
from leto.kv.types.lists import List
from leto.kv.types.sets import Set
from leto.kv.types.sorted_sets.commands import SCORE, SortedSet
from leto.kv.types.streams.value import Stream
from leto.resp import parse_double

Chunk: TypeAlias = list[bytes]
"""Strings of whole elements."""

STRING: Final = 0
EXPIRING_HASH: Final = 24  # since Redis 7.4
CHUNK_ELEMENTS: Final = 1_000
CHUNK_BYTES: Final = 1 << 20  # or a little more: an element is not cut

_SCORE: Final = struct.Struct("<d")
_TIME: Final = struct.Struct("<q")
_SPECIAL_SCORES: Final = {253: "nan", 254: "inf", 255: "-inf"}  # in place of a length
_QUICKLIST_PLAIN_NODE: Final = 1  # a list's element that stands alone, since it is large

_ValueReader: TypeAlias = Callable[[RdbInput], Iterable[Chunk]]


def read_string(source: RdbInput) -> Iterator[Chunk]:
    """Return the pieces of a string value: the last one holds the string, those before are empty."""
    yield [(yield from source.read_string_in_steps())]


def read_collection(form: int, source: RdbInput) -> tuple[type[Collection], Iterator[Chunk]] | None:
    """Return the type of what follows, and its strings; None if there is no such form.

    A piece may be empty: it took long to read what stands there.

    Raises:
        Malformed: it is damaged; the pieces may, too.
    """
    found = _READERS.get(form)
    if found is None and not source.is_below_level_4:
        newer = _VALKEY_READERS if source.is_valkey else _READERS_SINCE_LEVEL_4
        found = newer.get(form)
    return None if found is None else (found[0], _read_and_translate_errors(source, found[1]))


def _read_and_translate_errors(source: RdbInput, read: _ValueReader) -> Iterator[Chunk]:
    try:
        yield from read(source)
    except CorruptEncoding as damaged:
        raise source.malformed_error(str(damaged)) from damaged


def _read_elements(
    source: RdbInput,
    count: int,
    strings_per_element: int,
    last: Callable[[RdbInput], bytes] | None = None,
    first: Callable[[RdbInput], bytes] | None = None,
) -> Iterator[Chunk]:
    """Read so many elements, each by itself.

    `last` reads what stands behind the strings, and `first` what stands before them: it is last, too.
    """
    piece: Chunk = []
    size_bytes = 0
    for number in range(1, count + 1):
        before = None if first is None else first(source)
        for _ in range(strings_per_element):
            string = source.read_uncompressed_string()
            if string is None:
                string = yield from source.read_string_in_steps()
            piece.append(string)
            size_bytes += len(string)
        if last is not None:
            piece.append(last(source))
        if before is not None:
            piece.append(before)
        if number % CHUNK_ELEMENTS == 0 or size_bytes >= CHUNK_BYTES:
            yield piece
            piece, size_bytes = [], 0
    yield piece


def _read_strings(source: RdbInput) -> Iterator[Chunk]:
    return _read_elements(source, source.read_length(), 1)


def _read_pairs(source: RdbInput) -> Iterator[Chunk]:
    return _read_elements(source, source.read_length(), 2)


def _read_binary_scores(source: RdbInput) -> Iterator[Chunk]:
    def score(source: RdbInput) -> bytes:
        return SCORE.pack(*_SCORE.unpack(source.read_bytes(_SCORE.size)))

    return _read_elements(source, source.read_length(), 1, score)


def _read_text_scores(source: RdbInput) -> Iterator[Chunk]:
    def score(source: RdbInput) -> bytes:
        size = source.read_byte()
        word = _SPECIAL_SCORES.get(size)
        return _convert_text_score(source.read_bytes(size) if word is None else word.encode())

    return _read_elements(source, source.read_length(), 1, score)


def _convert_text_score(text: bytes) -> bytes:
    score = parse_double(text)
    if score is None:
        raise CorruptEncoding("a score that is not a number")
    return SCORE.pack(score)


def _packed_reader(unpack: Unpack, strings_per_element: int = 1) -> _ValueReader:
    """Read a value that is one string."""

    def read(source: RdbInput) -> Iterator[Chunk]:
        pieces = (
            source.read_listpack()
            if unpack is decode_listpack
            else unpack((yield from source.read_string_in_steps()))
        )
        for piece in pieces:
            if len(piece) % strings_per_element:
                raise CorruptEncoding("half an element")
            yield piece

    return read


def _packed_scores_reader(unpack: Unpack) -> _ValueReader:
    def read(source: RdbInput) -> Iterator[Chunk]:
        for piece in _packed_reader(unpack, 2)(source):
            piece[1::2] = map(_convert_text_score, piece[1::2])
            yield piece

    return read


def _read_ziplist_quicklist(source: RdbInput) -> Iterator[Chunk]:
    for _ in range(source.read_length()):
        yield from decode_ziplist((yield from source.read_string_in_steps()))


def _read_listpack_quicklist(source: RdbInput) -> Iterator[Chunk]:
    for _ in range(source.read_length()):
        is_plain = source.read_length() == _QUICKLIST_PLAIN_NODE
        if is_plain:
            yield [(yield from source.read_string_in_steps())]
        else:
            yield from source.read_listpack()


def _read_expiring_fields(source: RdbInput) -> Iterator[Chunk]:
    """Read fields whose times count from the first one that any of them has."""
    first_ms = source.read_time_ms()

    def due(source: RdbInput) -> bytes:
        since_first_ms = source.read_length()
        return b"%d" % (first_ms + since_first_ms - 1) if since_first_ms else b""

    return _read_elements(source, source.read_length(), 2, first=due)


def _read_packed_expiring_fields(source: RdbInput) -> Iterator[Chunk]:
    source.read_time_ms()  # the first one that any field has
    for piece in _packed_reader(decode_listpack, 3)(source):
        piece[2::3] = [b"" if due == b"0" else due for due in piece[2::3]]
        yield piece


def _read_valkey_expiring_fields(source: RdbInput) -> Iterator[Chunk]:
    def due(source: RdbInput) -> bytes:
        due_ms = source.read_time_ms()
        return b"" if due_ms < 0 else b"%d" % due_ms

    return _read_elements(source, source.read_length(), 2, due)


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
    26: (Stream, lambda source: read_stream(source, 4)),  # since Redis 8.6
    27: (Stream, lambda source: read_stream(source, 5)),  # since 8.8
}
_VALKEY_READERS: Final[Mapping[int, tuple[type[Collection], _ValueReader]]] = {
    22: (ExpiringHash, _read_valkey_expiring_fields),  # since Valkey 9
}

_LIST: Final = 1  # the forms that are written: plain ones, which Redis has read since 4.0
_SET: Final = 2
_HASH: Final = 4
_SORTED_SET: Final = 5
STREAM: Final = 19  # since 7.0; before, a stream did not know all that ours does


def rdb_type_of(value: Value) -> int:
    """The number of the form in which `write_value` writes it."""
    match value:
        case bytes():
            return STRING
        case List():
            return _LIST
        case Set():
            return _SET
        case ExpiringHash() if value.next_expiry_ms is not None:
            return EXPIRING_HASH
        case Hash():
            return _HASH
        case SortedSet():
            return _SORTED_SET
        case Stream():
            return STREAM
        case _:
            raise AssertionError(f"Redis has no type {value.type_name.text}")


def write_value(value: Value) -> Iterator[bytes]:
    """Write a value, a little at a time."""
    if isinstance(value, bytes):
        yield encode_string(value)
    elif isinstance(value, Stream):
        yield from write_stream(value)
    elif isinstance(value, SortedSet):
        yield encode_length(len(value))
        strings = value.dump()
        for member, score in zip(strings, strings, strict=True):
            yield (encode_string(member) + score[::-1])  # the lowest byte first
    elif isinstance(value, ExpiringHash):
        yield from _write_expiring_hash(value)
    else:
        yield encode_length(len(value))
        yield from map(encode_string, value.dump())


def _write_expiring_hash(value: ExpiringHash) -> Iterator[bytes]:
    first_ms = value.next_expiry_ms
    if first_ms is not None:
        yield _TIME.pack(first_ms)
    yield encode_length(len(value))
    for field, content in value.fields.items():
        if first_ms is not None:
            due_ms = value.expires_at_ms(field)
            yield encode_length(0 if due_ms is None else due_ms - first_ms + 1)
        yield encode_string(field) + encode_string(content)
