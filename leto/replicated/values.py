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

from leto.replicated.codec import (
    SCALARS,
    Codec,
    NotPlain,
    Type,
    format_type,
    format_value,
    origin_of,
)
from leto.replicated.converters import (
    CURRENT_LEVEL,
    LEGACY_LEVEL,
    create_converter,
    register_enum,
    register_scalar_subclass,
)
from leto.replicated.encoding import from_bytes, to_bytes
from leto.replicated.tagged import is_pydantic_model, register_tagged

_MUTABLE_TYPES: Final = (list, dict, set, frozenset, bytearray, deque)
_BARE_TYPE_DEFAULTS: Final[Mapping[Type, Type]] = {
    list: list[Any],
    tuple: tuple[Any, ...],
    dict: dict[Any, Any],
    object: Any,
}
_SUBCLASSABLE_SCALARS: Final = (
    str,
    int,
    float,
    bytes,
)  # a program may have classes that inherit from these


def codec_of(kind: Type, level: int = CURRENT_LEVEL) -> Codec:
    """The codec of a type.

    Raises:
        NotPlain: its values cannot be written.
    """
    try:
        try:
            return _build_codec(kind, level)
        except StructureHandlerNotFoundError:
            return _build_codec(kind, CURRENT_LEVEL)  # earlier releases know no such type
    except NameError as error:
        raise NotPlain(f"{format_type(kind)}: {describe_unknown_type(error)}") from error
    except StructureHandlerNotFoundError as error:
        raise NotPlain(f"{format_type(kind)}: {_describe_unsupported_type(error.type_)}") from error
    except TypeError as error:  # what has no hash, or a reason
        raise NotPlain(f"{format_type(kind)}: {error}") from error


def describe_unknown_type(error: NameError) -> str:
    """What to do about the name of a type that is not known when the program runs."""
    return (
        f"the type {error.name} is not known when the program runs: import it outside of"
        " `if TYPE_CHECKING:`, at the top of the module"
    )


def _describe_unsupported_type(kind: Type) -> str:
    return (
        f"{format_type(kind)} cannot be replicated: make it an @attrs.frozen class, a frozen dataclass or an Enum,"
        " or pass what it consists of"
    )


@cache
def _build_codec(kind: Type, level: int) -> Codec:
    check = SCALARS.get(kind)
    if check is None and kind is bytes and level >= CURRENT_LEVEL:
        check = _check_bytes
    if check is not None:
        return Codec(kind, check, check, check, check)
    _register_type(kind, set())
    converter = _CONVERTERS[level]
    is_same = _is_identical if level >= CURRENT_LEVEL else _is_equal_legacy
    as_asked = _BARE_TYPE_DEFAULTS.get(kind, kind) if level >= CURRENT_LEVEL else kind
    write = converter.get_unstructure_hook(as_asked)
    read = converter.get_structure_hook(as_asked)

    def decode(plain: Any) -> Any:  # noqa: ANN401 - of that type
        try:
            return read(plain, as_asked)
        except BaseValidationError as error:
            raise NotPlain(f"{'; '.join(transform_error(error))}") from error
        except Exception as error:  # a class may refuse its values in any way
            raise NotPlain(f"no {format_type(kind)}: {error}") from error

    def sent(value: Any) -> tuple[Any, Any]:  # noqa: ANN401 - of that type
        """What is written, and what will arrive."""
        try:
            plain = write(value)
            again = decode(from_bytes(to_bytes(plain)))
        except Exception as error:  # a class may refuse its values in any way
            raise NotPlain(
                f"{format_value(value)} is not of type {format_type(kind)}: {error}"
            ) from error
        if not is_same(value, again):
            part, changed = _first_difference(value, again)
            what = (
                format_value(part) if part is value else f"{format_value(part)} in {value!r:.40}..."
            )
            raise NotPlain(
                f"{what} would arrive as {changed!r:.100}: pass that, or annotate another type"
            )
        return plain, again

    fit = partial(_normalize_untyped, level) if kind is Any else lambda value: sent(value)[1]
    return Codec(kind, lambda value: sent(value)[0], write, decode, fit)


def _check_bytes(value: object) -> bytes:
    if type(value) is not bytes:
        raise NotPlain(f"{format_value(value)} is not bytes")
    return value


# --- what may be in a field ------------------------------------------------------------------


def check_immutable(kind: Type) -> str | None:
    """Why a value of that type might change while it stands in a field; None if it does not."""
    origin = origin_of(kind)
    if isinstance(origin, type):
        if issubclass(origin, _MUTABLE_TYPES):
            return f"a {origin.__name__} may change: let it be a tuple"
        is_loose = attrs.has(origin) and origin.__setattr__ is object.__setattr__
        if is_dataclass(origin) and not _is_frozen(origin):
            return f"{origin.__name__} may change: make it frozen, with @dataclass(frozen=True)"
        if is_loose:
            return f"{origin.__name__} may change: make it frozen, with @attrs.frozen"
        if is_pydantic_model(origin) and not cast("Any", origin).model_config.get("frozen"):
            name = origin.__name__
            return (
                f"{name} may change: make it frozen, as in `class {name}(BaseModel, frozen=True)`"
            )
    parts = [part for part in get_args(kind) if part is not Ellipsis]
    if Any in parts and origin is not typing.Literal:
        return "Any may change: say what it holds"
    return next(filter(None, map(check_immutable, parts)), None)


def is_level_independent(kind: Type) -> bool:
    """Whether nodes of earlier releases hold such values as this one does: not text and number enums."""
    if (
        isinstance(kind, type)
        and issubclass(kind, _SUBCLASSABLE_SCALARS)
        and kind not in (*_SUBCLASSABLE_SCALARS, bool)
    ):
        return False
    return all(map(is_level_independent, get_args(kind)))


def _is_frozen(kind: Type) -> bool:
    return bool(kind.__dataclass_params__.frozen)


def substitute_type_variables(kind: Type, variables: Mapping[Any, Type]) -> Type:
    """A type with its variables replaced; one that stands for no type is plain data."""
    if isinstance(kind, TypeVar):
        return variables.get(kind, Any)
    parameters = getattr(kind, "__parameters__", ())
    if not parameters or isinstance(kind, type):
        return kind
    return kind[tuple(variables.get(parameter, Any) for parameter in parameters)]


def _normalize_untyped(level: int, value: Any) -> object:  # noqa: ANN401 - anything
    """What a field may hold that has no type."""
    kind = type(value)
    if kind in SCALARS:
        return SCALARS[kind](value)
    if level < CURRENT_LEVEL or check_immutable(kind):
        raise NotPlain(f"{value!r:.100}: annotate what the field holds")
    if kind is tuple:
        return tuple(_normalize_untyped(level, one) for one in value)
    return codec_of(kind).normalize(value)


# --- what arrives ----------------------------------------------------------------------------


def _is_equal_legacy(value: object, again: object) -> bool:
    """Whether what arrives equals what was sent, as earlier releases see it."""
    if isinstance(value, list | tuple) and isinstance(again, list | tuple):
        return list(value) == list(again)
    return value == again


def _is_identical(value: Any, again: Any) -> bool:  # noqa: ANN401 - anything
    """Whether what arrives is what was sent.

    What was annotated decides the kind of a list or dict, and whether an int is a float.
    """
    kind = type(again)
    if isinstance(value, list | tuple) and isinstance(again, list | tuple):
        is_named = type(value) is kind or not hasattr(kind, "_fields")
        return is_named and len(value) == len(again) and all(map(_is_identical, value, again))
    if isinstance(value, dict) and isinstance(again, dict):
        return len(value) == len(again) and all(map(_is_identical, value.items(), again.items()))
    if isinstance(value, float | Decimal):  # NaN does not equal itself
        return type(value) is kind and repr(value) == repr(again)
    if type(value) is not kind:
        is_member = issubclass(kind, Enum) and isinstance(
            value, _SUBCLASSABLE_SCALARS
        )  # it was given by its value
        return (is_member or (kind is float and type(value) is int)) and bool(value == again)
    if _has_fields(kind) or is_pydantic_model(kind):
        return _is_identical(_parts_of(value), _parts_of(again))
    return bool(value == again)


def _first_difference(value: object, again: object) -> tuple[object, object]:
    """The innermost part of a value that changes on its way, and what arrives in its place."""
    sent, arrived = _parts_of(value), _parts_of(again)
    if len(sent) == len(arrived):
        for one, other in zip(sent, arrived, strict=True):
            if not _is_identical(one, other):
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
    return list(vars(value).items()) if is_pydantic_model(kind) else []


# --- types that need more than cattrs has ------------------------------------------------------


def _register_type(kind: Type, known: set[object]) -> None:
    """Refuse what would differ between nodes; register enums, of this type and of those in it."""
    origin = origin_of(kind)
    if id(kind) in known:
        return
    known.add(id(kind))
    if origin in (set, frozenset):
        raise TypeError("its order differs from node to node: let it be a tuple")
    if isinstance(kind, type) and issubclass(kind, Enum):
        register_enum(_CONVERTERS[CURRENT_LEVEL], kind)
    elif (
        isinstance(kind, type)
        and issubclass(kind, _SUBCLASSABLE_SCALARS)
        and kind not in (*_SUBCLASSABLE_SCALARS, bool)
    ):
        register_scalar_subclass(_CONVERTERS[CURRENT_LEVEL], kind)
    if isinstance(origin, type) and (_has_fields(origin) or hasattr(origin, "__annotations__")):
        for part in typing.get_type_hints(origin).values():
            _register_type(part, known)
    for part in get_args(kind):
        if origin is not typing.Literal and part is not Ellipsis:
            _register_type(part, known)


def _has_fields(kind: Type) -> bool:
    return isinstance(kind, type) and (attrs.has(kind) or is_dataclass(kind))


_CONVERTERS: Final = {level: create_converter(level) for level in (LEGACY_LEVEL, CURRENT_LEVEL)}
register_tagged(_CONVERTERS[CURRENT_LEVEL], _CONVERTERS[LEGACY_LEVEL], codec_of)
