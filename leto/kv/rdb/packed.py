"""Redis's compact encodings, which pack the elements of a small collection into one string.

In a listpack, each element is followed by its *back length*: its size, for traversal in reverse.

This module decodes listpacks, intsets, and the ziplists and zipmaps that Redis wrote before 7.0.
Integers are returned as decimal strings. It also encodes listpacks, because streams have no other
RDB encoding.

The input may come from a client, so:

1. Each decoder yields chunks of `STRINGS_PER_CHUNK` elements, and the caller can pause between
   them. A small payload can expand to millions of elements.
2. Any invalid input raises `CorruptEncoding`.
"""

import re
import struct
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import Final

type Unpack = Callable[[bytes], Iterator[list[bytes]]]

# A multiple of two and three, so that a chunk never separates a field from its value and expiry.
STRINGS_PER_CHUNK: Final = 1_200

_END: Final = 0xFF

_LISTPACK_HEADER: Final = struct.Struct("<IH")
_ZIPLIST_HEADER: Final = struct.Struct("<IIH")
_INTSET_HEADER: Final = struct.Struct("<II")
_UINT32: Final = struct.Struct("<I")
# Shared by all decoded elements.
_SMALL_INTEGER_STRINGS: Final = tuple([b"%d" % number for number in range(128)])
_REDIS_BYTES_MAX: Final = 64 * 1024  # Redis does not write larger listpacks
# Matches a run of 7-bit integers, each followed by its back length of 1. This fast path is for
# hostile payloads with very many elements.
_SMALL_INTEGER_RUN: Final = re.compile(rb"(?:[\x00-\x7f]\x01){1,%d}" % STRINGS_PER_CHUNK)
_UNKNOWN_COUNT: Final = 0xFFFF  # in a header: the element count does not fit in 16 bits
_BACKLEN_LIMITS: Final = (128, (1 << 14) - 1, (1 << 21) - 1, (1 << 28) - 1)
"""The element sizes at which a listpack's back length needs one more byte.

The back length follows each element and repeats its size, for traversal in reverse. Except for the
first, Redis's limits are one less than seven bits per byte would allow. Redis 8.8 and Valkey 9.1
have corrected that, so they write and expect a shorter back length at exactly these sizes.
"""
AMBIGUOUS_STRING_SIZES: Final = frozenset([limit - 5 for limit in _BACKLEN_LIMITS[1:]])
"""The sizes of the strings that have such a back length. Their header takes five bytes."""
_BIG_LENGTH_MARKER: Final = 0xFE  # precedes a four-byte length in ziplists and zipmaps


class CorruptEncoding(ValueError):
    """A packed string or other encoded value is invalid."""


def decode_listpack(data: bytes, *, is_below_level_4: bool = False) -> Iterator[list[bytes]]:
    """Yield the elements of a listpack in chunks.

    An element's first byte gives its encoding: below 0x80 a 7-bit integer, below 0xC0 a string with
    a 6-bit length, below 0xE0 a 13-bit integer, below 0xF0 a string with a 12-bit length, 0xF0 a
    string with a 32-bit length, and 0xF1 to 0xF4 an integer of 2, 3, 4 or 8 bytes.

    `is_below_level_4` decodes back lengths as older Leto nodes (below version 4 of the cluster's
    command set) do, so that all nodes reject the same input.
    """
    size, count = _read_header(data, _LISTPACK_HEADER, "listpack")
    elements: list[bytes] = []
    yielded_count = 0  # elements in earlier chunks
    is_oversized = size > _REDIS_BYTES_MAX
    offset, end = _LISTPACK_HEADER.size, size - 1
    while offset < end:
        if len(elements) == STRINGS_PER_CHUNK:
            yield elements
            yielded_count += STRINGS_PER_CHUNK
            elements = []
        element_start, first_byte = offset, data[offset]
        if first_byte < 0x80:
            if is_oversized and (run := _SMALL_INTEGER_RUN.match(data, offset, end)) is not None:
                run_end = min(run.end(), offset + 2 * (STRINGS_PER_CHUNK - len(elements)))
                elements += [_SMALL_INTEGER_STRINGS[number] for number in data[offset:run_end:2]]
                offset = run_end
                continue
            elements.append(_SMALL_INTEGER_STRINGS[first_byte])
            offset += 2  # the integer and its one-byte back length
            continue
        offset += 1
        if first_byte < 0xC0:
            length = first_byte & 0x3F
        elif first_byte < 0xE0:
            number = (first_byte & 0x1F) << 8 | data[offset]
            elements.append(b"%d" % (number - 0x2000 if number >= 0x1000 else number))
            offset += 2
            continue
        elif first_byte < 0xF0:
            length = (first_byte & 0x0F) << 8 | data[offset]
            offset += 1
        elif first_byte == 0xF0:
            length = int.from_bytes(data[offset : offset + 4], "little")
            offset += 4
        elif first_byte <= 0xF4:
            width = (2, 3, 4, 8)[first_byte - 0xF1]
            elements.append(
                b"%d" % int.from_bytes(data[offset : offset + width], "little", signed=True)
            )
            offset += width + 1
            continue
        else:
            raise CorruptEncoding("an unknown element encoding in a listpack")
        elements.append(data[offset : offset + length])
        offset += length
        size = offset - element_start
        # Newer servers, and Leto before level 4, write a shorter back length for these sizes.
        has_short_backlen = size in _BACKLEN_LIMITS[1:] and (
            is_below_level_4 or data[offset : offset + 1] == b"\x7f"
        )
        offset += _backlen_bytes(size) - has_short_backlen
    if offset != end or count not in {yielded_count + len(elements), _UNKNOWN_COUNT}:
        raise CorruptEncoding("a listpack with an incorrect size")
    yield elements


def _read_header(data: bytes, header: struct.Struct, encoding_name: str) -> tuple[int, int]:
    """Validate the header and end marker of a listpack or ziplist.

    Return its size in bytes and its element count.
    """
    if len(data) <= header.size:
        raise CorruptEncoding(f"a {encoding_name} without an end marker")
    header_fields = header.unpack_from(data)
    if header_fields[0] != len(data) or data[-1] != _END:
        raise CorruptEncoding(f"a {encoding_name} with an incorrect length")
    return header_fields[0], header_fields[-1]


def _backlen_bytes(size: int) -> int:
    """Return how many bytes the back length of a listpack element of this size takes."""
    return 1 + bisect_right(_BACKLEN_LIMITS, size)


def encode_listpack(elements: Sequence[bytes | int], *, has_short_backlens: bool = False) -> bytes:
    """Encode strings and integers as a listpack, with older or newer (short) back lengths."""
    parts: list[bytes] = []
    for element in elements:
        encoded = (
            _encode_listpack_integer(element)
            if isinstance(element, int)
            else _encode_listpack_string(element)
        )
        size = len(encoded)
        # Append the back length: seven bits per byte, most significant first, with the top bit set
        # in all bytes but the first.
        backlen_size = _backlen_bytes(size) - (has_short_backlens and size in _BACKLEN_LIMITS[1:])
        backlen = [size >> 7 * index & 0x7F | 0x80 for index in reversed(range(backlen_size))]
        parts += (encoded, bytes([backlen[0] & 0x7F, *backlen[1:]]))
    content = b"".join(parts)
    size = _LISTPACK_HEADER.size + len(content) + 1
    header = _LISTPACK_HEADER.pack(size, min(len(elements), _UNKNOWN_COUNT))
    return b"%b%b%c" % (header, content, _END)


def _encode_listpack_integer(number: int) -> bytes:
    """Encode an integer as a listpack element, without its back length.

    A 7-bit integer is its own byte. Any other gets a tag that gives its width: 0xF1 to 0xF4 for 2,
    3, 4 and 8 bytes.
    """
    if 0 <= number < 0x80:
        return bytes([number])
    for tag, width in ((0xF1, 2), (0xF2, 3), (0xF3, 4)):
        if -1 << 8 * width - 1 <= number < 1 << 8 * width - 1:
            return b"%c%b" % (tag, number.to_bytes(width, "little", signed=True))
    return b"%c%b" % (0xF4, number.to_bytes(8, "little", signed=True))


def _encode_listpack_string(string: bytes) -> bytes:
    """Encode a string as a listpack element, without its back length.

    The tags 0x80, 0xE0 and 0xF0 introduce a length of 6, 12 and 32 bits.
    """
    size = len(string)
    if size < 1 << 6:
        return b"%c%b" % (0x80 | size, string)
    if size < 1 << 12:
        return b"%c%c%b" % (0xE0 | size >> 8, size & 0xFF, string)
    return b"%c%b%b" % (0xF0, _UINT32.pack(size), string)


def decode_ziplist(data: bytes) -> Iterator[list[bytes]]:
    """Yield the elements of a ziplist in chunks.

    The first byte of an element's encoding is below 0x40 for a string with a 6-bit length, below
    0x80 for a 14-bit length, and 0x80 for a 32-bit length. 0xF1 to 0xFD are the integers 0 to 12.
    The remaining valid bytes give the width of an integer that follows.
    """
    size, count = _read_header(data, _ZIPLIST_HEADER, "ziplist")
    elements: list[bytes] = []
    yielded_count = 0  # elements in earlier chunks
    offset, end = _ZIPLIST_HEADER.size, size - 1
    while offset < end:
        if len(elements) == STRINGS_PER_CHUNK:
            yield elements
            yielded_count += STRINGS_PER_CHUNK
            elements = []
        # Skip the length of the previous element.
        offset += 1 if data[offset] < _BIG_LENGTH_MARKER else 5
        if offset >= end:
            break
        first_byte = data[offset]
        offset += 1
        if first_byte < 0x40:
            length = first_byte
        elif first_byte < 0x80:
            length = (first_byte & 0x3F) << 8 | data[offset]
            offset += 1
        elif first_byte == 0x80:
            length = int.from_bytes(data[offset : offset + 4], "big")
            offset += 4
        elif 0xF1 <= first_byte <= 0xFD:
            elements.append(b"%d" % (first_byte - 0xF1))
            continue
        else:
            width = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}.get(first_byte)
            if width is None:
                raise CorruptEncoding("an unknown element encoding in a ziplist")
            elements.append(
                b"%d" % int.from_bytes(data[offset : offset + width], "little", signed=True)
            )
            offset += width
            continue
        elements.append(data[offset : offset + length])
        offset += length
    if offset != end or count not in {yielded_count + len(elements), _UNKNOWN_COUNT}:
        raise CorruptEncoding("a ziplist with an incorrect size")
    yield elements


def decode_zipmap(data: bytes) -> Iterator[list[bytes]]:
    """Yield the alternating fields and values of a zipmap in chunks.

    The first byte is a count, which is ignored. Each string has a length prefix. A value's length
    is followed by one more byte: the number of padding bytes after the value.
    """
    elements: list[bytes] = []
    offset, end = 1, len(data) - 1
    if end < 1 or data[-1] != _END:
        raise CorruptEncoding("a zipmap without an end marker")
    while offset < end:
        if len(elements) == STRINGS_PER_CHUNK:
            yield elements
            elements = []
        for is_value in (False, True):
            length = data[offset]
            offset += 1
            if length == _BIG_LENGTH_MARKER:
                length = int.from_bytes(data[offset : offset + 4], "little")
                offset += 4
            padding_bytes = data[offset] if is_value and offset < end else 0
            offset += is_value
            if offset + length > end:
                raise CorruptEncoding("a zipmap with an incorrect size")
            elements.append(data[offset : offset + length])
            offset += length + padding_bytes
    if offset != end:
        raise CorruptEncoding("a zipmap with an incorrect size")
    yield elements


def decode_intset(data: bytes) -> Iterator[list[bytes]]:
    """Yield the members of an intset in chunks, and check that they are strictly ascending."""
    if len(data) < _INTSET_HEADER.size:
        raise CorruptEncoding("an intset without its header")
    width, count = _INTSET_HEADER.unpack_from(data)
    format_letter = {2: "h", 4: "i", 8: "q"}.get(width)
    if format_letter is None or len(data) != _INTSET_HEADER.size + width * count:
        raise CorruptEncoding("an intset with an incorrect length")
    previous: int | None = None
    chunk_bytes = width * STRINGS_PER_CHUNK
    for offset in range(_INTSET_HEADER.size, len(data), chunk_bytes):
        chunk = data[offset : offset + chunk_bytes]
        members = struct.unpack(f"<{len(chunk) // width}{format_letter}", chunk)
        with_previous = members if previous is None else (previous, *members)
        if any(first >= second for first, second in pairwise(with_previous)):
            raise CorruptEncoding("an unsorted intset")
        previous = members[-1]
        yield [b"%d" % member for member in members]
