"""The dict and list types whose elements may have mutable parts; see `working_copies`.

Every way to read an element leads through `__getitem__`, which returns a copy.
"""

import operator
from collections.abc import ItemsView, Iterable, Iterator, ValuesView
from typing import Any, Self, SupportsIndex, cast

from leto.replicated.changes import UndoLog
from leto.replicated.contents import SharedDict, SharedList, isolated
from leto.replicated.mutable_parts import ATOMIC_TYPES
from leto.replicated.type_protocols import CollectionRules
from leto.replicated.working_copies import RUNNING_COMMAND
lazy from leto.replicated.value_types import ValueType


class CopyingDict[K, V](SharedDict[K, V]):
    """A dict whose values may have mutable parts, so that each read returns a copy."""

    __slots__ = ()

    def __getitem__(self, key: K) -> V:
        value_type = cast("ValueType", self.stored_type.element)
        stored = dict.__getitem__(self, key)
        return cast("V", value_type.read(stored, self.undo_log, self, self, key))

    def get(self, key: K, default: Any = None) -> Any:  # noqa: ANN401 - same as `dict`
        return self[key] if key in self else default

    def values(self) -> Any:  # noqa: ANN401 - a view like that of `dict`
        return _ReversibleValues(isolated(self))

    def items(self) -> Any:  # noqa: ANN401 - a view like that of `dict`
        return _ReversibleItems(isolated(self))


class _ReversibleValues[V](ValuesView[V]):
    _mapping: dict[Any, V]

    def __iter__(self) -> Iterator[V]:  # the inherited one would hide its caller from `data_flow`
        return (self._mapping[key] for key in self._mapping)

    def __reversed__(self) -> Iterator[V]:
        return (self._mapping[key] for key in reversed(self._mapping))


class _ReversibleItems[K, V](ItemsView[K, V]):
    _mapping: dict[K, V]

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return ((key, self._mapping[key]) for key in self._mapping)

    def __reversed__(self) -> Iterator[tuple[K, V]]:
        return ((key, self._mapping[key]) for key in reversed(self._mapping))


class CopyingList[T](SharedList[T]):
    """A list whose elements may have mutable parts, so that each read returns a copy.

    Attributes:
        may_repeat_values: Whether `*=` may have put one working copy into several places.
    """

    __slots__ = ()

    def __init__(self, stored_type: CollectionRules, undo_log: UndoLog) -> None:
        super().__init__(stored_type, undo_log)
        self.may_repeat_values = False

    def __getitem__(self, index: Any) -> Any:  # noqa: ANN401 - an index or a slice
        if isinstance(index, slice):
            return [self[position] for position in range(len(self))[index]]
        value_type = cast("ValueType", self.stored_type.element)
        stored = list.__getitem__(self, index)
        return value_type.read(stored, self.undo_log, self, self, range(len(self))[index])

    def __iter__(self) -> Iterator[T]:
        elements = isolated(self)
        return (elements[index] for index, _ in enumerate(list.__iter__(elements)))

    def __reversed__(self) -> Iterator[T]:
        elements = isolated(self)
        indexes = reversed(range(len(elements)))
        return (elements[index] for index in indexes if index < len(elements))

    def __add__(self, other: Any) -> Any:  # noqa: ANN401 - same as `list`
        return self.copy() + other

    def __radd__(self, other: Iterable[T]) -> Any:  # noqa: ANN401 - same as `list`
        """Return `other + self` with copies of the elements, unless none of them needs a copy."""
        elements = self.copy()
        if all(map(operator.is_, elements, list.__iter__(self))):
            return NotImplemented  # `list` may use the stored elements, and `+=` works in place
        return other + elements  # type: ignore[operator]  # raises unless it is a list

    def __mul__(self, times: SupportsIndex) -> list[T]:
        return self.copy() * times

    __rmul__ = __mul__

    def __imul__(self, times: SupportsIndex) -> Self:
        self.may_repeat_values = True
        super().__imul__(times)
        return self

    def copy(self) -> list[T]:
        return list(self)

    def pop(self, index: SupportsIndex = -1) -> T:
        if self:
            self.prepare_removal(index)
        return super().pop(index)

    def prepare_removal(self, index: SupportsIndex) -> T:
        """Put the working copy in place, so that the original does not leave the list."""
        value = list.__getitem__(self, index)
        if type(value) is tuple and ATOMIC_TYPES.issuperset(map(type, cast("Any", value))):
            return value  # the usual entry of a heap, which needs no copy
        value = self[index]
        if (running := RUNNING_COMMAND.get()) is not None:
            running.mark_removed(value)
        return value
