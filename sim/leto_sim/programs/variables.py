"""Variables of a program that the test may look at: what the program adds reaches the test."""

from collections import Counter, OrderedDict, defaultdict, deque
from copy import copy
from typing import Any, Final, TypeAlias

from leto_sim.programs.marshalling import SCALAR_TYPES, Packed, pack, unpack

Owner: TypeAlias = object  # a module, class, object or cell, whose attributes are variables

_SEQUENCES: Final = (list, deque)
_MAPPINGS: Final = (dict, defaultdict, OrderedDict, Counter)
TRACKED_TYPES: Final = frozenset({*_SEQUENCES, *_MAPPINGS, set, *SCALAR_TYPES})
_MISSING: Final = object()


class MirroredVariable:
    """What a program makes of a variable is done to the test's, too."""

    def __init__(self, tests: Owner, mine: Owner, name: str) -> None:
        self.test_owner = tests
        self._program_owner = mine
        self.name = name
        self._before = _copy_collections(getattr(mine, name))

    def take_change(self) -> Packed | None:
        """What the program has changed since the last time: the value before and after."""
        now = getattr(self._program_owner, self.name, _MISSING)
        if now is self._before or type(now) not in TRACKED_TYPES or now == self._before:
            return None
        before, self._before = self._before, _copy_collections(now)
        try:
            return pack((before, self._before))
        except Exception:  # noqa: BLE001 - what has no copy is shared
            return Packed(b"", (before, self._before))

    def apply_to_test(self, change: Packed) -> object:
        """Does it to the test's variable, and returns what that is now."""
        before, after = unpack(change) if change.data else change.shared
        value = _merge_change(getattr(self.test_owner, self.name, after), before, after)
        setattr(self.test_owner, self.name, value)
        return value


def _copy_collections(value: Any) -> Any:  # noqa: ANN401 - any variable
    """A copy of collections within collections; what else they hold is the same."""
    kind = type(value)
    if kind is set:
        return copy(value)
    if kind not in _SEQUENCES + _MAPPINGS:
        return value
    result = copy(value)
    for key, one in value.items() if kind in _MAPPINGS else enumerate(value):
        result[key] = _copy_collections(one)
    return result


def _merge_change(tests: Any, before: Any, after: Any) -> Any:  # noqa: ANN401 - any variable
    """What the test has, and what a program has added; collections stay the same objects."""
    kind = type(after)
    if kind in SCALAR_TYPES or type(tests) is not kind or type(before) is not kind:
        is_count = type(tests) is type(before) is kind is int and after == before + 1
        return tests + 1 if is_count else after
    if kind is set:
        tests |= after - before
        tests -= before - after
    elif kind in _MAPPINGS:
        for key in before.keys() - after.keys():
            tests.pop(key, None)
        for key, value in after.items():
            if key not in before or before[key] != value:
                empty = type(value)() if type(value) in TRACKED_TYPES else None
                tests[key] = _merge_change(tests.get(key, empty), before.get(key, empty), value)
    elif list(after)[: len(before)] == list(before):
        tests.extend(list(after)[len(before) :])
    elif len(tests) == len(before) == len(after):
        for place, value in enumerate(after):
            tests[place] = _merge_change(tests[place], before[place], value)
    else:
        tests.clear()
        tests.extend(after)
    return tests
