"""CRC-32 over lists of byte strings, reusing the checksums of large ones.

A large value is scanned only once, however often it is sent or written: its checksum is combined
with those of the surrounding bytes, as in zlib's `crc32_combine`. Polynomials use zlib's reflected
bit order, in which the highest bit is the lowest power.
"""

from collections.abc import Iterable
from typing import Final, TypeAlias, cast
from zlib import crc32

_POLYNOMIAL: Final = 0xEDB88320
_ONE: Final = 1 << 31
_BITS_PER_BYTE: Final = 8


class Checksummed:
    """A large byte string together with its CRC-32."""

    __slots__ = ("checksum", "data")

    def __init__(self, data: bytes, checksum: int) -> None:
        self.data = data
        self.checksum = checksum

    def __len__(self) -> int:
        return len(self.data)


Part: TypeAlias = bytes | Checksummed


def crc32_of_parts(parts: Iterable[Part], checksum: int = 0) -> int:
    """Return the CRC-32 of the concatenated parts, continuing from the running `checksum`."""
    for part in parts:
        if isinstance(part, Checksummed):
            checksum = crc32_combine(checksum, part.checksum, len(part))
        else:
            checksum = crc32(part, checksum)
    return checksum


def join_parts(parts: list[Part]) -> bytes:
    """Concatenate byte strings, some of which may be wrapped in `Checksummed`.

    The plain join is tried first, because usually none is wrapped.
    """
    try:
        return b"".join(cast("list[bytes]", parts))
    except TypeError:  # a `Checksummed` part is not bytes, so unwrap the parts first
        return b"".join(raw_parts(parts))


def raw_parts(parts: Iterable[Part]) -> list[bytes]:
    """Return the bytes of each part, without any checksum."""
    return [part.data if isinstance(part, Checksummed) else part for part in parts]


def crc32_combine(first_crc: int, second_crc: int, second_bytes: int) -> int:
    """Return the CRC-32 of two concatenated strings, given the CRC-32 of each.

    The result is `first_crc * x ** (8 * second_bytes) + second_crc` modulo the CRC polynomial. The
    power is computed by repeated squaring.
    """
    factor, power = _ONE, _ONE >> 1  # the polynomials 1 and x
    bits = second_bytes * _BITS_PER_BYTE
    while bits:
        if bits & 1:
            factor = _multiply_polynomials(factor, power)
        power = _multiply_polynomials(power, power)
        bits >>= 1
    return _multiply_polynomials(factor, first_crc) ^ second_crc


def _multiply_polynomials(left: int, right: int) -> int:
    """Multiply two polynomials over GF(2), modulo the CRC-32 polynomial."""
    product, bit = 0, _ONE
    while bit:
        if left & bit:
            product ^= right
        right = right >> 1 ^ _POLYNOMIAL if right & 1 else right >> 1
        bit >>= 1
    return product
