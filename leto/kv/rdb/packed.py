"""The forms in which Redis keeps small values: several elements in one string.

Responsible for taking them apart: listpacks, which today's Redis writes, ziplists and zipmaps, which
it wrote before 7.0, and intsets. Numbers come out as the strings that they stand for. Listpacks are
written here, too, for streams: these have no plain form.

A client may send a small dump that unpacks to millions of elements, so each function yields the
elements in pieces of `STRINGS_PER_CHUNK`, and the caller can stop between two pieces.

A damaged string raises `CorruptEncoding`, whatever is wrong with it: it may come from a client.
"""

import re
import struct
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import Final, TypeAlias

Unpack: TypeAlias = Callable[[bytes], Iterator[list[bytes]]]

# A multiple of two and three, so that a field, its value and its time stay together.
STRINGS_PER_CHUNK: Final = 1_200

_END: Final = 0xFF

_LISTPACK_HEADER: Final = struct.Struct("<IH")
_ZIPLIST_HEADER: Final = struct.Struct("<IIH")
_INTSET_HEADER: Final = struct.Struct("<II")
_UINT32: Final = struct.Struct("<I")
_SMALL_INTEGER_STRINGS: Final = tuple(
    [b"%d" % number for number in range(128)]
)  # once for all elements
_REDIS_BYTES_MAX: Final = 64 * 1024  # of a listpack that Redis writes
# Each with the one byte that says how long it was. Only a client that means harm sends very many.
_SMALL_INTEGER_RUN: Final = re.compile(rb"(?:[\x00-\x7f]\x01){1,%d}" % STRINGS_PER_CHUNK)
_UNKNOWN_COUNT: Final = 0xFFFF  # as a count: more than it could say
_BACKLEN_LIMITS: Final = (128, (1 << 14) - 1, (1 << 21) - 1, (1 << 28) - 1)
"""The sizes of a listpack's elements from which on one byte more says how long they are.

Seven bits a byte would allow for one more each time; Redis does not use that, but for the first.
"""
_BIG_LENGTH_MARKER: Final = 0xFE  # before a length of four bytes, in ziplists and zipmaps


class CorruptEncoding(ValueError):
    """The string is not what Redis would have written."""


def decode_listpack(data: bytes, *, is_below_level_4: bool = False) -> Iterator[list[bytes]]:
    """The elements of a listpack.

    `is_below_level_4` refuses what a node that speaks no later command level would refuse.
    """
    size, count = _read_header(data, _LISTPACK_HEADER, "listpack")
    elements: list[bytes] = []
    before = 0  # elements that were yielded
    is_long = size > _REDIS_BYTES_MAX
    at, end = _LISTPACK_HEADER.size, size - 1
    while at < end:
        if len(elements) == STRINGS_PER_CHUNK:
            yield elements
            before += STRINGS_PER_CHUNK
            elements = []
        begin, first = at, data[at]
        if first < 0x80:
            if is_long and (run := _SMALL_INTEGER_RUN.match(data, at, end)) is not None:
                after = min(run.end(), at + 2 * (STRINGS_PER_CHUNK - len(elements)))
                elements += [_SMALL_INTEGER_STRINGS[number] for number in data[at:after:2]]
                at = after
                continue
            elements.append(_SMALL_INTEGER_STRINGS[first])
            at += 2  # with the one byte that says how long it was
            continue
        at += 1
        if first < 0xC0:
            length = first & 0x3F
        elif first < 0xE0:
            number = (first & 0x1F) << 8 | data[at]
            elements.append(b"%d" % (number - 0x2000 if number >= 0x1000 else number))
            at += 2
            continue
        elif first < 0xF0:
            length = (first & 0x0F) << 8 | data[at]
            at += 1
        elif first == 0xF0:
            length = int.from_bytes(data[at : at + 4], "little")
            at += 4
        elif first <= 0xF4:
            width = (2, 3, 4, 8)[first - 0xF1]
            elements.append(b"%d" % int.from_bytes(data[at : at + width], "little", signed=True))
            at += width + 1
            continue
        else:
            raise CorruptEncoding("an element of an unknown kind in a listpack")
        elements.append(data[at : at + length])
        at += length
        size = at - begin
        # Before level 4, Leto wrote one byte less behind elements of exactly these sizes.
        is_short = size in _BACKLEN_LIMITS[1:] and (
            is_below_level_4 or data[at : at + 1] == b"\x7f"
        )
        at += _backlen_bytes(size) - is_short
    if at != end or count not in {before + len(elements), _UNKNOWN_COUNT}:
        raise CorruptEncoding("a listpack that does not end where it says")
    yield elements


def _read_header(data: bytes, header: struct.Struct, kind: str) -> tuple[int, int]:
    """Check the two ends of a listpack or a ziplist; return its bytes and its number of elements."""
    if len(data) <= header.size:
        raise CorruptEncoding(f"a {kind} without an end")
    numbers = header.unpack_from(data)
    if numbers[0] != len(data) or data[-1] != _END:
        raise CorruptEncoding(f"a {kind} of another length than it says")
    return numbers[0], numbers[-1]


def _backlen_bytes(size: int) -> int:
    """How many bytes behind an element say how long it is."""
    return 1 + bisect_right(_BACKLEN_LIMITS, size)


def encode_listpack(elements: Sequence[bytes | int]) -> bytes:
    """Write a listpack."""
    parts: list[bytes] = []
    for element in elements:
        part = (
            _encode_listpack_integer(element)
            if isinstance(element, int)
            else _encode_listpack_string(element)
        )
        size = len(part)
        # How long it is, to be read backwards: the highest bits first, all but those marked.
        count = _backlen_bytes(size)
        marked = [size >> 7 * place & 0x7F | 0x80 for place in reversed(range(count))]
        parts += (part, bytes([marked[0] & 0x7F, *marked[1:]]))
    content = b"".join(parts)
    size = _LISTPACK_HEADER.size + len(content) + 1
    header = _LISTPACK_HEADER.pack(size, min(len(elements), _UNKNOWN_COUNT))
    return b"%b%b%c" % (header, content, _END)


def _encode_listpack_integer(number: int) -> bytes:
    if 0 <= number < 0x80:
        return bytes([number])
    for first, width in ((0xF1, 2), (0xF2, 3), (0xF3, 4)):
        if -1 << 8 * width - 1 <= number < 1 << 8 * width - 1:
            return b"%c%b" % (first, number.to_bytes(width, "little", signed=True))
    return b"%c%b" % (0xF4, number.to_bytes(8, "little", signed=True))


def _encode_listpack_string(string: bytes) -> bytes:
    size = len(string)
    if size < 1 << 6:
        return b"%c%b" % (0x80 | size, string)
    if size < 1 << 12:
        return b"%c%c%b" % (0xE0 | size >> 8, size & 0xFF, string)
    return b"%c%b%b" % (0xF0, _UINT32.pack(size), string)


def decode_ziplist(data: bytes) -> Iterator[list[bytes]]:
    """The elements of a ziplist."""
    size, count = _read_header(data, _ZIPLIST_HEADER, "ziplist")
    elements: list[bytes] = []
    before = 0  # elements that were yielded
    at, end = _ZIPLIST_HEADER.size, size - 1
    while at < end:
        if len(elements) == STRINGS_PER_CHUNK:
            yield elements
            before += STRINGS_PER_CHUNK
            elements = []
        at += 1 if data[at] < _BIG_LENGTH_MARKER else 5  # how long the element before was
        if at >= end:
            break
        first = data[at]
        at += 1
        if first < 0x40:
            length = first
        elif first < 0x80:
            length = (first & 0x3F) << 8 | data[at]
            at += 1
        elif first == 0x80:
            length = int.from_bytes(data[at : at + 4], "big")
            at += 4
        elif 0xF1 <= first <= 0xFD:
            elements.append(b"%d" % (first - 0xF1))
            continue
        else:
            width = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}.get(first)
            if width is None:
                raise CorruptEncoding("an element of an unknown kind in a ziplist")
            elements.append(b"%d" % int.from_bytes(data[at : at + width], "little", signed=True))
            at += width
            continue
        elements.append(data[at : at + length])
        at += length
    if at != end or count not in {before + len(elements), _UNKNOWN_COUNT}:
        raise CorruptEncoding("a ziplist that does not end where it says")
    yield elements


def decode_zipmap(data: bytes) -> Iterator[list[bytes]]:
    """The fields of a zipmap, each with its value behind it."""
    elements: list[bytes] = []
    at, end = 1, len(data) - 1
    if end < 1 or data[-1] != _END:
        raise CorruptEncoding("a zipmap without an end")
    while at < end:
        if len(elements) == STRINGS_PER_CHUNK:
            yield elements
            elements = []
        for is_value in (False, True):
            length = data[at]
            at += 1
            if length == _BIG_LENGTH_MARKER:
                length = int.from_bytes(data[at : at + 4], "little")
                at += 4
            unused = data[at] if is_value and at < end else 0
            at += is_value
            if at + length > end:
                raise CorruptEncoding("a zipmap that does not end where it says")
            elements.append(data[at : at + length])
            at += length + unused
    if at != end:
        raise CorruptEncoding("a zipmap that does not end where it says")
    yield elements


def decode_intset(data: bytes) -> Iterator[list[bytes]]:
    """The members of an intset."""
    if len(data) < _INTSET_HEADER.size:
        raise CorruptEncoding("an intset without its header")
    width, count = _INTSET_HEADER.unpack_from(data)
    form = {2: "h", 4: "i", 8: "q"}.get(width)
    if form is None or len(data) != _INTSET_HEADER.size + width * count:
        raise CorruptEncoding("an intset of another length than it says")
    previous: int | None = None
    piece_bytes = width * STRINGS_PER_CHUNK
    for at in range(_INTSET_HEADER.size, len(data), piece_bytes):
        piece = data[at : at + piece_bytes]
        members = struct.unpack(f"<{len(piece) // width}{form}", piece)
        joined = members if previous is None else (previous, *members)
        if any(first >= second for first, second in pairwise(joined)):
            raise CorruptEncoding("an intset out of order")
        previous = members[-1]
        yield [b"%d" % member for member in members]
