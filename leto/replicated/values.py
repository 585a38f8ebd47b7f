"""What fields, arguments and results may be, and how each is written as plain data.

Responsible for the rules about types: a value arrives as it was sent, or is refused where it is sent. So
what is written is read again at once, and compared. What differs between nodes (the order of a set) is refused.

A value that a field holds does not change: so a snapshot shows it as it was, however late it is written.
"""

import typing
from collections import deque
from collections.abc import Mapping
from dataclasses import is_dataclass
from decimal import Decimal
from enum import Enum
from functools import cache, partial
from typing import Any, Final, TypeVar, cast, get_args

import attrs
from cattrs import transform_error
from cattrs.errors import BaseValidationError, StructureHandlerNotFoundError

from leto.replicated.codec import SCALARS, Codec, NotPlain, Type, named, origin_of, shown
from leto.replicated.converters import (
    EARLIER,
    NEWEST,
    converter_of,
    register_enum,
    register_own_scalar,
)
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.tagged import is_model, register_tagged

_CHANGING: Final = (list, dict, set, frozenset, bytearray, deque)
_BARE: Final[Mapping[Type, Type]] = {
    list: list[Any],
    tuple: tuple[Any, ...],
    dict: dict[Any, Any],
    object: Any,
}
_OWN: Final = (str, int, float, bytes)  # a program may have classes that inherit from these


def codec_of(kind: Type, level: int = NEWEST) -> Codec:
    """The codec of a type.

    Raises:
        NotPlain: its values cannot be written.
    """
    try:
        try:
            return _codec_of(kind, level)
        except StructureHandlerNotFoundError:
            return _codec_of(kind, NEWEST)  # earlier releases know no such type
    except NameError as error:
        raise NotPlain(f"{named(kind)}: {unknown_name(error)}") from error
    except StructureHandlerNotFoundError as error:
        raise NotPlain(f"{named(kind)}: {_advice_on(error.type_)}") from error
    except TypeError as error:  # what has no hash, or a reason
        raise NotPlain(f"{named(kind)}: {error}") from error


def unknown_name(error: NameError) -> str:
    """What to do about the name of a type that is not known when the program runs."""
    return (
        f"the type {error.name} is not known when the program runs: import it outside of"
        " `if TYPE_CHECKING:`, at the top of the module"
    )


def _advice_on(kind: Type) -> str:
    return (
        f"{named(kind)} cannot be replicated: make it an @attrs.frozen class, a frozen dataclass or an Enum,"
        " or pass what it consists of"
    )


@cache
def _codec_of(kind: Type, level: int) -> Codec:
    check = SCALARS.get(kind)
    if check is None and kind is bytes and level >= NEWEST:
        check = _bytes
    if check is not None:
        return Codec(kind, check, check, check, check)
    _prepare(kind, set())
    converter = _CONVERTERS[level]
    is_same = _is_same if level >= NEWEST else _is_alike
    as_asked = _BARE.get(kind, kind) if level >= NEWEST else kind
    write = converter.get_unstructure_hook(as_asked)
    read = converter.get_structure_hook(as_asked)

    def decode(plain: Any) -> Any:  # noqa: ANN401 - of that type
        try:
            return read(plain, as_asked)
        except BaseValidationError as error:
            raise NotPlain(f"{'; '.join(transform_error(error))}") from error
        except Exception as error:  # a class may refuse its values in any way
            raise NotPlain(f"no {named(kind)}: {error}") from error

    def sent(value: Any) -> tuple[Any, Any]:  # noqa: ANN401 - of that type
        """What is written, and what will arrive."""
        try:
            plain = write(value)
            again = decode(from_bytes(to_bytes(plain)))
        except Exception as error:  # a class may refuse its values in any way
            raise NotPlain(f"{shown(value)} is not of type {named(kind)}: {error}") from error
        if not is_same(value, again):
            part, changed = _first_difference(value, again)
            what = shown(part) if part is value else f"{shown(part)} in {value!r:.40}..."
            raise NotPlain(
                f"{what} would arrive as {changed!r:.100}: pass that, or annotate another type"
            )
        return plain, again

    fit = partial(_unchanging, level) if kind is Any else lambda value: sent(value)[1]
    return Codec(kind, lambda value: sent(value)[0], write, decode, fit)


def _bytes(value: object) -> bytes:
    if type(value) is not bytes:
        raise NotPlain(f"{shown(value)} is not bytes")
    return value


# --- what may be in a field ------------------------------------------------------------------


def why_it_changes(kind: Type) -> str | None:
    """Why a value of that type might change while it stands in a field; None if it does not."""
    origin = origin_of(kind)
    if isinstance(origin, type):
        if issubclass(origin, _CHANGING):
            return f"a {origin.__name__} may change: let it be a tuple"
        is_loose = attrs.has(origin) and origin.__setattr__ is object.__setattr__
        if is_dataclass(origin) and not _is_frozen(origin):
            return f"{origin.__name__} may change: make it frozen, with @dataclass(frozen=True)"
        if is_loose:
            return f"{origin.__name__} may change: make it frozen, with @attrs.frozen"
        if is_model(origin) and not cast("Any", origin).model_config.get("frozen"):
            name = origin.__name__
            return (
                f"{name} may change: make it frozen, as in `class {name}(BaseModel, frozen=True)`"
            )
    parts = [part for part in get_args(kind) if part is not Ellipsis]
    if Any in parts and origin is not typing.Literal:
        return "Any may change: say what it holds"
    return next(filter(None, map(why_it_changes, parts)), None)


def is_held_alike(kind: Type) -> bool:
    """Whether nodes of earlier releases hold such values as this one does: not text and number enums."""
    if isinstance(kind, type) and issubclass(kind, _OWN) and kind not in (*_OWN, bool):
        return False
    return all(map(is_held_alike, get_args(kind)))


def _is_frozen(kind: Type) -> bool:
    return bool(kind.__dataclass_params__.frozen)


def bound(kind: Type, variables: Mapping[Any, Type]) -> Type:
    """A type with its variables replaced; one that stands for no type is plain data."""
    if isinstance(kind, TypeVar):
        return variables.get(kind, Any)
    parameters = getattr(kind, "__parameters__", ())
    if not parameters or isinstance(kind, type):
        return kind
    return kind[tuple(variables.get(parameter, Any) for parameter in parameters)]


def _unchanging(level: int, value: Any) -> object:  # noqa: ANN401 - anything
    """What a field may hold that has no type."""
    kind = type(value)
    if kind in SCALARS:
        return SCALARS[kind](value)
    if level < NEWEST or why_it_changes(kind):
        raise NotPlain(f"{value!r:.100}: annotate what the field holds")
    if kind is tuple:
        return tuple(_unchanging(level, one) for one in value)
    return codec_of(kind).fit(value)


# --- what arrives ----------------------------------------------------------------------------


def _is_alike(value: object, again: object) -> bool:
    """Whether what arrives equals what was sent, as earlier releases see it."""
    if isinstance(value, list | tuple) and isinstance(again, list | tuple):
        return list(value) == list(again)
    return value == again


def _is_same(value: Any, again: Any) -> bool:  # noqa: ANN401 - anything
    """Whether what arrives is what was sent.

    What was annotated decides the kind of a list or dict, and whether an int is a float.
    """
    kind = type(again)
    if isinstance(value, list | tuple) and isinstance(again, list | tuple):
        is_named = type(value) is kind or not hasattr(kind, "_fields")
        return is_named and len(value) == len(again) and all(map(_is_same, value, again))
    if isinstance(value, dict) and isinstance(again, dict):
        return len(value) == len(again) and all(map(_is_same, value.items(), again.items()))
    if isinstance(value, float | Decimal):  # NaN does not equal itself
        return type(value) is kind and repr(value) == repr(again)
    if type(value) is not kind:
        is_member = issubclass(kind, Enum) and isinstance(value, _OWN)  # it was given by its value
        return (is_member or (kind is float and type(value) is int)) and bool(value == again)
    if _has_fields(kind) or is_model(kind):
        return _is_same(_parts_of(value), _parts_of(again))
    return bool(value == again)


def _first_difference(value: object, again: object) -> tuple[object, object]:
    """The innermost part of a value that changes on its way, and what arrives in its place."""
    sent, arrived = _parts_of(value), _parts_of(again)
    if len(sent) == len(arrived):
        for one, other in zip(sent, arrived, strict=True):
            if not _is_same(one, other):
                return _first_difference(one, other)
    return value, again


def _parts_of(value: Any) -> list[object]:  # noqa: ANN401 - anything
    kind = type(value)
    if isinstance(value, list | tuple):
        return list(value)
    if isinstance(value, dict):
        return list(value.items())
    if attrs.has(kind):
        return [getattr(value, field.name) for field in attrs.fields(kind)]
    if is_dataclass(kind):
        return [getattr(value, name) for name in kind.__dataclass_fields__]
    return list(vars(value).items()) if is_model(kind) else []


# --- types that need more than cattrs has ------------------------------------------------------


def _prepare(kind: Type, known: set[object]) -> None:
    """Refuse what would differ between nodes; register enums, of this type and of those in it."""
    origin = origin_of(kind)
    if id(kind) in known:
        return
    known.add(id(kind))
    if origin in (set, frozenset):
        raise TypeError("its order differs from node to node: let it be a tuple")
    if isinstance(kind, type) and issubclass(kind, Enum):
        register_enum(_CONVERTERS[NEWEST], kind)
    elif isinstance(kind, type) and issubclass(kind, _OWN) and kind not in (*_OWN, bool):
        register_own_scalar(_CONVERTERS[NEWEST], kind)
    if isinstance(origin, type) and (_has_fields(origin) or hasattr(origin, "__annotations__")):
        for part in typing.get_type_hints(origin).values():
            _prepare(part, known)
    for part in get_args(kind):
        if origin is not typing.Literal and part is not Ellipsis:
            _prepare(part, known)


def _has_fields(kind: Type) -> bool:
    return isinstance(kind, type) and (attrs.has(kind) or is_dataclass(kind))


_CONVERTERS: Final = {level: converter_of(level) for level in (EARLIER, NEWEST)}
register_tagged(_CONVERTERS[NEWEST], _CONVERTERS[EARLIER], codec_of)
