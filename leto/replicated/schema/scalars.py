"""The conversions between types without members, such as from `int` to `float`."""

from contextlib import suppress
from typing import Final

from leto.replicated.codec import NotPlain
from leto.replicated.converters import TEXT_TYPES_BY_NAME
from leto.replicated.schema.model import Plain, Shape
from leto.replicated.values import codec_of

NO_VALUE: Final = sentinel("NO_VALUE")
BUILTIN_TYPES: Final[dict[str, type]] = {
    "None": type(None),
    "bool": bool,
    "int": int,
    "float": float,
    "str": str,
    "bytes": bytes,
}
_INCONVERTIBLE: Final = ("bytes", "timedelta", "bytes of pydantic", "timedelta of pydantic")


def convert_scalar(plain: Plain, written: Shape, read: Shape) -> Plain:
    """Return the same value as data of the scalar or literal type `read`, or else `NO_VALUE`."""
    if read[0] == "literal":
        return (
            plain
            if (type(plain), plain) in [(type(value), value) for value in read[1:]]
            else NO_VALUE
        )
    name = read[1]
    if name in _INCONVERTIBLE or (written[0] == "scalar" and written[1] in _INCONVERTIBLE):
        return plain if written == read else NO_VALUE
    with suppress(NotPlain, OverflowError, ValueError):
        if name in TEXT_TYPES_BY_NAME:
            codec = codec_of(TEXT_TYPES_BY_NAME[name])
            return codec.encode(codec.decode(plain))
        cls = BUILTIN_TYPES.get(name, type(plain))  # an unknown type validates the data itself
        if type(plain) is cls:
            return plain
        if {type(plain), cls} == {int, float} and (
            cls is float or repr(float(int(plain))) == repr(plain)
        ):
            return cls(plain)
    return NO_VALUE


def shape_of_scalar(plain: Plain) -> Shape:
    """Return the shape of a JSON scalar or of bytes."""
    return "scalar", "None" if plain is None else type(plain).__name__
