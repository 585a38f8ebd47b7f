"""Encoding of lengths and strings in the RDB format.

Strings are never compressed or encoded as integers. Redis accepts the raw encoding everywhere.
"""

import struct
from typing import Final

_LENGTH_14_BIT: Final = struct.Struct(">H")
_LENGTH_32_BIT: Final = struct.Struct(">BI")
_LENGTH_64_BIT: Final = struct.Struct(">BQ")


def encode_length(length: int) -> bytes:
    """Encode an unsigned integer in RDB's variable-size length encoding.

    The top bits 00 and 01 mark a 6-bit and a 14-bit length. The bytes 0x80 and 0x81 precede a
    32-bit and a 64-bit length.
    """
    if length < 1 << 6:
        return bytes([length])
    if length < 1 << 14:
        return _LENGTH_14_BIT.pack(1 << 14 | length)
    if length < 1 << 32:
        return _LENGTH_32_BIT.pack(0x80, length)
    return _LENGTH_64_BIT.pack(0x81, length)


def encode_string(string: bytes) -> bytes:
    """Encode a string with a length prefix."""
    return encode_length(len(string)) + string
