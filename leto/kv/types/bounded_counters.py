"""INCREX: a counter with bounds and an expiry, such as a rate limiter needs.

Responsible for its options, and for what happens at a bound. Decimal numbers are those of
`leto.kv.types.floats`: integers, too, so both kinds are computed alike.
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
    """What there is to know of integers, or of decimal numbers."""

    parse: Callable[[bytes], int | None]
    encode: Callable[[int], bytes]
    to_reply: Callable[[int], Reply]
    round_result: Callable[[int], int]
    minimum: int
    maximum: int
    parse_error_text: str  # in errors

    def read(self, name: str, text: bytes) -> int:
        """Read an increment or a bound."""
        number = self.parse(text)
        if number is None:
            raise CommandError(ErrorReply(f"ERR {name} {self.parse_error_text}"))
        return number


def _to_double_reply(number: int) -> Double:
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
    """What stands behind the key."""

    number_type: _NumberType = _INTEGERS
    increment: int | None = None
    bound_args: dict[bytes, bytes] = attrs.field(factory=dict)  # LBOUND and UBOUND
    saturates: bool = False
    expiry: bytes = b""  # EX and its like, or PERSIST
    time: bytes = b""
    keeps_existing_expiry: bool = False  # ENX: an expiry that the key has is kept

    def read(self, words: list[bytes]) -> None:
        """Read all options, none of which may come twice."""
        rest = iter(words)
        for word in rest:
            option = word.upper()
            if option == b"SATURATE" and not self.saturates:
                self.saturates = True
            elif option == b"ENX" and not self.keeps_existing_expiry and self.expiry != b"PERSIST":
                self.keeps_existing_expiry = True
            elif option == b"PERSIST" and not self.expiry and not self.keeps_existing_expiry:
                self.expiry = option
            else:
                self._read_value(option, required(next(rest, None), errors.SYNTAX))

    def _read_value(self, option: bytes, text: bytes) -> None:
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
        """Read between which numbers the counter has to be."""
        bounds = {b"LBOUND": self.number_type.minimum, b"UBOUND": self.number_type.maximum}
        for option, text in self.bound_args.items():
            bounds[option] = self.number_type.read(option.decode(), text)
        lower, upper = bounds[b"LBOUND"], bounds[b"UBOUND"]
        if lower > upper:
            raise CommandError(errors.LBOUND_ABOVE_UBOUND)
        return max(lower, self.number_type.minimum), min(upper, self.number_type.maximum)

    def read_expiry_ms(self, stamp_ms: int) -> int | None:
        """Compute when the key is to expire, None if no option says it."""
        if self.keeps_existing_expiry and not self.expiry:
            raise CommandError(errors.ENX_WITHOUT_EXPIRY)
        form = TIME_OPTIONS.get(self.expiry)
        return None if form is None else read_expiry_ms(self.time, form, stamp_ms, "increx")


@command(
    "INCREX key [BYFLOAT increment | BYINT increment] [SATURATE] [LBOUND lowerbound] [UBOUND upperbound] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] [ENX]",
    "write denyoom fast; RW access update; 8.8.0",
    "Increment a number within bounds and set its expiry",
)
def increx(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    _, key, *words = arguments
    options = _Options()
    options.read(words)
    bounds, due_ms = options.read_bounds(), options.read_expiry_ms(stamp_ms)
    text = keyspace.get_string(key)
    kind = options.number_type
    no_number = errors.NOT_A_FLOAT if kind is _DECIMALS else errors.NOT_AN_INTEGER
    old = required(kind.parse(b"0" if text is None else text), no_number)
    total = kind.round_result(old + (1 if options.increment is None else options.increment))
    new = min(max(total, bounds[0]), bounds[1])
    if new != total and not options.saturates:
        return kind.to_reply(old), kind.to_reply(0)
    applied = kind.round_result(new - old)
    if not kind.minimum <= applied <= kind.maximum:
        return errors.APPLIED_OVERFLOW
    had_expiry = keyspace.expires_at_ms(key) is not None
    keyspace.replace(key, kind.encode(new))
    if options.expiry == b"PERSIST":
        keyspace.persist(key)
    elif due_ms is not None and not (options.keeps_existing_expiry and had_expiry):
        keyspace.expire_at(key, due_ms)
    return kind.to_reply(new), kind.to_reply(applied)
