"""The floating-point numbers that INCRBYFLOAT and HINCRBYFLOAT add.

Responsible for sums that are Redis's to the last digit. Redis adds in the long doubles of an
x86 processor, with 64 bits of precision, which Python does not have. Each of them is a multiple of
the smallest one: here a number is this multiple, an integer, rounded where the processor
rounds. So every node has the same sum, too, whatever it runs on.

Scores are ordinary doubles: see `leto.resp.doubles`.
"""

from decimal import Decimal
from typing import Final, NewType

from leto.resp.doubles import DECIMAL, INFINITY

LongDouble = NewType("LongDouble", int)
"""So many times the smallest long double, 2**-16445."""

_SMALLEST_BITS: Final = 16_445
_PRECISION_BITS: Final = 64
# So is what is greater. Not written as a shift: mypyc 2.4 would compute that, and fail.
INFINITE: Final = LongDouble(int("1" + "0" * (_SMALLEST_BITS + 16_384), base=2))
LONG_DOUBLE_MAX: Final = LongDouble(INFINITE - INFINITE // 2**64)
"""The greatest finite number."""

_TEXT_BYTES_MAX: Final = 5 * 1024 - 1
_POWER_MAX: Final = 10_000  # of ten: with any digits, what is beyond is infinite or zero
_POWER_DIGITS_MAX: Final = 9
_DECIMAL_DIGITS: Final = 17  # behind the point, when written


def parse_long_double(text: bytes) -> LongDouble | None:
    """Read a number; None if it is none, or nearer to infinity or zero than long doubles come."""
    if len(text) > _TEXT_BYTES_MAX:
        return None
    if not DECIMAL.fullmatch(text):
        return INFINITE if INFINITY.fullmatch(text) else None
    mantissa, _, exponent = text.lower().partition(b"e")
    # A decimal reads and writes any number of digits, an integer only 4,300.
    numerator, denominator = Decimal(mantissa.decode()).as_integer_ratio()
    if not numerator:
        return LongDouble(0)
    power = int(exponent or b"0") if len(exponent) <= _POWER_DIGITS_MAX else _POWER_MAX + 1
    if abs(power) > _POWER_MAX:
        return None
    if power > 0:
        numerator *= 10**power
    else:
        denominator *= 10**-power
    number = round_long_double((numerator << _SMALLEST_BITS) // denominator)
    return number if 0 < abs(number) < INFINITE else None


def add_long_doubles(number: LongDouble, increment: LongDouble) -> bytes | None:
    """Return the sum as Redis writes it; None if it is infinite."""
    total = round_long_double(number + increment)
    if abs(total) >= INFINITE or INFINITE in {number, increment}:
        return None
    return format_long_double(total)


def format_long_double(number: int) -> bytes:
    """Write a finite number as Redis does."""
    scaled = _shift_right_rounded(number * 10**_DECIMAL_DIGITS, _SMALLEST_BITS)
    digits = str(Decimal(abs(scaled))).zfill(_DECIMAL_DIGITS + 1)
    written = f"{digits[:-_DECIMAL_DIGITS]}.{digits[-_DECIMAL_DIGITS:]}".rstrip("0").rstrip(".")
    return (f"-{written}" if scaled < 0 else written).encode()


def round_long_double(number: int) -> LongDouble:
    """Return the long double that is nearest."""
    surplus_bits = max(0, number.bit_length() - _PRECISION_BITS)
    return LongDouble(_shift_right_rounded(number, surplus_bits) << surplus_bits)


def _shift_right_rounded(number: int, bits: int) -> int:
    """Divide by a power of two; of two integers that are as near, return the even one."""
    if not bits:
        return number
    quotient = number >> bits
    rest, half = number - (quotient << bits), 1 << bits - 1
    return quotient + (rest > half or (rest == half and quotient % 2))
