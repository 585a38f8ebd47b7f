"""The conversion of pydantic's models and `ValidationError` to and from plain data.

`PYDANTIC_LEVEL` added support for field aliases.

Leto does not depend on pydantic, so this module recognizes its classes without importing it.
"""

import inspect
import sys
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

from leto.levels import PYDANTIC_LEVEL
from leto.replicated.codec import Type


def is_pydantic_model(cls: Type) -> bool:
    """Return whether a type is a pydantic model."""
    return hasattr(cls, "model_validate") and hasattr(cls, "model_dump")


def write_model(level: int, model: Any) -> object:  # noqa: ANN401 - any model
    """Convert a model to plain data at a command level, in the form that `read_model` accepts."""
    if level < PYDANTIC_LEVEL:
        return model.model_dump(mode="json")
    model_class: Type = type(model)
    options = {} if _can_validate_by_name(model_class) else {"by_alias": True}
    return model.model_dump(mode="json", round_trip=True, **options)


def read_model(level: int, plain: object, model_class: Type) -> object:
    """Convert plain data to a model. The data has JSON's types, so validation is never strict."""
    if level < PYDANTIC_LEVEL:
        return model_class.model_validate(plain)
    options = {"by_name": True} if _can_validate_by_name(model_class) else {}
    return model_class.model_validate(plain, strict=False, **options)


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
    except (KeyError, TypeError):
        pass  # it is not one of pydantic's own error types
    custom_error = sys.modules[error_class.__module__].PydanticCustomError
    return {**detail, "type": custom_error(detail["type"], detail["msg"], detail.get("ctx"))}
