"""Values and calls as Python code, which a user can read and paste into a test."""

import dataclasses
import math
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from enum import Enum
from typing import Any

import attrs

from leto.replicated.pydantic_support import is_pydantic_model
from leto_sim.workloads.references import Latest


def format_call(name: str, arguments: Iterable[object], keywords: Mapping[str, object]) -> str:
    """Return a call such as `transfer("a", "b", amount=7)`."""
    named = (f"{keyword}={format_value(value)}" for keyword, value in keywords.items())
    return f"{name}({', '.join([*map(format_value, arguments), *named])})"


def format_value(value: Any) -> str:  # noqa: ANN401 - any value, and a case for each kind
    """Return an expression for a value. The elements of a set are sorted by their text."""
    if isinstance(value, Enum):
        cls = type(value).__name__
        is_named = (value.name or "").isidentifier()  # a combination of flags is not
        return f"{cls}.{value.name}" if is_named else format_call(cls, [value.value], {})
    if not isinstance(value, Latest) and (fields := _constructor_arguments(value)) is not None:
        return format_call(type(value).__name__, (), fields)
    match value:
        case str() if '"' not in value and "'" not in value:
            return f'"{value!r}"'.replace("'", "")
        case float() if not math.isfinite(value):
            return f'float("{value}")'
        case list():
            return f"[{', '.join(map(format_value, value))}]"
        case tuple():
            return f"({', '.join(map(format_value, value))}{',' * (len(value) == 1)})"
        case dict():
            items = (f"{format_value(key)}: {format_value(item)}" for key, item in value.items())
            return f"{{{', '.join(items)}}}"
        case AbstractSet() if value:
            elements = f"{{{', '.join(sorted(map(format_value, value)))}}}"
            return f"frozenset({elements})" if isinstance(value, frozenset) else elements
        case _:
            return repr(value)


def _constructor_arguments(value: Any) -> Mapping[str, object] | None:  # noqa: ANN401 - any value
    """Return the keyword arguments that recreate a record, or None for any other value."""
    cls: Any = type(value)
    if attrs.has(cls):
        return {each.alias: getattr(value, each.name) for each in attrs.fields(cls) if each.init}
    if dataclasses.is_dataclass(cls):
        names = [each.name for each in dataclasses.fields(cls) if each.init]
        return {name: getattr(value, name) for name in names}
    if is_pydantic_model(cls):
        return {each.alias or name: getattr(value, name) for name, each in cls.model_fields.items()}
    if isinstance(value, tuple) and hasattr(cls, "_fields"):
        return dict(zip(cls._fields, value, strict=True))
    return None
