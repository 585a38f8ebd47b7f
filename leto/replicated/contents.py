"""Dicts, lists and sets that stand in a machine's fields: as ever to read, and changed by commands alone.

Responsible for noting each change before it is made. What is put in is kept as if it had been written
and read again (`Codec.normalize`), and never changes from then on.

A set keeps the order in which its elements came: that of Python's sets differs from node to node.
What a failed command had deleted comes back where it was; in a dict or set of more than `ORDERED_UNDO_ELEMENTS_MAX`
elements it comes back as the last one, since to note all places would take longer than the command.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, MutableSet
from collections.abc import Set as AbstractSet
from typing import Any, Final, Self, SupportsIndex, TypeVar, cast

from leto.replicated.changes import UndoLog

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

Normalize = Callable[[Any], Any]
ORDERED_UNDO_ELEMENTS_MAX: Final = 1_000  # copied in a few microseconds
_MISSING: Final = object()


class SharedDict(dict[K, V]):
    """A dict in a field."""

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
        old = dict.get(self, key, _MISSING)
        if old is _MISSING:
            self._undo_log.record(dict.__delitem__, self, key)
        else:
            self._undo_log.record(dict.__setitem__, self, key, old)
        super().__setitem__(key, value)

    def __delitem__(self, key: K) -> None:
        value = self[key]
        if len(self) > ORDERED_UNDO_ELEMENTS_MAX or next(reversed(self)) == key:
            self._undo_log.record(dict.__setitem__, self, key, value)
        else:
            self._undo_log.record(_restore_dict, self, dict(self))
        super().__delitem__(key)

    def __ior__(self, other: Any) -> "SharedDict[K, V]":  # type: ignore[override, misc]  # noqa: ANN401
        self.update(other)
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)

    def clear(self) -> None:
        self._undo_log.record(dict.update, self, dict(self))
        super().clear()

    def pop(self, key: K, default: Any = _MISSING) -> Any:  # noqa: ANN401 - as of a dict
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

    def setdefault(self, key: K, default: Any = None) -> Any:  # noqa: ANN401 - as of a dict
        if key not in self:
            self[key] = default
        return self[key]

    def update(self, *others: Any, **named: Any) -> None:  # noqa: ANN401 - as of a dict
        for key, value in dict(*others, **named).items():
            self[key] = value


class SharedList(list[T]):
    """A list in a field."""

    __slots__ = ("_normalize", "_undo_log")

    def __init__(self, undo_log: UndoLog, normalize: Normalize) -> None:
        super().__init__()
        self._undo_log = undo_log
        self._normalize = normalize

    def __setitem__(self, at: Any, value: Any) -> None:  # noqa: ANN401 - one, or several
        if isinstance(at, slice):
            self._record_full_copy()
            super().__setitem__(at, map(self._normalize, value))
            return
        fitting = self._normalize(value)
        self._undo_log.record(list.__setitem__, self, at, self[at])
        super().__setitem__(at, fitting)

    def __delitem__(self, at: SupportsIndex | slice) -> None:
        self._record_full_copy()
        super().__delitem__(at)

    def __iadd__(self, values: Iterable[T]) -> "SharedList[T]":  # type: ignore[override, misc]
        self.extend(values)
        return self

    def __imul__(self, times: SupportsIndex) -> "SharedList[T]":
        self._record_full_copy()
        super().__imul__(times)
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (list(self),)

    def append(self, value: T) -> None:
        fitting = self._normalize(value)
        self._undo_log.record(list.pop, self)
        super().append(fitting)

    def extend(self, values: Iterable[T]) -> None:
        for value in list(values):
            self.append(value)

    def insert(self, at: SupportsIndex, value: T) -> None:
        fitting = self._normalize(value)
        self._record_full_copy()
        super().insert(at, fitting)

    def pop(self, at: SupportsIndex = -1) -> T:
        if at == -1 and self:
            self._undo_log.record(list.append, self, self[-1])
        else:
            self._record_full_copy()
        return super().pop(at)

    def remove(self, value: T) -> None:
        self._record_full_copy()
        super().remove(value)

    def clear(self) -> None:
        self._record_full_copy()
        super().clear()

    def reverse(self) -> None:
        self._record_full_copy()
        super().reverse()

    def sort(self, *, key: Any = None, reverse: bool = False) -> None:  # noqa: ANN401 - as of a list
        self._record_full_copy()
        super().sort(key=key, reverse=reverse)

    def _record_full_copy(self) -> None:
        """Note it whole: what follows takes as long anyway."""
        self._undo_log.record(list.__setitem__, self, slice(None), list(self))


class SharedSet(MutableSet[T]):
    """A set in a field, in the order in which its elements came."""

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
        """Make what `&`, `|` and `-` return: it stands in no field."""
        return SharedSet(dict.fromkeys(elements))

    def __or__(self, other: Any) -> Any:  # noqa: ANN401 - as of a set
        return super().__or__(_in_deterministic_order(other))

    def __xor__(self, other: Any) -> Any:  # noqa: ANN401 - the same
        return super().__xor__(_in_deterministic_order(other))

    __ror__, __rxor__ = __or__, __xor__

    def __ior__(self, other: Any) -> Self:  # noqa: ANN401 - the same
        return super().__ior__(_in_deterministic_order(other))

    def __ixor__(self, other: Any) -> Self:  # noqa: ANN401 - the same
        return super().__ixor__(_in_deterministic_order(other))

    def add(self, element: T) -> None:
        if element not in self._elements:
            self._elements[element] = None

    def discard(self, element: T) -> None:
        self._elements.pop(element, None)

    def clear(self) -> None:
        self._elements.clear()

    # What sets have by name, too.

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
        wanted = [
            other if isinstance(other, AbstractSet | Mapping) else list(other) for other in others
        ]
        return self._from_iterable(one for one in self if all(one in other for other in wanted))

    def issubset(self, other: Iterable[Any]) -> bool:
        return len(self.intersection(other)) == len(self)

    def issuperset(self, other: Iterable[Any]) -> bool:
        return all(element in self for element in other)


def _in_deterministic_order(elements: Any) -> Any:  # noqa: ANN401 - anything that sets take
    """Elements of one of Python's sets in an order that all nodes have."""
    is_pythons = isinstance(elements, set | frozenset)
    return SharedSet(dict.fromkeys(sorted(elements, key=repr))) if is_pythons else elements


def _restore_dict(content: dict[K, V], earlier: dict[K, V]) -> None:
    dict.clear(content)
    dict.update(content, earlier)


def shallow_copy(content: object) -> object:
    """A content as it is now: what it holds does not change, so that a shallow copy is enough."""
    if isinstance(content, dict):
        return dict(content)
    if isinstance(content, SharedSet):
        return list(cast("SharedSet[object]", content))
    return list(content) if isinstance(content, list) else content
