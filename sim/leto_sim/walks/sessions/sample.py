"""A replicated object with a field of each kind, and a plain Python object that behaves the same.

Both run the same operations. If one raises, the replicated object must roll the whole command back;
the plain one is replaced with a copy that was made before.
"""

import operator
from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from types import SimpleNamespace
from typing import Any, Final, TypeAlias

from leto.replicated import Machine, command

Value: TypeAlias = int | float | str | bytes | tuple[int, str] | None
Operation: TypeAlias = tuple[str, int, Value]  # a name in `OPERATIONS`, and its two arguments
VALUES: Final[Sequence[Value]] = (
    *(0, -1, 1 << 70, 0.1, -0.0, 1e300, float("inf"), None),
    *("", "a", "\0é\U0001f600", "x" * 50, b"", b"a", b"\xff\0", (1, "a")),
)


def _replace(field_name: str) -> Callable[[Any, int, Value], None]:
    """Return an operation that assigns a field a new container with the same elements."""
    return lambda target, _n, _value: setattr(
        target, field_name, deepcopy(getattr(target, field_name))
    )


OPERATIONS: Final[Mapping[str, Callable[[Any, int, Value], object]]] = {
    "assign": lambda target, _n, value: setattr(target, "value", value),
    "assign nested": lambda target, _n, value: setattr(target.inner, "value", value),
    "append nested": lambda target, _n, value: target.inner.items.append(value),
    "dict set": lambda target, n, value: operator.setitem(target.mapping, n, value),
    "dict delete": lambda target, n, _value: operator.delitem(target.mapping, n),
    "dict pop": lambda target, n, value: target.mapping.pop(n, value),
    "dict popitem": lambda target, _n, _value: target.mapping.popitem(),
    "dict setdefault": lambda target, n, value: target.mapping.setdefault(n, value),
    "dict update": lambda target, n, value: target.mapping.update({n: value, n + 1: n}),
    "dict or": lambda target, n, value: target.mapping.__ior__({n: value}) and None,
    "dict clear": lambda target, _n, _value: target.mapping.clear(),
    "dict replace": _replace("mapping"),
    "list append": lambda target, _n, value: target.items.append(value),
    "list extend": lambda target, n, value: target.items.extend([value, n]),
    "list add": lambda target, _n, value: len(target.items.__iadd__([value])),
    "list repeat": lambda target, n, _value: len(target.items.__imul__(n % 3)),
    "list insert": lambda target, n, value: target.items.insert(n, value),
    "list set": lambda target, n, value: operator.setitem(target.items, n, value),
    "list splice": lambda target, n, value: operator.setitem(target.items, slice(n, 2), [value]),
    "list delete": lambda target, n, _value: operator.delitem(target.items, n),
    "list cut": lambda target, n, _value: operator.delitem(target.items, slice(n, None)),
    "list pop": lambda target, n, _value: target.items.pop(n),
    "list remove": lambda target, _n, value: target.items.remove(value),
    "list reverse": lambda target, _n, _value: target.items.reverse(),
    "list sort": lambda target, n, _value: target.items.sort(key=repr, reverse=n < 0),
    "list clear": lambda target, _n, _value: target.items.clear(),
    "list replace": _replace("items"),
    "set add": lambda target, n, _value: target.members.add(n),
    "set remove": lambda target, n, _value: target.members.remove(n),
    "set discard": lambda target, n, _value: target.members.discard(n),
    "set update": lambda target, n, _value: target.members.update({n, n + 2}, [1]),
    "set subtract": lambda target, n, _value: target.members.difference_update([n, 1]),
    "set and": lambda target, n, _value: len(target.members.__iand__({n, 0, 1})),
    "set xor": lambda target, n, _value: len(target.members.__ixor__({n, 0})),
    "set union": lambda target, n, _value: setattr(target, "members", target.members | {n}),
    "set query": lambda target, n, _value: sorted(target.members.intersection([n, 1])),
    "set clear": lambda target, _n, _value: target.members.clear(),
    "raise": lambda _target, _n, _value: 1 // 0,
}


class Inner(Machine):
    """A machine that is a field of another one."""

    value: Value = None
    items: list[Value]


class Sample(Machine):
    """The replicated object."""

    value: Value = None
    mapping: dict[int, Value]
    items: list[Value]
    members: set[int]
    inner: Inner
    not_a_field = []  # type: ignore[var-annotated]  # noqa: RUF012 - a program's mistake

    @command
    def run(self, operations: tuple[Operation, ...]) -> str:
        """Run the operations on this object as one replicated command; return their results."""
        return run_operations(self, operations)

    @command
    def run_with_side_effect(self, operations: tuple[Operation, ...]) -> str:
        """Like `run`, but also change a variable that is not replicated, so that it must fail."""
        results = run_operations(self, operations)
        self.not_a_field.append(results)
        return results


def new_plain_object() -> SimpleNamespace:
    """Return an ordinary Python object with the same fields as a new replicated `Sample`."""
    inner = SimpleNamespace(value=None, items=[])
    return SimpleNamespace(value=None, mapping={}, items=[], members=set(), inner=inner)


def run_operations(target: object, operations: Sequence[Operation]) -> str:
    """Run operations on either kind of object, and return their results as text."""
    return repr(
        [
            OPERATIONS[operation_name](target, integer_argument, value)
            for operation_name, integer_argument, value in operations
        ]
    )


def describe(target: Any) -> str:  # noqa: ANN401 - either kind of object
    """Return all fields as text, which also distinguishes 0 from -0.0, and shows the order."""
    containers = dict(target.mapping), list(target.items), sorted(target.members)
    return repr((target.value, *containers, target.inner.value, list(target.inner.items)))
