"""The copy-on-write sorted list, compared with the `SortedList` of sortedcontainers."""

import random

import pytest
from sortedcontainers import SortedList

from leto.kv.storage.cow_sorted_list import CowSortedList
from leto.steps import run_steps

CHANGES = "add", "add", "remove", "remove", "update", "extend", "sort", "cut", "clear"


def change_both(order, model, prng):
    """Make the same random change to a sorted list and to its model."""
    match prng.choice(CHANGES):
        case "add":
            element = prng.randrange(1_000)
            order.add(element)
            model.add(element)
        case "remove" if model:
            element = prng.choice(model)
            order.remove(element)
            model.remove(element)
        case "update":
            elements = [prng.randrange(1_000) for _ in range(prng.randrange(20))]
            order.update(iter(elements))
            model.update(elements)
        case "extend":
            elements = [max(model, default=0) + offset for offset in range(prng.randrange(10))]
            order.extend(elements)
            model += elements
        case "sort":
            elements = [prng.randrange(1_000) for _ in range(prng.randrange(15))]
            order.extend(elements[:5])
            for element in elements[5:]:
                order.append(element)
            run_steps(order.sort())
            model += elements
        case "cut":
            start = prng.randrange(len(model) + 1)
            stop = start + prng.randrange(30)
            order.remove_range(start, stop)
            del model[start:stop]
        case "clear" if prng.random() < 0.1:
            order.remove_range(0, len(model))
            model.clear()


def assert_equal(order, model, prng):
    """Compare all elements, and the results of some random lookups."""
    assert (len(order), list(order)) == (len(model), list(model))
    element = prng.randrange(1_100)
    assert order.bisect_left(element) == model.bisect_left(element)
    start, stop = prng.randrange(len(model) + 2), prng.randrange(len(model) + 2)
    assert list(order.islice(start, stop)) == list(model.islice(start, stop))
    assert list(order.islice(start, stop, reverse=True)) == list(
        model.islice(start, stop, reverse=True)
    )
    if start < len(model):
        assert order[start] == model[start]


@pytest.mark.parametrize("chunk_length", [1, 6, 500])
def test_copies_change_independently(chunk_length):
    prng = random.Random(chunk_length)
    pairs = [(CowSortedList(chunk_length), SortedList())]
    for _ in range(1_000):
        order, model = prng.choice(pairs)
        change_both(order, model, prng)
        if len(pairs) < 4:
            pairs.append((order.copy(), model.copy()))
        elif prng.random() < 0.05:
            del pairs[prng.randrange(4)]

        for order, model in pairs:
            assert_equal(order, model, prng)


@pytest.mark.parametrize("chunk_length", [4, 500])
def test_changes_of_a_fork_do_not_affect_its_parent(chunk_length):
    prng = random.Random(chunk_length)
    order, model = CowSortedList(chunk_length), SortedList()
    for _ in range(200):
        fork, fork_model = order.fork(), model.copy()
        for _ in range(prng.randrange(10)):
            change_both(fork, fork_model, prng)
            assert_equal(fork, fork_model, prng)
        fork.shrink(10)
        assert_equal(order, model, prng)

        change_both(order, model, prng)
