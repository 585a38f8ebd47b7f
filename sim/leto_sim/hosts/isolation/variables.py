"""Mirroring of a program's variables to the test, so that the test can inspect them.

Each variable has a snapshot. Built-in comparisons find the parts that differ from it, at any depth,
and only those are copied. The changes of several programs accumulate: collections are updated in
place, and an increment by one is added to the test's count.
"""

# ruff: noqa: ANN401 - a variable can hold anything

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from copy import copy
from functools import partial
from itertools import compress, count, islice, repeat
from operator import ne
from typing import Any, Final, TypeAlias

from leto_sim.hosts.isolation.marshalling import SCALAR_TYPES, Packed, pack, unpack

Owner: TypeAlias = object  # a module, class, instance or cell that has variables as attributes
_Change: TypeAlias = Callable[[Any], Any]  # gets the test's value, and returns the new one

_SEQUENCES: Final = (list, deque)
_MAPPINGS: Final = (dict, defaultdict, OrderedDict, Counter)
TRACKED_TYPES: Final = frozenset({*_SEQUENCES, *_MAPPINGS, set, *SCALAR_TYPES})
_MISSING: Final = sentinel("_MISSING")


class MirroredVariable:
    """A variable whose changes in a program are also applied to the test's copy of it."""

    def __init__(self, test_owner: Owner, program_owner: Owner, name: str) -> None:
        """Track the attribute `name`, starting from its current value in the program.

        The two owners are the test's and the program's copy of the module, class, instance or
        closure cell that has the attribute.
        """
        self.test_owner = test_owner
        self._program_owner = program_owner
        self.name = name
        self._snapshot = _copy_collections(getattr(program_owner, name))

    def take_change(self) -> Packed | None:
        """Return the packed change since the last call, or None if there is none."""
        current, snapshot = getattr(self._program_owner, self.name, _MISSING), self._snapshot
        if current is snapshot or type(current) not in TRACKED_TYPES or _equal(current, snapshot):
            return None
        test_value = getattr(self.test_owner, self.name, _MISSING)
        change, self._snapshot = _take_difference(snapshot, current, test_value)
        try:
            return pack(change)
        except Exception:  # noqa: BLE001 - share values that cannot be pickled
            return Packed(b"", [change])

    def apply_to_test(self, packed: Packed) -> object:
        """Apply a result of `take_change` to the test's variable, and return its new value."""
        change: Any = unpack(packed) if packed.data else packed.shared[0]
        value = change(getattr(self.test_owner, self.name, _MISSING))
        setattr(self.test_owner, self.name, value)
        return value


def _copy_collections(value: Any) -> Any:
    """Copy nested collections recursively, and share all other values."""
    value_type = type(value)
    if value_type is set:
        return copy(value)
    if value_type not in _SEQUENCES + _MAPPINGS:
        return value
    result = copy(value)
    for key, item in value.items() if value_type in _MAPPINGS else enumerate(value):
        result[key] = _copy_collections(item)
    return result


# --- Finding a change, in the program ---


def _take_difference(snapshot: Any, current: Any, test_value: Any) -> tuple[_Change, Any]:
    """Return the change from `snapshot` to `current`, and the snapshot brought up to date."""
    kind = type(current)
    if kind is type(snapshot) is type(test_value):
        if kind is int and current == snapshot + 1:
            return _increment, current
        if kind is set:
            return partial(_update_set, current - snapshot, snapshot - current), copy(current)
        if kind in _MAPPINGS:
            return _take_mapping_difference(snapshot, current, test_value), snapshot
        if kind in _SEQUENCES:
            return _take_sequence_difference(snapshot, current, test_value)
    return partial(_replace, _copy_collections(current)), _copy_collections(current)


def _take_mapping_difference(snapshot: Any, current: Any, test_value: Any) -> _Change:
    earlier = [*map(snapshot.get, current, repeat(_MISSING))]
    changes = []
    for key in compress(current, _compare_each(current.values(), earlier)):
        value = current[key]
        change, snapshot[key] = _take_difference(
            snapshot.get(key, _empty_like(value)), value, test_value.get(key, _empty_like(value))
        )
        changes.append((key, _empty_like(value), change))
    removed = [*snapshot.keys() - current.keys()] if len(snapshot) > len(current) else []
    for key in removed:
        del snapshot[key]
    if type(current) is OrderedDict:  # its order counts in comparisons
        deque(map(snapshot.move_to_end, current), maxlen=0)
    return partial(_update_mapping, changes, removed)


def _take_sequence_difference(snapshot: Any, current: Any, test_value: Any) -> tuple[_Change, Any]:
    if _equal(type(current)(islice(current, len(snapshot))), snapshot):
        added = [*islice(current, len(snapshot), None)]
        updated = type(current)([*snapshot, *_copy_collections(added)])
        return partial(_extend, _copy_collections(added)), updated
    if not len(test_value) == len(snapshot) == len(current):
        return partial(_refill, _copy_collections(current)), _copy_collections(current)
    changes = []
    for index in compress(count(), _compare_each(current, snapshot)):
        change, snapshot[index] = _take_difference(
            snapshot[index], current[index], test_value[index]
        )
        changes.append((index, change))
    return partial(_update_items, changes), snapshot


def _compare_each(values: Iterable[object], earlier: Iterable[object]) -> Sequence[bool]:
    """Return whether each value differs. Within tuples, identical values are not compared."""
    try:
        return [*map(ne, zip(values), zip(earlier))]
    except Exception:  # noqa: BLE001 - see `_equal`
        return [not is_equal for is_equal in map(_equal, zip(values), zip(earlier))]


def _equal(value: object, earlier: object) -> bool:
    try:
        return bool(value == earlier)
    except Exception:  # noqa: BLE001 - it contains something like a new NumPy array
        return False


def _empty_like(value: object) -> object:
    return type(value)() if type(value) in TRACKED_TYPES else None


# --- Applying it, in the test ---


def _replace(new: object, _value: object) -> object:
    return new


def _increment(value: int) -> int:
    return value + 1


def _update_set(added: set[object], removed: set[object], value: set[object]) -> object:
    value |= added
    value -= removed
    return value


def _update_mapping(
    changes: Sequence[tuple[object, object, _Change]], removed: Sequence[object], value: Any
) -> object:
    for key in removed:
        value.pop(key, None)
    for key, empty, change in changes:
        item = value.get(key)
        value[key] = change(item if type(item) is type(empty) else empty)
    return value


def _update_items(changes: Sequence[tuple[int, _Change]], value: Any) -> object:
    for index, change in changes:
        value[index] = change(value[index])
    return value


def _extend(items: Iterable[object], value: Any) -> object:
    value.extend(items)
    return value


def _refill(items: Iterable[object], value: Any) -> object:
    value.clear()
    return _extend(items, value)
