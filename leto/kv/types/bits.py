"""The commands that take a string for an array of bits, or for integers of a few bits each.

Responsible for SETBIT, BITCOUNT, BITFIELD and their like. The first bit is the highest of the first
byte; what is behind a string's end is 0.

Many bits are counted, sought and combined as one integer, which Python does as fast as C.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import reduce
from operator import and_, or_, xor
from typing import Final, TypeAlias

import attrs

from leto.kv import errors
from leto.kv.commands.options import read_integer
from leto.kv.commands.table import NEWEST_OPTIONS_LEVEL, CommandGroup
from leto.kv.errors import CommandError, required
from leto.kv.storage.keyspace import BYTES_PER_WORK_UNIT, Keyspace
from leto.kv.types.strings import VALUE_BYTES_MAX, overwrite_range
from leto.resp import Reply, Request, parse_integer

command = CommandGroup("bitmap")


@command("SETBIT key offset value", "write denyoom; 2.2.0", "Set or clear a bit")
def setbit(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, offset_text, bit_text = arguments
    offset = required(_read_offset(offset_text), errors.BIT_OFFSET)
    if bit_text not in {b"0", b"1"}:
        return errors.NOT_A_BIT
    value = keyspace.get_string(key) or b""
    at, mask = offset // 8, 0x80 >> offset % 8
    byte = value[at] if at < len(value) else 0
    changed = byte | mask if bit_text == b"1" else byte & ~mask
    keyspace.replace(key, overwrite_range(value, at, bytes((changed,))))
    return int(byte & mask > 0)


@command("GETBIT key offset", "readonly fast; 2.2.0", "Return a bit")
def getbit(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    offset = required(_read_offset(arguments[2]), errors.BIT_OFFSET)
    value = keyspace.get_string(arguments[1]) or b""
    at = offset // 8
    return value[at] >> 7 - offset % 8 & 1 if at < len(value) else 0


def _read_offset(text: bytes, unit: int = 1) -> int | None:
    number = parse_integer(text)
    if number is None or not 0 <= number * unit < VALUE_BYTES_MAX * 8:
        return None
    return number * unit


# Ranges of bits.

_Range: TypeAlias = tuple[int, int]
"""The first bit, and the one behind the last; (0, 0) if there is none."""


def _read_range(words: Sequence[bytes], size_bytes: int) -> _Range:
    """Read start [end [BYTE | BIT]], both included, negative ones counted from the end."""
    first_text, last_text, unit = (*words, *(b"0", b"-1", b"BYTE")[len(words) :])
    first, last = parse_integer(first_text), parse_integer(last_text)
    if first is not None and unit.upper() not in {b"BYTE", b"BIT"}:
        raise CommandError(errors.SYNTAX)
    if first is None or last is None:
        raise CommandError(errors.NOT_AN_INTEGER)
    unit_bits = 1 if unit.upper() == b"BIT" else 8
    length = size_bytes * 8 // unit_bits
    start, end = [max(0, at + length) if at < 0 else at for at in (first, last)]
    stop = min(end + 1, length)
    if start >= stop:
        return 0, 0
    return start * unit_bits, stop * unit_bits


def _extract_bits(value: bytes, bits: _Range) -> int:
    """Return a range of bits as an integer."""
    start, stop = bits
    number = int.from_bytes(value[start // 8 : (stop + 7) // 8], "big")
    return (number >> -stop % 8) & ((1 << stop - start) - 1)


@command("BITCOUNT key [start end [BYTE | BIT]]", "readonly; 2.6.0", "Count the bits that are set")
def bitcount(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    words = arguments[2:]
    if len(words) not in {0, 2, 3}:
        return errors.SYNTAX
    _read_range(words, 0)  # what is wrong with it is found whatever the key holds
    value = keyspace.get_string(arguments[1])
    if value is None:
        return 0
    keyspace.charge_work(len(value) // BYTES_PER_WORK_UNIT)
    if not words:
        return int.from_bytes(value, "big").bit_count()
    first, last = int(words[0]), int(words[1])
    if last < first < 0:
        return 0  # also where both are before the first byte
    return _extract_bits(value, _read_range(words, len(value))).bit_count()


@command("BITPOS key bit [start [end [BYTE | BIT]]]", "readonly; 2.8.7", "Find a set or clear bit")
def bitpos(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, bit_text, *words = arguments
    bit = read_integer(bit_text)
    if bit not in {0, 1}:
        return errors.NEITHER_0_NOR_1
    if len(words) > 3:  # noqa: PLR2004 - start, end and unit
        return errors.SYNTAX
    _read_range(words, 0)  # what is wrong with it is found whatever the key holds
    value = keyspace.get_string(key)
    if value is None:
        return -1 if bit else 0
    start, stop = _read_range(words, len(value))
    keyspace.charge_work(len(value) // BYTES_PER_WORK_UNIT)
    found = _extract_bits(value, (start, stop))
    if not bit:
        found ^= (1 << stop - start) - 1
    if found:
        return stop - found.bit_length()
    # Behind a string there are zeros, unless the client has said where to end.
    return -1 if bit or len(words) > 1 or start == stop else stop


_OPERATIONS: Final[dict[bytes, Callable[[int, int], int]]] = {b"AND": and_, b"OR": or_, b"XOR": xor}


def _bits_in_exactly_one(numbers: Sequence[int]) -> int:
    """The bits that exactly one of the numbers has."""
    in_any = in_several = 0
    for number in numbers:
        in_several |= in_any & number
        in_any |= number
    return in_any & ~in_several


# Of the first value, and of the others together; since `NEWEST_OPTIONS_LEVEL`.
_FIRST_VERSUS_REST_OPERATIONS: Final[dict[bytes, Callable[[int, int], int]]] = {
    b"DIFF": lambda first, others: first & ~others,
    b"DIFF1": lambda first, others: others & ~first,
    b"ANDOR": and_,
}
NEWEST_OPERATIONS: Final = (*_FIRST_VERSUS_REST_OPERATIONS, b"ONE")


@command(
    "BITOP (AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE) destination key ...",
    "write denyoom; 2.6.0",
    "Combine values by bits",
)
def bitop(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, operation, destination, *keys = arguments
    name = operation.upper()
    is_known = keyspace.command_level >= NEWEST_OPTIONS_LEVEL or name not in NEWEST_OPERATIONS
    if not is_known or name not in {*_OPERATIONS, *NEWEST_OPERATIONS, b"NOT"}:
        return errors.SYNTAX
    if name == b"NOT" and len(keys) > 1:
        return errors.BITOP_NOT
    if name in _FIRST_VERSUS_REST_OPERATIONS and len(keys) == 1:
        return errors.bitop_needs_two_keys(name.decode())
    values = [keyspace.get_string(key) or b"" for key in keys]
    length = max(map(len, values))
    keyspace.charge_work(len(values) * length // BYTES_PER_WORK_UNIT)
    if not length:
        keyspace.remove(destination)
        return 0
    numbers = [int.from_bytes(value.ljust(length, b"\0"), "big") for value in values]
    keyspace.put(destination, _apply_bitop(name, numbers, length).to_bytes(length, "big"))
    return length


def _apply_bitop(name: bytes, numbers: list[int], length: int) -> int:
    if name == b"NOT":
        return numbers[0] ^ (1 << 8 * length) - 1
    if name == b"ONE":
        return _bits_in_exactly_one(numbers)
    if name in _FIRST_VERSUS_REST_OPERATIONS:
        return _FIRST_VERSUS_REST_OPERATIONS[name](numbers[0], reduce(or_, numbers[1:]))
    return reduce(_OPERATIONS[name], numbers)


# Fields of bits.


@attrs.frozen
class _Bitfield:
    """An integer of so many bits, from an offset on."""

    is_signed: bool
    bits: int
    offset: int

    def read(self, data: bytes | bytearray) -> int:
        start, stop = self.offset // 8, (self.offset + self.bits + 7) // 8
        part = bytes(data[start:stop]).ljust(stop - start, b"\0")
        return self.wrap(_extract_bits(part, (self.offset % 8, self.offset % 8 + self.bits)))

    def write(self, data: bytearray, number: int) -> None:
        start, stop = self.offset // 8, (self.offset + self.bits + 7) // 8
        shift = -(self.offset + self.bits) % 8
        mask = (1 << self.bits) - 1
        around = int.from_bytes(data[start:stop], "big") & ~(mask << shift)
        data[start:stop] = (around | (number & mask) << shift).to_bytes(stop - start, "big")

    def wrap(self, number: int) -> int:
        """Return what is left of a number in so many bits."""
        wrapped = number & ((1 << self.bits) - 1)
        return (
            wrapped - (1 << self.bits) if self.is_signed and wrapped >> self.bits - 1 else wrapped
        )

    def saturate(self, number: int) -> int:
        """Return the nearest number that fits."""
        least = -(1 << self.bits - 1) if self.is_signed else 0
        return min(max(number, least), least + (1 << self.bits) - 1)


@attrs.frozen
class _BitfieldOperation:
    """What BITFIELD is to do with one field."""

    name: bytes  # GET, SET or INCRBY
    field: _Bitfield
    number: int
    overflow: bytes  # WRAP, SAT or FAIL

    def apply(self, data: bytearray) -> int | None:
        """Change the field; return its old value for SET, else the new one. None: it failed."""
        old = self.field.read(data)
        if self.name == b"GET":
            return old
        number = self.number + (old if self.name == b"INCRBY" else 0)
        if self.name == b"SET" and not self.field.is_signed:
            number %= 1 << 64  # Redis takes a negative one for the greatest
        new = self.field.wrap(number) if self.overflow == b"WRAP" else self.field.saturate(number)
        if self.overflow == b"FAIL" and new != number:
            return None
        self.field.write(data, new)
        return old if self.name == b"SET" else new


@command(
    "BITFIELD key [GET encoding offset | SET encoding offset value | INCRBY encoding offset increment | OVERFLOW (WRAP | SAT | FAIL)] ...",
    "write denyoom; 3.2.0",
    "Read and change integers in a value",
    writes_with="SET INCRBY",
)
def bitfield(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    steps = _read_bitfield_operations(arguments[2:])
    key = arguments[1]
    value = keyspace.get_string(key) or b""
    ends = [step.field.offset + step.field.bits for step in steps if step.name != b"GET"]
    if not ends:
        return tuple([step.field.read(value) for step in steps])
    data = bytearray(value.ljust((max(ends) + 7) // 8, b"\0"))
    replies = tuple([step.apply(data) for step in steps])
    keyspace.replace(key, bytes(data))
    return replies


@command(
    "BITFIELD_RO key [GET encoding offset] ...", "readonly fast; 6.0.0", "Read integers in values"
)
def bitfield_ro(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    steps = _read_bitfield_operations(arguments[2:])
    if any(step.name != b"GET" for step in steps):
        return errors.BITFIELD_RO
    return bitfield(keyspace, arguments, stamp_ms)


def _read_bitfield_operations(arguments: Request) -> list[_BitfieldOperation]:
    steps: list[_BitfieldOperation] = []
    overflow = b"WRAP"
    words = iter(arguments)
    for word in words:
        name = word.upper()
        if name == b"OVERFLOW" and (argument := next(words, None)) is not None:
            overflow = argument.upper()
            if overflow not in {b"WRAP", b"SAT", b"FAIL"}:
                raise CommandError(errors.OVERFLOW_TYPE)
            continue
        steps.append(_read_bitfield_operation(name, words, overflow))
    return steps


def _read_bitfield_operation(
    name: bytes, words: Iterator[bytes], overflow: bytes
) -> _BitfieldOperation:
    has_number = name in {b"SET", b"INCRBY"}
    type_text, offset_text = next(words, None), next(words, None)
    number_text = next(words, None) if has_number else b"0"
    if not has_number and name != b"GET":
        raise CommandError(errors.SYNTAX)
    if type_text is None or offset_text is None or number_text is None:
        raise CommandError(errors.SYNTAX)
    is_signed = type_text[:1] == b"i"
    bits = parse_integer(type_text[1:]) if is_signed or type_text[:1] == b"u" else None
    if bits is None or not 1 <= bits <= 63 + is_signed:
        raise CommandError(errors.BITFIELD_TYPE)
    # Behind a #, fields are counted instead of bits.
    unit = bits if offset_text[:1] == b"#" else 1
    offset = required(_read_offset(offset_text.removeprefix(b"#"), unit), errors.BIT_OFFSET)
    number = read_integer(number_text)
    return _BitfieldOperation(name, _Bitfield(is_signed, bits, offset), number, overflow)
