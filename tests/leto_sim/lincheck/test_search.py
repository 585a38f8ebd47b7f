"""The search for an order, held against trying every order; and what is shown if there is none."""

from itertools import product

import pytest
from hypothesis import HealthCheck, assume, given, settings
from hypothesis import strategies as st

from leto_sim.lincheck import Verdict, check_history, find_witness, search
from leto_sim.lincheck.model import IMPOSSIBLE
from leto_sim.lincheck.register import (
    Read,
    Register,
    RegisterDialect,
    RegisterOperation,
    WriteValue,
)
from leto_sim.lincheck.search import find_required_successors
from leto_sim.lincheck.strings import (
    ErrorReply,
    KeyCommand,
    KeyDialect,
    KeyOperation,
    SetOption,
    StringKey,
    Verb,
)
from leto_sim.lincheck.witness import Witness, describe_operation, timeline
from tests.support.histories import key_histories, register_histories
from tests.support.orders import has_order

QUIET = settings(suppress_health_check=[HealthCheck.function_scoped_fixture])


def operation(verb, argument=b"", *, at, result=None, key="k", options=()):
    command = KeyCommand(verb, argument, frozenset(options))
    return KeyOperation(key=key, command=command, invoked=at[0], returned=at[1], result=result)


def write(value, invoked, returned):
    return RegisterOperation(key=1, command=WriteValue(value), invoked=invoked, returned=returned)


def read(result, invoked, returned):
    return RegisterOperation(
        key=1, command=Read(), invoked=invoked, returned=returned, result=result
    )


SET, APPEND, GET, INCR = Verb.SET, Verb.APPEND, Verb.GET, Verb.INCR
FIRST = operation(SET, b"1", at=(0, 1), result=b"OK")
STALE = operation(GET, at=(2, 3), result=None)


@pytest.mark.parametrize(
    "is_linearizable,history",
    [
        (True, []),
        (True, [operation(SET, b"1", at=(0, 9), result=b"OK"), operation(GET, at=(1, 2))]),
        (False, [FIRST, STALE]),
        (False, [operation(INCR, at=(at, at + 3), result=1) for at in (0, 1)]),
        (False, [operation(SET, b"2", at=(0, 0), options=[SetOption.GET]) for _ in range(2)]),
        (True, [operation(APPEND, b"b", at=(0, None)), operation(GET, at=(3, 4), result=b"b")]),
        (True, [operation(APPEND, b"b", at=(0, None)), operation(GET, at=(3, 4))]),
        (False, [operation(GET, at=(0, 1), result=b"a"), operation(SET, b"a", at=(2, None))]),
    ],
)
def test_what_linearizable_means(is_linearizable, history):
    expected = Verdict.LINEARIZABLE if is_linearizable else Verdict.ILLEGAL

    assert expected is check_history(history, StringKey()).verdict


@QUIET
@given(data=st.data())
@pytest.mark.parametrize("steps_per_turn", [1, 1000])  # with 1, successors are told at once
@pytest.mark.parametrize(
    "model,histories", [(StringKey(), key_histories()), (Register(), register_histories())]
)
def test_it_is_judged_as_by_trying_every_order(monkeypatch, steps_per_turn, model, histories, data):
    monkeypatch.setattr(search, "STEPS_PER_TURN", steps_per_turn)
    history = data.draw(histories)

    verdict = check_history(history, model).verdict

    assert has_order(history, model) == (verdict is Verdict.LINEARIZABLE)


@pytest.mark.parametrize("seen, verdict", [(b"20", Verdict.LINEARIZABLE), (b"41", Verdict.ILLEGAL)])
def test_equal_unanswered_commands_are_tried_in_one_order(seen, verdict):
    increments = [operation(INCR, at=(time, None)) for time in range(40)]
    history = [*increments, operation(GET, at=(50, 51), result=seen)]

    assert verdict is check_history(history, StringKey(), step_budget=10_000).verdict


def test_a_spent_budget_is_unknown_and_does_not_hide_an_easy_violation():
    appends = [operation(APPEND, b"%c" % letter, at=(0, None)) for letter in b"abcdefghijkl"]
    hopeless = [*appends, operation(GET, at=(1, 2), result=b"never written")]
    easy = operation(GET, at=(0, 1), result=b"never written", key="easy")

    unknown = check_history(hopeless, StringKey(), step_budget=2_000)
    illegal = check_history([*hopeless, easy], StringKey())

    assert (Verdict.UNKNOWN, "k") == (unknown.verdict, unknown.key)
    assert (Verdict.ILLEGAL, "easy", (easy,)) == (illegal.verdict, illegal.key, illegal.operations)


# --- models ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "before,verb,argument,reply,after",
    [
        (None, Verb.GET, b"", None, None),
        (b"a", Verb.GET, b"", None, IMPOSSIBLE),
        (b"a", Verb.DEL, b"", 1, None),
        (None, Verb.DEL, b"", False, IMPOSSIBLE),
        (b"a", Verb.APPEND, b"b", 2, b"ab"),
        (None, Verb.INCR, b"", 1, b"1"),
        (b"1", Verb.INCR, b"", b"2", IMPOSSIBLE),
        (b"a", Verb.INCR, b"", ErrorReply("whatever"), b"a"),
        (b"01", Verb.INCR, b"", ErrorReply(), b"01"),
        (b"9223372036854775807", Verb.INCR, b"", ErrorReply(), b"9223372036854775807"),
        (b"1" * 30, Verb.INCR, b"", ErrorReply(), b"1" * 30),
    ],
)
def test_a_key_does_what_redis_does(before, verb, argument, reply, after):
    assert after == StringKey().step(before, operation(verb, argument, at=(0, 1), result=reply))


def test_an_unfinished_operation_matters_only_if_its_effect_was_seen():
    seen, untrack_gc, read_ = write(5, 0, None), write(6, 0, None), read(5, 0, 1)
    get, incr = operation(GET, at=(0, None)), operation(INCR, at=(0, None))

    assert [seen, read_] == Register().relevant([seen, untrack_gc, read(None, 0, None), read_])
    assert [incr] == StringKey().relevant([get, incr])


# --- what follows without a search ----------------------------------------------------------

ALTERNATELY = [read(1, 1, 2), read(2, 3, 4), read(1, 5, 6), read(2, 7, 8)]


@pytest.mark.parametrize(
    "expected,history",
    [
        ([0b10, 0, 0], [write(1, 0, None), read(1, 0, 9)]),
        ([0, 0, 0b10], [write(1, 0, 9), read(None, 0, 9)]),  # of the beginning
        ([0, 0, 0], [write(1, 0, 9), write(2, 0, 9)]),
        (None, [write(1, 0, 1), write(2, 2, 3), read(1, 4, 5)]),  # changed in between
        (None, [write(1, 0, 9), write(2, 0, 9), *ALTERNATELY]),
    ],
)
def test_who_must_find_what_an_operation_left(expected, history):
    assert expected == find_required_successors(Register(), history)


@given(st.one_of(key_histories(), register_histories()))
def test_a_model_tells_the_same_in_both_ways(history):
    for reader, earlier in product(history, repeat=2):
        model = StringKey() if isinstance(reader.command, KeyCommand) else Register()
        found = model.found(reader) if reader.returned is not None else ()
        if found and (left := model.left(earlier)):
            assert model.may_leave(earlier, found) == (not set(left).isdisjoint(found))


# --- what is shown --------------------------------------------------------------------------


def test_a_stale_read_is_shown_with_both_writes_and_nothing_else():
    before = [write(value, 10 * value, 10 * value + 1) for value in range(1, 9)]
    reads = [read(value, 10 * value + 3, 10 * value + 4) for value in range(1, 9)]
    old, new, stale = write(100, 200, 201), write(101, 202, 203), read(100, 204, 205)
    later = [write(3, 300, 301), write(4, 302, 303), read(3, 304, 305)]  # would do too

    witness = find_witness([write(9, 0, 900), *before, *reads, old, new, stale, *later], Register())

    assert (old, new, stale) == witness.operations
    assert (old, new) == witness.explained
    assert 20 == witness.left_out


def test_a_count_is_shown_with_all_that_it_counts():
    counted = [operation(INCR, at=(10 * n, 10 * n + 1), result=min(n, 3)) for n in range(1, 5)]

    assert tuple(counted) == find_witness(counted, StringKey()).operations


@given(key_histories(most=6))
def test_a_witness_has_no_order_itself(history):
    assume(not has_order(history, StringKey()))

    witness = find_witness(history, StringKey())

    assert not has_order(witness.operations, StringKey())
    assert len(history) == len(witness.operations) + witness.left_out


def test_each_operation_has_a_row_with_its_place_in_the_order_and_a_bar():
    old, new, stale = write(1, 0, 10), write(2, 5, None), read(None, 30, 31)
    many = Witness((operation(SET, b"x" * 100, at=(0, 1), result=b"OK"),) * 50, (), left_out=0)

    lines = list(timeline(Witness((old, new, stale), (new, old), left_out=0), RegisterDialect()))
    *_, last_row, more = timeline(many, KeyDialect())

    assert [
        "   2    write 1 -> nil  |-----|",
        "   1    write 2 -> ?       |--------->",
        "   -    read -> nil              |--|",
    ] == lines
    assert ("      … and 10 more", True) == (more, len(last_row) <= 80)
    assert ("write 1 2", "?") == describe_operation(new, RegisterDialect())


def test_nanoseconds_since_1970_are_told_apart():
    """Each write is read before the next one begins, a nanosecond later."""
    since = 1_797_000_000_000_000_000
    history = []
    for value in range(300):
        at = since + 4 * value
        write, read = WriteValue(value), Read()
        history.append(RegisterOperation(key=0, command=write, invoked=at, returned=at + 1))
        history.append(
            RegisterOperation(key=0, command=read, invoked=at + 2, returned=at + 3, result=value)
        )

    assert find_required_successors(Register(), history) is not None
