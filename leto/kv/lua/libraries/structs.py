"""The `struct` library for scripts: binary packing, like Roberto Ierusalimschy's library."""

import re
import struct
from collections.abc import Iterator
from functools import partial
from typing import Final, Literal

from leto.kv.lua.libraries.values import Library, LuaContext, Value, allow_large_integer, to_number
from leto.resp import INTEGER_MAX, INTEGER_MIN

_FIELD: Final = re.compile(rb"([bBhHlLTfdsx=<> ])|([iIc!])(\d*)")
_INTEGER_BYTES_MAX: Final = 32
# Fields beyond this length of the format string are charged as steps.
_FREE_FORMAT_BYTES: Final = 100
_SIZES: Final = {b"b": 1, b"B": 1, b"h": 2, b"H": 2, b"l": 8, b"L": 8, b"T": 8}


def _parse_format(
    lua: LuaContext, format_string: Value
) -> Iterator[tuple[bytes, int, Literal["little", "big"]]]:
    """Parse a format string, and yield the letter, size in bytes and byte order of each field."""
    if not isinstance(format_string, bytes):
        raise TypeError("bad argument #1 (string expected)")
    byte_order: Literal["little", "big"] = "little"
    offset = 0
    while offset < len(format_string):
        match = _FIELD.match(format_string, offset)
        if match is None:
            raise ValueError(f"invalid format option '{chr(format_string[offset])}'")
        offset = match.end()
        if offset > _FREE_FORMAT_BYTES and not lua.is_legacy_script:
            lua.charge_steps()
        letter = match[1] or match[2]
        if letter in b"<=>":
            byte_order = "big" if letter == b">" else "little"
        elif letter == b"!":
            raise ValueError("alignment is not supported")
        elif letter != b" ":
            default_size = _SIZES.get(
                letter, {b"c": 1, b"f": 4, b"d": 8, b"x": 1, b"s": 0}.get(letter, 4)
            )
            size = int(match[3]) if match[3] else default_size
            if letter in b"iI" and not 0 < size <= _INTEGER_BYTES_MAX:
                raise ValueError(
                    f"integral size {size} is larger than limit of {_INTEGER_BYTES_MAX}"
                )
            yield letter, size, byte_order


def _struct_pack(lua: LuaContext, format_string: Value, *values: Value) -> bytes:
    """Implement `struct.pack`: serialize `values` according to the format string."""
    remaining, parts = iter(values), []
    for letter, size, byte_order in _parse_format(lua, format_string):
        if letter == b"x":
            parts.append(b"\0")
            continue
        value = next(remaining, None)
        if letter in b"sc":
            if (
                isinstance(value, int | float)
                and not isinstance(value, bool)
                and not lua.is_legacy_script
            ):
                value = b"%.14g" % value
            if not isinstance(value, bytes) or len(value) < size:
                raise ValueError("string too short")
            parts.append(value + b"\0" if letter == b"s" else value[: size or None])
            continue
        if lua.is_legacy_script and isinstance(value, bytes):
            raise ValueError("number expected")
        number = to_number(value)
        if letter in b"fd":
            parts.append(
                struct.pack((">" if byte_order == "big" else "<") + letter.decode(), number)
            )
        else:
            parts.append((int(number) & (256**size - 1)).to_bytes(size, byte_order))
    return b"".join(parts)


def _struct_unpack(
    lua: LuaContext, format_string: Value, data: Value, position: Value = 1
) -> Value:
    """Implement `struct.unpack`: return the decoded values, followed by the next position.

    Positions start at 1, as in Lua.
    """
    if not isinstance(data, bytes) or not isinstance(position, int):
        raise TypeError("bad argument #2 to 'unpack' (string expected)")
    offset, values = position - 1, list[Value]()
    for letter, declared_size, byte_order in _parse_format(lua, format_string):
        size = declared_size
        if letter == b"s":
            size = data.find(b"\0", offset) - offset
        elif letter == b"c" and size == 0:
            size = int(values.pop())  # type: ignore[call-overload]  # `c0` takes its size from the previous value
        if size < 0 or offset + size > len(data):
            raise ValueError("data string too short")
        field, offset = data[offset : offset + size], offset + size + (letter == b"s")
        if letter in b"sc":
            values.append(field)
        elif letter in b"fd":
            values += struct.unpack((">" if byte_order == "big" else "<") + letter.decode(), field)
        elif letter != b"x":
            number = int.from_bytes(field, byte_order, signed=letter in b"bhli")
            if not INTEGER_MIN <= number <= INTEGER_MAX:
                number = allow_large_integer(lua, number) % 2**64
            values.append(number if number <= INTEGER_MAX else float(number))
    return (*values, offset + 1)


def struct_(lua: LuaContext) -> Library:
    """Build the `struct` library: a mapping from Lua function names to their implementations."""
    return {
        b"pack": partial(_struct_pack, lua),
        b"unpack": partial(_struct_unpack, lua),
        b"size": lambda format_string: sum(
            [size for _, size, _ in _parse_format(lua, format_string)]
        ),
    }
