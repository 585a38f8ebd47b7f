"""Strict parsing of signed 64-bit integers, like `string2ll` in Redis.

The same rule applies to lengths in requests, integers in replies and numeric arguments of commands:
no plus sign, no leading zeros, no whitespace and no `-0`. Each number therefore has exactly one
spelling, and all nodes parse it the same way.
"""

from typing import Final

INTEGER_MIN: Final = -(2**63)
INTEGER_MAX: Final = 2**63 - 1

_DIGITS_MAX: Final = 20  # the length of -2**63, including its sign
_SMALL_INTEGERS: Final = {b"%d" % number: number for number in range(-1, 1_000)}


def parse_integer(text: bytes) -> int | None:
    """Parse a signed 64-bit integer in canonical form. Return None for any other text."""
    if len(text) > _DIGITS_MAX:
        return None
    if (number := _SMALL_INTEGERS.get(text)) is not None:
        return number
    try:
        number = int(text)
    except ValueError:
        return None
    # int() also accepts "+1", " 1", "01" and "1_0". Formatting the result again detects these.
    if b"%d" % number != text or not INTEGER_MIN <= number <= INTEGER_MAX:
        return None
    return number
