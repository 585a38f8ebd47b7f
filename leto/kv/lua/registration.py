"""The implementation of `redis.register_function`, with which a library declares its functions.

Both of Redis's calling conventions are supported: a name and a callback, or one table of named
arguments.
"""

from collections.abc import Mapping
from typing import Final, Protocol

import attrs

from leto.kv.lua.libraries import LibraryError, Value

SCRIPT_FLAGS: Final = (
    *(b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"),
)
"""The flags that a script or function may declare.

Only `no-writes` and `allow-oom` affect how this package runs it.
"""

_BAD_NAME: Final = (
    "Library names can only contain letters, numbers, or underscores(_) and must be at least one"
    " character long"
)


@attrs.frozen
class FunctionInfo:
    """The description and flags with which a function was registered."""

    description: bytes | None
    flags: tuple[bytes, ...]


class _Lua(Protocol):
    """The part of the interpreter that is needed to read the arguments."""

    def is_table(self, value: Value) -> bool: ...

    def type_of(self, value: Value) -> str | None: ...

    def items(self, table: Value) -> list[tuple[Value, Value]]: ...


def check_name(name: bytes) -> str | None:
    """Return an error message if `name` is not a valid library or function name, else None."""
    is_valid = name.replace(b"_", b"a").isalnum()
    return None if is_valid else _BAD_NAME


class Registration:
    """A collector for the functions that a library registers while it loads."""

    def __init__(self, lua: _Lua) -> None:
        self.functions: dict[bytes, FunctionInfo] = {}
        self._lua = lua

    def register(self, *arguments: Value) -> tuple[bytes, Value]:
        """Register one function, and return its name and its Lua callback.

        `arguments` are either a name and a callback, or one table of named arguments.

        Raises:
            LibraryError: The arguments are invalid, or the library already has a function of that
                name.
        """
        match arguments:
            case (table,):
                name, callback, info = self._parse_named_arguments(table)
            case (name_arg, callback):
                name = _require_string(
                    name_arg, "first argument to redis.register_function must be a string"
                )
                if self._lua.type_of(callback) != "function":
                    raise _registration_error(
                        "second argument to redis.register_function must be a function"
                    )
                info = FunctionInfo(None, ())
            case _:
                raise _registration_error("wrong number of arguments to redis.register_function")
        rejection = check_name(name)
        if rejection is not None:
            raise _registration_error(rejection)
        if name in self.functions:
            raise _registration_error("Function already exists in the library")
        self.functions[name] = info
        return name, callback

    def _parse_named_arguments(self, table: Value) -> tuple[bytes, Value, FunctionInfo]:
        """Return the name, callback and metadata from a table of named arguments."""
        if not self._lua.is_table(table):
            raise _registration_error(
                "calling redis.register_function with a single argument is only applicable to Lua"
                " table (representing named arguments)."
            )
        fields = _table_fields(self._lua.items(table))
        name = description = callback = None
        flags: tuple[bytes, ...] = ()
        # Sort the fields, so that every node reports the same error.
        for field, value in sorted(fields.items()):
            error_prefix = (
                f"{field.decode('latin-1')} argument given to redis.register_function must be a"
            )
            match field:
                case b"function_name":
                    name = _require_string(value, f"{error_prefix} string")
                case b"description":
                    description = _require_string(value, f"{error_prefix} string")
                case b"callback":
                    if self._lua.type_of(value) != "function":
                        raise _registration_error(f"{error_prefix} function")
                    callback = value
                case b"flags":
                    flags = self._parse_flags(value)
                case _:
                    raise _registration_error("unknown argument given to redis.register_function")
        if name is None:
            raise _registration_error("redis.register_function must get a function name argument")
        if callback is None:
            raise _registration_error("redis.register_function must get a callback argument")
        return name, callback, FunctionInfo(description, flags)

    def _parse_flags(self, value: Value) -> tuple[bytes, ...]:
        """Validate a Lua array of flags, and return them in the order of `SCRIPT_FLAGS`."""
        if not self._lua.is_table(value):
            raise _registration_error(
                "flags argument to redis.register_function must be a table representing function"
                " flags"
            )
        members = dict(self._lua.items(value))
        declared: list[bytes] = []
        while (flag := members.get(len(declared) + 1)) is not None:
            if not isinstance(flag, bytes) or flag.lower() not in SCRIPT_FLAGS:
                raise _registration_error("unknown flag given")
            declared.append(flag.lower())
        return tuple([flag for flag in SCRIPT_FLAGS if flag in declared])


def _table_fields(pairs: list[tuple[Value, Value]]) -> Mapping[bytes, Value]:
    """Return the pairs of a table of named arguments as a dictionary with lower-case keys."""
    fields: dict[bytes, Value] = {}
    for key, value in pairs:
        if not isinstance(key, bytes):
            raise _registration_error(
                "named argument key given to redis.register_function is not a string"
            )
        fields[key.lower()] = value
    return fields


def _require_string(value: Value, error_message: str) -> bytes:
    """Coerce a Lua string or number to bytes, or raise `LibraryError` with `error_message`."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, int | float) and not isinstance(value, bool):
        return b"%.14g" % value
    raise _registration_error(error_message)


def _registration_error(reason: str) -> LibraryError:
    return LibraryError(f"ERR {reason}")
