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
    write: Convert  # like `encode`, for a value that `fit` has returned
    decode: Convert  # and back; raises NotPlain
    fit: Convert  # what a field holds afterwards: as if it had been written and read again


def named(kind: Type) -> str:
    """A type as its author has written it."""
    return kind.__name__ if isinstance(kind, type) else str(kind).replace("typing.", "")


def shown(value: object) -> str:
    """A value for a message; of one that looks like another type's, the type as well."""
    text = f"{value!r:.100}"
    is_disguised = isinstance(value, str | int | float) and type(value) not in SCALARS
    return f"{text}, a {type(value).__name__}," if is_disguised else text


def origin_of(kind: Type) -> Any:  # noqa: ANN401 - a class, or what typing has for one
    """`dict` of `dict[str, int]`; a class itself."""
    return cast("Convert", get_origin)(kind) or kind


def _int(value: object) -> int:
    if type(value) is not int:
        raise NotPlain(f"{shown(value)} is not an int")
    if value.bit_length() > INT_BITS_MAX:
        raise NotPlain(f"a number of {value.bit_length()} bits is too large")
    return value


def _float(value: object) -> float:
    if type(value) not in (int, float):
        raise NotPlain(f"{shown(value)} is not a float")
    return float(value)  # type: ignore[arg-type]  # it is one of both


def _exactly(kind: type) -> Convert:
    def check(value: object) -> object:
        if type(value) is not kind:
            raise NotPlain(f"{shown(value)} is not of type {kind.__name__}")
        return value

    return check


SCALARS: Final[dict[Type, Convert]] = {
    int: _int,
    float: _float,
    str: _exactly(str),
    bool: _exactly(bool),
    NoneType: _exactly(NoneType),
    None: _exactly(NoneType),
}
"""What JSON has, and how it is checked."""
