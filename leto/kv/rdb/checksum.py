"""CRC-64 as Redis computes it: what stands at the end of its dumps.

Responsible for the checksum alone, of however many bytes. A byte at a time costs Python 60 ns, which
makes a minute of each gigabyte. So a long message is folded first: all in one go, by shifts of one
large integer.

A message is a polynomial over GF(2), and the checksum its remainder. So any multiple of the
checksum's own polynomial may be added to it. The one that `_SHIFTS` describes has nine terms, of
which the first is far from the second: adding it moves a bit of the message to eight places
further on. With each exponent doubled it is a multiple still, so a fold can be as long as it likes.
"""

from typing import Final

from leto.steps import Steps

_POLYNOMIAL: Final = 0x95AC9329AC4BC9B5  # 0xAD93D23594C935A9, its lowest bit first

_DEGREE: Final = 6695
_SHIFTS: Final = tuple([_DEGREE - e for e in (2055, 2053, 1881, 1723, 1579, 489, 151, 0)])
"""How far a bit moves: x^6695 + x^2055 + x^2053 + ... + 1 is a multiple of the polynomial.

Found by a search for collisions of sums of x^n; a test divides it.
"""

_CHUNK_BYTES: Final = 128 * 1024  # about 3 ms; larger integers leave the processor's cache

_FOLDED_BITS_MIN: Final = _DEGREE + _SHIFTS[0]  # else a bit would have no place to go to


def _build_table() -> tuple[int, ...]:
    remainders = []
    for byte in range(256):
        remainder = byte
        for _ in range(8):
            remainder = remainder >> 1 ^ (_POLYNOMIAL if remainder & 1 else 0)
        remainders.append(remainder)
    return tuple(remainders)


_REMAINDERS: Final = _build_table()


def crc64(data: bytes, checksum: int = 0) -> int:
    """Return the checksum of bytes that follow those with that checksum."""
    if 8 * len(data) >= _FOLDED_BITS_MIN:
        data, checksum = _fold(data, checksum), 0
    for byte in data:
        checksum = _REMAINDERS[(checksum ^ byte) & 255] ^ checksum >> 8
    return checksum


def crc64_in_steps(data: bytes) -> Steps[int]:
    """Return the checksum of a long message: it takes 20 ms for each MB."""
    checksum = 0
    for at in range(0, len(data), _CHUNK_BYTES):
        if at:
            yield
        checksum = crc64(data[at : at + _CHUNK_BYTES], checksum)
    return checksum


def _fold(data: bytes, checksum: int) -> bytes:
    """Return a short message with the same checksum."""
    # The first bit of the message is the lowest of the integer, and the highest power.
    message = int.from_bytes(data, "little") ^ checksum
    bits = 8 * len(data)
    while bits >= _FOLDED_BITS_MIN:
        scale = 1 << (bits // _FOLDED_BITS_MIN).bit_length() - 1
        count = _SHIFTS[0] * scale  # none of so many bits stays among them; they are whole bytes
        moving = message & (1 << count) - 1
        moved = moving
        for shift in _SHIFTS[1:]:
            moved ^= moving << (shift - _SHIFTS[0]) * scale
        message = message >> count ^ moved
        bits -= count
    return message.to_bytes(bits // 8, "little")
