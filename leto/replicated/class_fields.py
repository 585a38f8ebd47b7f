"""The fields of a new machine, from an analysis of its class that is done only once.

1. The analysis is repeated if a default has been replaced, or a record has got another subclass.
2. Machines share nothing that one of them changes. A machine changes a stored type only when a
   record in it has got a subclass (`detect_new_mutable_part`), so each gets its own copy of the
   types with records.
"""

from collections.abc import Mapping
from contextlib import suppress
from operator import is_
from typing import Any, TypeAlias

import attrs

from leto.replicated.class_cache import cache_of
from leto.replicated.codec import NotPlain, Type
from leto.replicated.collection_types import CollectionType
from leto.replicated.fields import NO_DEFAULT, Field, NestedMachine, default_of, read_fields
from leto.replicated.mutable_parts import records_in
from leto.replicated.value_types import ValueType

Fields: TypeAlias = dict[str, Field | NestedMachine]


def fields_of(
    machine_class: type[Any],
    machine_base: type[Any],
    type_variables: Mapping[Any, Type],
    level: int,
) -> Fields:
    """Return the fields for one machine. See `read_fields` for the arguments and errors."""
    cache, key = cache_of(machine_class, type_variables), ("fields", level)
    if key in cache and cache[key].is_current():
        with suppress(NotPlain):  # for a default that was changed in place; `read_fields` names it
            return cache[key].copy_fields()  # type: ignore[no-any-return]  # an `_Analysis`
    fields = read_fields(machine_class, machine_base, type_variables, level)
    analysis = cache[key] = _Analysis(machine_class, fields)
    return analysis.copy_fields()


class _Analysis:
    """The fields of a class, and the inputs of their analysis that may change later."""

    def __init__(self, machine_class: type[Any], fields: Fields) -> None:
        self._class = machine_class
        self._fields = fields
        self._defaults = [default_of(machine_class, name) for name in fields]
        self._records = {
            name: records
            for name, field in fields.items()
            if isinstance(field, Field) and (records := records_in(field.annotation))
        }
        self._subclasses = self._find_subclasses()

    def is_current(self) -> bool:
        defaults = [default_of(self._class, name) for name in self._fields]
        has_same_defaults = all(map(is_, defaults, self._defaults))
        return has_same_defaults and self._find_subclasses() == self._subclasses

    def copy_fields(self) -> Fields:
        """Return the fields for one machine, with the defaults as they are now."""
        fields = dict(self._fields)
        for (name, field), default in zip(self._fields.items(), self._defaults, strict=True):
            if isinstance(field, Field):
                own = field if default is NO_DEFAULT else field.with_default(default)
                if name in self._records:
                    own = attrs.evolve(own, stored_type=_copy_type(own.stored_type, {}))
                fields[name] = own
        return fields

    def _find_subclasses(self) -> list[list[type]]:
        return [type.__subclasses__(cls) for records in self._records.values() for cls in records]


def _copy_type[StoredTypeT: ValueType | CollectionType](
    stored_type: StoredTypeT, copies: dict[int, Any]
) -> StoredTypeT:
    """Copy a stored type and those that it refers to. `copies` has the finished ones, by `id`."""
    if id(stored_type) not in copies:
        copy = copies[id(stored_type)] = object.__new__(type(stored_type))
        # Unlike an update of `__dict__`, this keeps the reading of attributes fast.
        for name, value in vars(stored_type).items():
            is_type = isinstance(value, ValueType | CollectionType)
            setattr(copy, name, _copy_type(value, copies) if is_type else value)
    return copies[id(stored_type)]  # type: ignore[no-any-return]  # of the same class
