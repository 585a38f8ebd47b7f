"""Dicts, lists and sets in fields, against Python's own."""

from hypothesis import given
from hypothesis import strategies as st

from leto.replicated import Machine
from leto.replicated.machine import context_of

KEYS = st.sampled_from("abcd")
NUMBERS = st.integers(0, 5)
PAIRS = st.lists(st.tuples(KEYS, NUMBERS), max_size=4)
ON_DICTS = st.one_of(
    st.tuples(st.just("__setitem__"), KEYS, NUMBERS),
    st.tuples(st.just("__delitem__"), KEYS),
    st.tuples(st.just("pop"), KEYS),
    st.tuples(st.just("pop"), KEYS, NUMBERS),
    st.tuples(st.just("popitem")),
    st.tuples(st.just("clear")),
    st.tuples(st.just("setdefault"), KEYS, NUMBERS),
    st.tuples(st.just("update"), PAIRS),
    st.tuples(st.just("__ior__"), PAIRS.map(dict)),
)
SLICES = st.slices(4)
ON_LISTS = st.one_of(
    st.tuples(st.just("append"), NUMBERS),
    st.tuples(st.just("extend"), st.lists(NUMBERS, max_size=3)),
    st.tuples(st.just("__iadd__"), st.lists(NUMBERS, max_size=3)),
    st.tuples(st.just("__imul__"), st.integers(0, 2)),
    st.tuples(st.just("insert"), st.integers(-5, 5), NUMBERS),
    st.tuples(st.just("pop")),
    st.tuples(st.just("pop"), st.integers(-5, 5)),
    st.tuples(st.just("remove"), NUMBERS),
    st.tuples(st.sampled_from(("clear", "reverse", "sort"))),
    st.tuples(st.just("__setitem__"), st.integers(-5, 5), NUMBERS),
    st.tuples(st.just("__setitem__"), SLICES, st.lists(NUMBERS, max_size=3)),
    st.tuples(st.just("__delitem__"), st.integers(-5, 5) | SLICES),
)
OTHERS = st.lists(KEYS, max_size=3).map(set)
ON_SETS = st.one_of(
    st.tuples(st.sampled_from(("add", "discard", "remove")), KEYS),
    st.tuples(st.just("clear")),
    st.tuples(st.sampled_from(("update", "difference_update")), OTHERS),
    st.tuples(st.sampled_from(("__ior__", "__iand__", "__isub__", "__ixor__")), OTHERS),
    st.tuples(st.sampled_from(("union", "difference", "intersection")), OTHERS),
    st.tuples(st.sampled_from(("issubset", "issuperset", "isdisjoint")), OTHERS),
    st.tuples(st.sampled_from(("__and__", "__or__", "__sub__", "__xor__", "__le__")), OTHERS),
)


class Bag(Machine):
    by_name: dict[str, int]
    in_order: list[int]
    names: set[str]


def outcome(content, name, *arguments):
    try:
        result = getattr(content, name)(*arguments)
    except (LookupError, ValueError) as error:
        return type(error)
    return None if result is content else result


def follow(field, plain, works, after):
    """Do the same to both; then take the last of it back."""
    bag = Bag()
    changes = context_of(bag).undo_log
    changes.commit()
    for batch in (works, after):
        before = list(getattr(bag, field)), plain.copy()
        changes.begin()
        for name, *arguments in batch:
            expected = outcome(plain, name, *arguments)
            assert expected == outcome(getattr(bag, field), name, *arguments)
            assert plain == getattr(bag, field)
        if batch is works:
            changes.commit()
    changes.roll_back()
    assert before == (list(getattr(bag, field)), getattr(bag, field))


@given(st.lists(ON_DICTS), st.lists(ON_DICTS))
def test_a_dict_is_one_and_can_be_taken_back(works, after):
    follow("by_name", {}, works, after)


@given(st.lists(ON_LISTS), st.lists(ON_LISTS))
def test_a_list_is_one_and_can_be_taken_back(works, after):
    follow("in_order", [], works, after)


@given(st.lists(ON_SETS), st.lists(ON_SETS))
def test_a_set_is_one_and_can_be_taken_back(works, after):
    follow("names", set(), works, after)
