"""Other spellings of a type, for tests that must also run on Python 3.11."""

import typing


def new_type(annotation):
    return typing.NewType("Wrapped", annotation)


def alias(annotation):
    """Return what `type Wrapped = annotation` defines."""
    return typing.TypeAliasType("Wrapped", annotation)


def generic_alias(annotation):
    """Return `Wrapped[annotation]`, after `type Wrapped[T] = T`."""
    variable = typing.TypeVar("variable")
    return typing.TypeAliasType("Wrapped", variable, type_params=(variable,))[annotation]


HAS_ALIASES = hasattr(typing, "TypeAliasType")
WRAPPERS = (alias, generic_alias, new_type) if HAS_ALIASES else (new_type,)
wrap = WRAPPERS[0]
