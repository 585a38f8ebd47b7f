"""The arguments for which the user has told Hypothesis the values, so that they get no others."""

import sys
from collections.abc import Iterator, Mapping
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, Final, get_args, get_origin, get_type_hints, is_typeddict
from uuid import UUID

from hypothesis.strategies import SearchStrategy
lazy from hypothesis.strategies._internal.types import _global_type_lookup

from leto.replicated import CommandTable
from leto.replicated.pydantic_support import is_pydantic_model
from leto.replicated.stored.structure import is_record_class
from leto.replicated.type_hints import unwrap, wrapped_type
from leto_sim.workloads.exploration.arguments import FixedSlots

# ruff: noqa: ANN401 - any annotation

# Hypothesis registers these itself.
_USUAL_STRATEGIES: Final[Mapping[object, str]] = {
    int: "integers()",
    str: "text()",
    bytes: "binary()",
    float: "floats()",
    Decimal: "decimals()",
    UUID: "uuids()",
    date: "dates()",
    datetime: "datetimes()",
    timedelta: "timedeltas()",
}


def fixed_slots(table: CommandTable) -> FixedSlots:
    """Return the slots whose types have a registered strategy, or constraints in `Annotated`."""
    return {
        name: [
            (parameter, *path)
            for parameter, annotation in table.parameters(name).items()
            for path in _fixed_paths(unwrap(annotation), ())
        ]
        for name in table.names()
    }


def _fixed_paths(annotation: Any, outer: tuple[object, ...]) -> Iterator[tuple[str, ...]]:
    """Yield the field names that lead to such a type. `outer` has the enclosing types."""
    origin, inner = get_origin(annotation) or annotation, (*outer, annotation)
    if annotation in outer or _has_own_strategy(annotation):  # recursive paths would not end
        yield ()
    elif (wrapped := wrapped_type(annotation)) is not None:
        yield from _fixed_paths(wrapped, inner)
    elif is_record_class(origin) or is_typeddict(origin) or hasattr(origin, "_fields"):
        try:
            fields = _field_types(origin)
        except NameError:  # it is unknown what the fields are
            yield ()
            return
        for name, field_type in fields.items():
            yield from ((name, *path) for path in _fixed_paths(field_type, inner))
        if any(_has_fixed_part(each, inner) for each in get_args(annotation)):
            yield ()
    elif isinstance(origin, type) and issubclass(origin, Mapping):
        if any(_has_fixed_part(each, inner) for each in get_args(annotation)):
            yield ()
    else:
        for argument in get_args(annotation):
            yield from _fixed_paths(argument, inner)


def _has_fixed_part(annotation: Any, outer: tuple[object, ...]) -> bool:
    return next(_fixed_paths(annotation, outer), None) is not None


def _field_types(cls: Any) -> Mapping[str, Any]:
    if not is_pydantic_model(cls):
        return get_type_hints(cls, include_extras=True)
    # pydantic enforces its constraints itself, so only strategies count.
    return {
        name: Annotated[field.annotation, *strategies] if strategies else field.annotation
        for name, field in cls.model_fields.items()
        for strategies in [[each for each in field.metadata if isinstance(each, SearchStrategy)]]
    }


def _has_own_strategy(annotation: Any) -> bool:
    # Hypothesis has no public way to ask. A test fails if this one changes.

    origin = get_origin(annotation) or annotation
    if origin is Annotated:
        return not all(isinstance(each, str) for each in annotation.__metadata__)
    if not callable(origin):  # such as the value of a `Literal`
        return False
    if origin in _USUAL_STRATEGIES:
        return repr(_global_type_lookup[origin]) != _USUAL_STRATEGIES[origin]
    is_standard = str(origin.__module__).partition(".")[0] in sys.stdlib_module_names
    return not is_standard and origin in _global_type_lookup
