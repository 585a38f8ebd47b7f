"""Other spellings of a type."""

import typing


def new_type(annotation):
    return typing.NewType("Wrapped", annotation)


def alias(annotation):
    type Wrapped = annotation
    return Wrapped


def generic_alias(annotation):
    type Wrapped[T] = T
    return Wrapped[annotation]


WRAPPERS = (alias, generic_alias, new_type)
wrap = alias
