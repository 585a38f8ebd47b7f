"""The replacement for `leto.resp.fast_path` in the compiled build.

It accepts the same requests, but scans them byte by byte. When compiled, that is four times as fast
as the original. When interpreted, it would be three times as slow.
"""

from __future__ import annotations  # noqa: TID251 - compiled, so an import cannot be lazy

from typing import TYPE_CHECKING, Final  # noqa: TID251 - compiled, so an import cannot be lazy

from leto.resp.length_headers import ARGUMENTS_MAX, BULK_BYTES_MAX, WINDOW_BYTES

if TYPE_CHECKING:
    from mypy_extensions import i64

_CR: Final = 13
_LF: Final = 10
_ARRAY: Final = 42
_BULK: Final = 36
_ZERO: Final = 48
_NINE: Final = 9


def take_plain(buffer: bytes, offset: int, limit: int, into: list[tuple[bytes, ...]]) -> int:
    """Parse up to `limit` plain requests that start at `offset`, and append them to `into`.

    Returns:
        The offset of the first unparsed byte.
    """
    end: i64 = len(buffer)
    begin: i64 = offset
    remaining: i64 = limit
    while remaining > 0:
        after: i64 = _take_one(buffer, begin, min(end, begin + WINDOW_BYTES), into)
        if after == begin:
            break
        begin = after
        remaining -= 1
    return begin


def _take_one(buffer: bytes, begin: i64, end: i64, into: list[tuple[bytes, ...]]) -> i64:
    """Parse one plain request that ends by `end`; return the offset after it, or else `begin`."""
    remaining, offset = _read_number(buffer, begin, end, _ARRAY)
    if remaining <= 0 or remaining > ARGUMENTS_MAX:
        return begin
    arguments: list[bytes] = []
    while remaining > 0:
        start, offset = _find_bulk(buffer, offset, end)
        if start < 0:
            return begin
        argument = buffer[start : offset - 2]
        remaining -= 1
        if remaining == 1 and not arguments:  # two arguments, as in GET: avoid the list
            start, offset = _find_bulk(buffer, offset, end)
            if start < 0:
                return begin
            into.append((argument, buffer[start : offset - 2]))
            return offset
        arguments.append(argument)
    into.append(tuple(arguments))
    return offset


def _find_bulk(buffer: bytes, offset: i64, end: i64) -> tuple[i64, i64]:
    """Return the start of a bulk string's data (-1 if not plain) and the offset after its CRLF."""
    length, start = _read_number(buffer, offset, end, _BULK)
    after: i64 = start + length
    if length < 0 or length > BULK_BYTES_MAX or after + 2 > end:
        return -1, offset
    if buffer[after] != _CR or buffer[after + 1] != _LF:
        return -1, offset
    return start, after + 2


def _read_number(buffer: bytes, offset: i64, end: i64, type_byte: i64) -> tuple[i64, i64]:
    """Parse a header line such as `*3` or `$5`, whose first byte must be `type_byte`.

    Returns:
        The number, or -1 if the line is incomplete or not in canonical form, and the offset of the
        next line.
    """
    if offset + 4 > end or buffer[offset] != type_byte:
        return -1, offset
    number: i64 = buffer[offset + 1] - _ZERO
    if number < 0 or number > _NINE:
        return -1, offset
    offset += 2
    digit: i64 = buffer[offset] - _ZERO
    while 0 <= digit <= _NINE and 0 < number <= BULK_BYTES_MAX and offset + 2 < end:
        number = 10 * number + digit
        offset += 1
        digit = buffer[offset] - _ZERO
    if buffer[offset] != _CR or offset + 2 > end or buffer[offset + 1] != _LF:
        return -1, offset
    return number, offset + 2
