"""Variables of a program that the test may look at: what the program adds reaches the test."""

from collections import Counter, OrderedDict, defaultdict, deque
from copy import copy
from typing import Any, Final, TypeAlias

from leto_sim.programs.copies import PLAIN, Packed, packed, unpacked

Owner: TypeAlias = object  # a module, class, object or cell, whose attributes are variables

_SEQUENCES: Final = (list, deque)
_MAPPINGS: Final = (dict, defaultdict, OrderedDict, Counter)
KINDS: Final = frozenset({*_SEQUENCES, *_MAPPINGS, set, *PLAIN})
_NOTHING: Final = object()


class Variable:
    """What a program makes of a variable is done to the test's, too."""

    def __init__(self, tests: Owner, mine: Owner, name: str) -> None:
        self.tests = tests
        self._mine = mine
        self.name = name
        self._before = _copied(getattr(mine, name))

    def change(self) -> Packed | None:
        """What the program has changed since the last time: the value before and after."""
        now = getattr(self._mine, self.name, _NOTHING)
        if now is self._before or type(now) not in KINDS or now == self._before:
            return None
        before, self._before = self._before, _copied(now)
        try:
            return packed((before, self._before))
        except Exception:  # noqa: BLE001 - what has no copy is shared
            return Packed(b"", (before, self._before))

    def tell(self, change: Packed) -> object:
        """Does it to the test's variable, and returns what that is now."""
        before, after = unpacked(change) if change.data else change.shared
        value = _merged(getattr(self.tests, self.name, after), before, after)
        setattr(self.tests, self.name, value)
        return value


def _copied(value: Any) -> Any:  # noqa: ANN401 - any variable
    """A copy of collections within collections; what else they hold is the same."""
    kind = type(value)
    if kind is set:
        return copy(value)
    if kind not in _SEQUENCES + _MAPPINGS:
        return value
    result = copy(value)
    for key, one in value.items() if kind in _MAPPINGS else enumerate(value):
        result[key] = _copied(one)
    return result


def _merged(tests: Any, before: Any, after: Any) -> Any:  # noqa: ANN401 - any variable
    """What the test has, and what a program has added; collections stay the same objects."""
    kind = type(after)
    if kind in PLAIN or type(tests) is not kind or type(before) is not kind:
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
                empty = type(value)() if type(value) in KINDS else None
                tests[key] = _merged(tests.get(key, empty), before.get(key, empty), value)
    elif list(after)[: len(before)] == list(before):
        tests.extend(list(after)[len(before) :])
    elif len(tests) == len(before) == len(after):
        for place, value in enumerate(after):
            tests[place] = _merged(tests[place], before[place], value)
    else:
        tests.clear()
        tests.extend(after)
    return tests
