from itertools import batched

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.kv import KeyValueMachine
from leto.kv.storage.buckets import BucketedDict
from leto.kv.storage.packed_dict import PackedDict, pack_dict, unpack_if_needed
from leto.kv.storage.prng import Prng
from leto.steps import run_steps

STRINGS = st.sampled_from([b"", b"a", b"b", b"ab", b"aa", b"ba"] * 6 + [b"\xff", b"a\xfeb"])
CHANGES = st.lists(st.tuples(STRINGS, st.none() | STRINGS), max_size=20)


def observe(strings):
    samples = [run_steps(strings.sample(count, Prng(count + 9))) for count in (-3, 1, 3, 200)]
    scans = [strings.scan(cursor, 1) for cursor in (0, 2**31, 2**32)]
    return len(strings), list(strings), list(strings.items()), samples, scans


@given(CHANGES)
def test_a_packed_dictionary_behaves_like_a_bucketed_one_and_its_copies_do_not_change(changes):
    strings, reference = PackedDict(), BucketedDict()
    for key, value in changes:
        copy, items_before = strings.copy(), list(reference.items())

        if value is None:
            assert reference.pop(key) == strings.pop(key)
        else:
            strings = unpack_if_needed(strings, key, value)
            assert reference.set(key, value) == strings.set(key, value)

        assert reference.get(key) == strings.get(key)
        assert items_before == list(copy.items())
    assert observe(reference) == observe(strings)


def test_a_dictionary_is_unpacked_before_it_would_have_a_second_bucket():
    strings, reference, forms = PackedDict(), BucketedDict(), []
    for key in [b"%d" % number for number in range(130)]:
        strings = unpack_if_needed(strings, key, b"")
        strings.set(key, b"")
        reference.set(key, b"")
        forms.append(type(strings))

        assert list(reference) == list(strings)
    assert [PackedDict] * 127 + [BucketedDict] * 3 == forms


def test_a_key_that_spells_several_items_is_not_found():
    strings = pack_dict([b"a", b"c"], [b"b", b"d"])

    assert [(b"a", b"b"), (b"c", b"d")] == list(strings.items())
    assert b"a\xfeb\xffc" not in strings


def test_repeated_keys_markers_and_long_values_are_not_packed():
    assert pack_dict([b"a", b"a"], [b"1", b"2"]) is None
    assert pack_dict([b"a"], [b"\xfe"]) is None
    assert pack_dict([b"a"], [bytes(2_000)]) is None


def words(prefix, count):
    return [b"%b%015d" % (prefix, number) for number in range(count)]


def interleave(fields, values):
    return [string for pair in zip(fields, values, strict=True) for string in pair]


@pytest.mark.parametrize("per_command", [1, 10, 100])
@pytest.mark.parametrize("command, width", [(b"HSET", 2), (b"SADD", 1)])
def test_a_hundred_short_items_are_packed(command, width, per_command):
    machine, strings = KeyValueMachine(), words(b"s", 100 * width)

    for part in batched(strings, per_command * width, strict=True):
        machine.apply((command, b"k", *part), 1)

    value = machine._databases.database_0.get(b"k")
    packed = value.fields if command == b"HSET" else value.members
    assert PackedDict is type(packed)


@pytest.mark.parametrize(
    "fields, value, form",
    [
        (words(b"f", 20), b"new", PackedDict),
        ([*words(b"g", 9), *words(b"g", 9)], b"", PackedDict),
        (words(b"g", 28), b"new", BucketedDict),
        (words(b"f", 20), b"\xff", BucketedDict),
        (words(b"f", 20), bytes(1_000), BucketedDict),
    ],
    ids=["old fields", "repeated fields", "too many", "a marker", "too long"],
)
def test_many_fields_are_written_and_read_at_once_as_they_are_one_by_one(fields, value, form):
    together, singly = KeyValueMachine(), KeyValueMachine()
    for machine in (together, singly):
        machine.apply((b"HSET", b"k", *interleave(words(b"f", 100), words(b"v", 100))), 1)
    asked = [b"missing", *words(b"f", 30), *fields]

    added = together.apply((b"HSET", b"k", *interleave(fields, [value] * len(fields))), 1)

    assert sum(singly.apply((b"HSET", b"k", field, value), 1) for field in fields) == added
    expected = tuple(singly.read((b"HGET", b"k", field), 1) for field in asked)
    assert expected == together.read((b"HMGET", b"k", *asked), 1)
    assert singly.read((b"HGETALL", b"k"), 1) == together.read((b"HGETALL", b"k"), 1)
    assert singly.memory_bytes == together.memory_bytes
    assert form is type(together._databases.database_0.get(b"k").fields)
