"""A recovery ends all sessions, and no id or fencing token is used a second time."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from leto.control_commands import level_command
from leto.kv import KeyValueMachine
from leto.kv.sharding.slots import first_session_id, shard_first_slot_of_session
from leto.kv.storage.snapshot import change_sessions
from leto.machine import SnapshotUnreadable
from leto.sessions import SessionTable, Verdict
from leto.sessions.epochs import token_floor

NOW_MS = 1_800_000_000_000


def test_a_cluster_that_was_never_recovered_has_small_ids_and_tokens():
    table = SessionTable()
    table.number_from(first_session_id(8192), keeps_epoch=True)

    assert not table.is_recovered
    assert first_session_id(8192) == table.register()
    assert 0 == token_floor(table.register())


@given(st.sampled_from([0, 1, 16383]), st.lists(st.integers(0, 10**14), min_size=1, max_size=20))
def test_ids_and_tokens_grow_and_stay_exact_whatever_the_clock_says(first_slot, times_ms):
    table = SessionTable()
    table.number_from(first_session_id(first_slot))
    last_id = -1

    for unix_ms in times_ms:
        table.begin_epoch(unix_ms)
        session_id = table.register()

        assert Verdict.NO_SESSION is table.close(last_id)
        assert last_id < session_id < 2**53
        assert token_floor(max(last_id, 0)) < token_floor(session_id) < 2**53
        assert first_slot == shard_first_slot_of_session(session_id)
        last_id = session_id


@pytest.mark.extended
@pytest.mark.parametrize("unix_ms", [NOW_MS, 0])
def test_two_restores_of_one_backup_use_different_ids(unix_ms):
    first, second = SessionTable(), SessionTable()
    first.begin_epoch(unix_ms)
    second.begin_epoch(unix_ms + 10_000)

    assert max(first.register() for _ in range(5_000)) < second.register()


@pytest.mark.parametrize("level", [1, 2, 7])
@pytest.mark.parametrize("session_count", [0, 3])
@pytest.mark.parametrize("chunk_bytes", [1, 1 << 20])
def test_a_snapshot_begins_an_epoch_and_keeps_its_keys(level, session_count, chunk_bytes):
    machine = KeyValueMachine()
    for request in [level_command(level), *[(b"SESSION", b"REGISTER")] * session_count]:
        machine.apply(request, NOW_MS)
    machine.apply((b"SESSION", b"PERFORM", b"1", b"1", b"1", b"INCR", b"n"), NOW_MS)
    machine.apply((b"SET", b"key", b"value"), NOW_MS)

    chunks = list(change_sessions(machine.snapshot(chunk_bytes), lambda t: t.begin_epoch(NOW_MS)))

    machine.session_table().begin_epoch(NOW_MS)
    assert b"".join(machine.snapshot()) == b"".join(chunks)


def test_a_truncated_snapshot_is_rejected():
    with pytest.raises(SnapshotUnreadable):
        list(change_sessions(iter([b"leto-kv\x04" + bytes(20)]), print))
