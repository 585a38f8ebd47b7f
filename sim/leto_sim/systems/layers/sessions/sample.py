"""A replicated class with random fields, and a plain Python object that behaves the same.

Both run the same changes. If one raises, the replicated object must roll the whole command back;
the plain one is replaced with a copy that was made before.
"""

from collections.abc import Mapping
from copy import deepcopy
from functools import lru_cache, partial
from random import Random
from types import GenericAlias, SimpleNamespace
from typing import Any, Final

import attrs
from sortedcontainers import SortedDict, SortedList

from leto.replicated import Machine, command
from leto.replicated.codec import Type
from leto.replicated.machine import context_of
from leto_sim.systems.layers.sessions.object_operations import change, describe
from leto_sim.systems.layers.sessions.object_types import (
    draw_field_type,
    draw_value,
    draw_value_type,
)

# ruff: noqa: ANN401 - a target is either kind of object

CLASS_COUNT: Final = 2_000
"""How many different classes a process generates. The library caches the codecs of each."""

_KEYED_FIELDS: Final[Mapping[Type, Any]] = {
    SortedList[str]: partial(SortedList, key=len),
    SortedDict[int, list[int]]: partial(SortedDict, abs),
}


@attrs.frozen
class Sample:
    """A generated class.

    Attributes:
        machine_class: The replicated class. Its commands `run` and `run_with_side_effect` take a
            seed, the number of changes, whether to raise at the end, and an argument.
        fields: The type of each field by its path, such as `inner.field0`.
        defaults: The default of each field by its path.
        argument_type: The type of that argument, and of the field `passed`, which stores it.
    """

    machine_class: type[Machine]
    fields: Mapping[str, Type]
    defaults: Mapping[str, object]
    argument_type: Type

    def new_plain_object(self) -> SimpleNamespace:
        """Return an ordinary Python object with the same fields as a new replicated one."""
        target = SimpleNamespace(inner=SimpleNamespace())
        for path, default in self.defaults.items():
            setattr(*_place_of(target, path), deepcopy(default))
        return target

    def run(self, target: Any, seed: int, count: int, argument: Any, *, fails: bool) -> Any:
        """Do to either kind of object what the command `run` does, and return its result."""
        return _run(self.fields, target, seed, count, argument, fails=fails)

    def change(self, target: Any, seed: int) -> str:
        """Make one random change to either kind of object, or to a copy of one of its values."""
        return _change_field(self.fields, target, Random(seed))

    def describe(self, target: Any) -> str:
        """Return all fields of either kind of object as text."""
        return describe({path: getattr(*_place_of(target, path)) for path in self.fields})


@lru_cache(CLASS_COUNT)
def generate(number: int) -> Sample:
    """Generate the class with this number."""
    rng = Random(number)
    paths = [f"field{index}" for index in range(rng.randint(1, 3))] + ["inner.field0"]
    fields = {path: draw_field_type(rng) for path in paths}
    fields["passed"] = argument_type = draw_value_type(rng)
    if rng.randrange(3) == 0:  # an argument may also be a list or dict
        origin, key_types = rng.choice(((list, ()), (dict, (str,))))
        fields["passed"] = argument_type = GenericAlias(origin, (*key_types, argument_type))
    defaults = {path: draw_value(rng, annotation) for path, annotation in fields.items()}
    if rng.randrange(4) == 0:
        fields["keyed"] = rng.choice(list(_KEYED_FIELDS))
        defaults["keyed"] = _KEYED_FIELDS[fields["keyed"]]()

    def run(self: Any, seed: int, count: int, fails: bool, argument: Any) -> Any:  # noqa: FBT001
        return _run(dict(field_items), self, seed, count, argument, fails=fails)

    def run_with_side_effect(self: Any, seed: int, count: int, fails: bool, argument: Any) -> Any:  # noqa: FBT001
        self.not_a_field.append(seed)  # a program's mistake, for which the command must fail
        return run(self, seed, count, fails, argument)

    field_items = tuple(fields.items())
    for method in (run, run_with_side_effect):
        method.__annotations__ |= {"argument": argument_type, "return": tuple[str, argument_type]}  # type: ignore[valid-type]
    inner_class = _machine_class(
        {"field0": fields["inner.field0"]}, {"field0": defaults["inner.field0"]}
    )
    machine_class = _machine_class(
        {**{path: fields[path] for path in fields if "." not in path}, "inner": inner_class},
        {
            **{path: defaults[path] for path in fields if "." not in path},
            "not_a_field": [],
            "run": command(run),
            "run_with_side_effect": command(run_with_side_effect),
        },
    )
    return Sample(machine_class, fields, defaults, argument_type)


def _machine_class(fields: Mapping[str, Type], members: Mapping[str, object]) -> type[Machine]:
    return type("Generated", (Machine,), {"__annotations__": fields, **members})


def _run(
    fields: Mapping[str, Type], target: Any, seed: int, count: int, argument: Any, *, fails: bool
) -> tuple[str, object]:
    """Make `count` changes and store `argument`; return their results and the last argument."""
    rng = Random(seed)
    results = [_change_field(fields, target, rng) for _ in range(count)]
    last_argument, target.passed = target.passed, argument
    if fails:
        raise ZeroDivisionError
    return "; ".join(results), last_argument


def _change_field(fields: Mapping[str, Type], target: Any, rng: Random) -> str:
    path = rng.choice(list(fields))
    owner, name = _place_of(target, path)
    return change(rng, fields[path], getattr(owner, name), partial(_assign, owner, name))


def _assign(owner: Any, name: str, value: Any) -> None:
    """Assign a field. As in a machine, a sorted collection keeps the key function of its field."""
    old = getattr(owner, name)
    key = getattr(old, "key", None)
    # Like a plain object, a draft holds the assigned object itself until the command ends.
    converts = isinstance(owner, Machine) and context_of(owner).recorder is None
    if not converts and key is not None and value is not old:
        value = SortedDict(key, value) if isinstance(old, dict) else SortedList(value, key)
    setattr(owner, name, value)


def _place_of(target: Any, path: str) -> tuple[Any, str]:
    """Return the object that has the field at `path`, and the field's name."""
    return (target.inner if "." in path else target), path.rpartition(".")[2]
