"""redis.register_function: what a library offers to FCALL.

Responsible for reading what the library says of each function, in Redis's two forms.
"""

from collections.abc import Mapping
from typing import Final, Protocol

import attrs

from leto.kv.lua.libraries import LibraryError, LuaTable, Value

SCRIPT_FLAGS: Final = (
    *(b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"),
)
"""What scripts and functions may say of themselves; only `no-writes` means something here."""

_BAD_NAME: Final = (
    "Library names can only contain letters, numbers, or underscores(_) and must be at least one"
    " character long"
)


@attrs.frozen
class FunctionInfo:
    """What is known of a library's function."""

    description: bytes | None
    flags: tuple[bytes, ...]


class _Lua(Protocol):
    def is_table(self, value: Value) -> bool: ...

    def type_of(self, value: Value) -> str | None: ...


def check_name(name: bytes) -> str | None:
    """Why a library or function cannot have that name."""
    is_fit = name.replace(b"_", b"a").isalnum()
    return None if is_fit else _BAD_NAME


class Registration:
    """The functions that a library registers while it is run."""

    def __init__(self, lua: _Lua) -> None:
        self.functions: dict[bytes, FunctionInfo] = {}
        self._lua = lua

    def register(self, *arguments: Value) -> tuple[bytes, Value]:
        """Take one function: its name and body, or a table of named arguments; return name and body."""
        match arguments:
            case (table,):
                name, body, function = self._parse_named_arguments(table)
            case (first, body):
                name = _require_string(
                    first, "first argument to redis.register_function must be a string"
                )
                if self._lua.type_of(body) != "function":
                    raise _registration_error(
                        "second argument to redis.register_function must be a function"
                    )
                function = FunctionInfo(None, ())
            case _:
                raise _registration_error("wrong number of arguments to redis.register_function")
        rejection = check_name(name)
        if rejection is not None:
            raise _registration_error(rejection)
        if name in self.functions:
            raise _registration_error("Function already exists in the library")
        self.functions[name] = function
        return name, body

    def _parse_named_arguments(self, table: Value) -> tuple[bytes, Value, FunctionInfo]:
        if not self._lua.is_table(table):
            raise _registration_error(
                "calling redis.register_function with a single argument is only applicable to Lua"
                " table (representing named arguments)."
            )
        fields = _table_fields(table)
        name = description = body = None
        flags: tuple[bytes, ...] = ()
        for field, value in sorted(fields.items()):  # of two mistakes each node names the same
            said = f"{field.decode('latin-1')} argument given to redis.register_function must be a"
            match field:
                case b"function_name":
                    name = _require_string(value, f"{said} string")
                case b"description":
                    description = _require_string(value, f"{said} string")
                case b"callback":
                    if self._lua.type_of(value) != "function":
                        raise _registration_error(f"{said} function")
                    body = value
                case b"flags":
                    flags = self._parse_flags(value)
                case _:
                    raise _registration_error("unknown argument given to redis.register_function")
        if name is None:
            raise _registration_error("redis.register_function must get a function name argument")
        if body is None:
            raise _registration_error("redis.register_function must get a callback argument")
        return name, body, FunctionInfo(description, flags)

    def _parse_flags(self, value: Value) -> tuple[bytes, ...]:
        if not self._lua.is_table(value):
            raise _registration_error(
                "flags argument to redis.register_function must be a table representing function"
                " flags"
            )
        members = dict(value.items())  # type: ignore[union-attr]  # a table, as was asked
        given: list[bytes] = []
        while (flag := members.get(len(given) + 1)) is not None:
            if not isinstance(flag, bytes) or flag.lower() not in SCRIPT_FLAGS:
                raise _registration_error("unknown flag given")
            given.append(flag.lower())
        return tuple([flag for flag in SCRIPT_FLAGS if flag in given])


def _table_fields(table: Value) -> Mapping[bytes, Value]:
    fields: dict[bytes, Value] = {}
    pairs: LuaTable = table  # type: ignore[assignment]  # as was asked
    for key, value in pairs.items():
        if not isinstance(key, bytes):
            raise _registration_error(
                "named argument key given to redis.register_function is not a string"
            )
        fields[key.lower()] = value
    return fields


def _require_string(value: Value, rejection: str) -> bytes:
    """A string, or a number as one."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, int | float) and not isinstance(value, bool):
        return b"%.14g" % value
    raise _registration_error(rejection)


def _registration_error(reason: str) -> LibraryError:
    return LibraryError(f"ERR {reason}")
