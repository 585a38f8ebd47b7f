"""The parts of a value that `==` ignores, and that a round trip can therefore drop unnoticed.

These are the zone of a time, if it has rules for other dates, and a model's private attributes.
The comparison of fields also leaves out its extra fields.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from copy import deepcopy
from dataclasses import fields, is_dataclass
from datetime import datetime, time
from enum import Enum
from typing import Any, Final, NamedTuple
from weakref import WeakSet

import attrs

from leto.replicated.codec import SCALARS, NotPlain, Type, format_value
from leto.replicated.model_parts import field_values, may_have_time
from leto.replicated.private_attributes import begin_storing, decode_attribute, encode_attribute
from leto.replicated.pydantic_support import is_pydantic_model
from leto.replicated.type_hints import walk_type

# ruff: noqa: ANN401 - values of any type

_UNSET: Final = sentinel("_UNSET")
_COPIES_MAX: Final = 20  # even a default that is a coin toss almost surely differs in one of them
_COPIED_BYTES_MAX: Final = 1 << 20
_EXAMINED_CLASSES: Final = WeakSet[type]()


class Attribute(NamedTuple):
    """A private attribute of a model and of its copy."""

    model: object
    copy: object
    name: str


def may_have_hidden_part(annotation: Type) -> bool:
    """Return whether `check_whole` is needed for a type. A subclass or `Any` has its own codec."""
    return any(
        bool(part.__private_attributes__ or may_have_time(part) or _allows_extras(part))
        if is_pydantic_model(part)
        else hasattr(part, "tzinfo")
        for part, _ in walk_type(annotation)
    )


def has_private_attributes(annotation: Type) -> bool:
    """Return whether a type has a pydantic model with private attributes, at any depth."""
    return any(
        is_pydantic_model(part) and part.__private_attributes__ for part, _ in walk_type(annotation)
    )


def _allows_extras(model_class: Type) -> bool:
    return bool(model_class.model_config.get("extra") == "allow")


def check_whole(
    value: object, decoded: object, decode_again: Callable[[], object], size_bytes: int = 0
) -> list[Attribute]:
    """Raise `NotPlain` if a round trip has dropped a part of a value.

    A private attribute may differ if `decode_again` gives it yet another value, because then each
    copy has its own. Return those that are data, such as a random token, as opposed to a lock.
    `size_bytes` is the size of the encoded value, and limits the number of further copies.
    """
    pairs = list(_pairs_in(value, decoded))
    for part, copy in pairs:
        if loss := _find_loss(part, copy):
            raise _refusal(value, loss)
    differing, random_attributes = _differing_attributes(pairs), []
    unexplained = _unexamined_scalars(pairs) | differing
    for _ in range(min(_COPIES_MAX, 1 + _COPIED_BYTES_MAX // max(size_bytes, 1))):
        if not unexplained:
            break
        copies = list(_pairs_in(decoded, decode_again()))
        for place in _differing_attributes(copies):
            attribute = unexplained.pop(place, None)
            if attribute is not None and _needs_storing(value, attribute, copies[place[0]][1]):
                random_attributes.append(attribute)
    for place, attribute in unexplained.items():
        if place in differing:
            raise _refusal_of_attribute(value, attribute)
    return random_attributes


def _unexamined_scalars(pairs: list[tuple[Any, Any]]) -> dict[tuple[int, str], Attribute]:
    """Return what may agree only by chance, like `randint(1, 5)`, in the first model of a class."""
    found = {}
    for position, (model, copy) in enumerate(pairs):
        if (private := _private_of(model)) and type(model) not in _EXAMINED_CLASSES:
            _EXAMINED_CLASSES.add(type(model))
            for name, part in private.items():
                default = getattr(model.__private_attributes__.get(name), "default", _UNSET)
                if isinstance(part, int | str | Enum) and part is not default:
                    found[position, name] = Attribute(model, copy, name)
    return found


def _needs_storing(value: object, attribute: Attribute, other_copy: object) -> bool:
    """Return whether an attribute that differs in each copy is data, or raise `NotPlain`."""
    own, default, other_default = (
        _private_of(model).get(attribute.name, _UNSET)
        for model in (attribute.model, attribute.copy, other_copy)
    )
    if type(own) is type(default):
        if (text := encode_attribute(own)) is None:
            if not _has_changed(own, default, other_default):
                return False
        elif _is_equal(own, decode_attribute(text, default)):
            return True
    raise _refusal_of_attribute(value, attribute)


def _has_changed(*own_and_two_defaults: object) -> bool:
    """Return whether an object without `__eq__` has other attributes than all new ones have."""
    own, default, other = (getattr(each, "__dict__", None) for each in own_and_two_defaults)
    return _is_equal(default, other) and not _is_equal(own, default)


def store_from_now_on(value: object, attributes: list[Attribute]) -> None:
    """Let the next round trip keep a value's random attributes, or raise `NotPlain`."""
    are_new = [begin_storing(type(each.model), each.name) for each in attributes]
    if not any(are_new):  # `write_model` does not reach their models
        raise _refusal_of_attribute(value, attributes[0])


def complete_initial_value(value: object, copy: object, copy_again: Callable[[], object]) -> None:
    """Give a copy the random attributes that an older codec has dropped, or raise `NotPlain`."""
    for model, copied_model, name in check_whole(value, copy, copy_again):
        begin_storing(type(model), name)
        _private_of(copied_model)[name] = deepcopy(_private_of(model)[name])


def _refusal(value: object, loss: str) -> NotPlain:
    return NotPlain(f"{format_value(value)} cannot be replicated: {loss}")


def _refusal_of_attribute(value: object, attribute: Attribute) -> NotPlain:
    name = f"{type(attribute.model).__name__}.{attribute.name}"
    return _refusal(value, f"the private attribute {name} would be lost. Make it a field")


def _find_loss(part: Any, copy: Any) -> str | None:
    """Describe what the copy of a time or a model lacks, apart from private attributes."""
    if isinstance(part, datetime | time):
        zone = part.tzinfo
        if zone is not None and zone.utcoffset(None) is None and str(zone) != str(copy.tzinfo):
            return (
                f"the time would lose its zone {zone}. Use astimezone(UTC). Only a ZoneInfo is"
                " stored, and not in an outermost RootModel or in a model that __init__ assigns"
            )
    elif _as_json(part.__pydantic_extra__) != _as_json(copy.__pydantic_extra__):
        return "an extra field would arrive with a type of JSON. Declare it"
    return None


def _as_json(value: object) -> object:
    """Overlook that a tuple becomes a list, as everywhere, and that NaN does not equal itself."""
    if isinstance(value, dict):
        return {key: _as_json(part) for key, part in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_as_json, value))
    return repr(value) if type(value) is float else value


def _private_of(model: object) -> dict[str, object]:
    return getattr(model, "__pydantic_private__", None) or {}


def _differing_attributes(pairs: list[tuple[Any, Any]]) -> dict[tuple[int, str], Attribute]:
    """Return the private attributes that differ, by the position of their pair and their name."""
    privates = [(_private_of(model), _private_of(copy)) for model, copy in pairs]
    if not any(map(any, privates)):
        return {}
    originals = {id(copy): part for part, copy in pairs if hasattr(copy, "__pydantic_fields_set__")}
    identities = set(map(id, originals.values()))

    def is_same(own: Any, copied: Any) -> bool:
        if own is copied:
            return True
        if id(copied) in originals:
            # It refers to a part of the value, such as its parent. After `model_copy`, the original
            # still refers to the earlier parent.
            is_outdated = id(own) not in identities and type(own) is type(copied)
            return own is originals[id(copied)] or is_outdated
        if type(own) is type(copied) and isinstance(own, dict | list | tuple):
            is_dict = isinstance(own, dict)
            return len(own) == len(copied) and (
                all(key in copied and is_same(own[key], copied[key]) for key in own)
                if is_dict
                else all(map(is_same, own, copied))
            )
        return (
            repr(own) == repr(copied)
            if type(own) is type(copied) is float
            else _is_equal(own, copied)
        )

    return {
        (position, name): Attribute(*pairs[position], name)
        for position, (first, second) in enumerate(privates)
        for name in first | second
        if not is_same(first.get(name, _UNSET), second.get(name, _UNSET))
    }


def _is_equal(first: object, second: object) -> bool:
    try:
        return first is second or bool(first == second)
    except Exception:  # noqa: BLE001 - as for an array, whose comparison has no truth value
        return False


def _pairs_in(value: Any, copy: Any) -> Iterator[tuple[Any, Any]]:
    """Yield each time, and each model, in a value and in its copy."""
    pairs = [(value, copy)]
    for part, copied in pairs:  # grows meanwhile
        if isinstance(part, datetime | time) or hasattr(type(part), "__pydantic_fields_set__"):
            yield part, copied
        inner_pairs = zip(_parts_of(part), _parts_of(copied), strict=False)
        pairs += [pair for pair in inner_pairs if type(pair[0]) not in SCALARS]


def _parts_of(value: Any) -> Any:
    cls = type(value)
    if hasattr(cls, "__pydantic_fields_set__"):
        return field_values(value)
    if isinstance(value, list | tuple | deque):
        return value
    if isinstance(value, Mapping):
        return value.items()
    declared = attrs.fields(cls) if attrs.has(cls) else fields(cls) if is_dataclass(cls) else ()
    return [getattr(value, field.name, None) for field in declared]
