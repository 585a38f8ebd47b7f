"""The types that a class may have only because a wrapper, such as an alias, has hidden them.

Leto 0.7 did not check what is inside a wrapper. Such a class must still start with its data, so
these types are reported instead of rejected.
"""

from collections.abc import Iterator, MutableSet
from collections.abc import Set as AbstractSet
from enum import Enum, auto

import attrs

from leto.replicated.calls import CommandTable
from leto.replicated.codec import Type, origin_of
from leto.replicated.collection_types import value_types_in, wrapped_collections
from leto.replicated.fields import Field
from leto.replicated.machine import Machine, walk_fields
from leto.replicated.type_hints import walk_type
from leto.replicated.values import check_wrapped_parts

_SETS = (set, frozenset, AbstractSet, MutableSet)
_SWITCH = "Give the class effects=True, or take snapshots and write the type without its alias"


class Harm(Enum):
    """The harm that a hidden type can cause."""

    DIVERGENCE = auto()  # nodes, or a node and its restart, can get different data
    UNCHECKED = auto()  # the same type without the wrapper is rejected
    SLOWNESS = auto()


@attrs.frozen
class Hazard:
    """A hidden type in a `place`, such as "the field stock". `advice` explains it."""

    place: str
    harm: Harm
    advice: str


def find_hazards(
    machine: Machine, commands: CommandTable, *, has_effects: bool
) -> Iterator[Hazard]:
    """Yield the hazards in the fields and the commands of a machine."""
    for path, _, field in walk_fields(machine):
        if found := _check_field(field, has_effects=has_effects):
            yield Hazard(f"the field {path}", *found)
    for name in commands.names():
        types = {f"{name}({each})": kind for each, kind in commands.parameters(name).items()}
        for place, annotation in (types | {f"the result of {name}": commands.result(name)}).items():
            if reason := check_wrapped_parts(annotation):
                diverges = _has_set(annotation) and not has_effects
                yield Hazard(place, Harm.DIVERGENCE if diverges else Harm.UNCHECKED, reason)


def _check_field(field: Field, *, has_effects: bool) -> tuple[Harm, str] | None:
    if field.rejection is not None:
        diverges = any(_has_set(each.codec.kind) for each in value_types_in(field.stored_type))
        return Harm.DIVERGENCE if diverges else Harm.UNCHECKED, field.rejection
    if has_effects or not (hidden := wrapped_collections(field.stored_type)):
        return None
    if "set" in hidden:
        return (
            Harm.DIVERGENCE,
            f"its set has another order on each node and after a restart. {_SWITCH}",
        )
    return Harm.SLOWNESS, f"its {hidden[0]} is copied whole at each change. {_SWITCH}"


def _has_set(annotation: Type) -> bool:
    return any(origin_of(part) in _SETS for part, _ in walk_type(annotation))
