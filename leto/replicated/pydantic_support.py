"""The conversion of pydantic's models and `ValidationError` to and from plain data.

`PYDANTIC_LEVEL` added support for field aliases. From `EXACT_EFFECTS_LEVEL` on, the key `UNSET` of
each model lists the fields that were not set explicitly, if there are any. The key `RENAMED`
is never stored. With it, a translation lists the fields that a validator may compute from others.
From `WHOLE_VALUES_LEVEL` on, the key `ZONES` has the named zones of a model's times; see
`model_parts`. The key `PRIVATE` then has its random `private_attributes`.

Leto does not depend on pydantic, so this module recognizes its classes without importing it.
"""

import inspect
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import Any, Final

from leto.levels import EXACT_EFFECTS_LEVEL, PYDANTIC_LEVEL, WHOLE_VALUES_LEVEL
from leto.replicated.codec import Type
from leto.replicated.model_parts import (
    encode_zones,
    may_have_set,
    may_have_time,
    restore_zones,
    sort_sets,
)
from leto.replicated.private_attributes import encode_attributes, restore_attributes

UNSET: Final = "__unset__"
RENAMED: Final = "__renamed__"
ZONES: Final = "__zones__"
PRIVATE: Final = "__pydantic_private__"
_MARKS: Final = (UNSET, RENAMED, ZONES, PRIVATE)
_CONTAINERS: Final = (dict, list)


def is_pydantic_model(cls: Type) -> bool:
    """Return whether a type is a pydantic model."""
    return hasattr(cls, "model_validate") and hasattr(cls, "model_dump")


def write_model(level: int, model: Any) -> object:  # noqa: ANN401 - any model
    """Convert a model to plain data at a command level, in the form that `read_model` accepts."""
    if level < PYDANTIC_LEVEL:
        return model.model_dump(mode="json")
    plain = dump_model(model)
    stores_zones = level >= WHOLE_VALUES_LEVEL and may_have_time(model.__class__)
    if level >= EXACT_EFFECTS_LEVEL:
        for inner_model, fields in _models_in(model, plain):
            explicit = inner_model.__pydantic_fields_set__
            if not explicit.issuperset(vars(inner_model)):
                declared = _field_names(inner_model.__class__)
                fields[UNSET] = [name for name in declared if name not in explicit]
            if stores_zones and (zones := encode_zones(inner_model)):
                fields[ZONES] = zones
            if level >= WHOLE_VALUES_LEVEL and (private := encode_attributes(inner_model)):
                fields[PRIVATE] = private
    if level >= WHOLE_VALUES_LEVEL and may_have_set(model.__class__):
        sort_sets(model, plain)
    return plain


def dump_model(model: Any, **options: bool) -> object:  # noqa: ANN401 - any model
    """Return a model's fields as plain data, without `UNSET`."""
    if not _can_validate_by_name(model.__class__):
        options["by_alias"] = True
    return model.model_dump(mode="json", round_trip=True, **options)


def read_model(level: int, plain: object, model_class: Type) -> object:
    """Convert plain data to a model. The data has JSON's types, so validation is never strict."""
    if level < EXACT_EFFECTS_LEVEL:
        plain = without_marks(plain, (RENAMED,))
    if level < PYDANTIC_LEVEL:
        return model_class.model_validate(plain)
    stripped = without_marks(plain) if level >= EXACT_EFFECTS_LEVEL else plain
    model = validate_model(stripped, model_class)
    if stripped is not plain:
        restore_marks(model, plain)
    return model


def validate_model(fields: object, model_class: Type) -> object:
    """Convert the result of `dump_model` to a model."""
    if _can_validate_by_name(model_class):
        return model_class.model_validate(fields, strict=False, by_name=True)
    return model_class.model_validate(fields, strict=False)


def restore_marks(model: object, plain: object) -> None:
    """Restore what `plain` has under `UNSET`, `ZONES` and `PRIVATE`, also in inner models."""
    for inner_model, fields in _models_in(model, plain):
        inner_model.__pydantic_fields_set__.difference_update(fields.get(UNSET, ()))
        if ZONES in fields:
            restore_zones(inner_model, fields[ZONES])
        if PRIVATE in fields:
            restore_attributes(inner_model, fields[PRIVATE])


def _models_in(value: Any, plain: Any) -> Iterator[tuple[Any, dict[str, Any]]]:  # noqa: ANN401 - any value
    """Yield each model in a value, together with its part of the value's plain data."""
    if getattr(value, "__pydantic_root_model__", False):
        yield from _models_in(value.root, plain)
    elif type(plain) is dict and not isinstance(value, Mapping):
        for name, part in plain.items():
            if type(part) in _CONTAINERS and name not in _MARKS:
                yield from _models_in(getattr(value, name, None), part)
        if hasattr(value, "__pydantic_fields_set__"):
            yield value, plain
    elif type(plain) in _CONTAINERS and isinstance(value, list | tuple | Mapping):
        elements = value.values() if isinstance(value, Mapping) else value
        for element, part in zip(
            elements, plain.values() if type(plain) is dict else plain, strict=False
        ):
            if type(part) in _CONTAINERS:
                yield from _models_in(element, part)


def without_marks(plain: Any, marks: tuple[str, ...] = _MARKS) -> Any:  # noqa: ANN401 - plain data
    """Return a copy of plain data without these keys, or the data itself if it has none."""
    if type(plain) not in _CONTAINERS:
        return plain
    result = plain
    for key, part in plain.items() if type(plain) is dict else enumerate(plain):
        if type(part) in _CONTAINERS:
            stripped = None if key in marks else without_marks(part, marks)
            if stripped is not part:
                result = plain.copy() if result is plain else result
                result[key] = stripped
                if key in marks:
                    del result[key]
    return result


@cache
def _field_names(model_class: Type) -> list[str]:
    return list(model_class.model_fields)


@cache
def _can_validate_by_name(model_class: Type) -> bool:
    """Return whether fields with aliases can be given by name, which needs pydantic 2.11."""
    return "by_name" in inspect.signature(model_class.model_validate).parameters


def is_validation_error(error_class: type[Exception]) -> bool:
    """Return whether an exception class is pydantic's `ValidationError`."""
    return error_class.__module__.startswith("pydantic_core") and hasattr(
        error_class, "from_exception_data"
    )


def rebuild_validation_error(
    error_class: Type, title: str, details: Sequence[Mapping[str, Any]], text: str
) -> Exception:
    """Rebuild a `ValidationError` from its `title`, the result of its `errors()`, and its text."""
    error: Exception = error_class.from_exception_data(
        title,
        [_to_line_error(error_class, detail) for detail in details],
        hide_input="input_value=" not in text,
    )
    return error


def _to_line_error(error_class: Type, detail: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the input of `from_exception_data` that reproduces one element of `errors()`."""
    try:
        if error_class.from_exception_data("", [detail]).errors()[0]["msg"] == detail["msg"]:
            return detail
    except KeyError, TypeError:
        pass  # it is not one of pydantic's own error types
    custom_error = sys.modules[error_class.__module__].PydanticCustomError
    return {**detail, "type": custom_error(detail["type"], detail["msg"], detail.get("ctx"))}
