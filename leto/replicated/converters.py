"""The cattrs converters between values and plain data.

There is one for each command level. The *legacy level* is the encoding of earlier releases.

The hooks here cover the types that cattrs does not support, or would not restore exactly. For
example, it would turn a member of a string enum into a plain string.

`leto.levels` defines the levels. At `FIRST_OBJECT_LEVEL`, values are converted exactly as in
earlier releases, so that a cluster with old nodes computes the same results everywhere. Data
written at one level can be read at all higher ones.
"""

import ipaddress
from base64 import b85decode
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping, MutableMapping, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from fractions import Fraction
from functools import partial
from pathlib import PurePath
from types import NoneType
from typing import Annotated, Any, Final, get_args
from uuid import UUID

from cattrs import Converter
from cattrs.preconf.json import make_converter
from sortedcontainers import SortedDict

from leto.levels import (
    EXACT_EFFECTS_LEVEL,
    EXACT_UNIONS_LEVEL,
    PYDANTIC_LEVEL,
    TAGGED_VALUES_LEVEL,
    UNWRAPPED_TYPES_LEVEL,
    WHOLE_VALUES_LEVEL,
)
from leto.replicated.codec import (
    SCALARS,
    Convert,
    DecodeHook,
    NotPlain,
    Type,
    format_value,
    origin_of,
)
from leto.replicated.encoding import to_bytes
from leto.replicated.model_parts import decode_time, encode_time
from leto.replicated.type_hints import (
    read_annotations,
    substitute_type_variables,
    variables_of,
    walk_type,
    wrapped_type,
)

FIRST_OBJECT_LEVEL: Final = 3
"""The level at which the log of a replicated object starts, and that of the legacy encoding."""

DEFAULT_ENCODING_LEVEL: Final = EXACT_EFFECTS_LEVEL
"""The level of a codec that belongs to no log. It reads all data of the types that it knows."""

ENCODING_LEVELS: Final = (
    FIRST_OBJECT_LEVEL,
    TAGGED_VALUES_LEVEL,
    PYDANTIC_LEVEL,
    DEFAULT_ENCODING_LEVEL,
    EXACT_UNIONS_LEVEL,
    UNWRAPPED_TYPES_LEVEL,
    WHOLE_VALUES_LEVEL,
)
"""The command levels that changed the encoding."""

# Values of these types are encoded with `str`, and decoded by calling the type.
_TYPES_ENCODED_AS_TEXT: Final = (
    Decimal,
    Fraction,
    UUID,
    PurePath,
    ipaddress.IPv4Address,
    ipaddress.IPv6Address,
    ipaddress.IPv4Network,
    ipaddress.IPv6Network,
    ipaddress.IPv4Interface,
    ipaddress.IPv6Interface,
)
TEXT_TYPES_BY_NAME: Final = {
    cls.__name__: cls for cls in (*_TYPES_ENCODED_AS_TEXT, date, datetime, time)
}


def encoding_level(level: int) -> int:
    """Return the command level that introduced the encoding which `level` uses."""
    if level >= EXACT_UNIONS_LEVEL:
        return max(each for each in ENCODING_LEVELS if each <= level)
    return DEFAULT_ENCODING_LEVEL if level >= DEFAULT_ENCODING_LEVEL else min(level, PYDANTIC_LEVEL)


# --- sequences -------------------------------------------------------------------------------


def _is_deque(annotation: Type) -> bool:
    return origin_of(annotation) is deque


def _is_deque_or_sequence(annotation: Type) -> bool:
    return origin_of(annotation) in (deque, Sequence)


def _make_deque_encoder(annotation: Type, converter: Converter) -> Convert:
    """Return a hook that encodes a deque as a list, or as `{"maxlen": ..., "items": ...}`."""
    element_type = (*get_args(annotation), Any)[0]

    def encode_deque(value: deque[object]) -> object:
        items = [converter.unstructure(item, element_type) for item in value]
        maxlen = getattr(value, "maxlen", None)
        return items if maxlen is None else {"maxlen": maxlen, "items": items}

    return encode_deque


def _make_sequence_decoder(annotation: Type, converter: Converter) -> DecodeHook:
    """Return a hook for a deque, or a `Sequence`, which some versions of cattrs make a list."""
    element_type = (*get_args(annotation), Any)[0]

    def decode(plain: Any, _: Type) -> object:  # noqa: ANN401 - plain data
        items, maxlen = (plain["items"], plain["maxlen"]) if type(plain) is dict else (plain, None)
        elements = [converter.structure(item, element_type) for item in items]
        return deque(elements, maxlen) if _is_deque(annotation) else tuple(elements)

    return decode


# --- mappings: encoded as pairs, because JSON objects allow only string keys -----------------


def _is_mapping(annotation: Type) -> bool:
    return origin_of(annotation) in (dict, Mapping, MutableMapping)


def _is_dict_subclass(annotation: Type) -> bool:
    return origin_of(annotation) in (OrderedDict, defaultdict, Counter)


def _key_and_value_types(annotation: Type) -> tuple[Type, Type]:
    """Return the key and value types of a mapping annotation, defaulting to `Any`."""
    key_type, *value_types = get_args(annotation) or (Any, Any)
    return key_type, value_types[0] if value_types else int  # `Counter[K]` has int values


def _make_mapping_encoder(annotation: Type, converter: Converter) -> Convert:
    """Return a cattrs hook that encodes a mapping as a list of [key, value] pairs."""
    encode_key, encode_value = map(converter.get_unstructure_hook, _key_and_value_types(annotation))
    return lambda mapping: [[encode_key(key), encode_value(item)] for key, item in mapping.items()]


def _make_mapping_decoder(annotation: Type, converter: Converter) -> DecodeHook:
    """Return a cattrs hook that decodes [key, value] pairs into the annotated mapping type."""
    key_type, value_type = _key_and_value_types(annotation)
    decode_key, decode_value = map(converter.get_structure_hook, (key_type, value_type))
    origin = origin_of(annotation)

    def decode(plain: Any, _: Type) -> Any:  # noqa: ANN401 - plain data to a mapping
        pairs = plain.items() if isinstance(plain, dict) else plain  # older data is a JSON object
        mapping = {
            decode_key(key, key_type): decode_value(value, value_type) for key, value in pairs
        }
        if origin is defaultdict:
            return defaultdict(origin_of(value_type), mapping)
        return origin(mapping) if _is_dict_subclass(annotation) else mapping

    return decode


def _is_sorted_dict(annotation: Type) -> bool:
    return origin_of(annotation) is SortedDict


def _make_sorted_dict_decoder(annotation: Type, converter: Converter) -> DecodeHook:
    """Return a hook for a `SortedDict` that is one value, and so is stored as a JSON object.

    It also reads the pairs that a field has stored before its type got a wrapper.
    """
    decode_object = converter.gen_structure_mapping(annotation)

    def decode(plain: Any, _: Type) -> object:  # noqa: ANN401 - plain data
        has_pairs = type(plain) is list and all(type(key) is str for key, _ in plain)
        return decode_object(dict(plain) if has_pairs else plain, annotation)

    return decode


def _is_frozendict(annotation: Type) -> bool:
    return origin_of(annotation) is frozendict


def _is_frozendict_of_pairs(annotation: Type) -> bool:
    """Return whether a type is a `frozendict` whose keys a JSON object may not be able to hold."""
    return _is_frozendict(annotation) and _key_and_value_types(annotation)[0] is not str


def _make_frozendict_decoder(annotation: Type, converter: Converter) -> DecodeHook:
    """Return a hook that reads a `frozendict` from pairs or from a JSON object."""
    decode = _make_mapping_decoder(annotation, converter)
    return lambda plain, _: frozendict(decode(plain, annotation))


# --- sets, sentinels and generic named tuples ------------------------------------------------


def _is_set(annotation: Type) -> bool:
    return origin_of(annotation) in (set, frozenset)


def _make_set_encoder(annotation: Type, converter: Converter) -> Convert:
    """Return a hook that gives equal sets equal data. Only a wrapped set is ever one value."""
    element_type = (*get_args(annotation), Any)[0]
    return lambda value: sorted(
        (converter.unstructure(element, element_type) for element in value), key=to_bytes
    )


def is_sentinel(annotation: Type) -> bool:
    """Return whether an annotation is a sentinel, which stands for itself."""
    return type(annotation) is sentinel


def _make_sentinel_encoder(annotation: Type) -> Convert:
    name = annotation.__name__

    def encode_sentinel(value: object) -> object:
        if value is not annotation:
            raise NotPlain(f"{format_value(value)} is not {annotation!r}")
        return name

    return encode_sentinel


def _decode_sentinel(plain: object, annotation: Type) -> object:
    if plain != annotation.__name__:
        raise NotPlain(f"the sentinel {plain} is not {annotation!r}")
    return annotation


def _is_generic_named_tuple(annotation: Type) -> bool:
    """Return whether an annotation is like `Pair[int]`, which cattrs takes for `tuple[int]`."""
    origin = origin_of(annotation)
    is_generic = origin is not annotation and isinstance(origin, type)
    return is_generic and issubclass(origin, tuple) and hasattr(origin, "_fields")


def has_generic_named_tuple(annotation: Type) -> bool:
    """Return whether a type has a generic named tuple at any depth."""
    return any(_is_generic_named_tuple(part) for part, _ in walk_type(annotation))


def _element_types(named_tuple: Type) -> list[Type]:
    cls, variables = origin_of(named_tuple), variables_of(named_tuple)
    hints = read_annotations(cls)
    return [substitute_type_variables(hints.get(name, Any), variables) for name in cls._fields]


def _make_named_tuple_encoder(annotation: Type, converter: Converter) -> Convert:
    types = _element_types(annotation)
    return lambda value: list(map(converter.unstructure, value, types, strict=True))


def _make_named_tuple_decoder(annotation: Type, converter: Converter) -> DecodeHook:
    cls, types = origin_of(annotation), _element_types(annotation)
    return lambda plain, _: cls(*map(converter.structure, plain, types, strict=True))


# --- wrappers --------------------------------------------------------------------------------


def _is_wrapper(annotation: Type) -> bool:
    """Return whether a type needs the hooks below. cattrs reads `Annotated` by itself."""
    return origin_of(annotation) is not Annotated and wrapped_type(annotation) is not None


def _make_wrapper_encoder(annotation: Type, converter: Converter) -> Convert:
    """Return a hook that looks up that of the inner type late, because an alias may recur."""
    inner = wrapped_type(annotation)
    return lambda value: converter.unstructure(value, inner)


def _make_wrapper_decoder(annotation: Type, converter: Converter) -> DecodeHook:
    inner: Type = wrapped_type(annotation)
    return lambda plain, _: converter.structure(plain, inner)


# --- the converter ---------------------------------------------------------------------------


def _decode_bytes(plain: Any, _: Type) -> bytes:  # noqa: ANN401 - bytes or text
    """Decode bytes, which the legacy level encodes as base85 text."""
    return plain if type(plain) is bytes else b85decode(plain)


def create_converter(level: int) -> Converter:
    """Create the cattrs converter for a command level.

    The legacy level gets only the hooks for mappings, scalars, bytes and datetimes. The module
    `tagged` later adds the hooks for unions and classes to the other converters.
    """
    converter = make_converter()
    converter.register_unstructure_hook_factory(_is_mapping, _make_mapping_encoder)
    converter.register_structure_hook_factory(_is_mapping, _make_mapping_decoder)
    converter.register_structure_hook_factory(_is_sorted_dict, _make_sorted_dict_decoder)
    for cls in (int, float, str, bool, NoneType):
        _register_scalar(converter, cls)
    converter.register_structure_hook(bytes, _decode_bytes)
    converter.register_structure_hook(datetime, decode_time)
    if level < TAGGED_VALUES_LEVEL:
        return converter
    for text_type in _TYPES_ENCODED_AS_TEXT:
        converter.register_unstructure_hook(text_type, str)
        converter.register_structure_hook(text_type, lambda plain, cls: cls(plain))
    converter.register_unstructure_hook(
        timedelta, lambda value: [value.days, value.seconds, value.microseconds]
    )
    converter.register_structure_hook(timedelta, lambda plain, _: timedelta(*plain))
    for time_type in (datetime, time):
        converter.register_unstructure_hook(time_type, encode_time)
        converter.register_structure_hook(time_type, decode_time)
    converter.register_unstructure_hook(bytes, lambda value: value)
    converter.register_unstructure_hook_factory(_is_dict_subclass, _make_mapping_encoder)
    converter.register_structure_hook_factory(_is_dict_subclass, _make_mapping_decoder)
    if level >= EXACT_EFFECTS_LEVEL:
        converter.register_unstructure_hook_factory(_is_deque, _make_deque_encoder)
        converter.register_structure_hook_factory(_is_deque_or_sequence, _make_sequence_decoder)
    if level >= UNWRAPPED_TYPES_LEVEL:
        converter.register_unstructure_hook_factory(_is_wrapper, _make_wrapper_encoder)
        converter.register_structure_hook_factory(_is_wrapper, _make_wrapper_decoder)
    if level >= WHOLE_VALUES_LEVEL:
        converter.register_unstructure_hook_factory(_is_frozendict_of_pairs, _make_mapping_encoder)
        converter.register_structure_hook_factory(_is_frozendict, _make_frozendict_decoder)
        converter.register_unstructure_hook_factory(_is_set, _make_set_encoder)
        converter.register_unstructure_hook_factory(is_sentinel, _make_sentinel_encoder)
        converter.register_structure_hook_func(is_sentinel, _decode_sentinel)
        converter.register_unstructure_hook_factory(
            _is_generic_named_tuple, _make_named_tuple_encoder
        )
        converter.register_structure_hook_factory(
            _is_generic_named_tuple, _make_named_tuple_decoder
        )
    return converter


def _register_scalar(converter: Converter, scalar_type: type) -> None:
    """Make the converter validate a scalar type strictly, instead of coercing values to it."""
    check = SCALARS[scalar_type]
    converter.register_structure_hook(scalar_type, lambda value, _: check(value))


def register_scalar_subclass(converter: Converter, cls: type) -> None:
    """Register hooks so that a subclass of str, int, float or bytes keeps its type."""
    base_type: type = next(base for base in (str, int, float, bytes) if issubclass(cls, base))
    converter.register_unstructure_hook(cls, base_type)
    converter.register_structure_hook(cls, lambda value, _: cls(value))


def register_enum(converter: Converter, enum_type: type[Enum], level: int) -> None:
    """Register hooks that encode enum members by value, or by name if a value is not scalar."""
    if issubclass(enum_type, Flag) or all(type(member.value) in SCALARS for member in enum_type):
        converter.register_unstructure_hook(enum_type, lambda member: enum_type(member).value)
        converter.register_structure_hook(enum_type, lambda value, _: enum_type(value))
    else:
        converter.register_unstructure_hook(enum_type, lambda member: member.name)
        if level >= UNWRAPPED_TYPES_LEVEL:
            converter.register_structure_hook(enum_type, partial(_find_member, enum_type))
        else:
            converter.register_structure_hook(enum_type, lambda name, _: enum_type[name])


def _find_member(enum_type: type[Enum], plain: Any, _: Type) -> Enum:  # noqa: ANN401 - plain data
    """Return a member by its name, or by its value, as Leto 0.7 stored it behind an alias."""
    if plain not in enum_type.__members__:
        with suppress(ValueError):
            return enum_type(plain)
    return enum_type[plain]
