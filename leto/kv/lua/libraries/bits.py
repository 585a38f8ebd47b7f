"""The `bit` library for scripts: 32-bit operations compatible with Mike Pall's Lua BitOp."""

from collections.abc import Callable
from functools import reduce
from operator import and_, or_, xor
from typing import Final

from leto.kv.lua.libraries.values import Function, Library, LuaContext, Value, to_number

_UINT32_LIMIT: Final = 2**32


def _to_int32(number: int) -> int:
    """Return the lowest 32 bits of a number as a signed integer."""
    number %= _UINT32_LIMIT
    return number - _UINT32_LIMIT if number >= _UINT32_LIMIT // 2 else number


def _round(value: Value) -> int:
    return round(to_number(value))


def to_hex(number: int, digits: int) -> bytes:
    """Implement `bit.tohex`. A negative number of digits selects upper case."""
    text = (b"%08X" if digits < 0 else b"%08x") % (number % _UINT32_LIMIT)
    return text[8 - min(abs(digits), 8) :]


def bit(_lua: LuaContext) -> Library:
    """Build the `bit` library: a mapping from Lua function names to their implementations."""
    return bit_operations(_round)


def bit_operations(to_int: Callable[[Value], int]) -> dict[bytes, Function]:
    """Build the functions of the library. `to_int` converts each operand to an integer."""

    def make_fold(operation: Callable[[int, int], int]) -> Function:
        """Make a Lua function that combines any number of arguments with `operation`."""
        return lambda *numbers: _to_int32(reduce(operation, map(to_int, numbers)))

    def make_shift(operation: Callable[[int, int], int]) -> Function:
        """Make a Lua function that shifts or rotates a number by a count modulo 32."""
        return lambda number, count: _to_int32(operation(to_int(number), to_int(count) % 32))

    def rotate_left(number: int, bit_count: int) -> int:
        return number % _UINT32_LIMIT << bit_count | number % _UINT32_LIMIT >> (32 - bit_count)

    return {
        b"tobit": lambda number: _to_int32(to_int(number)),
        b"bnot": lambda number: _to_int32(~to_int(number)),
        b"band": make_fold(and_),
        b"bor": make_fold(or_),
        b"bxor": make_fold(xor),
        b"lshift": make_shift(lambda number, bit_count: number << bit_count),
        b"rshift": make_shift(lambda number, bit_count: number % _UINT32_LIMIT >> bit_count),
        b"arshift": make_shift(lambda number, bit_count: _to_int32(number) >> bit_count),
        b"rol": make_shift(rotate_left),
        b"ror": make_shift(lambda number, bit_count: rotate_left(number, -bit_count % 32)),
        b"bswap": lambda number: _to_int32(
            int.from_bytes((to_int(number) % _UINT32_LIMIT).to_bytes(4, "little"), "big")
        ),
        b"tohex": lambda number, digits=8: to_hex(to_int(number), _to_int32(to_int(digits))),
    }
