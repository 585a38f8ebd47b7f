"""The hiding of stored records from Python's cyclic garbage collector, which shortens its pauses.

Reference counting still frees an untracked object, but only if that is in no reference cycle. The
fields of an immutable record are older than the record, so only an attribute that is added later,
such as a cached property, could lead back to it.

Untracking a record and its key would add several percent to a call. So it happens when a node reads
or writes a snapshot, or digests its fields.

Invariants:
    1. An instance is untracked only if its class has no means to change it after its construction.
"""

from collections.abc import Iterable
from functools import cache
from gc import is_tracked
from itertools import repeat
from types import FunctionType, GetSetDescriptorType, MemberDescriptorType
from typing import Any, Final

import attrs

from leto.levels import EFFECTS_LEVEL
from leto.replicated.codec import SCALARS, Type, origin_of
from leto.replicated.direct_copies import stored_parameters
from leto.replicated.mutable_parts import may_have_mutable_part
from leto.replicated.stored.structure import inner_classes
from leto.replicated.type_hints import read_annotations
from leto.steps import untrack_gc

# ruff: noqa: ANN401 - values of any type

_WAYS_TO_ASSIGN: Final = frozenset(("__setattr__", "__dict__", "__set__", "vars"))
_GENERATED: Final = frozenset(("__doc__", "__init__", "__setattr__", "__setstate__", "__repr__"))


def may_untrack(annotation: Type) -> bool:
    """Return whether `untrack_all` can have an effect on values of a type."""
    classes = origin_of(annotation), *inner_classes(annotation)
    return any(_inner_fields(cls) is not None for cls in classes)


def untrack_all(values: Iterable[Any]) -> None:
    """Untrack those of the values for which that is safe, and the records inside them."""
    for value in filter(is_tracked, values):
        cls: Type = type(value)
        if (names := _inner_fields(cls)) is not None:
            untrack_gc(value)
            if names:
                untrack_all(map(getattr, repeat(value), names))


@cache
def _inner_fields(cls: Type) -> tuple[str, ...] | None:
    """Return the fields that may hold further records, or None if instances must stay tracked."""
    if not isinstance(cls, type):
        return None
    if (cls.__module__, cls.__name__) == ("uuid", "UUID"):  # that module does I/O
        return ()
    names = stored_parameters(cls)
    if not names or may_have_mutable_part(cls, EFFECTS_LEVEL):
        return None
    # A plain subclass of a frozen dataclass accepts new attributes, and attrs caches properties in
    # a `__getattr__`.
    if hasattr(cls, "__getattr__") or not ("__setattr__" in vars(cls) or attrs.has(cls)):
        return None
    members = [item for base in cls.__mro__[:-1] for item in vars(base).items()]
    if any(_may_assign(member) for name, member in members if name not in _GENERATED):
        return None
    hints = read_annotations(cls)
    return tuple(name for name in names if hints.get(name, Any) not in list(SCALARS))


def _may_assign(member: Any) -> bool:
    """Return whether an attribute of a class may add an attribute to a frozen instance."""
    if isinstance(member, property):
        return _may_assign(member.fget)
    if isinstance(member, classmethod | staticmethod):
        return _may_assign(member.__func__)
    if isinstance(member, FunctionType):
        is_wrapper = hasattr(member, "__wrapped__")
        return is_wrapper or not _WAYS_TO_ASSIGN.isdisjoint(member.__code__.co_names)
    is_slot = isinstance(member, MemberDescriptorType | GetSetDescriptorType)
    return hasattr(member, "__get__") and not is_slot
