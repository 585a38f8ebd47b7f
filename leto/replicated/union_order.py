"""A warning for a union whose members a program writes in two different orders.

A value of a union is stored with the position of its member (see `tagged`). But `A | B` equals
`B | A` in Python, so the caches of `typing`, cattrs and Leto may replace one with the other.
Choosing a fixed order here would change the meaning of data that such a program has stored.
Data with a description of its types is not affected, because that records the order.
"""

import typing
import warnings
from collections.abc import Iterator
from typing import get_args

from leto.replicated.codec import SCALARS, Type, format_type, origin_of
from leto.replicated.tagged import first_spelling, is_union
from leto.replicated.type_hints import read_annotations


def check_union_order(annotation: Type) -> None:
    """Warn if a supported type contains a union that was used in another order before."""
    for union in _unions_in(annotation, set()):
        first = first_spelling(union)
        if _tagged_members(first) != _tagged_members(union):
            warnings.warn(
                f"replicated types contain both {format_type(first)} and {format_type(union)}, so"
                " a value may be rejected or taken for another member: use the first order for both",
                RuntimeWarning,
                stacklevel=2,
            )


def _tagged_members(union: Type) -> list[tuple[int, Type]]:
    """Return the members whose values are stored with their position, and these positions."""
    return [pair for pair in enumerate(get_args(union)) if pair[1] not in SCALARS]


def _unions_in(annotation: Type, visited_classes: set[type]) -> Iterator[Type]:
    """Yield the unions in a type, in its type arguments, and in the fields of its classes."""
    origin = origin_of(annotation)
    if origin is typing.Literal:
        return
    inner_types = list(get_args(annotation))
    if is_union(annotation):
        yield annotation
    elif isinstance(origin, type) and origin not in visited_classes:
        visited_classes.add(origin)
        inner_types += read_annotations(origin).values()
    for inner_type in inner_types:
        yield from _unions_in(inner_type, visited_classes)
