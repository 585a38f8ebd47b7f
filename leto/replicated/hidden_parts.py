"""The parts of a value that `==` ignores, and that a round trip can therefore drop unnoticed.

These are the zone of a time, if it has rules for other dates, and a model's private attributes.
The comparison of fields also leaves out its extra fields.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import fields, is_dataclass
from datetime import datetime, time
from typing import Any, Final

import attrs

from leto.replicated.codec import SCALARS, NotPlain, Type, format_value
from leto.replicated.model_parts import field_values, may_have_time
from leto.replicated.pydantic_support import is_pydantic_model
from leto.replicated.type_hints import walk_type

# ruff: noqa: ANN401 - values of any type

_UNSET: Final = object()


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


def check_whole(value: object, decoded: object, decode_again: Callable[[], object]) -> None:
    """Raise `NotPlain` if a round trip has dropped a part of a value.

    A private attribute may differ if `decode_again` gives it yet another value. Then each copy has
    its own, such as a lock or a random id, and nothing could restore it.
    """
    if loss := _find_loss(value, decoded, decode_again):
        raise NotPlain(f"{format_value(value)} cannot be replicated: {loss}")


def _find_loss(value: object, decoded: object, decode_again: Callable[[], object]) -> str | None:
    lost_names: dict[tuple[int, str], str] = {}
    for position, (part, copy) in enumerate(_pairs_in(value, decoded)):
        if isinstance(part, datetime | time):
            zone = part.tzinfo
            if zone is not None and zone.utcoffset(None) is None and str(zone) != str(copy.tzinfo):
                return (
                    f"the time would lose its zone {zone}. Use astimezone(UTC). Only a ZoneInfo is"
                    " stored, and not in an outermost RootModel or in a model that __init__ assigns"
                )
        elif _as_json(part.__pydantic_extra__) != _as_json(copy.__pydantic_extra__):
            return "an extra field would arrive with a type of JSON. Declare it"
        else:
            for name in _differing_attributes(part, copy):
                lost_names[position, name] = f"{type(part).__name__}.{name}"
    for position, pair in enumerate(_pairs_in(decoded, decode_again()) if lost_names else ()):
        for name in _differing_attributes(*pair):
            lost_names.pop((position, name), None)
    for name in lost_names.values():
        return f"the private attribute {name} would be lost. Make it a field"
    return None


def _as_json(value: object) -> object:
    """Overlook that a tuple becomes a list, as everywhere, and that NaN does not equal itself."""
    if isinstance(value, dict):
        return {key: _as_json(part) for key, part in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_as_json, value))
    return repr(value) if type(value) is float else value


def _differing_attributes(model: object, copy: object) -> list[str]:
    first, second = (getattr(each, "__pydantic_private__", None) or {} for each in (model, copy))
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
