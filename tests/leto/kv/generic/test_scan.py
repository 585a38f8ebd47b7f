import pytest

from leto.kv import KeyValueMachine, errors
from leto.kv.errors import call_or_error_reply
from leto.kv.generic.scan import scan
from leto.kv.storage.keyspace import Keyspace
from leto.levels import ORDERED_SCANS_LEVEL

KEYS = [b"user:%d" % number for number in range(100)] + [b"", b"*"]


@pytest.fixture
def keyspace():
    keyspace = Keyspace()
    for key in KEYS:
        keyspace.put(key, b"v")
    return keyspace


def call(keyspace, *arguments):
    reply = scan(keyspace, (b"SCAN", *arguments), 0)
    assert isinstance(reply, tuple)
    cursor, keys = reply
    assert isinstance(cursor, bytes)
    assert isinstance(keys, tuple)
    return cursor, [key for key in keys if isinstance(key, bytes)]


def test_from_0_to_0_each_key_is_listed_once(keyspace):
    cursor, found = call(keyspace, b"0")
    calls = 1
    while cursor != b"0":
        cursor, more = call(keyspace, cursor)
        found += more
        calls += 1

    assert sorted(KEYS) == sorted(found)
    assert 5 < calls <= 11


@pytest.mark.parametrize("cursor", [b"16384", b"-1"])
def test_there_is_nothing_behind_the_last_key(keyspace, cursor):
    assert (b"0", []) == call(keyspace, cursor)


@pytest.mark.parametrize(
    "options, count",
    [
        ((b"MATCH", b"user:1?"), 10),
        ((b"match", b"*"), 102),
        ((b"MATCH", b"nobody"), 0),
        ((b"TYPE", b"string"), 102),
        ((b"type", b"HASH"), 0),
        ((b"MATCH", b"user:*", b"TYPE", b"String"), 100),
        ((b"MATCH", b"nobody", b"MATCH", b"user:7"), 1),
    ],
)
def test_what_does_not_fit_is_not_listed(keyspace, options, count):
    cursor, found = call(keyspace, b"0", b"COUNT", b"1000", *options)

    assert b"0" == cursor
    assert count == len(found)


@pytest.mark.parametrize("cursor", [b"x", b"0 ", b"1.5"])
def test_what_is_no_cursor_is_refused(keyspace, cursor):
    assert errors.INVALID_CURSOR == call_or_error_reply(
        scan, keyspace, (b"SCAN", cursor, b"nonsense"), 0
    )


@pytest.mark.parametrize(
    "options, error",
    [
        ((b"MATCH",), errors.SYNTAX),
        ((b"LIMIT", b"7"), errors.SYNTAX),
        ((b"COUNT", b"0"), errors.SYNTAX),
        ((b"COUNT", b"many"), errors.NOT_AN_INTEGER),
    ],
)
def test_options_that_make_no_sense_are_refused(keyspace, options, error):
    assert error == call_or_error_reply(scan, keyspace, (b"SCAN", b"0", *options), 0)


def test_an_empty_pattern_fits_the_empty_key_alone():
    keyspace = Keyspace()
    for key in (b"", b"a"):
        keyspace.put(key, b"1")

    assert (b"0", (b"",)) == scan(keyspace, (b"SCAN", b"0", b"MATCH", b""), 0)


def machine_at(level):
    machine = KeyValueMachine()
    machine.set_command_level(level)
    return machine


@pytest.mark.parametrize("size", [3, 128])
def test_zscan_returns_a_small_sorted_set_at_once_in_score_order(size):
    machine = machine_at(ORDERED_SCANS_LEVEL)
    for score in reversed(range(size)):
        machine.apply((b"ZADD", b"z", b"%d" % score, b"m%d" % score), 0)

    reply = machine.read((b"ZSCAN", b"z", b"0", b"COUNT", b"1"), 0)

    expected = [word for score in range(size) for word in (b"m%d" % score, b"%d" % score)]
    assert (b"0", tuple(expected)) == reply


def test_sscan_returns_up_to_512_integers_at_once_in_numerical_order():
    machine = machine_at(ORDERED_SCANS_LEVEL)
    members = tuple([b"%d" % number for number in range(-12, 500)])
    machine.apply((b"SADD", b"s", *reversed(members)), 0)

    assert (b"0", members) == machine.read((b"SSCAN", b"s", b"0"), 0)
    machine.apply((b"SADD", b"s", b"500"), 0)
    assert machine.read((b"SSCAN", b"s", b"0"), 0) != (b"0", (*members, b"500"))


def test_zscan_in_an_older_log_keeps_the_order_of_insertion():
    machine = machine_at(ORDERED_SCANS_LEVEL - 1)
    machine.apply((b"ZADD", b"z", b"2", b"b", b"1", b"a"), 0)

    assert (b"0", (b"b", b"2", b"a", b"1")) == machine.apply((b"ZSCAN", b"z", b"0"), 0)
