"""Tests of the mirroring of one variable."""

from collections import OrderedDict, deque
from copy import deepcopy
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto_sim.hosts.isolation.variables import MirroredVariable

numbers = st.integers(0, 3)
values = st.recursive(
    numbers | st.sets(numbers),
    lambda inner: (
        st.lists(inner, max_size=2)
        | st.lists(inner, max_size=2).map(deque)
        | st.dictionaries(numbers, inner)
    ),
    max_leaves=8,
)


def mirrored(test):
    program = deepcopy(test)
    return program, MirroredVariable(test, program, "value")


@given(st.lists(values, min_size=5))
def test_the_test_sees_each_value_of_a_single_program(history):
    test = SimpleNamespace(value=None)
    program, mirror = mirrored(test)

    for program.value in history:
        if change := mirror.take_change():
            mirror.apply_to_test(change)

        assert program.value == test.value
        assert mirror.take_change() is None


@pytest.mark.parametrize(
    "create, modify",
    [
        (list, lambda value: value.append(1)),
        (set, lambda value: value.remove(1)),
        (OrderedDict.fromkeys, lambda value: value.pop(1)),
        (lambda items: {"log": deque(items)}, lambda value: value["log"].append(1)),
        (lambda items: [[], {"log": list(items)}], lambda value: value[1]["log"].append(1)),
    ],
)
def test_only_the_difference_is_copied(create, modify):
    test = SimpleNamespace(value=create(range(2_000)))
    program, mirror = mirrored(test)

    modify(program.value)
    change = mirror.take_change()
    mirror.apply_to_test(change)

    assert program.value == test.value
    assert len(change.data) < 500


def test_the_changes_of_two_programs_accumulate():
    test = SimpleNamespace(value={"slots": [0, 0]})

    for number, (program, mirror) in enumerate([mirrored(test), mirrored(test)]):
        program.value["slots"][number] = 7
        program.value.update(log=[number], starts=1)
        mirror.apply_to_test(mirror.take_change())

    assert {"slots": [7, 7], "log": [0, 1], "starts": 2} == test.value
