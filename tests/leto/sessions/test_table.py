"""The rules of sessions."""

from random import Random

import pytest

from leto.sessions import COMMANDS_IN_FLIGHT_MAX, Reply, SessionTable, Verdict
from leto.sessions.snapshot import SessionsReader, write_sessions
from leto.sessions.table import SESSION_OVERHEAD_BYTES

TTL_MS = 100


@pytest.fixture
def table():
    return SessionTable(ttl_ms=TTL_MS)


def no_more():
    raise AssertionError("performed again")


def test_ids_are_never_given_twice(table):
    first = table.register()
    table.close(first)

    assert first + 1 == table.register()


def test_too_many_unanswered_commands_are_refused(table):
    session_id = table.register()
    for number in range(1, COMMANDS_IN_FLIGHT_MAX + 1):
        table.perform(session_id, number, 1, lambda: b"")

    reply = table.perform(session_id, COMMANDS_IN_FLIGHT_MAX + 1, 1, no_more)

    assert Reply(Verdict.TOO_MANY) == reply


def test_time_does_not_go_back(table):
    session_id = table.register()
    table.advance_time(TTL_MS)

    table.advance_time(0)
    table.perform(session_id, 1, 1, lambda: b"a")
    table.advance_time(2 * TTL_MS)

    assert 1 == table.count


def test_many_sessions_end_at_once_though_they_are_swept_a_few_at_a_time(table):
    sessions = [table.register() for _ in range(1_000)]

    table.advance_time(TTL_MS + 1)

    assert 0 == table.count
    assert table.memory_bytes > 0
    assert Verdict.NO_SESSION is table.perform(sessions[-1], 1, 1, no_more).verdict
    assert Verdict.NO_SESSION is table.close(sessions[-1])
    assert [] == list(table.freeze().sessions)
    for _ in range(3):
        table.advance_time(0)
    assert 0 == table.memory_bytes


def test_a_frozen_table_does_not_change(table):
    session_id = table.register()
    table.perform(session_id, 1, 1, lambda: b"a")
    frozen = table.freeze()
    before = b"".join(write_sessions(frozen))

    table.perform(session_id, 2, 2, lambda: b"b")
    table.register()
    table.advance_time(2 * TTL_MS)

    assert before == b"".join(write_sessions(frozen))


def test_memory_is_counted_and_given_back(table):
    session_id = table.register()
    alone = table.memory_bytes
    table.perform(session_id, 1, 1, lambda: b"a" * 1_000)
    table.perform(session_id, 2, 1, lambda: b"a")
    with_results = table.memory_bytes

    table.perform(session_id, 2, 2, no_more)
    with_one = table.memory_bytes
    table.close(session_id)

    assert alone + 1_000 < with_one + 1_000 < with_results
    assert 0 == table.memory_bytes


def test_a_table_is_filled_from_a_snapshot(table):
    table.register()

    table.restore(stamp_ms=500, registered=7)
    table.restore_session(6, active_ms=450, waiting_from=2)
    table.restore_result(6, 2, b"two")

    assert Reply(Verdict.DONE, b"two") == table.perform(6, 2, 2, no_more)
    assert Reply(Verdict.FORGOTTEN) == table.perform(6, 1, 1, no_more)
    assert Reply(Verdict.NO_SESSION) == table.perform(1, 1, 1, no_more)
    assert 8 == table.register()
    table.clear()
    assert 1 == table.register()


def test_what_a_restore_leaves_behind_is_freed_a_little_at_a_time(table):
    for _ in range(1_000):
        table.register()
    full = table.memory_bytes

    table.restore(stamp_ms=0, registered=1_000)
    left = [table.memory_bytes]
    for session_id in range(100):
        table.restore_session(session_id, active_ms=0, waiting_from=1)
    left.append(table.memory_bytes - table.count * SESSION_OVERHEAD_BYTES)
    while table.memory_bytes > table.count * SESSION_OVERHEAD_BYTES:
        table.advance_time(0)
        left.append(table.memory_bytes - table.count * SESSION_OVERHEAD_BYTES)

    assert [full, full * 9 // 10] == left[:2]
    assert len(left) > 4
    assert 100 == table.count


def test_the_user_with_the_most_sessions_loses_the_least_recently_used_one():
    table = SessionTable(sessions_max=4)
    other = table.register(owner=b"other")
    first, second, third = [table.register(owner=b"shop") for _ in range(3)]
    fourth = table.register(owner=b"shop", is_fair=True)
    table.perform(second, 1, 1, bytes, user=b"shop")

    fifth = table.register(owner=b"shop", is_fair=True)

    assert (first, third) == (other + 1, other + 3)
    assert [other, fourth, second, fifth] == [each.session_id for each in table.freeze().sessions]


def test_a_node_that_has_loaded_a_snapshot_evicts_the_same_sessions():
    rng, table = Random(1), SessionTable(ttl_ms=TTL_MS, sessions_max=5)
    for stamp_ms in range(0, 6_000, 12):
        copy = SessionTable(ttl_ms=TTL_MS, sessions_max=5)
        snapshot = b"".join(write_sessions(table.freeze(), with_owners=True))
        SessionsReader(copy, with_owners=True).read(snapshot, 0)
        user, age = rng.choice([None, b"a", b"b"]), rng.randrange(6)

        for each in (table, copy):
            each.advance_time(stamp_ms)
            each.perform(each.register(owner=user, is_fair=True) - age, 1, 1, bytes, user=user)

        assert list(write_sessions(table.freeze(), with_owners=True)) == list(
            write_sessions(copy.freeze(), with_owners=True)
        )


def change_at_random(table, rng, stamp_ms):
    """Make one change, and return its result."""
    table.advance_time(stamp_ms)
    session_id, user = rng.randrange(1, table.freeze().registered + 2), rng.choice([None, b"a"])
    match rng.randrange(4):
        case 0:
            return table.register(owner=user, is_fair=True)
        case 1:
            return table.close(session_id, user=user)
        case _:
            return table.perform(session_id, rng.randrange(1, 4), 1, lambda: b"done", user=user)


def contents(table):
    sessions = table.freeze().sessions
    return [(each.session_id, each.active_ms, dict(each.results)) for each in sessions]


@pytest.mark.parametrize("seed", range(10))
def test_a_fork_behaves_like_its_parent_and_does_not_change_it(seed):
    plain, fork = (SessionTable(ttl_ms=TTL_MS, sessions_max=4) for _ in range(2))
    ancestors = []

    for step in range(120):
        if step in {40, 60, 80}:
            ancestors.append((fork, contents(fork)))
            fork = fork.fork()
        results = [
            change_at_random(each, Random(f"{seed} {step}"), 4 * step) for each in (plain, fork)
        ]

        assert results[0] == results[1]
        assert contents(plain) == contents(fork)
    assert all(old == contents(table) for table, old in ancestors)
