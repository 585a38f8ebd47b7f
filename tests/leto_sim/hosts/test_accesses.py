"""The estimate of the memory that a line uses."""

import heapq
import sys
import threading
from collections import defaultdict
from types import SimpleNamespace

import pytest

from leto_sim.hosts.accesses import AccessFinder


class Shop:
    __slots__ = ("__dict__", "__weakref__", "slot")
    opened = 0

    def __init__(self):
        self.count, self.slot, self.heap = 0, [], []
        self.rows, self.other = {"key": []}, {"key": 1}
        self.local, self.inner = threading.local(), SimpleNamespace(value=0)

    @property
    def computed(self):
        raise AssertionError("the program's code has run")

    def __getattr__(self, name):
        raise AssertionError("the program's code has run")


class Stop(Exception):
    pass


def accesses_of(finder, statement, shop, variables):
    def on_event(frame, event, _argument):
        if event == "line":
            raise Stop(finder.find(frame))
        return on_event

    exec(f"def function(shop, key='key', value=1):\n global total; {statement}", variables)
    other = sys.gettrace()
    try:
        sys.settrace(on_event)
        variables["function"](shop)
    except Stop as stop:
        return stop.args[0]
    finally:
        sys.settrace(other)


@pytest.mark.parametrize(
    "one, other, is_conflict",
    [
        ("shop.count += 1", "shop.count", True),
        ("shop.count = value", "shop.rows", False),
        ("shop.inner.value = 1", "shop.inner.value", True),
        ("shop.rows[key] = value", "len(shop.rows)", True),
        ("shop.rows[key] = shop.other[key]", "len(shop.other)", False),
        ("shop.rows[key].append(1)", "shop.rows.get(key)", True),
        ("shop.rows.get(key)", "shop.rows.get(key)", False),
        ("shop.slot.append(1)", "shop.slot[0]", True),
        ("heapq.heappush(shop.heap, 1)", "shop.heap[0]", True),
        ("Shop.opened += 1", "shop.opened", True),
        ("total = 1", "print(total)", True),
        ("shop.local.value = 1", "shop.local.value = 2", False),
        ("shop.computed.x = 1", "shop.missing.x", False),
    ],
)
def test_two_lines_conflict_if_one_changes_what_the_other_uses(one, other, is_conflict):
    finder, shop, variables = AccessFinder(), Shop(), {"Shop": Shop, "heapq": heapq}

    first, second = (accesses_of(finder, line, shop, variables) for line in (one, other))

    assert is_conflict == any(first[at] or second[at] for at in first.keys() & second.keys())


def test_a_new_object_at_the_address_of_an_old_one_is_another_location():
    finder = AccessFinder()

    locations = [[*accesses_of(finder, "shop.count = 1", Shop(), {})] for _ in range(20)]

    assert 20 == len({location for (location,) in locations})


def test_looking_for_an_attribute_does_not_create_it():
    shop = Shop()
    shop.__dict__ = defaultdict(list)

    accesses_of(AccessFinder(), "shop.missing", shop, {})

    assert {} == vars(shop)
