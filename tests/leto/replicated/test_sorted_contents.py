"""Sorted collections as fields. `test_nested_collections` compares them with sortedcontainers."""

import pickle
from dataclasses import dataclass
from operator import neg

import pytest
from sortedcontainers import SortedDict, SortedList, SortedSet

from leto.replicated import BytesAdapter, Machine, NotPlain, ReadOnly
from tests.support.commands import Scripted, run


@dataclass(frozen=True, order=True)
class Cart:
    items: list[str]


class Market(Scripted):
    bids: SortedDict[int, list[str]] = SortedDict(neg)
    schedule: SortedList[tuple[float, str | None]]
    words: SortedSet[str] = SortedSet(key=len)
    by_user: dict[str, SortedList[int]]
    carts: SortedList[Cart]

    def __init__(self):
        self.bids.update({99: ["ann"], 101: ["bo"], 100: []})
        self.schedule.update([(2.0, "b"), (1.0, "a")])
        self.words.update({"bb", "aa", "c", "dd"})


@pytest.fixture
def node():
    return BytesAdapter(Market())


def test_fields_answer_range_queries_in_the_order_of_their_key_functions(node):
    market = node.machine

    assert [101, 100] == list(market.bids.irange(200, 100))
    assert (101, ["bo"]) == market.bids.peekitem(0)
    assert [(1.0, "a")] == list(market.schedule.irange(maximum=(1.5,)))
    assert ["aa", "bb", "dd"] == list(market.words.irange_key(2))


def test_elements_that_sort_equally_keep_their_order_through_a_rollback_and_a_snapshot(node):
    other = BytesAdapter(Market())
    run(node, lambda market: market.words.add("ab"))

    with pytest.raises(ZeroDivisionError):
        run(node, lambda market: (market.words.remove("aa"), 1 / 0))
    other.restore(node.snapshot())

    for words in (node.machine.words, other.machine.words, node.machine.words.copy()):
        assert ["c", "aa", "bb", "dd", "ab"] == list(words)


@pytest.mark.parametrize(
    "change",
    [
        lambda market: market.bids.popitem(),
        lambda market: market.bids.keys().__delitem__(0),
        lambda market: market.bids.setdefault(1, []),
        lambda market: market.bids[99].append("cy"),
        lambda market: market.schedule.add((0.0, "")),
        lambda market: market.schedule.clear(),
        lambda market: market.words.intersection_update(["c"]),
        lambda market: market.words.pop(),
    ],
)
def test_only_a_command_changes_them(node, change):
    before = node.snapshot()

    with pytest.raises(ReadOnly):
        change(node.machine)

    assert before == node.snapshot()


@pytest.mark.parametrize(
    "change, error, message",
    [
        (lambda market: market.schedule.add((float("nan"), "")), NotPlain, "NaN has no order"),
        (lambda market: market.schedule.add((1.0, None)), TypeError, "not supported between"),
        (lambda market: market.carts.add(Cart([])), NotPlain, "has a mutable part"),
        (lambda market: market.by_user.update(a=SortedList(key=neg)), NotPlain, "key function"),
        (lambda market: market.bids.update({"1": []}), NotPlain, "is not an int"),
    ],
)
def test_what_cannot_be_kept_in_order_is_rejected(node, change, error, message):
    before = node.snapshot()

    with pytest.raises(error, match=message):
        run(node, change)

    assert before == node.snapshot()


@pytest.mark.parametrize(
    "name, cls", [("bids", SortedDict), ("schedule", SortedList), ("words", SortedSet)]
)
def test_copies_are_ordinary_collections(node, name, cls):
    field = getattr(node.machine, name)

    for copy in (field.copy(), pickle.loads(pickle.dumps(field))):
        assert (cls, list(field), repr(field)) == (type(copy), list(copy), repr(copy))
        copy.clear()
    assert isinstance(field, cls)


def test_a_dict_field_can_become_a_sorted_one():
    class Earlier(Machine):
        bids: dict[int, list[str]] = {1: ["a"] * 250, 3: ["b"] * 250, 2: []}  # noqa: RUF012

    node = BytesAdapter(Market())

    node.restore(BytesAdapter(Earlier()).snapshot())

    assert [(3, 250), (2, 0), (1, 250)] == [(key, len(v)) for key, v in node.machine.bids.items()]
