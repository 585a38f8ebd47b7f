"""Work in steps ends as if it were done at once."""

from random import Random
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto import steps as module
from leto.steps import (
    ELEMENTS_AT_ONCE,
    EarlyResult,
    Incremental,
    release,
    run_steps,
    run_to_end,
    sort_chunks,
    sort_in_steps,
)


def test_elements_come_into_their_order_and_equal_ones_keep_theirs():
    scores = [(number * 7919 % 50 / 10, number) for number in range(50 * ELEMENTS_AT_ONCE)]
    wholes = [float(int(score)) if number % 2 else int(score) for score, number in scores]

    assert sorted(scores) == run_steps(sort_in_steps(scores))
    assert [*map(repr, sorted(wholes))] == [*map(repr, run_steps(sort_in_steps(wholes)))]


class Ranked(int):
    """An integer that can be told apart from an equal one by its identity."""


@pytest.mark.plain
@given(
    st.lists(st.lists(st.integers(-3, 3) | st.integers(), max_size=9), max_size=20),
    st.integers(1, 12),
    st.integers(2, 5),
)
def test_the_merge_equals_a_stable_sort_whatever_its_runs(numbers, run_length, runs_max):
    chunks = [[*map(Ranked, chunk)] for chunk in numbers]
    expected = sorted(element for chunk in chunks for element in chunk)

    with patch.multiple(module, _SORTED_AT_ONCE=run_length, _MERGED_RUNS_MAX=runs_max):
        actual = run_steps(sort_chunks(chunks))

    assert [*map(id, expected)] == [*map(id, actual)]


def test_no_step_sorts_many_elements():
    steps = sort_in_steps(range(10 * ELEMENTS_AT_ONCE, 0, -1))

    assert sum(1 for _ in steps) >= 2 * 10


@pytest.mark.extended
@pytest.mark.xfail(
    reason="loading a snapshot pauses a node for more than 50 ms if thousands of keys with the same"
    " expiry time, or members with the same score, share a prefix of more than 20 KB; use shorter"
    " names",
    raises=AssertionError,
)
def test_no_step_compares_many_bytes():
    compared_bytes = []  # by each comparison of the current step

    class LongName(int):
        """A stand-in for a name of 40 KB, of which only the end differs from other names."""

        def __len__(self):
            return 40_000

        def __lt__(self, other):
            compared_bytes.append(len(self))
            return int(self) < int(other)

    for _ in sort_in_steps(map(LongName, Random(1).sample(range(5_000), 5_000))):
        assert sum(compared_bytes) < 10**9  # about 50 ms
        compared_bytes.clear()


def test_what_is_listed_for_the_last_time_is_let_go_of():
    elements = [1, 2, 3]
    listed = release(elements)

    assert 1 == next(listed)
    assert 2 == len(elements)
    assert [2, 3] == list(listed)
    assert [] == elements


def test_what_steps_call_may_end_them_with_a_result():
    def look():
        raise EarlyResult("found")

    def steps():
        yield
        look()
        yield

    assert "found" == run_to_end(Incremental(steps()))
