"""bit: operations on 32 bits, as Mike Pall's BitOp does them."""

from collections.abc import Callable
from functools import reduce
from operator import and_, or_, xor
from typing import Final

from leto.kv.lua.libraries.values import Function, Library, LuaContext, Value, to_number

_UINT32_LIMIT: Final = 2**32


def _to_int32(number: int) -> int:
    """The number's last 32 bits, as a signed integer."""
    number %= _UINT32_LIMIT
    return number - _UINT32_LIMIT if number >= _UINT32_LIMIT // 2 else number


def bit(lua: LuaContext) -> Library:
    """Operations on 32 bits, as Mike Pall's BitOp does them."""

    def whole(value: Value) -> int:
        """Round to an integer; earlier releases cut."""
        return int(to_number(value)) if lua.is_legacy_script else round(to_number(value))

    def fold(join: Callable[[int, int], int]) -> Function:
        return lambda *numbers: _to_int32(reduce(join, map(whole, numbers)))

    def shift(move: Callable[[int, int], int]) -> Function:
        return lambda number, count: _to_int32(move(whole(number), whole(count) % 32))

    def rotate(number: int, places: int) -> int:
        return number % _UINT32_LIMIT << places | number % _UINT32_LIMIT >> (32 - places)

    def hexadecimal(number: Value, digits: Value = 8) -> bytes:
        text, count = b"%08x" % (whole(number) % _UINT32_LIMIT), whole(digits)
        text = text.upper() if count < 0 else text
        return text[-min(abs(count), 8) :]

    return {
        b"tobit": lambda number: _to_int32(whole(number)),
        b"bnot": lambda number: _to_int32(~whole(number)),
        b"band": fold(and_),
        b"bor": fold(or_),
        b"bxor": fold(xor),
        b"lshift": shift(lambda number, places: number << places),
        b"rshift": shift(lambda number, places: number % _UINT32_LIMIT >> places),
        b"arshift": shift(lambda number, places: _to_int32(number) >> places),
        b"rol": shift(rotate),
        b"ror": shift(lambda number, places: rotate(number, -places % 32)),
        b"bswap": lambda number: _to_int32(
            int.from_bytes((whole(number) % _UINT32_LIMIT).to_bytes(4, "little"), "big")
        ),
        b"tohex": hexadecimal,
    }
