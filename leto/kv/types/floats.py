"""An emulation of x86 long double arithmetic, for INCRBYFLOAT and HINCRBYFLOAT.

A number is represented as an integer multiple of the smallest long double, 2**-`_SMALLEST_BITS`.

Redis adds in long doubles with 64 bits of precision, which Python lacks. Every long double is a
multiple of the smallest one, so the integers are exact, and this module rounds where the processor
would. Sums therefore match Redis to the last digit, and are identical on every node and
architecture.

Sorted set scores are ordinary doubles; see `leto.resp.doubles`.
"""

from decimal import Decimal
from typing import Final, NewType

from leto.resp.doubles import DECIMAL, INFINITY

LongDouble = NewType("LongDouble", int)
"""A long double, represented as an integer multiple of the smallest one, 2**-16445."""

_SMALLEST_BITS: Final = 16_445
_PRECISION_BITS: Final = 64
# This and all greater values are infinite. It is not written as a shift, because mypyc 2.4 would
# fail while folding the constant.
INFINITE: Final = LongDouble(int("1" + "0" * (_SMALLEST_BITS + 16_384), base=2))
LONG_DOUBLE_MAX: Final = LongDouble(INFINITE - INFINITE // 2**64)
"""The greatest finite long double."""

_TEXT_BYTES_MAX: Final = 5 * 1024 - 1
_POWER_MAX: Final = 10_000  # beyond this decimal exponent, any number overflows or underflows
_POWER_DIGITS_MAX: Final = 9
_DECIMAL_DIGITS: Final = 17  # digits after the decimal point in formatted numbers


def parse_long_double(text: bytes) -> LongDouble | None:
    """Parse a decimal number or infinity; return None if it is invalid, overflows or underflows."""
    if len(text) > _TEXT_BYTES_MAX:
        return None
    if not DECIMAL.fullmatch(text):
        return INFINITE if INFINITY.fullmatch(text) else None
    mantissa, _, exponent = text.lower().partition(b"e")
    # `Decimal` converts any number of digits, but `int` only 4,300.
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
    """Return the rounded sum formatted as Redis does, or None if it or an operand is infinite."""
    total = round_long_double(number + increment)
    if abs(total) >= INFINITE or INFINITE in {number, increment}:
        return None
    return format_long_double(total)


def format_long_double(number: int) -> bytes:
    """Format a finite number as Redis does: 17 decimal places, without trailing zeros."""
    scaled = _shift_right_rounded(number * 10**_DECIMAL_DIGITS, _SMALLEST_BITS)
    digits = str(Decimal(abs(scaled))).zfill(_DECIMAL_DIGITS + 1)
    text = f"{digits[:-_DECIMAL_DIGITS]}.{digits[-_DECIMAL_DIGITS:]}".rstrip("0").rstrip(".")
    return (f"-{text}" if scaled < 0 else text).encode()


def round_long_double(number: int) -> LongDouble:
    """Round to 64 significant bits, the precision of a long double."""
    surplus_bits = max(0, number.bit_length() - _PRECISION_BITS)
    return LongDouble(_shift_right_rounded(number, surplus_bits) << surplus_bits)


def _shift_right_rounded(number: int, bits: int) -> int:
    """Divide by `2**bits`, rounding half to even."""
    if not bits:
        return number
    quotient = number >> bits
    remainder, half = number - (quotient << bits), 1 << bits - 1
    return quotient + (remainder > half or (remainder == half and quotient % 2))
