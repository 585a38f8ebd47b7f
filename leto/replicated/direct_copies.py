"""A shortcut for the round trip by which a codec validates and normalizes a value.

Most values have exactly the types of their annotation: scalars, in tuples, lists, dicts and simple
records. Serializing such a value and reading it back only copies it, which this module does several
times as fast.

Invariants:
    1. A copy equals the result of the round trip. For any other value, the function raises an
       exception, and the codec then converts the value or explains the error.
"""

import dataclasses
from itertools import repeat
from operator import call
from types import NoneType
from typing import Any, Final, get_args

import attrs

from leto.replicated.codec import INT_BITS_MAX, SCALARS, Convert, Type, origin_of
from leto.replicated.tagged import is_union
from leto.replicated.type_hints import read_annotations

# ruff: noqa: ANN401 - values of any type

_DEPTH_MAX: Final = 4  # only a round trip shows whether a deep value fits into the stack


class _NeedsRoundTrip(Exception):
    """The signal that a type or a value has no shortcut."""


def direct_copier(annotation: Type) -> Convert | None:
    """Return the function that copies the values of a type, or None if there is none."""
    try:
        return _build(annotation, ())
    except _NeedsRoundTrip:
        return None


def _build(annotation: Type, enclosing: tuple[Type, ...]) -> Convert:
    origin, arguments = origin_of(annotation), get_args(annotation)
    if annotation is Any:
        return copy_untyped
    if annotation is float:
        return _copy_float
    if annotation in list(SCALARS):
        return SCALARS[annotation]
    if not (arguments and (origin in (list, tuple, dict) or is_union(annotation))):
        return _record_copier(annotation, enclosing)
    omitted = NoneType if is_union(annotation) else ...
    parts = [_build(argument, enclosing) for argument in arguments if argument is not omitted]
    if origin is dict:
        return _dict_copier(parts[0], parts[-1])
    if origin is list or arguments[-1] is ...:
        return _sequence_copier(origin, parts[0])
    if origin is tuple:
        return _tuple_copier(parts)
    if len(parts) > 1:
        raise _NeedsRoundTrip
    return lambda value: None if value is None else parts[0](value)


def _copy_float(value: Any) -> object:
    # JSON returns one shared NaN, and collections compare it by identity.
    if type(value) is not float or value != value:  # noqa: PLR0124
        raise _NeedsRoundTrip
    return value


def copy_untyped(value: Any, depth: int = 0) -> object:
    """Copy a value of `Any`, or return it as it is if it is immutable."""
    cls = type(value)
    if depth > _DEPTH_MAX:
        raise _NeedsRoundTrip
    if cls is list:
        return list(map(copy_untyped, value, repeat(depth + 1)))
    if cls is tuple:
        for part in value:
            if type(part) is str or (type(part) is int and part.bit_length() <= INT_BITS_MAX):
                continue
            if copy_untyped(part, depth + 1) is not part:
                return tuple(map(copy_untyped, value, repeat(depth + 1)))
        return value
    return _copy_float(value) if cls is float else SCALARS[cls](value)


def _sequence_copier(cls: Type, copy_element: Convert) -> Convert:
    def copy_sequence(value: Any) -> object:
        if type(value) is not cls:
            raise _NeedsRoundTrip
        return cls(map(copy_element, value))

    return copy_sequence


def _tuple_copier(copiers: list[Convert]) -> Convert:
    def copy_tuple(value: Any) -> object:
        if type(value) is not tuple or len(value) != len(copiers):
            raise _NeedsRoundTrip
        return tuple(map(call, copiers, value))

    copy_first, copy_last = copiers[0], copiers[-1]

    def copy_pair(value: Any) -> object:
        """Copy the usual entry of a heap without the cost of `map`."""
        if type(value) is not tuple:
            raise _NeedsRoundTrip
        first, last = value
        return copy_first(first), copy_last(last)

    return copy_pair if len(copiers) == 2 else copy_tuple  # noqa: PLR2004


def _dict_copier(copy_key: Convert, copy_value: Convert) -> Convert:
    def copy_dict(value: Any) -> object:
        if type(value) is not dict:
            raise _NeedsRoundTrip
        return {copy_key(key): copy_value(item) for key, item in value.items()}

    return copy_dict


def _record_copier(cls: Type, enclosing: tuple[Type, ...]) -> Convert:
    if cls in enclosing or not (names := stored_parameters(cls)):
        raise _NeedsRoundTrip
    hints = read_annotations(cls, include_extras=True)
    fields = [(name, _build(hints.get(name, object), (*enclosing, cls))) for name in names]

    def copy_record(value: Any) -> object:
        if type(value) is not cls:
            raise _NeedsRoundTrip
        parts = {}
        for name, copy_field in fields:  # loops are faster than a comprehension and `any`
            parts[name] = copy_field(getattr(value, name))
        record = cls(**parts)
        for name, part in parts.items():
            if getattr(record, name) is not part:
                raise _NeedsRoundTrip  # a descriptor has replaced it
        return record

    return copy_record


def has_generated_init(cls: Type) -> bool:
    """Return whether `dataclasses` or attrs has written a class's `__init__`."""
    code = getattr(cls.__init__, "__code__", None)
    return code is not None and (
        code.co_filename.startswith("<attrs") or code.co_qualname.startswith("__create_fn__")
    )


def stored_parameters(cls: Type) -> list[str]:
    """Return the fields of a record whose constructor only validates and stores them, or none."""
    has_hook = hasattr(cls, "__post_init__") or hasattr(cls, "__attrs_post_init__")
    if not isinstance(cls, type) or not has_generated_init(cls) or has_hook:
        return []
    fields: Any = ()
    if attrs.has(cls):
        fields = attrs.fields(cls)
    elif dataclasses.is_dataclass(cls):
        fields = dataclasses.fields(cls)
    is_simple = all(field.init and not getattr(field, "converter", None) for field in fields)
    return [field.name for field in fields] if is_simple else []
