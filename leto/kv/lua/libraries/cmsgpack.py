"""cmsgpack: MessagePack, as lua-cmsgpack writes and reads it."""

import math
import struct
from typing import Final

from leto.kv.lua.libraries.values import (
    Library,
    LibraryError,
    LuaContext,
    Value,
    allow_large_integer,
    array_size,
    serializable_pairs,
)
from leto.resp import INTEGER_MAX

# By the first byte: how the size or the value behind it is written.
_SIZE_FORMATS: Final = {
    0xC4: ">B",
    0xC5: ">H",
    0xC6: ">I",
    0xD9: ">B",
    0xDA: ">H",
    0xDB: ">I",
    0xDC: ">H",
    0xDD: ">I",
    0xDE: ">H",
    0xDF: ">I",
}
_NUMBER_FORMATS: Final = {
    0xCA: ">f",
    0xCB: ">d",
    0xCC: ">B",
    0xCD: ">H",
    0xCE: ">I",
    0xCF: ">Q",
    0xD0: ">b",
    0xD1: ">h",
    0xD2: ">i",
    0xD3: ">q",
}
_CONSTANTS: Final = {0xC0: None, 0xC2: False, 0xC3: True}
_UNLIMITED: Final = 2**31
_NESTED_MAX: Final = 16  # tables: what is deeper becomes nil


def cmsgpack(lua: LuaContext) -> Library:
    """MessagePack, as lua-cmsgpack writes and reads it."""
    return {**_pack_functions(lua), **_unpack_functions(lua)}


def _pack_functions(lua: LuaContext) -> Library:

    def pack(*values: Value) -> bytes:
        if not values and not lua.is_legacy_script:
            raise ValueError("bad argument #0 to 'pack' (MessagePack pack needs input.)")
        return b"".join([encode(value, 0) for value in values])

    def encode(value: Value, depth: int) -> bytes:
        lua.charge_steps(len(value) if isinstance(value, bytes) else 0)
        match value:
            case bytes():
                return (
                    _encode_size_header(
                        len(value), 0xA0, 32, ((0xD9, ">B"), (0xDA, ">H"), (0xDB, ">I"))
                    )
                    + value
                )
            case bool() | None:
                return {None: b"\xc0", False: b"\xc2", True: b"\xc3"}[value]
            case int() if -(2**63) <= value < 2**64:
                return _encode_integer(value)
            case int() | float():
                is_short = abs(value) < 2.0**127 or (math.isinf(value) and not lua.is_legacy_script)
                short = struct.pack(">f", value) if is_short else b""
                if short and struct.unpack(">f", short)[0] == value:
                    return b"\xca" + short
                return b"\xcb" + struct.pack(">d", value)
        if not lua.is_table(value) or depth >= _NESTED_MAX:
            return b"\xc0"
        pairs = serializable_pairs(lua, value)
        members = dict(pairs)
        if array_size(pairs) == len(pairs):
            head = _encode_size_header(len(pairs), 0x90, 16, ((0xDC, ">H"), (0xDD, ">I")))
            flat = [members[place] for place in range(1, len(pairs) + 1)]
        else:
            head = _encode_size_header(len(pairs), 0x80, 16, ((0xDE, ">H"), (0xDF, ">I")))
            flat = [part for pair in pairs for part in pair]
        return head + b"".join([encode(part, depth + 1) for part in flat])

    return {b"pack": pack}


def _decode(lua: LuaContext, data: bytes, at: int) -> tuple[Value, int]:
    """Read the value that starts at a place; also return where the next value starts."""
    lua.charge_steps()
    if at >= len(data):
        raise ValueError("Missing bytes in input.")
    mark, at = data[at], at + 1
    if 0xA0 <= mark < 0xC0 and (end := at + mark - 0xA0) <= len(data):
        return data[at:end], end  # a short string, as most values are
    if mark in _CONSTANTS:
        return _CONSTANTS[mark], at
    if mark < 0x80 or mark >= 0xE0:
        return mark if mark < 0x80 else mark - 256, at
    if mark in _NUMBER_FORMATS:
        (number,) = struct.unpack_from(_NUMBER_FORMATS[mark], data, at)
        if isinstance(number, int) and number > INTEGER_MAX:
            number = allow_large_integer(lua, number) - 2**64  # as Redis reads it
        return number, at + struct.calcsize(_NUMBER_FORMATS[mark])
    size, at = _read_size(mark, data, at)
    if 0xA0 <= mark < 0xDC:
        if at + size > len(data):
            raise ValueError("Missing bytes in input.")
        return data[at : at + size], at + size
    is_map = mark < 0x90 or mark >= 0xDE
    parts: list[Value] = []
    for _ in range(size * 2 if is_map else size):
        part, at = _decode(lua, data, at)
        parts.append(part)
    if not is_map:
        return lua.make_table(parts), at
    for key in parts[::2]:
        if key is None or key != key:  # noqa: PLR0124 - NaN
            raise LibraryError(f"ERR table index is {'nil' if key is None else 'NaN'}")
    return lua.make_table(dict(zip(parts[::2], parts[1::2], strict=True))), at


def _unpack_functions(lua: LuaContext) -> Library:
    def unpack(
        data: Value, limit: Value = _UNLIMITED, offset: Value = 0
    ) -> tuple[int, list[Value]]:
        if (
            isinstance(data, int | float)
            and not isinstance(data, bool)
            and not lua.is_legacy_script
        ):
            data = b"%.14g" % data
        if not isinstance(data, bytes) or not isinstance(limit, int) or not isinstance(offset, int):
            raise TypeError("bad argument to 'unpack' (string expected)")
        if not lua.is_legacy_script:
            if limit < 0 or offset < 0:
                raise ValueError(
                    f"Invalid request to unpack with offset of {offset} and limit of {limit}."
                )
            limit = limit or _UNLIMITED
        values: list[Value] = []
        while offset < len(data) and len(values) < limit:
            value, offset = _decode(lua, data, offset)
            values.append(value)
        return offset if offset < len(data) else -1, values

    def unpack_limit(data: Value, limit: Value, offset: Value = 0) -> Value:
        read = unpack(data, limit, offset)
        # Without a limit and an offset Redis says nothing of the rest.
        return (
            _offset_and_values(read) if limit or offset or lua.is_legacy_script else tuple(read[1])
        )

    return {
        b"unpack": lambda data: tuple(unpack(data)[1]),
        b"unpack_one": lambda data, offset=0: _offset_and_values(unpack(data, 1, offset)),
        b"unpack_limit": unpack_limit,
    }


def _read_size(mark: int, data: bytes, at: int) -> tuple[int, int]:
    """How long a string, array or map is, and where it begins."""
    if mark in _SIZE_FORMATS:
        (size,) = struct.unpack_from(_SIZE_FORMATS[mark], data, at)
        return size, at + struct.calcsize(_SIZE_FORMATS[mark])
    if mark < 0xC0:
        return mark & (0x1F if mark >= 0xA0 else 0x0F), at
    raise ValueError("Bad data format in input.")


def _offset_and_values(read: tuple[int, list[Value]]) -> Value:
    return (read[0], *read[1])


def _encode_size_header(
    size: int, fixed: int, fixed_max: int, longer: tuple[tuple[int, str], ...]
) -> bytes:
    if size < fixed_max:
        return bytes([fixed | size])
    for mark, form in longer:
        if size < 256 ** struct.calcsize(form):
            return bytes([mark]) + struct.pack(form, size)
    raise ValueError("too large for MessagePack")


def _encode_integer(value: int) -> bytes:
    if -32 <= value < 128:
        return struct.pack(">b", value)
    marks = (0xCC, 0xCD, 0xCE, 0xCF) if value >= 0 else (0xD0, 0xD1, 0xD2, 0xD3)
    for mark in marks:
        form = _NUMBER_FORMATS[mark]
        bits = 8 * struct.calcsize(form) - (value < 0)
        if -(1 << bits) <= value < 1 << bits:
            return bytes([mark]) + struct.pack(form, value)
    raise AssertionError("64 bits were checked before")
