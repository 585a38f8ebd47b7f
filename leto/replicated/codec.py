"""What a codec is, and the types that JSON has.

Responsible for the words in which the rest of the package speaks of types.
"""

from collections.abc import Callable
from types import NoneType
from typing import Any, Final, TypeAlias, cast, get_origin

import attrs

Type: TypeAlias = Any
Convert: TypeAlias = Callable[[Any], Any]
Structure: TypeAlias = Callable[[Any, Type], Any]


INT_BITS_MAX: Final = 8_192  # Python writes no number of more than 4,300 digits


class NotPlain(TypeError):
    """A value that cannot be written down, or a type of which no value can."""


@attrs.frozen
class Codec:
    """How values of one type are written, and read again."""

    kind: Type
    encode: Convert  # to plain data; raises NotPlain
    encode_unchecked: Convert  # like `encode`, for a value that `normalize` has returned
    decode: Convert  # and back; raises NotPlain
    normalize: Convert  # what a field holds afterwards: as if it had been written and read again


def format_type(kind: Type) -> str:
    """A type as its author has written it."""
    return kind.__name__ if isinstance(kind, type) else str(kind).replace("typing.", "")


def format_value(value: object) -> str:
    """A value for a message; of one that looks like another type's, the type as well."""
    text = f"{value!r:.100}"
    is_disguised = isinstance(value, str | int | float) and type(value) not in SCALARS
    return f"{text}, a {type(value).__name__}," if is_disguised else text


def origin_of(kind: Type) -> Any:  # noqa: ANN401 - a class, or what typing has for one
    """`dict` of `dict[str, int]`; a class itself."""
    return cast("Convert", get_origin)(kind) or kind


def _check_int(value: object) -> int:
    if type(value) is not int:
        raise NotPlain(f"{format_value(value)} is not an int")
    if value.bit_length() > INT_BITS_MAX:
        raise NotPlain(f"a number of {value.bit_length()} bits is too large")
    return value


def _check_float(value: object) -> float:
    if type(value) not in (int, float):
        raise NotPlain(f"{format_value(value)} is not a float")
    return float(value)  # type: ignore[arg-type]  # it is one of both


def _exact_type_checker(kind: type) -> Convert:
    def check(value: object) -> object:
        if type(value) is not kind:
            raise NotPlain(f"{format_value(value)} is not of type {kind.__name__}")
        return value

    return check


SCALARS: Final[dict[Type, Convert]] = {
    int: _check_int,
    float: _check_float,
    str: _exact_type_checker(str),
    bool: _exact_type_checker(bool),
    NoneType: _exact_type_checker(NoneType),
    None: _exact_type_checker(NoneType),
}
"""What JSON has, and how it is checked."""
