"""What the libraries have in common: values as lupa shows them."""

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Protocol, TypeAlias

Value: TypeAlias = "bytes | int | float | bool | LuaTable | object | None"
"""What lupa makes of a Lua value; an object is one that only Lua understands."""

Library: TypeAlias = Mapping[bytes, Value]
Function: TypeAlias = Callable[..., Value]


class LibraryError(Exception):
    """An error that a script may catch, in its caller's words."""


class LuaTable(Protocol):
    """A table, as lupa shows it."""

    def items(self) -> Iterator[tuple[Value, Value]]:
        """Its keys with their values, in Lua's order."""
        ...


class LuaContext(Protocol):
    """What libraries need of the Lua that runs."""

    null: object  # stands for JSON's null
    is_legacy_script: bool  # the log has the script itself: all is as in earlier releases
    json_settings: dict[bytes, Value]  # what the script has chosen for `cjson`

    def is_table(self, value: Value) -> bool:
        """Tell if the value is a table."""
        ...

    def type_of(self, value: Value) -> str | None:
        """Lua's name for the type of a value; None if the value is one of Python's."""
        ...

    def items(self, table: Value) -> list[tuple[Value, Value]]:
        """The keys of a table with their values, in the order that a script sees."""
        ...

    def make_table(self, values: Mapping[Value, Value] | Library | Sequence[Value]) -> Value:
        """Make a table."""
        ...

    def make_library_table(self, library: Library) -> Value:
        """Make a table of functions that Lua may call."""
        ...

    def charge_steps(self, size_bytes: int = 0) -> None:
        """Count one value, and its bytes, as steps of the script; raise an error at their end."""
        ...


def to_number(value: Value) -> float:
    """Take a number as Lua does: a text may be one."""
    if isinstance(value, bytes):
        with contextlib.suppress(ValueError):
            return float(int(value, 16) if value[:2].lower() == b"0x" else float(value))
    elif isinstance(value, int | float) and not isinstance(value, bool):
        return value
    raise TypeError("number expected")


def allow_large_integer(lua: LuaContext, number: int) -> int:
    """An integer that Lua has only as a float; earlier releases refused it."""
    if lua.is_legacy_script:
        raise OverflowError("Python int too large to convert to C long")
    return number


def serializable_pairs(lua: LuaContext, value: Value) -> list[tuple[Value, Value]]:
    """The keys of a table with their values; an error if one is not a string or number."""
    pairs = lua.items(value)
    for key, _ in pairs:
        if isinstance(key, bool) or not isinstance(key, bytes | int | float):
            kind = "boolean" if isinstance(key, bool) else "table"
            raise TypeError(f"Cannot serialise {kind}: table key must be a number or string")
    return pairs


def array_size(pairs: list[tuple[Value, Value]]) -> int:
    """The greatest index, if the keys are those of an array; else 0."""
    size = 0
    for key, _ in pairs:
        if not isinstance(key, int) or isinstance(key, bool) or key < 1:
            return 0
        size = max(size, key)
    return size
