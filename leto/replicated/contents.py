"""The dict, list and set types for the fields of a replicated machine.
They record each change in an undo log, so that a failed command can be rolled back. They also
*normalize* inserted values: validate them, and convert them to the form that they would have after
a snapshot is restored.

`Codec.normalize` converts inserted values. They are immutable, or else `working_copies` protects
them.

Sets keep insertion order, because the order of Python's sets differs between nodes.

A rollback returns a deleted element to its original position. In a dict or set with more than
`ORDERED_UNDO_ELEMENTS_MAX` elements, it returns at the end instead, because saving the order would
cost more than the command.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, MutableSet
from collections.abc import Set as AbstractSet
from typing import Any, Final, Self, SupportsIndex, TypeVar, cast

from leto.replicated.changes import UndoLog

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

Normalize = Callable[[Any], Any]
ORDERED_UNDO_ELEMENTS_MAX: Final = 1_000  # a copy of this size takes a few microseconds
_MISSING: Final = object()


class SharedDict(dict[K, V]):
    """A dict field that normalizes its entries and records changes in the undo log."""

    __slots__ = ("_normalize_key", "_normalize_value", "_undo_log")

    def __init__(
        self, undo_log: UndoLog, normalize_key: Normalize, normalize_value: Normalize
    ) -> None:
        super().__init__()
        self._undo_log = undo_log
        self._normalize_key = normalize_key
        self._normalize_value = normalize_value

    def __setitem__(self, key: K, value: V) -> None:
        key, value = self._normalize_key(key), self._normalize_value(value)
        old_value = dict.get(self, key, _MISSING)
        if old_value is _MISSING:
            self._undo_log.record(dict.__delitem__, self, key)
        else:
            self._undo_log.record(dict.__setitem__, self, key, old_value)
        super().__setitem__(key, value)

    def __delitem__(self, key: K) -> None:
        """Delete a key, and record how to undo that.

        Reinserting the key would put it last. So unless it is already last, or the dict is too
        large to copy, a copy of the whole dict is saved to restore the order.
        """
        value = self[key]
        if len(self) > ORDERED_UNDO_ELEMENTS_MAX or next(reversed(self)) == key:
            self._undo_log.record(dict.__setitem__, self, key, value)
        else:
            self._undo_log.record(_restore_dict, self, self.stored_entries())
        super().__delitem__(key)

    def __ior__(self, other: Any) -> "SharedDict[K, V]":  # type: ignore[override, misc]  # noqa: ANN401
        self.update(other)
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle and copy as an ordinary dict."""
        return dict, (dict(self),)

    def stored_entries(self) -> dict[K, V]:
        """Return an ordinary dict with the stored values themselves, which must not be changed."""
        return dict(self)

    def clear(self) -> None:
        self._undo_log.record(dict.update, self, self.stored_entries())
        super().clear()

    def pop(self, key: K, default: Any = _MISSING) -> Any:  # noqa: ANN401 - same as `dict`
        if key not in self and default is not _MISSING:
            return default
        value = self[key]
        del self[key]
        return value

    def popitem(self) -> tuple[K, V]:
        if not self:
            raise KeyError("popitem(): dictionary is empty")
        key = next(reversed(self))
        return key, self.pop(key)

    def setdefault(self, key: K, default: Any = None) -> Any:  # noqa: ANN401 - same as `dict`
        if key not in self:
            self[key] = default
        return self[key]

    def update(self, *others: Any, **keywords: Any) -> None:  # noqa: ANN401 - same as `dict`
        for key, value in dict(*others, **keywords).items():
            self[key] = value


class SharedList(list[T]):
    """A list field that normalizes its elements and records changes in the undo log."""

    __slots__ = ("_normalize", "_undo_log")

    def __init__(self, undo_log: UndoLog, normalize: Normalize) -> None:
        super().__init__()
        self._undo_log = undo_log
        self._normalize = normalize

    def __setitem__(self, index: Any, value: Any) -> None:  # noqa: ANN401 - an index or a slice
        if isinstance(index, slice):
            self._record_full_copy()
            super().__setitem__(index, map(self._normalize, value))
            return
        normalized = self._normalize(value)
        self._undo_log.record(list.__setitem__, self, index, self[index])
        super().__setitem__(index, normalized)

    def __delitem__(self, index: SupportsIndex | slice) -> None:
        self._record_full_copy()
        super().__delitem__(index)

    def __iadd__(self, values: Iterable[T]) -> "SharedList[T]":  # type: ignore[override, misc]
        self.extend(values)
        return self

    def __imul__(self, times: SupportsIndex) -> "SharedList[T]":
        self._record_full_copy()
        super().__imul__(times)
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle and copy as an ordinary list."""
        return list, (list(self),)

    def append(self, value: T) -> None:
        normalized = self._normalize(value)
        self._undo_log.record(list.pop, self)
        super().append(normalized)

    def extend(self, values: Iterable[T]) -> None:
        for value in list(values):
            self.append(value)

    def insert(self, index: SupportsIndex, value: T) -> None:
        normalized = self._normalize(value)
        self._record_full_copy()
        super().insert(index, normalized)

    def pop(self, index: SupportsIndex = -1) -> T:
        """Remove and return an element. Unless it is the last, a full copy is saved for undo."""
        if index == -1 and self:
            self._undo_log.record(list.append, self, self[-1])
        else:
            self._record_full_copy()
        return super().pop(index)

    def remove(self, value: T) -> None:
        self._record_full_copy()
        super().remove(value)

    def clear(self) -> None:
        self._record_full_copy()
        super().clear()

    def reverse(self) -> None:
        self._record_full_copy()
        super().reverse()

    def sort(self, *, key: Any = None, reverse: bool = False) -> None:  # noqa: ANN401 - same as `list`
        self._record_full_copy()
        super().sort(key=key, reverse=reverse)

    def _record_full_copy(self) -> None:
        """Save a copy of the whole list for rollback, before an operation that is O(n) anyway."""
        self._undo_log.record(list.__setitem__, self, slice(None), list.copy(self))


class SharedSet(MutableSet[T]):
    """A set that keeps insertion order. In a field, its backing `SharedDict` records changes."""

    __slots__ = ("_elements",)

    def __init__(self, elements: dict[T, None]) -> None:
        self._elements = elements

    def __contains__(self, element: object) -> bool:
        return element in self._elements

    def __iter__(self) -> Iterator[T]:
        return iter(self._elements)

    def __len__(self) -> int:
        return len(self._elements)

    def __repr__(self) -> str:
        return f"{{{', '.join(map(repr, self))}}}" if self else "set()"

    @classmethod
    def _from_iterable(cls, elements: Iterable[Any]) -> "SharedSet[Any]":
        """Build the result of `&`, `|` or `-`, which is an ordered set that tracks no changes."""
        return SharedSet(dict.fromkeys(elements))

    def __or__(self, other: Any) -> Any:  # noqa: ANN401 - any set
        return super().__or__(_in_deterministic_order(other))

    def __xor__(self, other: Any) -> Any:  # noqa: ANN401 - any set
        return super().__xor__(_in_deterministic_order(other))

    __ror__, __rxor__ = __or__, __xor__

    def __ior__(self, other: Any) -> Self:  # noqa: ANN401 - any set
        return super().__ior__(_in_deterministic_order(other))

    def __ixor__(self, other: Any) -> Self:  # noqa: ANN401 - any set
        return super().__ixor__(_in_deterministic_order(other))

    def add(self, element: T) -> None:
        if element not in self._elements:
            self._elements[element] = None

    def discard(self, element: T) -> None:
        self._elements.pop(element, None)

    def clear(self) -> None:
        self._elements.clear()

    # The named methods of `set` that `MutableSet` lacks.

    def update(self, *others: Iterable[T]) -> None:
        for other in others:
            for element in list(_in_deterministic_order(other)):
                self.add(element)

    def difference_update(self, *others: Iterable[Any]) -> None:
        for other in others:
            for element in list(other):
                self.discard(element)

    def copy(self) -> "SharedSet[T]":
        return self._from_iterable(self)

    def union(self, *others: Iterable[T]) -> "SharedSet[T]":
        result = self.copy()
        result.update(*others)
        return result

    def difference(self, *others: Iterable[Any]) -> "SharedSet[T]":
        result = self.copy()
        result.difference_update(*others)
        return result

    def intersection(self, *others: Iterable[Any]) -> "SharedSet[T]":
        containers = [
            other if isinstance(other, AbstractSet | Mapping) else list(other) for other in others
        ]
        return self._from_iterable(
            element for element in self if all(element in other for other in containers)
        )

    def issubset(self, other: Iterable[Any]) -> bool:
        return len(self.intersection(other)) == len(self)

    def issuperset(self, other: Iterable[Any]) -> bool:
        return all(element in self for element in other)


def _in_deterministic_order(elements: Any) -> Any:  # noqa: ANN401 - anything that sets take
    """Sort a builtin set into an order that is equal on all nodes; return others unchanged."""
    is_builtin_set = isinstance(elements, set | frozenset)
    return SharedSet(dict.fromkeys(sorted(elements, key=repr))) if is_builtin_set else elements


def _restore_dict(target: dict[K, V], saved: dict[K, V]) -> None:
    """Reset `target` to a saved copy, including its order, without recording the change."""
    dict.clear(target)
    dict.update(target, saved)


def shallow_copy(value: object) -> object:
    """Copy a field's value for a snapshot. A shallow copy suffices: elements never change."""
    if isinstance(value, SharedDict):
        return value.stored_entries()
    if isinstance(value, SharedSet):
        return list(cast("SharedSet[object]", value))
    return list.copy(value) if isinstance(value, list) else value
