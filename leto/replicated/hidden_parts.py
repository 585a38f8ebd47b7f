"""The parts of a value that `==` ignores, and that a round trip can therefore drop unnoticed.

These are the zone of a time, if it has rules for other dates, and a model's private attributes.
The comparison of fields also leaves out its extra fields.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import fields, is_dataclass
from datetime import datetime, time
from typing import Any, Final, NamedTuple

import attrs

from leto.replicated.codec import SCALARS, NotPlain, Type, format_value
from leto.replicated.model_parts import field_values, may_have_time
from leto.replicated.private_attributes import begin_storing, encode_attribute
from leto.replicated.pydantic_support import is_pydantic_model
from leto.replicated.type_hints import walk_type

# ruff: noqa: ANN401 - values of any type

_UNSET: Final = object()


class _Attribute(NamedTuple):
    """A private attribute of a model's class."""

    model_class: type
    name: str


def may_have_hidden_part(annotation: Type) -> bool:
    """Return whether `check_whole` is needed for a type. A subclass or `Any` has its own codec."""
    return any(
        bool(part.__private_attributes__ or may_have_time(part) or _allows_extras(part))
        if is_pydantic_model(part)
        else hasattr(part, "tzinfo")
        for part, _ in walk_type(annotation)
    )


def _allows_extras(model_class: Type) -> bool:
    return bool(model_class.model_config.get("extra") == "allow")


def check_whole(
    value: object, decoded: object, decode_again: Callable[[], object]
) -> list[_Attribute]:
    """Raise `NotPlain` if a round trip has dropped a part of a value.

    A private attribute may differ if `decode_again` gives it yet another value, because then each
    copy has its own. Return those that are data, such as a random token, as opposed to a lock.
    """
    pairs = list(_pairs_in(value, decoded))
    for part, copy in pairs:
        if loss := _find_loss(part, copy):
            raise _refusal(value, loss)
    differences = [_differing_attributes(part, copy) for part, copy in pairs]
    if not any(differences):
        return []
    random_attributes = []
    second_copies = [copy for _, copy in _pairs_in(value, decode_again())]
    for names, pair, second_copy in zip(differences, pairs, second_copies, strict=True):
        for name in names:
            attribute = _Attribute(type(pair[0]), name)
            own, *defaults = (_private_of(each).get(name, _UNSET) for each in (*pair, second_copy))
            if not _may_be_default(own, *defaults):
                raise _refusal_of_attribute(value, attribute)
            if encode_attribute(own) is not None:
                random_attributes.append(attribute)
    return random_attributes


def _may_be_default(own: object, default: object, other_default: object) -> bool:
    """Return whether a value differs from a default only as much as two defaults do."""
    if type(own) is not type(default) or _is_equal(default, other_default):
        return False
    # An object without `__eq__` equals no other, but its attributes show a change.
    own, default, other_default = (
        getattr(each, "__dict__", None) for each in (own, default, other_default)
    )
    return _is_equal(own, default) or not _is_equal(default, other_default)


def store_from_now_on(value: object, attributes: list[_Attribute]) -> None:
    """Let the next round trip keep a value's random attributes, or raise `NotPlain`."""
    if not any([begin_storing(*attribute) for attribute in attributes]):  # noqa: C419 - all begin
        raise _refusal_of_attribute(value, attributes[0])  # `write_model` does not reach its model


def _refusal(value: object, loss: str) -> NotPlain:
    return NotPlain(f"{format_value(value)} cannot be replicated: {loss}")


def _refusal_of_attribute(value: object, attribute: _Attribute) -> NotPlain:
    name = f"{attribute.model_class.__name__}.{attribute.name}"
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


def _differing_attributes(model: object, copy: object) -> list[str]:
    first, second = _private_of(model), _private_of(copy)
    return [
        name
        for name in first | second
        if not _is_equal(first.get(name, _UNSET), second.get(name, _UNSET))
    ]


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
