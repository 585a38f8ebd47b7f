"""struct: fields in strings, as Roberto Ierusalimschy's struct writes them."""

import re
import struct
from collections.abc import Iterator
from functools import partial
from typing import Final, Literal

from leto.kv.lua.libraries.values import Library, LuaContext, Value, allow_large_integer, to_number
from leto.resp import INTEGER_MAX, INTEGER_MIN

_FIELD: Final = re.compile(rb"([bBhHlLTfdsx=<> ])|([iIc!])(\d*)")
_INTEGER_BYTES_MAX: Final = 32
_FREE_FORMAT_BYTES: Final = 100  # each field behind these counts as steps of the script
_SIZES: Final = {b"b": 1, b"B": 1, b"h": 2, b"H": 2, b"l": 8, b"L": 8, b"T": 8}


def _parse_format(
    lua: LuaContext, form: Value
) -> Iterator[tuple[bytes, int, Literal["little", "big"]]]:
    """Read a format: each field's letter, its size in bytes and the order of its bytes."""
    if not isinstance(form, bytes):
        raise TypeError("bad argument #1 (string expected)")
    order: Literal["little", "big"] = "little"
    at = 0
    while at < len(form):
        found = _FIELD.match(form, at)
        if found is None:
            raise ValueError(f"invalid format option '{chr(form[at])}'")
        at = found.end()
        if at > _FREE_FORMAT_BYTES and not lua.is_legacy_script:
            lua.charge_steps()
        letter = found[1] or found[2]
        if letter in b"<=>":
            order = "big" if letter == b">" else "little"
        elif letter == b"!":
            raise ValueError("alignment is not supported")
        elif letter != b" ":
            default = _SIZES.get(
                letter, {b"c": 1, b"f": 4, b"d": 8, b"x": 1, b"s": 0}.get(letter, 4)
            )
            size = int(found[3]) if found[3] else default
            if letter in b"iI" and not 0 < size <= _INTEGER_BYTES_MAX:
                raise ValueError(
                    f"integral size {size} is larger than limit of {_INTEGER_BYTES_MAX}"
                )
            yield letter, size, order


def _struct_pack(lua: LuaContext, form: Value, *values: Value) -> bytes:
    waiting, parts = iter(values), []
    for letter, size, order in _parse_format(lua, form):
        if letter == b"x":
            parts.append(b"\0")
            continue
        value = next(waiting, None)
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
            parts.append(struct.pack((">" if order == "big" else "<") + letter.decode(), number))
        else:
            parts.append((int(number) & (256**size - 1)).to_bytes(size, order))
    return b"".join(parts)


def _struct_unpack(lua: LuaContext, form: Value, data: Value, position: Value = 1) -> Value:
    if not isinstance(data, bytes) or not isinstance(position, int):
        raise TypeError("bad argument #2 to 'unpack' (string expected)")
    at, values = position - 1, list[Value]()
    for letter, told_size, order in _parse_format(lua, form):
        size = told_size
        if letter == b"s":
            size = data.find(b"\0", at) - at
        elif letter == b"c" and size == 0:
            size = int(values.pop())  # type: ignore[call-overload]  # the number just read
        if size < 0 or at + size > len(data):
            raise ValueError("data string too short")
        piece, at = data[at : at + size], at + size + (letter == b"s")
        if letter in b"sc":
            values.append(piece)
        elif letter in b"fd":
            values += struct.unpack((">" if order == "big" else "<") + letter.decode(), piece)
        elif letter != b"x":
            number = int.from_bytes(piece, order, signed=letter in b"bhli")
            if not INTEGER_MIN <= number <= INTEGER_MAX:
                number = allow_large_integer(lua, number) % 2**64
            values.append(number if number <= INTEGER_MAX else float(number))
    return (*values, at + 1)


def struct_(lua: LuaContext) -> Library:
    """Fields in strings, as Roberto Ierusalimschy's struct writes them."""
    return {
        b"pack": partial(_struct_pack, lua),
        b"unpack": partial(_struct_unpack, lua),
        b"size": lambda form: sum([size for _, size, _ in _parse_format(lua, form)]),
    }
