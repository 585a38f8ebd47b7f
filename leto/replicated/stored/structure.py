"""The copying, comparing and searching of values by their structure, without the program's code.

A copy shares all immutable parts with its original. So whether a command has changed it can be
decided by comparing identities, which is much faster than encoding both.
"""

import dataclasses
import typing
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from functools import cache
from itertools import chain, compress, repeat
from operator import is_
from types import MemberDescriptorType
from typing import Any, Final, get_args

import attrs

from leto.levels import EFFECTS_LEVEL
from leto.replicated.codec import Convert, Type, origin_of
from leto.replicated.mutable_parts import ATOMIC_TYPES, is_mutable_class, may_have_mutable_part
from leto.replicated.pydantic_support import is_pydantic_model
from leto.replicated.type_hints import read_annotations, wrapped_type

# ruff: noqa: ANN401 - values of any type

_DICTS: Final = (dict, Counter, OrderedDict, defaultdict)
_SCALARS: Final = (*ATOMIC_TYPES, Enum, Decimal)
_ABSENT: Final = sentinel("_ABSENT")
_set_attribute: Final = object.__setattr__


class NeedsConstructor(Exception):
    """The signal that a value has state besides its fields, which may refer to those fields."""


@cache
def field_names(cls: Type) -> tuple[str, ...]:
    """Return the fields of a dataclass, an attrs class or a model; none for any other class."""
    if is_pydantic_model(cls):
        return tuple(cls.model_fields)
    if attrs.has(cls):
        return tuple(attrs.fields_dict(cls))
    fields = dataclasses.fields(cls) if dataclasses.is_dataclass(cls) else ()
    return tuple(field.name for field in fields)


def is_record_class(cls: Type) -> bool:
    """Return whether a type is a dataclass, an attrs class or a pydantic model."""
    return isinstance(cls, type) and (
        attrs.has(cls) or dataclasses.is_dataclass(cls) or is_pydantic_model(cls)
    )


@cache
def inner_classes(annotation: Type) -> list[Type]:
    """Return the classes in a type's arguments and fields at any depth, and their subclasses."""
    found = _direct_parts(annotation)
    for current in found:  # grows meanwhile
        found += [each for each in _direct_parts(current) if each not in found]
    return list(map(origin_of, found))


def _direct_parts(annotation: Type) -> list[Type]:
    origin, parts = origin_of(annotation), list(get_args(annotation))
    if origin in (typing.ClassVar, typing.Literal):
        return []
    if not isinstance(origin, type):
        inner = wrapped_type(origin)  # without the arguments, which may grow in a recursive alias
        return parts if inner is None else [*parts, inner]
    if is_pydantic_model(origin):
        model: Type = origin
        parts += [field.annotation for field in model.model_fields.values()]
    else:
        with suppress(NameError):
            parts += read_annotations(origin).values()
    return parts + type.__subclasses__(origin) if is_record_class(origin) else parts


@cache
def _slot_names(cls: Type) -> tuple[str, ...]:
    return tuple(
        name
        for base in cls.__mro__
        for name, member in vars(base).items()
        if type(member) is MemberDescriptorType and not name.startswith("__")
    )


# --- copying ---


class _Copiers(dict[type, Convert | None]):
    """The function that copies the values of each class, or None if they are immutable."""

    def __init__(self, *, is_complete: bool) -> None:
        self._is_complete = is_complete  # otherwise, only the fields matter

    def __missing__(self, cls: type) -> Convert | None:
        return self.setdefault(cls, self._choose(cls))

    def _choose(self, cls: Type) -> Convert | None:
        if issubclass(cls, _SCALARS):
            return None
        is_mutable = is_mutable_class(cls, EFFECTS_LEVEL)
        if is_record_class(cls):
            # An inner record may get a subclass with a list later.
            has_records = any(map(is_record_class, inner_classes(cls)))
            if not has_records and not may_have_mutable_part(cls, EFFECTS_LEVEL):
                return None
            return self._make_record_copier(cls, is_frozen=not is_mutable)
        if issubclass(cls, tuple):
            return self._copy_tuple
        copiers: dict[type, Convert] = {list: self._copy_list, deque: self._copy_deque}
        copiers |= dict.fromkeys(_DICTS, self._copy_dict)
        return copiers.get(cls, self._share if is_mutable else None)

    def copy_value(self, value: Any) -> Any:
        copier = self[type(value)]
        return value if copier is None else copier(value)

    def _copy_list(self, values: Any) -> list[Any]:
        for cls in {*map(type, values)}:
            if self[cls] is not None:
                return list(map(self.copy_value, values))
        return list(values)

    def _copy_tuple(self, values: tuple[Any, ...]) -> object:
        copies = self._copy_list(values)
        return values if all(map(is_, copies, values)) else tuple.__new__(type(values), copies)

    def _copy_deque(self, values: deque[Any]) -> object:
        return deque(self._copy_list(values), values.maxlen)

    def _copy_dict(self, mapping: dict[Any, Any]) -> dict[Any, Any]:
        result = mapping.copy()
        for key, value in mapping.items():
            if (copier := self[type(value)]) is not None:
                result[key] = copier(value)
        return result

    def _make_record_copier(self, cls: Type, *, is_frozen: bool) -> Convert:
        fields, has_slots = (
            frozenset(field_names(cls)),
            bool(_slot_names(cls)) or not cls.__dictoffset__,
        )
        is_model = is_pydantic_model(cls)

        def copy_record(record: Any) -> object:
            state, is_immutable = _state_of(record) if has_slots else vars(record).copy(), is_frozen
            for name, part in state.items():
                if (copier := self[type(part)]) is not None and name in fields:
                    state[name] = copied = copier(part)
                    is_immutable = is_immutable and copied is part
            if is_immutable and fields <= state.keys():  # a descriptor may keep a field elsewhere
                return record
            if not fields.issuperset(state):
                for name in state.keys() - fields:
                    self._share(state[name])
            copy = object.__new__(cls)
            if has_slots:
                for name, part in state.items():
                    _set_attribute(copy, name, part)
            else:
                _set_attribute(copy, "__dict__", state)
            if is_model:
                self._copy_model_state(record, copy)
            return copy

        return copy_record

    def _copy_model_state(self, model: Any, copy: object) -> None:
        private = model.__pydantic_private__
        if private is not None:
            private = {name: self._share(part) for name, part in private.items()}
        _set_attribute(copy, "__pydantic_fields_set__", model.__pydantic_fields_set__.copy())
        if not model.__pydantic_root_model__:  # its class has None for both
            _set_attribute(copy, "__pydantic_extra__", self.copy_value(model.__pydantic_extra__))
            _set_attribute(copy, "__pydantic_private__", private)

    def _share(self, value: object) -> object:
        if self._is_complete and not isinstance(value, _SCALARS):
            raise NeedsConstructor
        return value


def _state_of(record: Any) -> dict[str, Any]:
    """Return a record's attributes, without those in which pydantic keeps its own state."""
    state = dict(getattr(record, "__dict__", {}))
    for name in _slot_names(record.__class__):
        try:  # noqa: SIM105 - `suppress` is slower
            state[name] = object.__getattribute__(record, name)  # computes no cached property
        except AttributeError:
            pass
    return state


copy_value: Final = _Copiers(is_complete=True).copy_value
"""Return a value with mutable parts of its own, or raise `NeedsConstructor`."""

copy_fields: Final = _Copiers(is_complete=False).copy_value
"""The same, but without regard to the attributes that are no fields."""


# --- comparing and searching ---


def is_unchanged(copy: Any, original: Any) -> bool:
    """Return whether a copy certainly still has the very same immutable parts as its original."""
    if copy is original:
        return True
    if type(copy) is not type(original):
        return False
    cls = copy.__class__
    if cls is list or isinstance(copy, tuple) or (cls is deque and copy.maxlen == original.maxlen):
        return len(copy) == len(original) and (
            all(map(is_, copy, original)) or all(map(is_unchanged, copy, original))
        )
    if cls in _DICTS:
        return (
            len(copy) == len(original)
            and all(map(is_, copy, original))
            and all(map(is_unchanged, copy.values(), original.values()))
        )
    names = field_names(cls)
    for name in names:
        part, old_part = getattr(copy, name, _ABSENT), getattr(original, name, _ABSENT)
        if part is not old_part and not is_unchanged(part, old_part):
            return False
    if hasattr(copy, "__pydantic_fields_set__"):
        return _has_same_model_state(copy, original)
    return bool(names)


def _has_same_model_state(copy: Any, original: Any) -> bool:
    private, old = copy.__pydantic_private__ or {}, original.__pydantic_private__ or {}
    if private.keys() != old.keys() or not all(map(is_, private.values(), map(old.get, private))):
        return False
    has_same_names = copy.__pydantic_fields_set__ == original.__pydantic_fields_set__
    return has_same_names and is_unchanged(copy.__pydantic_extra__, original.__pydantic_extra__)


def find_records(values: list[Any], wanted: type) -> Iterator[Any]:
    """Yield the instances of a class in these values or collections. The long loops run in C."""
    classes: list[Type] = [
        cls for cls in dict.fromkeys(map(type, values)) if not issubclass(cls, _SCALARS)
    ]
    for cls in classes:
        group = list(compress(values, map(is_, map(type, values), repeat(cls))))
        if cls is wanted:
            yield from group
        parts: list[Any] = []
        if is_record_class(cls):
            if _may_contain(cls, wanted):
                parts = [column_of(group, name) for name in field_names(cls)]
        elif issubclass(cls, dict):
            parts = [*map(dict.keys, group), *map(dict.values, group)]
        elif issubclass(cls, Collection):
            parts = list(map(list.__iter__, group)) if issubclass(cls, list) else group
        yield from find_records(list(chain.from_iterable(parts)), wanted)


def column_of(records: list[Any], name: str) -> Iterator[object]:
    """Return the value of one field in each of these records."""
    return map(getattr, records, repeat(name), repeat(None))


def _may_contain(cls: Type, wanted: type) -> bool:
    return any(
        inner is Any or isinstance(inner, typing.TypeVar) or inner in wanted.__mro__
        for inner in inner_classes(cls)
    )
