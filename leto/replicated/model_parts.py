"""The parts of a pydantic model that its own serialization does not keep as they are.

pydantic writes only the offset of a time, and a set in the order of its hashes. Each inner model
has the zones of its own fields in its own plain data, so that they survive an edit of the class.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import fields, is_dataclass
from datetime import datetime, time
from functools import cache, cached_property
from operator import is_
from typing import Any, Final
from zoneinfo import ZoneInfo

from leto.replicated.encoding import to_bytes

# ruff: noqa: ANN401 - values of any type

_SCALARS: Final = frozenset((str, int, float, bool, bytes, type(None)))
_TYPES_OF_TIMES: Final = ("datetime", "time", "any", "is-instance", "function-plain")  # in schemas
_ITERABLES: Final = (list, tuple, set, frozenset, deque)


def encode_time(value: datetime | time) -> str:
    """Encode in ISO 8601, with bracketed suffixes for the time zone name (RFC 9557) and fold."""
    text = value.isoformat()
    if isinstance(value.tzinfo, ZoneInfo) and value.tzinfo.key:
        text += f"[{value.tzinfo.key}]"
    return f"{text}[fold=1]" if value.fold else text


def decode_time(text: str, cls: Any) -> Any:
    """Decode the output of `encode_time` into an instance of `cls`."""
    text, *suffixes = text.replace("]", "").split("[")
    value = cls.fromisoformat(text)
    for suffix in suffixes:
        value = (
            value.replace(fold=1) if suffix == "fold=1" else value.replace(tzinfo=ZoneInfo(suffix))
        )
    return value


def field_values(model: Any) -> list[object]:
    """Return the values of a model's fields, without those that a `cached_property` has added."""
    cached = _cached_properties(model.__class__)
    return [part for name, part in vars(model).items() if name not in cached]


@cache
def _cached_properties(model_class: Any) -> frozenset[str]:
    members = {
        name: member for cls in reversed(model_class.__mro__) for name, member in vars(cls).items()
    }
    return frozenset(name for name in members if isinstance(members[name], cached_property))


def encode_zones(model: object) -> list[str]:
    """Return all times of a model with `encode_time` if any has a suffix, and otherwise none."""
    texts: list[str] = []

    def collect(value: datetime | time) -> object:
        texts.append(encode_time(value))
        return value

    for value in field_values(model):
        if type(value) not in _SCALARS:
            _map_times(value, collect)
    return texts if texts and any(text.endswith("]") for text in texts) else []


def restore_zones(model: object, texts: Iterable[str]) -> None:
    """Give the times of a model that has just been read the suffixes from `encode_zones`.

    They are matched by value, because another version of the class may have other fields.
    """
    texts_by_value: dict[str, deque[str]] = {}
    for text in texts:
        texts_by_value.setdefault(text.partition("[")[0], deque()).append(text)

    def restore(value: datetime | time) -> object:
        matches = texts_by_value.get(value.isoformat())
        text = matches.popleft() if matches else ""
        return decode_time(text, type(value)) if text.endswith("]") else value

    vars(model).update({name: _map_times(part, restore) for name, part in vars(model).items()})


def _map_times(value: Any, convert: Callable[[datetime | time], object]) -> Any:
    """Return a value with its times converted. Records are changed in place."""
    if isinstance(value, datetime | time):
        return convert(value)
    if isinstance(value, (dict, frozendict, *_ITERABLES)):
        parts = list(value.items() if isinstance(value, Mapping) else value)
        mapped = [part if type(part) in _SCALARS else _map_times(part, convert) for part in parts]
        return value if all(map(is_, mapped, parts)) else _with_parts(value, mapped)
    for name in _own_field_names(value):
        part = getattr(value, name, None)
        if (mapped_part := _map_times(part, convert)) is not part:
            object.__setattr__(value, name, mapped_part)
    return value


def _own_field_names(value: Any) -> list[str]:
    """Return the fields of a record whose plain data has no place for zones of its own."""
    if _is_root_model(value):
        return ["root"]
    return [field.name for field in fields(value)] if is_dataclass(type(value)) else []


def _with_parts(container: Any, parts: list[Any]) -> object:
    if isinstance(container, dict):  # a `defaultdict` keeps its factory
        container = container.copy()
        container.clear()
        container.update(dict(parts))
        return container
    if isinstance(container, deque):
        return deque(parts, container.maxlen)
    return getattr(type(container), "_make", type(container))(parts)


def may_have_time(model_class: Any) -> bool:
    """Return whether a model can have a time anywhere in its fields."""
    return _has_schema_type(model_class, _TYPES_OF_TIMES)


def may_have_set(model_class: Any) -> bool:
    """Return whether a model has a set anywhere in its fields' types."""
    return _has_schema_type(model_class, ("set", "frozenset"))


@cache
def _has_schema_type(model_class: Any, names: tuple[str, ...]) -> bool:
    if not model_class.__pydantic_complete__:
        return True
    nodes = [model_class.__pydantic_core_schema__]
    for node in nodes:  # grows meanwhile
        if isinstance(node, list | tuple):
            nodes += node
        elif isinstance(node, dict):
            if node.get("type") in names:
                return True
            nodes += node.values()
    return False


def sort_sets(value: Any, plain: Any) -> None:
    """Sort the lists that stand for sets in the plain data of a value, also in inner models."""
    if _is_root_model(value):
        sort_sets(value.root, plain)
    elif type(plain) is dict:
        is_mapping = isinstance(value, Mapping)
        parts = value.values() if is_mapping else [getattr(value, name, None) for name in plain]
        for part, plain_part in zip(parts, plain.values(), strict=False):
            sort_sets(part, plain_part)
    elif type(plain) is list and isinstance(value, _ITERABLES):
        for part, plain_part in zip(value, plain, strict=False):
            sort_sets(part, plain_part)
        if isinstance(value, set | frozenset):
            plain.sort(key=to_bytes)


def _is_root_model(value: object) -> bool:
    return getattr(type(value), "__pydantic_root_model__", False)
