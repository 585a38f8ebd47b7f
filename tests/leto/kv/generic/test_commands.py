import pytest

from leto.kv import command_for, errors
from leto.kv.errors import call_or_error_reply
from leto.kv.generic import commands as keys
from leto.kv.generic import database_commands
from leto.kv.storage.databases import Databases
from leto.kv.storage.keyspace import Keyspace
from leto.resp import OK, ErrorReply

NOW_MS = 1_000_000
DUE_MS = NOW_MS + 10_000
MAX = 2**63 - 1
MIN = -(2**63)


@pytest.fixture
def keyspace():
    keyspace = Keyspace()
    keyspace.advance_time(NOW_MS)
    keyspace.put(b"stays", b"v")
    keyspace.put(b"soon", b"v")
    keyspace.expire_at(b"soon", DUE_MS)
    return keyspace


def perform(keyspace, request, stamp_ms):
    return call_or_error_reply(command_for(request).function, keyspace, request, stamp_ms)


def expire(keyspace, *arguments):
    return perform(keyspace, (b"EXPIRE", *arguments), NOW_MS)


def test_del_counts_what_was_there(keyspace):
    assert 2 == keys.del_(keyspace, (b"DEL", b"soon", b"none", b"stays", b"soon"), NOW_MS)

    assert 0 == keyspace.key_count


def test_rename_takes_the_value_and_its_due_time_along(keyspace):
    assert OK == keys.rename(keyspace, (b"RENAME", b"soon", b"stays"), NOW_MS)

    assert (None, b"v") == (keyspace.get(b"soon"), keyspace.get(b"stays"))
    assert DUE_MS == keyspace.expires_at_ms(b"stays")


def test_rename_to_the_same_key_changes_nothing(keyspace):
    assert OK == keys.rename(keyspace, (b"RENAME", b"soon", b"soon"), NOW_MS)

    assert (b"v", DUE_MS) == (keyspace.get(b"soon"), keyspace.expires_at_ms(b"soon"))


@pytest.mark.parametrize(
    "key, new_key, reply",
    [
        (b"soon", b"new", 1),
        (b"soon", b"stays", 0),
        (b"soon", b"soon", 0),
        (b"none", b"stays", errors.NO_SUCH_KEY),
    ],
)
def test_renamenx_spares_what_is_there(keyspace, key, new_key, reply):
    assert reply == call_or_error_reply(
        keys.renamenx, keyspace, (b"RENAMENX", key, new_key), NOW_MS
    )

    assert keyspace.expires_at_ms(b"stays") is None


def test_exists_counts_a_key_as_often_as_it_is_named(keyspace):
    assert 3 == keys.exists(keyspace, (b"EXISTS", b"soon", b"none", b"stays", b"soon"), NOW_MS)


def test_expire_takes_seconds_and_pexpire_milliseconds(keyspace):
    assert 1 == expire(keyspace, b"stays", b"7")
    assert 1 == perform(keyspace, (b"PEXPIRE", b"soon", b"7"), NOW_MS)

    assert NOW_MS + 7_000 == keyspace.expires_at_ms(b"stays")
    assert NOW_MS + 7 == keyspace.expires_at_ms(b"soon")


def test_expireat_takes_seconds_and_pexpireat_milliseconds_since_1970(keyspace):
    assert 1 == perform(keyspace, (b"EXPIREAT", b"stays", b"1007"), NOW_MS)
    assert 1 == perform(keyspace, (b"PEXPIREAT", b"soon", b"1000007"), NOW_MS)

    assert NOW_MS + 7_000 == keyspace.expires_at_ms(b"stays")
    assert NOW_MS + 7 == keyspace.expires_at_ms(b"soon")


def test_expire_of_no_key_answers_zero(keyspace):
    assert 0 == expire(keyspace, b"none", b"7")


@pytest.mark.parametrize("seconds", [b"0", b"-1", b"%d" % -(MAX // 1000)])
def test_expire_in_the_past_deletes(keyspace, seconds):
    assert 1 == expire(keyspace, b"stays", seconds)

    assert keyspace.get(b"stays") is None


@pytest.mark.parametrize(
    "key, seconds, options, reply",
    [
        (b"stays", b"5", [b"NX"], 1),
        (b"soon", b"5", [b"nx"], 0),
        (b"stays", b"5", [b"XX"], 0),
        (b"soon", b"5", [b"XX"], 1),
        (b"stays", b"5", [b"GT"], 0),
        (b"soon", b"5", [b"GT"], 0),
        (b"soon", b"10", [b"GT"], 0),
        (b"soon", b"11", [b"GT"], 1),
        (b"stays", b"5", [b"LT"], 1),
        (b"soon", b"5", [b"LT"], 1),
        (b"soon", b"10", [b"LT"], 0),
        (b"soon", b"11", [b"XX", b"GT"], 1),
        (b"stays", b"5", [b"LT", b"XX"], 0),
        (b"stays", b"5", [b"NX", b"NX"], 1),
    ],
)
def test_expire_obeys_its_conditions(keyspace, key, seconds, options, reply):
    before = keyspace.expires_at_ms(key)

    assert reply == expire(keyspace, key, seconds, *options)

    assert (NOW_MS + 1000 * int(seconds) if reply else before) == keyspace.expires_at_ms(key)


@pytest.mark.parametrize(
    "options, error",
    [
        ([b"nope"], ErrorReply("ERR Unsupported option nope")),
        ([b"NX", b"XX"], errors.NX_WITH_OTHERS),
        ([b"GT", b"NX"], errors.NX_WITH_OTHERS),
        ([b"GT", b"LT"], errors.GT_WITH_LT),
    ],
)
def test_expire_refuses_conditions_that_make_no_sense(keyspace, options, error):
    assert error == expire(keyspace, b"soon", b"bad", *options)
    assert DUE_MS == keyspace.expires_at_ms(b"soon")


@pytest.mark.parametrize("seconds", [MAX, MAX // 1000, MIN, MIN // 1000])
def test_expire_refuses_a_time_beyond_64_bits(keyspace, seconds):
    error = ErrorReply("ERR invalid expire time in 'expire' command")

    assert error == expire(keyspace, b"soon", b"%d" % seconds)
    assert DUE_MS == keyspace.expires_at_ms(b"soon")


def test_persist_tells_if_the_key_would_have_expired(keyspace):
    assert 1 == keys.persist(keyspace, (b"PERSIST", b"soon"), NOW_MS)
    assert 0 == keys.persist(keyspace, (b"PERSIST", b"soon"), NOW_MS)
    assert 0 == keys.persist(keyspace, (b"PERSIST", b"none"), NOW_MS)


@pytest.mark.parametrize(
    "key, stamp_ms, seconds, milliseconds",
    [
        (b"none", NOW_MS, -2, -2),
        (b"stays", NOW_MS, -1, -1),
        (b"soon", NOW_MS, 10, 10_000),
        (b"soon", NOW_MS + 501, 9, 9_499),
        (b"soon", NOW_MS + 9_500, 1, 500),
        (b"soon", DUE_MS + 7, 0, 0),
    ],
)
def test_ttl_is_what_is_left_at_the_readers_stamp(keyspace, key, stamp_ms, seconds, milliseconds):
    assert seconds == perform(keyspace, (b"TTL", key), stamp_ms)
    assert milliseconds == perform(keyspace, (b"PTTL", key), stamp_ms)


@pytest.mark.parametrize("key, due_ms", [(b"none", -2), (b"stays", -1), (b"soon", DUE_MS)])
def test_the_time_of_expiry_is_absolute(keyspace, key, due_ms):
    assert due_ms == perform(keyspace, (b"PEXPIRETIME", key), NOW_MS)
    due_s = due_ms if due_ms < 0 else due_ms // 1000
    assert due_s == perform(keyspace, (b"EXPIRETIME", key), NOW_MS)


@pytest.mark.parametrize(
    "pattern, found", [(b"*", {b"stays", b"soon"}), (b"s*n", {b"soon"}), (b"x", set[bytes]())]
)
def test_keys_lists_what_fits(keyspace, pattern, found):
    reply = keys.keys(keyspace, (b"KEYS", pattern), NOW_MS)

    assert isinstance(reply, tuple)
    assert found == set(reply)


@pytest.mark.parametrize("how", [(), (b"ASYNC",), (b"sync",)])
def test_flushdb_deletes_every_key(keyspace, how):
    assert OK == database_commands.flushdb(Databases(keyspace), 0, (b"FLUSHDB", *how), NOW_MS)

    assert 0 == keyspace.key_count


@pytest.mark.parametrize("how", [(b"now",), (b"ASYNC", b"SYNC")])
def test_flushdb_refuses_other_ways(keyspace, how):
    assert errors.SYNTAX == database_commands.flushdb(
        Databases(keyspace), 0, (b"FLUSHDB", *how), NOW_MS
    )

    assert 2 == keyspace.key_count
