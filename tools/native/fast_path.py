"""Stands for `leto.resp.fast_path` in what is compiled: the same requests, byte by byte.

Compiled it takes a fourth of the time; as it is written, Python would need three times as long.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from leto.resp.length_headers import ARGUMENTS_MAX, BULK_BYTES_MAX, WINDOW_BYTES

if TYPE_CHECKING:
    from mypy_extensions import i64

_CR: Final = 13
_LF: Final = 10
_ARRAY: Final = 42
_BULK: Final = 36
_ZERO: Final = 48
_NINE: Final = 9


def take_plain(buffer: bytes, at: int, room: int, into: list[tuple[bytes, ...]]) -> int:
    """Take the plain requests that begin there, `room` at the most.

    Returns:
        Where what was not taken begins.
    """
    end: i64 = len(buffer)
    begin: i64 = at
    left: i64 = room
    while left > 0:
        after: i64 = _take_one(buffer, begin, min(end, begin + WINDOW_BYTES), into)
        if after == begin:
            break
        begin = after
        left -= 1
    return begin


def _take_one(buffer: bytes, begin: i64, end: i64, into: list[tuple[bytes, ...]]) -> i64:
    """Take one, if it is plain and ends by then. Where what follows begins."""
    missing, at = _read_number(buffer, begin, end, _ARRAY)
    if missing <= 0 or missing > ARGUMENTS_MAX:
        return begin
    arguments: list[bytes] = []
    while missing > 0:
        start, at = _find_bulk(buffer, at, end)
        if start < 0:
            return begin
        argument = buffer[start : at - 2]
        missing -= 1
        if missing == 1 and not arguments:  # a name and a key: the most frequent, without a list
            start, at = _find_bulk(buffer, at, end)
            if start < 0:
                return begin
            into.append((argument, buffer[start : at - 2]))
            return at
        arguments.append(argument)
    into.append(tuple(arguments))
    return at


def _find_bulk(buffer: bytes, at: i64, end: i64) -> tuple[i64, i64]:
    """Where the argument that is announced there begins, -1 if it is not plain; and what follows."""
    length, start = _read_number(buffer, at, end, _BULK)
    after: i64 = start + length
    if length < 0 or length > BULK_BYTES_MAX or after + 2 > end:
        return -1, at
    if buffer[after] != _CR or buffer[after + 1] != _LF:
        return -1, at
    return start, after + 2


def _read_number(buffer: bytes, at: i64, end: i64, sign: i64) -> tuple[i64, i64]:
    """Read a line of a sign and a number as `encode_request` writes it: -1 if it is no such one.

    The other number is where the next line begins.
    """
    if at + 4 > end or buffer[at] != sign:
        return -1, at
    number: i64 = buffer[at + 1] - _ZERO
    if number < 0 or number > _NINE:
        return -1, at
    at += 2
    digit: i64 = buffer[at] - _ZERO
    while 0 <= digit <= _NINE and 0 < number <= BULK_BYTES_MAX and at + 2 < end:
        number = 10 * number + digit
        at += 1
        digit = buffer[at] - _ZERO
    if buffer[at] != _CR or at + 2 > end or buffer[at + 1] != _LF:
        return -1, at
    return number, at + 2
