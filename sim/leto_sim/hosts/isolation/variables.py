"""Mirroring of a program's variables to the test, so that the test can inspect them."""

from collections import Counter, OrderedDict, defaultdict, deque
from copy import copy
from typing import Any, Final, TypeAlias

from leto_sim.hosts.isolation.marshalling import SCALAR_TYPES, Packed, pack, unpack

Owner: TypeAlias = object  # a module, class, instance or cell that has variables as attributes

_SEQUENCES: Final = (list, deque)
_MAPPINGS: Final = (dict, defaultdict, OrderedDict, Counter)
TRACKED_TYPES: Final = frozenset({*_SEQUENCES, *_MAPPINGS, set, *SCALAR_TYPES})
_MISSING: Final = object()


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
        self._before = _copy_collections(getattr(program_owner, name))

    def take_change(self) -> Packed | None:
        """Return the packed old and new value if it changed since the last call, otherwise None."""
        current = getattr(self._program_owner, self.name, _MISSING)
        if current is self._before or type(current) not in TRACKED_TYPES or current == self._before:
            return None
        before, self._before = self._before, _copy_collections(current)
        try:
            return pack((before, self._before))
        except Exception:  # noqa: BLE001 - share values that cannot be pickled
            return Packed(b"", (before, self._before))

    def apply_to_test(self, change: Packed) -> object:
        """Merge a change into the test's variable, and return the variable's new value.

        `change` is the pair (old value, new value): pickled in `data`, or in `shared` if it cannot
        be.
        """
        before, after = unpack(change) if change.data else change.shared
        value = _merge_change(getattr(self.test_owner, self.name, after), before, after)
        setattr(self.test_owner, self.name, value)
        return value


def _copy_collections(value: Any) -> Any:  # noqa: ANN401 - any variable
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


def _merge_change(test_value: Any, before: Any, after: Any) -> Any:  # noqa: ANN401 - any variable
    """Apply the change from `before` to `after` to `test_value`, and return the result.

    Collections are updated in place, and an increment by one is added to the test's count, so that
    the changes of several programs accumulate.
    """
    value_type = type(after)
    if (
        value_type in SCALAR_TYPES
        or type(test_value) is not value_type
        or type(before) is not value_type
    ):
        is_increment = type(test_value) is type(before) is value_type is int and after == before + 1
        return test_value + 1 if is_increment else after
    if value_type is set:
        test_value |= after - before
        test_value -= before - after
    elif value_type in _MAPPINGS:
        for key in before.keys() - after.keys():
            test_value.pop(key, None)
        for key, value in after.items():
            if key not in before or before[key] != value:
                empty = type(value)() if type(value) in TRACKED_TYPES else None
                test_value[key] = _merge_change(
                    test_value.get(key, empty), before.get(key, empty), value
                )
    elif list(after)[: len(before)] == list(before):
        test_value.extend(list(after)[len(before) :])
    elif len(test_value) == len(before) == len(after):
        for index, value in enumerate(after):
            test_value[index] = _merge_change(test_value[index], before[index], value)
    else:
        test_value.clear()
        test_value.extend(after)
    return test_value
