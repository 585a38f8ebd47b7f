"""The order that copies share, held against a plain sorted list."""

import random

import pytest
from sortedcontainers import SortedList

from leto.kv.storage.cow_sorted_list import CowSortedList


@pytest.mark.parametrize("load", [4, 8, 1000])
def test_copies_change_apart_from_each_other(load):
    dice = random.Random(load)
    order = CowSortedList()
    order._reset(load)  # so that few elements have many runs
    pairs = [(order, SortedList())]
    for _ in range(3_000):
        order, model = dice.choice(pairs)
        change(order, model, dice)
        if len(pairs) < 5:
            pairs.append((order.copy(), model.copy()))
        elif dice.random() < 0.05:
            del pairs[dice.randrange(5)]

        for order, model in pairs:
            assert list(order) == list(model)
            assert len(order) == len(model)
            order._check()


def change(order, model, dice):
    """Do the same to both."""
    match dice.choice(["add", "add", "remove", "pop", "update", "cut", "clear"]):
        case "add":
            element = dice.randrange(1_000)
            order.add(element)
            model.add(element)
        case "remove" if model:
            element = dice.choice(model)
            order.remove(element)
            model.remove(element)
        case "pop" if model:
            assert order.pop() == model.pop()
        case "update":
            elements = [dice.randrange(1_000) for _ in range(dice.randrange(30))]
            order.update(iter(elements))
            model.update(elements)
        case "cut" if model:
            first = dice.randrange(len(model))
            after = min(len(model), first + dice.randrange(20))
            assert order[first] == model[first]
            del order[first:after]
            del model[first:after]
        case "clear" if dice.random() < 0.1:
            order.clear()
            model.clear()


@pytest.mark.parametrize("load", [4, 1000])
def test_a_fork_changes_and_the_order_does_not(load):
    dice = random.Random(load)
    order = CowSortedList()
    order._reset(load)
    model = SortedList()
    for _ in range(200):
        fork, fork_model = order.fork(), model.copy()
        for _ in range(dice.randrange(10)):
            change(fork, fork_model, dice)
            assert list(fork) == list(fork_model)
            fork._check()
        assert list(order) == list(model)
        order._check()

        change(order, model, dice)  # the fork is not used any more
