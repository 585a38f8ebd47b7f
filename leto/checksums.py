"""CRC-32 of what has a long string in it: that is gone through once, however often it is sent and written.

The polynomials are those of zlib's `crc32`: the lowest power is the highest bit.
"""

from collections.abc import Iterable
from typing import Final, TypeAlias, cast
from zlib import crc32

_POLYNOMIAL: Final = 0xEDB88320
_ONE: Final = 1 << 31
_BITS_PER_BYTE: Final = 8


class Checksummed:
    """A long string whose CRC-32 is known."""

    __slots__ = ("checksum", "data")

    def __init__(self, data: bytes, checksum: int) -> None:
        self.data = data
        self.checksum = checksum

    def __len__(self) -> int:
        return len(self.data)


Part: TypeAlias = bytes | Checksummed


def crc32_of_parts(parts: Iterable[Part], checksum: int = 0) -> int:
    """The CRC-32 of all of these, behind what has that `checksum`."""
    for part in parts:
        if isinstance(part, Checksummed):
            checksum = crc32_combine(checksum, part.checksum, len(part))
        else:
            checksum = crc32(part, checksum)
    return checksum


def join_parts(parts: list[Part]) -> bytes:
    """The string that short parts are together: only long ones are summed up before."""
    return b"".join(cast("list[bytes]", parts))


def raw_parts(parts: Iterable[Part]) -> list[bytes]:
    """The parts themselves."""
    return [part.data if isinstance(part, Checksummed) else part for part in parts]


def crc32_combine(first: int, second: int, second_bytes: int) -> int:
    """The CRC-32 of two strings, by those of each: the first one is moved up by the second's length."""
    factor, power = _ONE, _ONE >> 1  # x to the power of 0, and of 1
    bits = second_bytes * _BITS_PER_BYTE
    while bits:
        if bits & 1:
            factor = _multiply(factor, power)
        power = _multiply(power, power)
        bits >>= 1
    return _multiply(factor, first) ^ second


def _multiply(one: int, other: int) -> int:
    """Multiply two polynomials, modulo that of CRC-32."""
    product, bit = 0, _ONE
    while bit:
        if one & bit:
            product ^= other
        other = other >> 1 ^ _POLYNOMIAL if other & 1 else other >> 1
        bit >>= 1
    return product
