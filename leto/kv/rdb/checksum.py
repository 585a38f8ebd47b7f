"""The CRC-64 checksum that Redis appends to RDB files and DUMP payloads.

For speed, a long message is first *folded*: multiples of the CRC polynomial are XORed in to cancel
its leading bits, which shortens it without changing its checksum.

The table-driven algorithm takes 60 ns per byte in Python, or a minute per gigabyte. Folding needs
only shifts and XORs on one large integer.

A message is a polynomial over GF(2), and its checksum is the remainder after division by the CRC
polynomial. Adding a multiple of that polynomial does not change the remainder. The multiple that
`_SHIFTS` describes has nine terms, with a large gap between the first two. Adding it replaces one
bit of the message with eight bits further on. Doubling all its exponents gives another multiple, so
a fold can be scaled to a message of any length.
"""

from typing import Final

from leto.steps import Steps

_POLYNOMIAL: Final = 0x95AC9329AC4BC9B5  # 0xAD93D23594C935A9 with its bits reversed

_DEGREE: Final = 6695
_SHIFTS: Final = tuple([_DEGREE - e for e in (2055, 2053, 1881, 1723, 1579, 489, 151, 0)])
"""The distances by which a fold moves a bit.

x^6695 + x^2055 + x^2053 + ... + 1 is a multiple of the CRC polynomial. It was found by searching
for collisions among sums of powers of x, and a test verifies it by division.
"""

_CHUNK_BYTES: Final = 128 * 1024  # about 3 ms; larger integers do not fit in the CPU cache

_FOLDED_BITS_MIN: Final = _DEGREE + _SHIFTS[0]  # in a shorter message, bits would move past the end


def _build_table() -> tuple[int, ...]:
    """Compute the CRC lookup table: the remainder for each byte value."""
    remainders = []
    for byte in range(256):
        remainder = byte
        for _ in range(8):
            remainder = remainder >> 1 ^ (_POLYNOMIAL if remainder & 1 else 0)
        remainders.append(remainder)
    return tuple(remainders)


_REMAINDERS: Final = _build_table()


def crc64(data: bytes, checksum: int = 0) -> int:
    """Return the CRC-64 of `data`, continuing from the `checksum` of the preceding bytes."""
    if 8 * len(data) >= _FOLDED_BITS_MIN:
        data, checksum = _fold(data, checksum), 0
    for byte in data:
        checksum = _REMAINDERS[(checksum ^ byte) & 255] ^ checksum >> 8
    return checksum


def crc64_in_steps(data: bytes, checksum: int = 0) -> Steps[int]:
    """Compute the CRC-64 of a long message, yielding between chunks. Each MB takes 20 ms."""
    for offset in range(0, len(data), _CHUNK_BYTES):
        if offset:
            yield
        checksum = crc64(data[offset : offset + _CHUNK_BYTES], checksum)
    return checksum


def _fold(data: bytes, checksum: int) -> bytes:
    """Fold a long message and an initial checksum into a short message with the same CRC.

    Each round removes a prefix and XORs it back in at the bit distances `_SHIFTS`, times `scale`.
    That adds a multiple of the CRC polynomial. `scale` is the largest power of two for which all
    moved bits stay inside the message.
    """
    # The first bit of the message is the integer's lowest bit and the polynomial's highest power.
    message = int.from_bytes(data, "little") ^ checksum
    bit_count = 8 * len(data)
    while bit_count >= _FOLDED_BITS_MIN:
        scale = 1 << (bit_count // _FOLDED_BITS_MIN).bit_length() - 1
        # Fold away this many leading bits. They are whole bytes, and all move beyond this prefix.
        prefix_bits = _SHIFTS[0] * scale
        prefix = message & (1 << prefix_bits) - 1
        folded = prefix
        for shift in _SHIFTS[1:]:
            folded ^= prefix << (shift - _SHIFTS[0]) * scale
        message = message >> prefix_bits ^ folded
        bit_count -= prefix_bits
    return message.to_bytes(bit_count // 8, "little")
