"""Values in Redis's dumps, of every type and in every form since Redis 2.

Responsible for which number stands for which type and form, and for what the elements are. A value
that is read comes out as the strings of `Collection.dump`, some at a time: it may be larger than memory. Whether
they make a value (no member twice, ids in order) is for `Collection.accepts` to say.
"""

import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, TypeAlias

from leto.kv.rdb.input import Input
from leto.kv.rdb.output import encode_length, encode_string
from leto.kv.rdb.packed import Damaged, Unpack, intset, listpack, ziplist, zipmap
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

Piece: TypeAlias = list[bytes]
"""Strings of whole elements."""

STRING: Final = 0
EXPIRING_HASH: Final = 24  # since Redis 7.4
PIECE_ELEMENTS: Final = 1_000
PIECE_BYTES: Final = 1 << 20  # or a little more: an element is not cut

_SCORE: Final = struct.Struct("<d")
_TIME: Final = struct.Struct("<q")
_SCORE_WORDS: Final = {253: "nan", 254: "inf", 255: "-inf"}  # in place of a length
_PLAIN: Final = 1  # a list's element that stands alone, since it is large

_Read: TypeAlias = Callable[[Input], Iterable[Piece]]


def read_string(source: Input) -> Iterator[Piece]:
    """Return the pieces of a string value: the last one holds the string, those before are empty."""
    yield [(yield from source.string_in_steps())]


def read_collection(form: int, source: Input) -> tuple[type[Collection], Iterator[Piece]] | None:
    """Return the type of what follows, and its strings; None if there is no such form.

    A piece may be empty: it took long to read what stands there.

    Raises:
        Malformed: it is damaged; the pieces may, too.
    """
    found = _FORMS.get(form)
    if found is None and not source.as_before_level_4:
        newer = _FORMS_OF_VALKEY if source.is_of_valkey else _FORMS_SINCE_LEVEL_4
        found = newer.get(form)
    return None if found is None else (found[0], _unharmed(source, found[1]))


def _unharmed(source: Input, read: _Read) -> Iterator[Piece]:
    try:
        yield from read(source)
    except Damaged as damaged:
        raise source.malformed(str(damaged)) from damaged


def _elements(
    source: Input,
    count: int,
    strings_per_element: int,
    last: Callable[[Input], bytes] | None = None,
    first: Callable[[Input], bytes] | None = None,
) -> Iterator[Piece]:
    """Read so many elements, each by itself.

    `last` reads what stands behind the strings, and `first` what stands before them: it is last, too.
    """
    piece: Piece = []
    size_bytes = 0
    for number in range(1, count + 1):
        before = None if first is None else first(source)
        for _ in range(strings_per_element):
            string = source.plain_string()
            if string is None:
                string = yield from source.string_in_steps()
            piece.append(string)
            size_bytes += len(string)
        if last is not None:
            piece.append(last(source))
        if before is not None:
            piece.append(before)
        if number % PIECE_ELEMENTS == 0 or size_bytes >= PIECE_BYTES:
            yield piece
            piece, size_bytes = [], 0
    yield piece


def _single(source: Input) -> Iterator[Piece]:
    return _elements(source, source.length(), 1)


def _pairs(source: Input) -> Iterator[Piece]:
    return _elements(source, source.length(), 2)


def _scores(source: Input) -> Iterator[Piece]:
    def score(source: Input) -> bytes:
        return SCORE.pack(*_SCORE.unpack(source.take(_SCORE.size)))

    return _elements(source, source.length(), 1, score)


def _scores_as_text(source: Input) -> Iterator[Piece]:
    def score(source: Input) -> bytes:
        size = source.byte()
        word = _SCORE_WORDS.get(size)
        return _score(source.take(size) if word is None else word.encode())

    return _elements(source, source.length(), 1, score)


def _score(text: bytes) -> bytes:
    score = parse_double(text)
    if score is None:
        raise Damaged("a score that is not a number")
    return SCORE.pack(score)


def _packed(unpack: Unpack, strings_per_element: int = 1) -> _Read:
    """Read a value that is one string."""

    def read(source: Input) -> Iterator[Piece]:
        pieces = (
            source.listpack()
            if unpack is listpack
            else unpack((yield from source.string_in_steps()))
        )
        for piece in pieces:
            if len(piece) % strings_per_element:
                raise Damaged("half an element")
            yield piece

    return read


def _packed_scores(unpack: Unpack) -> _Read:
    def read(source: Input) -> Iterator[Piece]:
        for piece in _packed(unpack, 2)(source):
            piece[1::2] = map(_score, piece[1::2])
            yield piece

    return read


def _ziplists(source: Input) -> Iterator[Piece]:
    for _ in range(source.length()):
        yield from ziplist((yield from source.string_in_steps()))


def _listpacks(source: Input) -> Iterator[Piece]:
    for _ in range(source.length()):
        is_plain = source.length() == _PLAIN
        if is_plain:
            yield [(yield from source.string_in_steps())]
        else:
            yield from source.listpack()


def _expiring_fields(source: Input) -> Iterator[Piece]:
    """Read fields whose times count from the first one that any of them has."""
    first_ms = source.time_ms()

    def due(source: Input) -> bytes:
        since_first_ms = source.length()
        return b"%d" % (first_ms + since_first_ms - 1) if since_first_ms else b""

    return _elements(source, source.length(), 2, first=due)


def _packed_expiring_fields(source: Input) -> Iterator[Piece]:
    source.time_ms()  # the first one that any field has
    for piece in _packed(listpack, 3)(source):
        piece[2::3] = [b"" if due == b"0" else due for due in piece[2::3]]
        yield piece


def _expiring_fields_of_valkey(source: Input) -> Iterator[Piece]:
    def due(source: Input) -> bytes:
        due_ms = source.time_ms()
        return b"" if due_ms < 0 else b"%d" % due_ms

    return _elements(source, source.length(), 2, due)


_FORMS: Final[Mapping[int, tuple[type[Collection], _Read]]] = {
    1: (List, _single),
    2: (Set, _single),
    3: (SortedSet, _scores_as_text),
    4: (Hash, _pairs),
    5: (SortedSet, _scores),
    9: (Hash, _packed(zipmap, 2)),
    10: (List, _packed(ziplist)),
    11: (Set, _packed(intset)),
    12: (SortedSet, _packed_scores(ziplist)),
    13: (Hash, _packed(ziplist, 2)),
    14: (List, _ziplists),
    15: (Stream, lambda source: read_stream(source, 1)),
    16: (Hash, _packed(listpack, 2)),
    17: (SortedSet, _packed_scores(listpack)),
    18: (List, _listpacks),
    19: (Stream, lambda source: read_stream(source, 2)),
    20: (Set, _packed(listpack)),
    21: (Stream, lambda source: read_stream(source, 3)),
}
_FORMS_SINCE_LEVEL_4: Final[Mapping[int, tuple[type[Collection], _Read]]] = {
    EXPIRING_HASH: (ExpiringHash, _expiring_fields),
    25: (ExpiringHash, _packed_expiring_fields),
    26: (Stream, lambda source: read_stream(source, 4)),  # since Redis 8.6
    27: (Stream, lambda source: read_stream(source, 5)),  # since 8.8
}
_FORMS_OF_VALKEY: Final[Mapping[int, tuple[type[Collection], _Read]]] = {
    22: (ExpiringHash, _expiring_fields_of_valkey),  # since Valkey 9
}

_LIST: Final = 1  # the forms that are written: plain ones, which Redis has read since 4.0
_SET: Final = 2
_HASH: Final = 4
_SORTED_SET: Final = 5
STREAM: Final = 19  # since 7.0; before, a stream did not know all that ours does


def form_of(value: Value) -> int:
    """The number of the form in which `write_value` writes it."""
    match value:
        case bytes():
            return STRING
        case List():
            return _LIST
        case Set():
            return _SET
        case ExpiringHash() if value.next_due_ms is not None:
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
    first_ms = value.next_due_ms
    if first_ms is not None:
        yield _TIME.pack(first_ms)
    yield encode_length(len(value))
    for field, content in value.fields.items():
        if first_ms is not None:
            due_ms = value.due_ms(field)
            yield encode_length(0 if due_ms is None else due_ms - first_ms + 1)
        yield encode_string(field) + encode_string(content)
