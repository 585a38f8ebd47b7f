"""Sessions: each command once, however often it comes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.machine import SnapshotUnreadable
from leto.sessions import Reply, Session, Sessions, Verdict, register, registered, reply_of
from tests.support.machines import Adder


def opened(sessions, stamp_ms=0):
    """A session that was just registered."""
    return Session(registered(reply_of(sessions.apply(register(stamp_ms)))))


@pytest.mark.parametrize("size_bytes", [0, 1, 30])
def test_a_truncated_snapshot_is_unreadable(size_bytes):
    sessions = Sessions(Adder())
    opened(sessions)

    with pytest.raises(SnapshotUnreadable):
        Sessions(Adder()).restore(sessions.snapshot()[:size_bytes])


def test_commands_of_two_sessions_with_the_same_number_are_two_commands():
    sessions = Sessions(adder := Adder())
    one, other = opened(sessions), opened(sessions)

    sessions.apply(one.command(b"1", 0)[1])
    sessions.apply(other.command(b"1", 0)[1])

    assert 2 == adder.total


def test_unanswered_result_is_kept_while_later_ones_are_answered():
    sessions = Sessions(Adder())
    session = opened(sessions)
    _, unanswered = session.command(b"1", 0)
    sessions.apply(unanswered)
    number, later = session.command(b"2", 0)
    sessions.apply(later)
    session.answered(number)
    sessions.apply(session.command(b"3", 0)[1])

    again = reply_of(sessions.apply(unanswered))

    assert Reply(Verdict.DONE, b"1") == again


@given(st.binary(max_size=60))
def test_hostile_commands_reach_no_machine(data):
    sessions = Sessions(adder := Adder())

    reply = reply_of(sessions.apply(data))

    assert 0 == adder.total
    assert reply.verdict in Verdict


def test_unknown_kind_is_malformed():
    reply = reply_of(Sessions(Adder()).apply(b"\x09" + bytes(32)))

    assert Reply(Verdict.MALFORMED) == reply


@given(
    st.lists(
        st.tuples(st.integers(0, 2), st.integers(0, 3), st.booleans(), st.integers(0, 40)),
        max_size=40,
    ),
    st.integers(0, 40),
)
def test_restored_machine_goes_on_like_the_one_it_was_taken_of(steps, cut):
    one = Sessions(Adder(), ttl_ms=60)
    clients = [opened(one) for _ in range(3)]
    sent = []
    stamp_ms = 0
    for who, back, is_answered, passed_ms in steps:
        stamp_ms += passed_ms
        if back and len(sent) >= back:
            sent.append(sent[-back])  # a retry
            continue
        number, command = clients[who].command(b"%d" % len(sent), stamp_ms)
        sent.append(command)
        if is_answered:
            clients[who].answered(number)
    for command in sent[:cut]:
        one.apply(command)
    other = Sessions(Adder(), ttl_ms=60)

    other.restore(one.snapshot())
    replies = [(one.apply(command), other.apply(command)) for command in sent[cut:]]

    assert all(mine == theirs for mine, theirs in replies)
    assert one.snapshot() == other.snapshot()
