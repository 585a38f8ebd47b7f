"""Numbers and strings as they stand in Redis's dumps.

Responsible for the plain forms alone: Redis reads them, too, where it would have compressed.
"""

import struct
from typing import Final

_LENGTH_14_BIT: Final = struct.Struct(">H")
_LENGTH_32_BIT: Final = struct.Struct(">BI")
_LENGTH_64_BIT: Final = struct.Struct(">BQ")


def encode_length(length: int) -> bytes:
    """Write a length, or another number that is written like one."""
    if length < 1 << 6:
        return bytes([length])
    if length < 1 << 14:
        return _LENGTH_14_BIT.pack(1 << 14 | length)
    if length < 1 << 32:
        return _LENGTH_32_BIT.pack(0x80, length)
    return _LENGTH_64_BIT.pack(0x81, length)


def encode_string(string: bytes) -> bytes:
    """Write a string behind its length."""
    return encode_length(len(string)) + string
