"""Support for names from earlier releases, where a plain assignment is not enough."""

from collections.abc import Callable
from functools import wraps
from operator import attrgetter
from typing import Any, Final, TypeVar, cast

import attrs

_OLD_NAME: Final = "old name"
ClassT = TypeVar("ClassT", bound=type)


def find_method(instance: object, name: str, old_name: str) -> Callable[..., Any]:
    """Return a method that a user's class may define under its current or its old name.

    The definition that is nearest in the method resolution order wins, so a subclass can override
    either name. Within one class the old name wins: there, the new one may mean something else.
    """
    for owner in (instance, *type(instance).__mro__):
        for candidate in (old_name, name):
            if candidate in getattr(owner, "__dict__", ()):
                return cast("Callable[..., Any]", getattr(instance, candidate))
    # The object computes its attributes in `__getattr__`.
    return cast("Callable[..., Any]", getattr(instance, old_name, None) or getattr(instance, name))


def renamed_from(old_name: str) -> dict[str, str]:
    """Return the metadata for an attrs field that was renamed; see `accepts_old_fields`."""
    return {_OLD_NAME: old_name}


def stored_field_name(field: "attrs.Attribute[Any]") -> str:
    """Return the name that a field has in files, which is the name that it was released with."""
    return cast("str", field.metadata.get(_OLD_NAME, field.name))


def accepts_old_fields(cls: ClassT) -> ClassT:
    """Make the old names of an attrs class's fields work as arguments and as attributes."""
    fields = attrs.fields(cast("Any", cls))
    new_names = {stored_field_name(field): field.name for field in fields}
    initialize = vars(cls)["__init__"]

    @wraps(initialize)
    def initialize_with_old_names(self: object, *args: object, **kwargs: object) -> None:
        """Call the original `__init__`, with old keyword names translated to the current ones."""
        # `attrs.evolve` passes a field's current value as well, which the old name overrides.
        keys_with_old_names_last = sorted(kwargs, key=lambda key: new_names.get(key, key) != key)
        initialize(
            self,
            *args,
            **{new_names.get(key, key): kwargs[key] for key in keys_with_old_names_last},
        )

    setattr(cls, "__init__", initialize_with_old_names)  # noqa: B010 - mypy rejects an assignment
    for old_name, new_name in new_names.items():
        if old_name != new_name:
            setattr(cls, old_name, property(attrgetter(new_name)))
    return cls
