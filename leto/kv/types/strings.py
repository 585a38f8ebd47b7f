"""Commands on string values: GET, SET and their variants, counters, APPEND, MGET and MSET.

`stamp_ms` is the log entry's timestamp, from which all nodes count relative expiry times. A long
string may be stored in pages (`PagedString`).
"""

from collections.abc import Sequence
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.commands.option_levels import OptionLevels
from leto.kv.commands.options import read_at_least, read_integer, read_integer_in_range
from leto.kv.commands.table import CommandGroup, always
from leto.kv.commands.times import MILLIS, SECONDS, TIME_OPTIONS, TimeFormat
from leto.kv.errors import CommandError, required
from leto.kv.storage.keyspace import Keyspace
from leto.kv.storage.meter import COPIED_BYTES_PER_WORK_UNIT
from leto.kv.storage.paged_string import (
    STRING_TYPES,
    PagedString,
    String,
    is_equal,
    overwrite_range,
)
from leto.kv.types.conditions import VALUE_CONDITIONS, ValueCondition
from leto.kv.types.floats import add_long_doubles, parse_long_double
from leto.levels import CONTROL_COMMANDS_LEVEL, REDIS_8_LEVEL
from leto.resp import INTEGER_MAX, INTEGER_MIN, OK, Reply, Request, parse_integer

command = CommandGroup("string", level=1)

# Redis's proto-max-bulk-len. It is not configurable, because replicated commands such as APPEND
# must have the same result on every node.
VALUE_BYTES_MAX: Final = 512 * 1024 * 1024


@command("GET key", "readonly fast; 1.0.0", "Return the value of a key")
def get(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return keyspace.get_string(arguments[1])


def _find_set_options(request: Request) -> Sequence[bytes]:
    """Return the arguments of SET that may be options, to find the command level that it needs.

    If IFEQ is among them, only IFEQ is returned: it cannot be combined with the newer conditions
    (IFNE, IFDEQ, IFDNE), so such a word can only be an operand or a syntax error.
    """
    args = [arg.upper() for arg in request[3:]]
    return [b"IFEQ"] if b"IFEQ" in args else args


_SET_OPTION_LEVELS: Final = OptionLevels(
    {**dict.fromkeys(VALUE_CONDITIONS, REDIS_8_LEVEL), b"IFEQ": CONTROL_COMMANDS_LEVEL},
    _find_set_options,
)


@command(
    "SET key value [NX | XX | IFEQ match | IFNE match | IFDEQ digest | IFDNE digest] [GET] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
    "write denyoom; 1.0.0",
    "Set a key's value",
    option_levels=_SET_OPTION_LEVELS,
)
def set_(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    """Set a key's value if the conditions hold; reply OK or null, or with GET the old value.

    `condition` is NX or XX, and `value_condition` is IFEQ or a similar comparison with the old
    value. `keyspace.replace` keeps the key's expiry, and `keyspace.put` clears it.
    """
    if len(arguments) == 3:  # noqa: PLR2004 - fast path for SET without options
        keyspace.put(arguments[1], arguments[2])
        return OK
    _, key, value, *option_args = arguments
    options = _read_options(option_args, _SET_OPTIONS)
    expires_at_ms = options.read_expiry_ms(stamp_ms, "set")
    old = keyspace.get(key)
    is_string = old is None or isinstance(old, STRING_TYPES)
    if not is_string and (options.get or options.value_condition is not None):
        return errors.WRONG_TYPE
    if not options.are_supported(keyspace.command_level):
        return errors.SYNTAX
    returned_value = keyspace.get_string(key) if options.get else None
    if options.condition == (b"XX" if old is None else b"NX"):
        return returned_value
    if options.value_condition is not None and not options.value_condition.is_met_by(
        keyspace, old if isinstance(old, STRING_TYPES) else None
    ):
        return returned_value
    if options.expiry == b"KEEPTTL":
        keyspace.replace(key, value)
    else:
        keyspace.put(key, value)
    if expires_at_ms is not None:
        keyspace.expire_at(key, expires_at_ms)
    return returned_value if options.get else OK


_SET_OPTIONS: Final = (b"NX", b"XX", *VALUE_CONDITIONS, b"GET", b"KEEPTTL", *TIME_OPTIONS)
_MSETEX_OPTIONS: Final = (b"NX", b"XX", b"KEEPTTL", *TIME_OPTIONS)
_KEYS_MAX: Final = 2**30 - 1  # per MSETEX, as in Redis
_GETEX_OPTIONS: Final = (b"PERSIST", *TIME_OPTIONS)


@attrs.define
class _Options:
    """The parsed options of SET, GETEX or MSETEX."""

    condition: bytes | None = None  # NX or XX
    value_condition: ValueCondition | None = None  # IFEQ, IFNE, IFDEQ or IFDNE
    get: bool = False
    expiry: bytes | None = None  # EX, PX, EXAT, PXAT, KEEPTTL or PERSIST
    expiry_time: bytes = b""

    def are_supported(self, command_level: int) -> bool:
        """Return whether the cluster's command level supports the IFEQ-style condition, if any."""
        if self.value_condition is None:
            return True
        if self.condition is not None:  # NX or XX after a value condition
            return command_level >= REDIS_8_LEVEL
        return _SET_OPTION_LEVELS.allows(self.value_condition.option, command_level)

    def read_expiry_ms(self, stamp_ms: int, command_name: str) -> int | None:
        """Return the requested expiry as a Unix time in ms, or None if no time was given."""
        time_format = TIME_OPTIONS.get(self.expiry or b"")
        return (
            None
            if time_format is None
            else read_expiry_ms(self.expiry_time, time_format, stamp_ms, command_name)
        )


def _read_options(args: Sequence[bytes], allowed: Sequence[bytes]) -> _Options:
    """Parse the options of SET, GETEX or MSETEX, accepting only those in `allowed`.

    If an option is repeated, its last value counts. Conflicting options are a syntax error.
    """
    options = _Options()
    remaining = iter(args)
    for arg in remaining:
        option = arg.upper()
        if option not in allowed:
            raise CommandError(errors.SYNTAX)
        has_argument = option in VALUE_CONDITIONS or option in TIME_OPTIONS
        argument = next(remaining, None) if has_argument else b""
        if argument is None:
            raise CommandError(errors.SYNTAX)
        match option:
            case b"GET":
                options.get = True
            case b"NX" | b"XX" if options.condition in {None, option}:
                options.condition = option
            case b"IFEQ" | b"IFNE" | b"IFDEQ" | b"IFDNE" if options.condition is None:
                if options.value_condition is not None and options.value_condition.option != option:
                    raise CommandError(errors.SYNTAX)
                options.value_condition = ValueCondition(option, argument)
            case b"NX" | b"XX" | b"IFEQ" | b"IFNE" | b"IFDEQ" | b"IFDNE":
                raise CommandError(errors.SYNTAX)
            case _ if options.expiry in {None, option}:
                options.expiry, options.expiry_time = option, argument
            case _:
                raise CommandError(errors.SYNTAX)
    return options


@command(
    "SETNX key value",
    "write denyoom fast; OW insert; 1.0.0",
    "Set a key's value only if the key does not exist",
)
def setnx(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, value = arguments
    if keyspace.get(key) is not None:
        return 0
    keyspace.put(key, value)
    return 1


@command(
    "SETEX key seconds value",
    "write denyoom; OW update; 2.0.0",
    "Set a key's value and its time to live in seconds",
)
def setex(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    return _set_with_ttl(keyspace, arguments, stamp_ms, "setex", SECONDS)


@command(
    "PSETEX key milliseconds value",
    "write denyoom; OW update; 2.6.0",
    "Set a key's value and its time to live in milliseconds",
)
def psetex(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    return _set_with_ttl(keyspace, arguments, stamp_ms, "psetex", MILLIS)


def _set_with_ttl(
    keyspace: Keyspace,
    arguments: Request,
    stamp_ms: int,
    command_name: str,
    time_format: TimeFormat,
) -> Reply:
    """Execute SETEX or PSETEX; `time_format` gives the unit of the time to live."""
    _, key, time_text, value = arguments
    expires_at_ms = read_expiry_ms(time_text, time_format, stamp_ms, command_name)
    keyspace.put(key, value)
    keyspace.expire_at(key, expires_at_ms)
    return OK


def read_expiry_ms(text: bytes, time_format: TimeFormat, stamp_ms: int, command_name: str) -> int:
    """Parse a key's expiry argument into a Unix time in ms.

    Raises:
        CommandError: The time is not a positive integer, or the result overflows.
    """
    time = read_integer(text)
    expires_at_ms = time_format.to_unix_ms(time, stamp_ms)
    if time <= 0 or expires_at_ms > INTEGER_MAX:
        raise CommandError(errors.invalid_expire_time(command_name))
    return expires_at_ms


@command(
    "GETSET key value", "write denyoom fast; 1.0.0", "Set a key's value and return the old one"
)
def getset(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, value = arguments
    old = keyspace.get_string(key)
    keyspace.put(key, value)
    return old


@command("GETDEL key", "write fast; access delete; 6.2.0", "Delete a key and return its value")
def getdel(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    old = keyspace.get_string(arguments[1])
    if isinstance(old, bytes):
        keyspace.remove(arguments[1])
    return old


@command("DELIFEQ key match", "write fast; 0.2.0", "Delete a key if it has this value", level=2)
def delifeq(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, expected = arguments
    value = keyspace.get_stored_string(key)
    return int(value is not None and is_equal(value, expected) and keyspace.remove(key))


@command(
    "GETEX key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]",
    "write fast; 6.2.0",
    "Return the value of a key and change its expiry",
)
def getex(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    _, key, *option_args = arguments
    options = _read_options(option_args, _GETEX_OPTIONS)
    value = keyspace.get_string(key)
    if value is None:
        return None
    expires_at_ms = options.read_expiry_ms(stamp_ms, "getex")
    if expires_at_ms is not None:
        keyspace.expire_at(key, expires_at_ms)
    elif options.expiry is not None:
        keyspace.persist(key)
    return value


@command("GETRANGE key start end", "readonly; 2.4.0", "Return a part of a value")
@command("SUBSTR key start end", "readonly; 1.0.0", "Return a part of a value, like GETRANGE")
def getrange(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    """Return the bytes between two inclusive offsets; negative ones count from the end."""
    start, end = read_integer(arguments[2]), read_integer(arguments[3])
    value = keyspace.get_stored_string(arguments[1]) or b""
    if end < start < 0:
        return b""
    first, last = (index if index >= 0 else max(0, index + len(value)) for index in (start, end))
    return keyspace.copy_range(value, first, last + 1)


@command("STRLEN key", "readonly fast; RO; 2.2.0", "Return the length of a value")
def strlen(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return len(keyspace.get_stored_string(arguments[1]) or b"")


@command("APPEND key value", "write denyoom fast; insert; 2.0.0", "Append to the value of a key")
def append(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, suffix = arguments
    old = keyspace.get_stored_string(key) or b""
    if len(old) + len(suffix) > VALUE_BYTES_MAX:
        return errors.STRING_TOO_BIG
    write_range(keyspace, key, old, len(old), suffix)
    return len(old) + len(suffix)


@command(
    "SETRANGE key offset value",
    "write denyoom; update; 2.2.0",
    "Overwrite part of a value",
    level=2,
    needs_memory_check=always,
)
def setrange(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, offset_text, part = arguments
    offset = read_at_least(offset_text, 0, errors.OFFSET_OUT_OF_RANGE)
    old = keyspace.get_stored_string(key) or b""
    if not part:
        return len(old)
    if offset + len(part) > VALUE_BYTES_MAX:
        return errors.STRING_TOO_BIG
    write_range(keyspace, key, old, offset, part)
    return max(len(old), offset + len(part))


def write_range(keyspace: Keyspace, key: bytes, old: String, offset: int, part: bytes) -> None:
    """Write `part` at `offset` of a key's string `old`, which is padded with zeros if needed."""
    account_for_edit(keyspace, old, offset)
    keyspace.replace(key, overwrite_range(old, offset, part))


def account_for_edit(keyspace: Keyspace, value: String, offset: int) -> None:
    """Prepare for an edit of `value` at `offset`, or raise `CommandError` if memory is short.

    Reserve memory for the zero padding up to `offset`. An edit copies a string that is not paged,
    so also add the processor time of that copy to the command's estimate (`charge_work`).
    """
    keyspace.meter.reserve_growth(offset - len(value))
    if isinstance(value, bytes):
        keyspace.charge_work(len(value) // COPIED_BYTES_PER_WORK_UNIT)


@command("INCR key", "write denyoom fast; 1.0.0", "Increment an integer value by one")
def incr(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return _increment(keyspace, arguments[1], 1)


@command("DECR key", "write denyoom fast; 1.0.0", "Decrement an integer value by one")
def decr(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return _increment(keyspace, arguments[1], -1)


@command("INCRBY key increment", "write denyoom fast; 1.0.0", "Increment an integer value")
def incrby(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return _increment(keyspace, arguments[1], read_integer(arguments[2]))


@command("DECRBY key decrement", "write denyoom fast; 1.0.0", "Decrement an integer value")
def decrby(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    decrement = read_integer(arguments[2])
    if decrement == INTEGER_MIN:  # its negation does not fit in 64 bits
        return errors.DECREMENT_OVERFLOW
    return _increment(keyspace, arguments[1], -decrement)


def _increment(keyspace: Keyspace, key: bytes, increment: int) -> Reply:
    """Add to the integer at `key` (0 if missing), keep its expiry, and return the new value."""
    old = keyspace.get_short_string(key)
    number = 0 if old is None else parse_integer(old)
    if number is None:
        return errors.NOT_AN_INTEGER
    number += increment
    if not INTEGER_MIN <= number <= INTEGER_MAX:
        return errors.OVERFLOW
    keyspace.replace(key, b"%d" % number)
    return number


@command(
    "INCRBYFLOAT key increment",
    "write denyoom fast; 2.6.0",
    "Increment a value by a floating-point number",
    level=2,
)
def incrbyfloat(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, increment_text = arguments
    old = keyspace.get_short_string(key)
    number = parse_long_double(b"0" if old is None else old)
    increment = parse_long_double(increment_text)
    if number is None or increment is None:
        return errors.NOT_A_FLOAT
    total = required(add_long_doubles(number, increment), errors.INFINITE_SUM)
    keyspace.replace(key, total)
    return total


@command("MGET key ...", "readonly fast; 1.0.0", "Return the values of several keys")
def mget(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    """Return each key's value, or null if it is missing or not a string.

    A paged string must be copied into one `bytes` object, so memory is reserved for the copies.
    """
    values = [keyspace.get(key) for key in arguments[1:]]
    if keyspace.meter.has_paged_strings:
        paged_strings = [value for value in values if isinstance(value, PagedString)]
        keyspace.meter.reserve_temporary(sum(map(len, paged_strings)))
        values = [
            keyspace.copy_range(value, 0, len(value)) if isinstance(value, PagedString) else value
            for value in values
        ]
    return tuple([value if isinstance(value, bytes) else None for value in values])


@command(
    "MSET (key value) ...", "write denyoom; OW update; 1.0.1", "Set the values of several keys"
)
def mset(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    if len(arguments) % 2 == 0:
        return errors.wrong_arity("mset")
    for key, value in zip(arguments[1::2], arguments[2::2], strict=True):
        keyspace.put(key, value)
    return OK


@command(
    "MSETNX (key value) ...",
    "write denyoom; OW insert; 1.0.1",
    "Set several keys only if none of the keys exists",
)
def msetnx(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    if len(arguments) % 2 == 0:
        return errors.wrong_arity("msetnx")
    if any(keyspace.get(key) is not None for key in arguments[1::2]):
        return 0
    mset(keyspace, arguments, stamp_ms)
    return 1


@command(
    "MSETEX numkeys (key value) ... [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
    "write denyoom; OW update; 8.4.0",
    "Set the values of several keys, and their expiry",
    level=4,
)
def msetex(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    """Set `numkeys` key-value pairs and their expiry; return 1, or 0 if NX or XX prevents it."""
    count = read_integer_in_range(arguments[1], 1, errors.INVALID_KEY_COUNT, _KEYS_MAX)
    pairs_end = 2 + 2 * count
    if pairs_end > len(arguments):
        return errors.WRONG_PAIR_COUNT
    options = _read_options(arguments[pairs_end:], _MSETEX_OPTIONS)
    expires_at_ms = options.read_expiry_ms(stamp_ms, "msetex")
    keys, values = arguments[2:pairs_end:2], arguments[3:pairs_end:2]
    if options.condition is not None:
        must_exist = options.condition == b"XX"
        if any((keyspace.get(key) is not None) is not must_exist for key in keys):
            return 0
    for key, value in zip(keys, values, strict=True):
        if options.expiry == b"KEEPTTL":
            keyspace.replace(key, value)
        else:
            keyspace.put(key, value)
        if expires_at_ms is not None:
            keyspace.expire_at(key, expires_at_ms)
    return 1
