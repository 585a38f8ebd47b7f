"""INCREX: a counter with bounds and an expiry, as used for rate limiting.

Floating-point numbers are represented as scaled integers (`leto.kv.types.floats`), so BYINT and
BYFLOAT share the same arithmetic.
"""

from collections.abc import Callable
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.commands.table import CommandGroup
from leto.kv.commands.times import TIME_OPTIONS
from leto.kv.errors import CommandError, required
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.floats import (
    LONG_DOUBLE_MAX,
    format_long_double,
    parse_long_double,
    round_long_double,
)
from leto.kv.types.strings import read_expiry_ms
from leto.resp import (
    INTEGER_MAX,
    INTEGER_MIN,
    Double,
    ErrorReply,
    Reply,
    Request,
    parse_double,
    parse_integer,
)

command = CommandGroup("string", level=4)


@attrs.frozen
class _NumberType:
    """The parsing, formatting, rounding and range of one kind of counter: integer or float."""

    parse: Callable[[bytes], int | None]
    encode: Callable[[int], bytes]
    to_reply: Callable[[int], Reply]
    round_result: Callable[[int], int]
    minimum: int
    maximum: int
    parse_error_text: str  # follows the argument's name in the error message

    def read(self, name: str, text: bytes) -> int:
        """Parse an increment or a bound, or raise a `CommandError` that mentions `name`."""
        number = self.parse(text)
        if number is None:
            raise CommandError(ErrorReply(f"ERR {name} {self.parse_error_text}"))
        return number


def _to_double_reply(number: int) -> Double:
    """Convert a long double to a reply that keeps its exact decimal text."""
    text = format_long_double(number)
    return Double(parse_double(text) or 0.0, text)


_INTEGERS: Final = _NumberType(
    parse_integer,
    lambda number: b"%d" % number,
    lambda number: number,
    lambda number: number,
    INTEGER_MIN,
    INTEGER_MAX,
    "is not an integer or out of range",
)
_DECIMALS: Final = _NumberType(
    parse_long_double,
    format_long_double,
    _to_double_reply,
    round_long_double,
    -LONG_DOUBLE_MAX,
    LONG_DOUBLE_MAX,
    "is not a valid float",
)


@attrs.define
class _Options:
    """The options of an INCREX request."""

    number_type: _NumberType = _INTEGERS
    increment: int | None = None
    # The unparsed values of LBOUND and UBOUND.
    bound_args: dict[bytes, bytes] = attrs.field(factory=dict)
    saturates: bool = False
    expiry: bytes = b""  # EX, PX, EXAT, PXAT or PERSIST
    time: bytes = b""
    keeps_existing_expiry: bool = False  # ENX: set the expiry only if the key has none

    def read(self, args: list[bytes]) -> None:
        """Parse the arguments after the key. A repeated or conflicting option is a syntax error."""
        remaining = iter(args)
        for arg in remaining:
            option = arg.upper()
            if option == b"SATURATE" and not self.saturates:
                self.saturates = True
            elif option == b"ENX" and not self.keeps_existing_expiry and self.expiry != b"PERSIST":
                self.keeps_existing_expiry = True
            elif option == b"PERSIST" and not self.expiry and not self.keeps_existing_expiry:
                self.expiry = option
            else:
                self._read_value(option, required(next(remaining, None), errors.SYNTAX))

    def _read_value(self, option: bytes, text: bytes) -> None:
        """Parse an option that takes a value: the increment, a bound or an expiry time."""
        if option in {b"BYINT", b"BYFLOAT"} and self.increment is None:
            self.number_type = _INTEGERS if option == b"BYINT" else _DECIMALS
            self.increment = self.number_type.read("Increment", text)
            if abs(self.increment) > self.number_type.maximum + 1:
                raise CommandError(errors.INFINITE_INCREMENT)
        elif option in {b"LBOUND", b"UBOUND"} and option not in self.bound_args:
            self.bound_args[option] = text
        elif option in TIME_OPTIONS and not self.expiry:
            self.expiry, self.time = option, text
        else:
            raise CommandError(errors.SYNTAX)

    def read_bounds(self) -> tuple[int, int]:
        """Parse LBOUND and UBOUND, and return the counter's inclusive lower and upper bounds."""
        bounds = {b"LBOUND": self.number_type.minimum, b"UBOUND": self.number_type.maximum}
        for option, text in self.bound_args.items():
            bounds[option] = self.number_type.read(option.decode(), text)
        lower, upper = bounds[b"LBOUND"], bounds[b"UBOUND"]
        if lower > upper:
            raise CommandError(errors.LBOUND_ABOVE_UBOUND)
        return max(lower, self.number_type.minimum), min(upper, self.number_type.maximum)

    def read_expiry_ms(self, stamp_ms: int) -> int | None:
        """Return the requested expiry as a Unix time in ms, or None if no time was given."""
        if self.keeps_existing_expiry and not self.expiry:
            raise CommandError(errors.ENX_WITHOUT_EXPIRY)
        time_format = TIME_OPTIONS.get(self.expiry)
        return (
            None
            if time_format is None
            else read_expiry_ms(self.time, time_format, stamp_ms, "increx")
        )


@command(
    "INCREX key [BYFLOAT increment | BYINT increment] [SATURATE] [LBOUND lowerbound] [UBOUND upperbound] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] [ENX]",
    "write denyoom fast; RW access update; 8.8.0",
    "Increment a number within bounds and set its expiry",
)
def increx(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    """Increment a counter, and reply with its new value and the increment that was applied.

    A result outside the bounds is clamped with SATURATE. Without it, nothing changes.
    """
    _, key, *args = arguments
    options = _Options()
    options.read(args)
    bounds, expires_at_ms = options.read_bounds(), options.read_expiry_ms(stamp_ms)
    text = keyspace.get_short_string(key)
    number_type = options.number_type
    parse_error = errors.NOT_A_FLOAT if number_type is _DECIMALS else errors.NOT_AN_INTEGER
    old_value = required(number_type.parse(b"0" if text is None else text), parse_error)
    total = number_type.round_result(
        old_value + (1 if options.increment is None else options.increment)
    )
    new_value = min(max(total, bounds[0]), bounds[1])
    if new_value != total and not options.saturates:
        return number_type.to_reply(old_value), number_type.to_reply(0)
    applied_increment = number_type.round_result(new_value - old_value)
    if not number_type.minimum <= applied_increment <= number_type.maximum:
        return errors.APPLIED_OVERFLOW
    had_expiry = keyspace.expires_at_ms(key) is not None
    keyspace.replace(key, number_type.encode(new_value))
    if options.expiry == b"PERSIST":
        keyspace.persist(key)
    elif expires_at_ms is not None and not (options.keeps_existing_expiry and had_expiry):
        keyspace.expire_at(key, expires_at_ms)
    return number_type.to_reply(new_value), number_type.to_reply(applied_increment)
