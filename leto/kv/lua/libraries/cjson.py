"""cjson: JSON, as lua-cjson writes and reads it."""

import json
import math
import re
from collections.abc import Mapping
from functools import partial
from typing import Final

from leto.kv.lua.libraries.values import (
    Library,
    LuaContext,
    Value,
    array_size,
    serializable_pairs,
    to_number,
)

_DEPTH_MAX: Final = 100  # of tables: each takes some calls of Python's, of which there may be 1,000

_SPARSE_SETTINGS: Final = (b"sparse_converts", b"sparse_ratio", b"sparse_least")
_SETTINGS: Final[Mapping[bytes, Value]] = {
    b"encode_invalid_numbers": False,
    b"encode_keep_buffer": True,
    b"encode_max_depth": 1000,
    b"encode_number_precision": 14,
    b"decode_invalid_numbers": True,
    b"decode_max_depth": 1000,
}
_DEFAULTS: Final[Mapping[bytes, Value]] = {
    **_SETTINGS,
    # An array of more than `least` places is sparse if they are so many times its members; 0: never.
    **dict(zip(_SPARSE_SETTINGS, (0, 2, 10), strict=True)),
}
_NEEDS_ESCAPE: Final = re.compile(rb'[\x00-\x1f"\\/\x7f]')
_ESCAPES: Final = {
    b"\\": b"\\\\",  # first, because the other escapes contain this character
    **{bytes([code]): b"\\u%04x" % code for code in (*range(32), 127)},
    b'"': b'\\"',
    b"/": b"\\/",
    b"\b": b"\\b",
    b"\f": b"\\f",
    b"\n": b"\\n",
    b"\r": b"\\r",
    b"\t": b"\\t",
}


# A string, or a number as C reads it and JSON does not have it.
_NONSTANDARD_NUMBERS: Final = re.compile(
    r'"(?:[^"\\]++|\\.)*+"?'
    r"|([-+]?)(?:(0x[0-9a-f]+(?:\.[0-9a-f]*)?(?:p[-+]?\d+)?)|(\d+\.?\d*(?:e[-+]?\d+)?|inf(?:inity)?|nan))",
    re.IGNORECASE | re.DOTALL,
)


def _escape(text: bytes) -> bytes:
    if _NEEDS_ESCAPE.search(text) is None:
        return text
    for character, escape in _ESCAPES.items():
        text = text.replace(character, escape)
    return text


def _normalize_number(lua: LuaContext, found: re.Match[str]) -> str:
    """The number as JSON, or as Python's, has it."""
    lua.charge_steps()
    sign, hexadecimal, decimal = found.groups()
    if sign is None:
        return found[0]
    return json.dumps(float.fromhex(sign + hexadecimal) if hexadecimal else float(sign + decimal))


class _Settings:
    """What a script has chosen for `cjson`."""

    def __init__(self, overrides: dict[bytes, Value]) -> None:
        self._overrides = overrides

    def __getitem__(self, name: bytes) -> Value:
        return self._overrides.get(name, _DEFAULTS[name])

    def configure(self, name: bytes, value: Value = None) -> Value:
        """Set one, if there is a value; return what it is."""
        if value is not None:
            self._overrides[name] = value
        return self[name]

    def configure_sparse(self, *chosen: Value) -> Value:
        """Set when an array with gaps becomes an object, or an error; return that."""
        numbers = [int(one) if isinstance(one, bool) else to_number(one) for one in chosen]
        self._overrides.update(zip(_SPARSE_SETTINGS, numbers, strict=False))
        converts, ratio, least = [self[name] for name in _SPARSE_SETTINGS]
        return bool(converts), ratio, least


def _key_to_string(key: Value) -> bytes:
    """A table's key as JSON has it: a string."""
    if isinstance(key, bytes):
        return key
    assert isinstance(key, int | float), "`serializable_pairs` lets no other through"
    return b"%.14g" % key


def _encode_number(settings: _Settings, value: float) -> bytes:
    allowed, precision = settings[b"encode_invalid_numbers"], settings[b"encode_number_precision"]
    if not math.isfinite(value):
        if not allowed:
            raise ValueError("Cannot serialise number: must not be NaN or Inf")
        if allowed == b"null":
            return b"null"
    return b"%.*g" % (precision if isinstance(precision, int) else 14, value)


def _parse_json(lua: LuaContext, text: str, settings: _Settings) -> object:
    if lua.is_legacy_script:  # a text had to write tabs and line ends as \t and \n
        return json.loads(text)
    read = partial(json.loads, strict=False, parse_int=float)
    try:
        return read(text)
    except json.JSONDecodeError:
        if not settings[b"decode_invalid_numbers"]:
            raise
    return read(_NONSTANDARD_NUMBERS.sub(partial(_normalize_number, lua), text))


def cjson(lua: LuaContext, chosen: dict[bytes, Value] | None = None) -> Library:
    """JSON, as lua-cjson writes and reads it."""
    settings = _Settings(lua.json_settings if chosen is None else chosen)

    def is_too_deep(depth: int, name: bytes) -> bool:
        depth_max = settings[name]
        return depth > _DEPTH_MAX or (isinstance(depth_max, int) and depth > depth_max)

    def encode(value: Value, depth: int = 0) -> bytes:
        lua.charge_steps(len(value) if isinstance(value, bytes) else 0)
        match value:
            case bytes():
                return b'"%b"' % _escape(value)
            case bool() | None:
                return {True: b"true", False: b"false", None: b"null"}[value]
            case int() | float():
                return _encode_number(settings, value)
        if not lua.is_table(value):
            kind = lua.type_of(value)
            if kind != "userdata" and not lua.is_legacy_script:
                raise TypeError(f"Cannot serialise {kind}: type not supported")
            return b"null"
        if is_too_deep(depth + 1, b"encode_max_depth"):
            raise ValueError(f"Cannot serialise, excessive nesting ({depth + 1})")
        return encode_table(serializable_pairs(lua, value), depth + 1)

    def encode_table(pairs: list[tuple[Value, Value]], depth: int) -> bytes:
        size = array_size(pairs)
        converts, ratio, least = [to_number(settings[name]) for name in _SPARSE_SETTINGS]
        is_sparse = ratio > 0 and size > least and size > ratio * len(pairs)
        if is_sparse and not converts:
            raise ValueError("Cannot serialise table: excessively sparse array")
        if size and not is_sparse:
            members = dict(pairs)
            places = range(1, size + 1)
            return b"[%b]" % b",".join([encode(members.get(place), depth) for place in places])
        named = [(_key_to_string(key), value) for key, value in pairs]
        return b"{%b}" % b",".join(
            [b"%b:%b" % (encode(key), encode(value, depth)) for key, value in named]
        )

    def decode(text: Value) -> Value:
        if not isinstance(text, bytes):
            raise TypeError("bad argument #1 to 'decode' (string expected)")
        lua.charge_steps(len(text))
        try:
            value = _parse_json(lua, text.decode("utf-8", "surrogateescape"), settings)
        except json.JSONDecodeError as error:
            raise ValueError(f"{error.msg} at character {error.pos + 1}") from None
        return to_lua(value)

    def to_lua(value: object, depth: int = 1) -> Value:
        lua.charge_steps()
        if isinstance(value, list | dict) and is_too_deep(depth, b"decode_max_depth"):
            raise ValueError(f"Found too many nested data structures ({depth})")
        match value:
            case str():
                return value.encode("utf-8", "surrogateescape")
            case None:
                return lua.null
            case int() if not isinstance(value, bool):
                return float(value)
            case list():
                return lua.make_table([to_lua(member, depth + 1) for member in value])
            case dict():
                pairs = value.items()
                return lua.make_table({to_lua(key): to_lua(one, depth + 1) for key, one in pairs})
        return value

    library = {b"encode": encode, b"decode": decode, b"null": lua.null}
    library |= {name: partial(settings.configure, name) for name in _SETTINGS}
    if lua.is_legacy_script:
        return library
    library[b"encode_sparse_array"] = settings.configure_sparse
    library[b"new"] = lambda: lua.make_library_table(cjson(lua, {}))  # one with settings of its own
    return library
