import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.kv.storage import buckets as module
from leto.kv.storage.buckets import BucketedDict
from leto.kv.storage.prng import Prng

KEYS = st.integers(0, 40).map(lambda number: b"%d" % number)
CHANGES = st.lists(st.tuples(KEYS, st.none() | st.integers()), max_size=60)


@pytest.fixture(autouse=True)
def small_buckets(monkeypatch):
    monkeypatch.setattr(module, "BUCKET_SIZE", 2)


def change(elements, key, value):
    return elements.pop(key) if value is None else elements.set(key, value)


@given(CHANGES, CHANGES)
def test_elements_are_those_of_a_dict_and_a_copy_made_by_setting_them_is_the_same(before, after):
    elements, model, again = BucketedDict(), {}, BucketedDict()
    for key, value in before:
        assert model.get(key) == change(elements, key, value)
        model.pop(key, None) if value is None else model.update({key: value})
    for key, value in elements.items():
        again.set(key, value)
    view = elements.copy()
    for key, value in after:
        change(elements, key, value)
        change(again, key, value)

    assert model == dict(view.items())
    assert all(value == view.get(key) for key, value in model.items())
    assert len(model) == len(view) == len(list(view))
    assert list(elements.items()) == list(again.items())


@given(CHANGES, CHANGES)
def test_a_scan_lists_all_that_lasts_while_buckets_are_split_and_joined(before, after):
    elements = BucketedDict()
    for key, value in before:
        change(elements, key, value)
    lasting, (cursor, found) = set(elements), elements.scan(0, 1)
    for key, value in after:
        change(elements, key, value)
        lasting &= set(elements)
        if cursor:
            cursor, more = elements.scan(cursor, 1)
            found += more
    found += elements.scan(cursor, 1_000)[1] if cursor else []

    assert lasting <= {key for key, _ in found}


def test_each_element_is_chosen_as_often():
    elements, chance = BucketedDict(), Prng()
    for number in range(50):
        elements.set(b"%d" % number, number)

    chosen = [elements.random_key(chance) for _ in range(10_000)]

    assert all(100 < chosen.count(key) < 300 for key in elements)


def test_a_change_copies_one_bucket_of_those_that_a_copy_has_too():
    elements = BucketedDict()
    for number in range(50):
        elements.set(b"%d" % number, number)
    copy = elements.copy()

    copy.set(b"7", 0)

    shared = [one is other for one, other in zip(elements._buckets, copy._buckets, strict=True)]
    assert 1 == shared.count(False)
