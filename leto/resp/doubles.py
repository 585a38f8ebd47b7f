"""Doubles as Redis reads and writes them.

Responsible for scores and their like in requests, and for how a double stands in a reply: an
integer as one, anything else in the fewest digits that name it (as Redis does from 7.2 on).
Hexadecimal numbers, which Redis takes too, are none here.
"""

import math
import re
from decimal import Decimal
from typing import Final

DECIMAL: Final = re.compile(rb"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
INFINITY: Final = re.compile(rb"[+-]?inf(?:inity)?", re.IGNORECASE)

_ZERO: Final = re.compile(rb"[+-]?[0.]+(?:[eE].*)?")
_FINITE_DIGITS: Final = 300
_INTEGER_MAX: Final = 2.0**62  # from here on, integers are written like other numbers


def parse_double(text: bytes) -> float | None:
    """Read a number; None if it is none, or nearer to infinity or zero than doubles come."""
    if text.isdigit() and len(text) <= _FINITE_DIGITS:  # as most scores are
        return float(text)
    if not DECIMAL.fullmatch(text):
        return float(text) if INFINITY.fullmatch(text) else None
    number = float(text)
    if math.isinf(number) or (not number and not _ZERO.fullmatch(text)):
        return None
    return number


def format_double(number: float) -> bytes:
    """Write a number, so that `parse_double` reads the same one."""
    if not math.isfinite(number):
        return b"%a" % number
    if number.is_integer() and abs(number) <= _INTEGER_MAX:
        return b"%d" % number if number or math.copysign(1, number) > 0 else b"-0"
    shortest = Decimal(repr(number))
    exponent = shortest.adjusted()
    last_digit = exponent + 1 - len(shortest.as_tuple().digits)  # the power of ten it counts
    if -7 < last_digit < 8 or (last_digit < 0 and abs(exponent) < 4):  # noqa: PLR2004 - Redis's
        return format(shortest, "f").encode()
    return f"{shortest.scaleb(-exponent)}e{exponent:+}".encode()
