import pytest

from leto.kv import KeyValueMachine, errors
from leto.kv.errors import call_or_error_reply
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types import strings
from leto.resp import OK, ErrorReply
from leto.steps import Incremental

NOW_MS = 1_000_000
MAX = 2**63 - 1
MIN = -(2**63)


@pytest.fixture
def keyspace():
    keyspace = Keyspace()
    keyspace.advance_time(NOW_MS)
    keyspace.put(b"number", b"10")
    keyspace.put(b"text", b"hello")
    keyspace.put(b"soon", b"1")
    keyspace.expire_at(b"soon", NOW_MS + 500)
    return keyspace


def set_(keyspace, *arguments):
    return call_or_error_reply(strings.set_, keyspace, (b"SET", *arguments), NOW_MS)


@pytest.mark.parametrize(
    "key, option, value",
    [
        (b"text", b"NX", b"hello"),
        (b"none", b"nx", b"new"),
        (b"text", b"XX", b"new"),
        (b"none", b"Xx", None),
        (b"text", b"IFEQ hello", b"new"),
        (b"text", b"ifeq hell", b"hello"),
        (b"none", b"IFEQ hello", None),
    ],
)
def test_set_obeys_its_condition(keyspace, key, option, value):
    reply = set_(keyspace, key, b"new", *option.split())

    assert (OK if value == b"new" else None) == reply
    assert value == keyspace.get(key)


def test_delifeq_deletes_what_is_exactly_so(keyspace):
    replies = [
        strings.delifeq(keyspace, (b"DELIFEQ", b"text", match), 0) for match in (b"", b"hello", b"")
    ]

    assert [0, 1, 0] == replies
    assert keyspace.get(b"text") is None


@pytest.mark.parametrize(
    "key, options, reply, value",
    [
        (b"text", [b"GET"], b"hello", b"new"),
        (b"none", [b"GET"], None, b"new"),
        (b"text", [b"GET", b"NX"], b"hello", b"hello"),
        (b"none", [b"GET", b"NX"], None, b"new"),
        (b"none", [b"XX", b"GET"], None, None),
    ],
)
def test_set_with_get_returns_the_old_value(keyspace, key, options, reply, value):
    assert reply == set_(keyspace, key, b"new", *options)
    assert value == keyspace.get(key)


@pytest.mark.parametrize(
    "options, due_ms",
    [
        ([b"EX", b"10"], NOW_MS + 10_000),
        ([b"px", b"10"], NOW_MS + 10),
        ([b"EXAT", b"2000"], 2_000_000),
        ([b"PXAT", b"2000000"], 2_000_000),
        ([b"EX", b"10", b"EX", b"20"], NOW_MS + 20_000),
        ([b"PXAT", b"%d" % MAX], MAX),
        ([b"KEEPTTL"], NOW_MS + 500),
        ([b"KEEPTTL", b"XX"], NOW_MS + 500),
        ([], None),
    ],
)
def test_set_decides_when_the_key_expires(keyspace, options, due_ms):
    assert OK == set_(keyspace, b"soon", b"v", *options)

    assert b"v" == keyspace.get(b"soon")
    assert due_ms == keyspace.expires_at_ms(b"soon")


def test_set_with_a_time_that_has_passed_deletes_the_key(keyspace):
    assert OK == set_(keyspace, b"text", b"v", b"PXAT", b"%d" % NOW_MS)

    assert keyspace.get(b"text") is None


@pytest.mark.parametrize(
    "options",
    [
        [b"nonsense"],
        [b""],
        [b"NX", b"XX"],
        [b"XX", b"NX"],
        [b"EX"],
        [b"EX", b"1", b"PX", b"1"],
        [b"EX", b"1", b"KEEPTTL"],
        [b"KEEPTTL", b"EX", b"1"],
        [b"EX", b"bad", b"nonsense"],
    ],
)
def test_set_refuses_options_that_make_no_sense(keyspace, options):
    assert errors.SYNTAX == set_(keyspace, b"text", b"new", *options)
    assert b"hello" == keyspace.get(b"text")


@pytest.mark.parametrize(
    "options",
    [
        [b"EX", b"0"],
        [b"PX", b"-1"],
        [b"EXAT", b"0"],
        [b"PX", b"%d" % MAX],
        [b"EX", b"%d" % (MAX // 1000)],
        [b"EXAT", b"%d" % (MAX // 1000 + 1)],
    ],
)
def test_set_refuses_a_time_that_is_none(keyspace, options):
    error = ErrorReply("ERR invalid expire time in 'set' command")

    assert error == set_(keyspace, b"text", b"new", *options)
    assert b"hello" == keyspace.get(b"text")


def test_setnx_gives_a_value_to_a_key_that_has_none(keyspace):
    assert 1 == strings.setnx(keyspace, (b"SETNX", b"new", b"v"), NOW_MS)
    assert 0 == strings.setnx(keyspace, (b"SETNX", b"soon", b"v"), NOW_MS)

    assert b"v" == keyspace.get(b"new")
    assert b"1" == keyspace.get(b"soon")
    assert NOW_MS + 500 == keyspace.expires_at_ms(b"soon")


def test_setex_takes_seconds_and_psetex_milliseconds(keyspace):
    assert OK == strings.setex(keyspace, (b"SETEX", b"text", b"7", b"v"), NOW_MS)
    assert OK == strings.psetex(keyspace, (b"PSETEX", b"soon", b"7", b"w"), NOW_MS)

    assert (b"v", NOW_MS + 7_000) == (keyspace.get(b"text"), keyspace.expires_at_ms(b"text"))
    assert (b"w", NOW_MS + 7) == (keyspace.get(b"soon"), keyspace.expires_at_ms(b"soon"))


def test_getset_returns_the_old_value_and_the_new_one_stays(keyspace):
    assert b"1" == strings.getset(keyspace, (b"GETSET", b"soon", b"2"), NOW_MS)
    assert strings.getset(keyspace, (b"GETSET", b"new", b"3"), NOW_MS) is None

    assert (b"2", None) == (keyspace.get(b"soon"), keyspace.expires_at_ms(b"soon"))
    assert b"3" == keyspace.get(b"new")


def test_getdel_returns_what_it_deletes(keyspace):
    assert b"hello" == strings.getdel(keyspace, (b"GETDEL", b"text"), NOW_MS)
    assert strings.getdel(keyspace, (b"GETDEL", b"text"), NOW_MS) is None

    assert keyspace.get(b"text") is None


@pytest.mark.parametrize(
    "options, due_ms",
    [
        ([], NOW_MS + 500),
        ([b"EX", b"10"], NOW_MS + 10_000),
        ([b"pxat", b"2000000"], 2_000_000),
        ([b"persist"], None),
    ],
)
def test_getex_returns_the_value_and_decides_when_it_expires(keyspace, options, due_ms):
    assert b"1" == strings.getex(keyspace, (b"GETEX", b"soon", *options), NOW_MS)

    assert due_ms == keyspace.expires_at_ms(b"soon")


@pytest.mark.parametrize(
    "key, options, reply",
    [
        (b"none", [b"EX", b"0"], None),
        (b"soon", [b"EX", b"0"], errors.invalid_expire_time("getex")),
        (b"soon", [b"EX"], errors.SYNTAX),
        (b"soon", [b"KEEPTTL"], errors.SYNTAX),
        (b"soon", [b"PERSIST", b"1"], errors.SYNTAX),
    ],
)
def test_getex_refuses_what_makes_no_sense(keyspace, key, options, reply):
    assert reply == call_or_error_reply(strings.getex, keyspace, (b"GETEX", key, *options), NOW_MS)

    assert NOW_MS + 500 == keyspace.expires_at_ms(b"soon")


@pytest.mark.parametrize(
    "start, end, part",
    [
        (b"0", b"-1", b"hello"),
        (b"1", b"3", b"ell"),
        (b"-3", b"-2", b"ll"),
        (b"-100", b"100", b"hello"),
        (b"3", b"1", b""),
        (b"-1", b"-3", b""),
        (b"0", b"-100", b"h"),  # as Redis does
        (b"0", b"x", errors.NOT_AN_INTEGER),
    ],
)
def test_getrange_returns_a_part(keyspace, start, end, part):
    assert part == call_or_error_reply(
        strings.getrange, keyspace, (b"GETRANGE", b"text", start, end), NOW_MS
    )


def test_strlen_is_the_length_of_the_value(keyspace):
    assert 5 == strings.strlen(keyspace, (b"STRLEN", b"text"), NOW_MS)
    assert 0 == strings.strlen(keyspace, (b"STRLEN", b"none"), NOW_MS)


def test_append_lengthens_the_value_and_keeps_its_due_time(keyspace):
    assert 3 == strings.append(keyspace, (b"APPEND", b"soon", b"23"), NOW_MS)
    assert 0 == strings.append(keyspace, (b"APPEND", b"none", b""), NOW_MS)

    assert b"123" == keyspace.get(b"soon")
    assert NOW_MS + 500 == keyspace.expires_at_ms(b"soon")
    assert b"" == keyspace.get(b"none")


@pytest.mark.plain
def test_append_refuses_a_value_that_would_be_too_big(keyspace, monkeypatch):
    monkeypatch.setattr(strings, "VALUE_BYTES_MAX", 6)

    assert 6 == strings.append(keyspace, (b"APPEND", b"text", b"!"), NOW_MS)
    assert errors.STRING_TOO_BIG == strings.append(keyspace, (b"APPEND", b"text", b"!"), NOW_MS)
    assert b"hello!" == keyspace.get(b"text")


def test_counters_count(keyspace):
    assert 11 == strings.incr(keyspace, (b"INCR", b"number"), NOW_MS)
    assert 10 == strings.decr(keyspace, (b"DECR", b"number"), NOW_MS)
    assert 15 == strings.incrby(keyspace, (b"INCRBY", b"number", b"5"), NOW_MS)
    assert -5 == strings.decrby(keyspace, (b"DECRBY", b"number", b"20"), NOW_MS)
    assert -1 == strings.decr(keyspace, (b"DECR", b"none"), NOW_MS)

    assert b"-5" == keyspace.get(b"number")


def test_counting_keeps_the_due_time(keyspace):
    assert 2 == strings.incr(keyspace, (b"INCR", b"soon"), NOW_MS)

    assert NOW_MS + 500 == keyspace.expires_at_ms(b"soon")


def test_a_counter_is_an_integer(keyspace):
    assert errors.NOT_AN_INTEGER == call_or_error_reply(
        strings.incr, keyspace, (b"INCR", b"text"), NOW_MS
    )
    assert errors.NOT_AN_INTEGER == call_or_error_reply(
        strings.incrby, keyspace, (b"INCRBY", b"number", b"x"), NOW_MS
    )
    assert errors.NOT_AN_INTEGER == call_or_error_reply(
        strings.decrby, keyspace, (b"DECRBY", b"number", b"x"), NOW_MS
    )

    assert b"hello" == keyspace.get(b"text")
    assert b"10" == keyspace.get(b"number")


def test_a_counter_does_not_overflow(keyspace):
    keyspace.put(b"number", b"%d" % MAX)
    keyspace.put(b"text", b"%d" % MIN)

    assert errors.OVERFLOW == strings.incr(keyspace, (b"INCR", b"number"), NOW_MS)
    assert errors.OVERFLOW == strings.decr(keyspace, (b"DECR", b"text"), NOW_MS)
    smallest = (b"DECRBY", b"number", b"%d" % MIN)
    assert errors.DECREMENT_OVERFLOW == strings.decrby(keyspace, smallest, NOW_MS)

    assert b"%d" % MAX == keyspace.get(b"number")


def test_mget_returns_the_values_in_order(keyspace):
    reply = strings.mget(keyspace, (b"MGET", b"text", b"none", b"number", b"text"), NOW_MS)

    assert (b"hello", None, b"10", b"hello") == reply


def test_mset_sets_all_and_the_last_of_a_key_wins(keyspace):
    reply = strings.mset(keyspace, (b"MSET", b"a", b"1", b"soon", b"2", b"a", b"3"), NOW_MS)

    assert OK == reply
    assert (b"3", b"2") == (keyspace.get(b"a"), keyspace.get(b"soon"))
    assert keyspace.expires_at_ms(b"soon") is None


def test_mset_refuses_a_key_without_a_value(keyspace):
    reply = strings.mset(keyspace, (b"MSET", b"a", b"1", b"b"), NOW_MS)

    assert errors.wrong_arity("mset") == reply
    assert keyspace.get(b"a") is None


def test_msetnx_sets_all_or_nothing(keyspace):
    assert 0 == strings.msetnx(keyspace, (b"MSETNX", b"a", b"1", b"text", b"2"), NOW_MS)
    assert keyspace.get(b"a") is None

    assert 1 == strings.msetnx(keyspace, (b"MSETNX", b"a", b"1", b"b", b"2"), NOW_MS)
    assert (b"1", b"2") == (keyspace.get(b"a"), keyspace.get(b"b"))


def test_other_clients_are_served_after_a_long_lcs():
    machine = KeyValueMachine()
    machine.apply((b"MSET", b"a", b"x" * 20_000, b"b", b"x"), NOW_MS)

    assert isinstance(machine.begin_read((b"LCS", b"a", b"b"), NOW_MS), Incremental)
