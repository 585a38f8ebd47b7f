"""Slots: the arguments of a call and their parts, such as a field of a request object.

A slot's *path* starts with the parameter, and continues with field names, keys and indexes.
"""

import dataclasses
import re
from collections import deque
from collections.abc import Iterator, Mapping
from copy import copy
from functools import lru_cache
from typing import Any, Final, NamedTuple, TypeAlias

import attrs

from leto.replicated.pydantic_support import is_pydantic_model
from leto.replicated.stored.structure import field_names, is_record_class

# ruff: noqa: ANN401 - values of any type

Path: TypeAlias = tuple[str | int, ...]
_WITHOUT_PARTS: Final = frozenset({int, str, bytes, bool, float})
_NAME: Final = re.compile(r"[A-Za-z_]{2,}")


class InvalidArgument(Exception):
    """The error for a value that a slot does not accept."""


class Slot(NamedTuple):
    """An argument, or a part of one. The items of a list or set have the same `role`."""

    path: Path
    role: Path
    value: Any


def is_name(key: object) -> bool:
    """Return whether the key of a dict looks like that of a record, and not like an id."""
    return isinstance(key, str) and _NAME.fullmatch(key) is not None


def record_fields(value: Any) -> tuple[str, ...]:
    """Return the field names of a record or a named tuple; none for any other value."""
    if isinstance(value, tuple):
        return getattr(value, "_fields", ())
    return _fields_of(value.__class__)


@lru_cache(maxsize=256)
def _fields_of(cls: type) -> tuple[str, ...]:
    return field_names(cls) if is_record_class(cls) else ()


def slots_of(arguments: Mapping[str, object]) -> Iterator[Slot]:
    """Yield each argument, followed by its parts."""
    for name, value in arguments.items():
        yield from _with_parts(Slot((name,), (name,), value))


def _with_parts(slot: Slot) -> Iterator[Slot]:
    yield slot
    if type(slot.value) in _WITHOUT_PARTS:  # the usual case
        return
    has_equal_items = isinstance(slot.value, list | deque | set | frozenset)
    for key, part in _parts_of(slot.value).items():
        role = (*slot.role, 0 if has_equal_items else key)
        yield from _with_parts(Slot((*slot.path, key), role, part))


def _parts_of(value: Any) -> dict[Any, Any]:
    if names := record_fields(value):
        return {name: getattr(value, name) for name in names if _is_given(value, name)}
    if type(value) is dict:
        return {key: part for key, part in value.items() if is_name(key)}
    if type(value) in {set, frozenset}:
        return dict(enumerate(sorted(value, key=repr)))
    return dict(enumerate(value)) if type(value) in {list, tuple} else {}


def _is_given(record: Any, name: str) -> bool:
    """Return whether the constructor takes a field, instead of computing it."""
    if attrs.has(type(record)):
        return bool(attrs.fields_dict(type(record))[name].init)
    return not dataclasses.is_dataclass(record) or record.__dataclass_fields__[name].init


def value_in(arguments: Mapping[str, object], path: Path) -> Any:
    """Return the value in a slot."""
    value = arguments[str(path[0])]
    for key in path[1:]:
        value = _parts_of(value)[key]
    return value


def with_value(
    arguments: Mapping[str, object], path: Path, new: object, *, validates: bool = True
) -> dict[str, Any]:
    """Return a copy of the arguments with a new value in a slot.

    Raises:
        InvalidArgument: A record's constructor rejects the value, or the slot no longer exists.
    """
    name = str(path[0])
    return {**arguments, name: _replace(arguments.get(name), path[1:], new, validates=validates)}


def _replace(value: Any, path: Path, new: object, *, validates: bool) -> object:
    if not path:
        return new
    key, parts = path[0], _parts_of(value)
    if key not in parts:  # a set has lost a duplicate, or a constructor has converted its argument
        raise InvalidArgument(f"{value!r} has no part {key!r}")
    parts[key] = part = _replace(parts[key], path[1:], new, validates=validates)
    try:
        if isinstance(value, dict):
            return value | {key: part}
        if isinstance(key, int):
            return type(value)(parts.values())
        return _with_field(value, key, part, validates=validates)
    except Exception as error:  # a user's validator may raise anything
        raise InvalidArgument(str(error)) from error


def _with_field(record: Any, name: str, new: object, *, validates: bool) -> object:
    if isinstance(record, tuple):
        return getattr(record, "_replace")(**{name: new})  # noqa: B009 - a named tuple
    if is_pydantic_model(type(record)):  # the decoding of the call validates it
        return record.model_copy(update={name: new})
    if not validates:
        object.__setattr__(changed := copy(record), name, new)
        return changed
    if attrs.has(type(record)):
        return attrs.evolve(record, **{str(attrs.fields_dict(type(record))[name].alias): new})
    return dataclasses.replace(record, **{name: new})
