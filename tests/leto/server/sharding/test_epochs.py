"""Sessions across the operations that can discard log entries, and across those that cannot."""

import pytest

from leto.control_commands import epoch_command, level_command
from leto.kv import KeyValueMachine
from leto.kv.sharding.changes import HeldSlots
from leto.kv.sharding.slots import shard_first_slot_of_session
from leto.resp import OK
from tests.leto.server.sharding.test_disasters import UPPER, Operator, backup_of, store


@pytest.fixture
def operator(world):
    return Operator(world)


def has_ended(operator, machine, session_id, key="n"):
    reply = operator.send(machine, f"SESSION PERFORM {session_id} 1 1 SET {key} 1")
    return reply != OK and reply.message.startswith("NOSESSION")


def test_a_restore_ends_all_sessions_and_uses_no_id_again(operator):
    original = operator.new_cluster()
    session_ids = [operator.send(original, "SESSION REGISTER")]
    backup = operator.back_up(original)
    session_ids.append(operator.send(original, "SESSION REGISTER"))

    for _ in range(2):
        restored = operator.restore(backup)
        new_id = operator.send(restored, "SESSION REGISTER")

        assert all(has_ended(operator, restored, old_id) for old_id in session_ids)
        assert not has_ended(operator, restored, new_id)
        session_ids.append(new_id)


@pytest.mark.parametrize("source", ["slots", "slot", "empty"])
def test_the_replacement_of_a_shard_uses_no_id_of_the_lost_one(operator, source):
    lower = operator.new_cluster()
    backup = backup_of(KeyValueMachine(), 1, 0) if source == "empty" else operator.back_up(lower)
    upper = operator.split(lower, 8192)
    kept_id = operator.send(lower, "SESSION REGISTER FOR b")
    lost_id = operator.send(upper, "SESSION REGISTER FOR a")
    operator.lose(upper)
    held = HeldSlots(range(16384), 9000) if source == "slot" else HeldSlots(UPPER)

    restored = operator.restore(backup, held)
    assert OK == operator.meet(restored, lower)

    new_id = operator.send(restored, "SESSION REGISTER FOR a")
    assert (8192, True) == (shard_first_slot_of_session(new_id), new_id > lost_id)
    assert has_ended(operator, restored, lost_id, "a")
    assert not has_ended(operator, lower, kept_id, "b")


def test_a_split_that_is_repeated_after_a_restore_uses_no_id_again(operator):
    lower = operator.new_cluster()
    backup = operator.back_up(lower)
    upper = operator.split(lower, 8192)
    old_id = operator.send(upper, "SESSION REGISTER")
    operator.lose(lower, upper)

    new_upper = operator.split(operator.restore(backup), 8192)

    assert old_id < operator.send(new_upper, "SESSION REGISTER")


def test_a_forced_recovery_by_a_restarted_node_ends_all_sessions(world, operator):
    leader, other, survivor = world.cluster()
    old_ids = [operator.send(leader, "SESSION REGISTER")]
    world.run(200)
    survivor.kill()
    old_ids.append(operator.send(leader, "SESSION REGISTER"))
    operator.lose(leader, other)
    operator.start(survivor)
    world.run(3_000)

    assert OK == world.client(survivor).execute("RAFT RECOVER LOST id1 id2", within_ms=15_000)

    assert max(old_ids) < operator.send(survivor, "SESSION REGISTER")
    assert all(has_ended(operator, survivor, old_id) for old_id in old_ids)


def test_a_cancelled_split_begins_an_epoch(world, operator):
    lower = operator.new_cluster()
    session_id = operator.send(lower, "SESSION REGISTER")
    upper = operator.new_machine(join=1)
    operator.start(upper)
    assert OK == operator.send(lower, "RAFT ROLE id2 LEARNER")
    world.client(lower).send("RAFT SPLIT 8192 id2")
    world.step_until(lambda: store(lower).stored_shard_map.pending_split_slot)
    operator.lose(upper)

    assert OK == operator.send(lower, "RAFT SPLIT CANCEL")

    assert has_ended(operator, lower, session_id)
    assert store(lower).is_recovered


def test_an_election_keeps_sessions(world, operator):
    leader, other, _ = world.cluster()
    session_id = operator.send(leader, "SESSION REGISTER")

    assert OK == operator.send(leader, f"RAFT TRANSFER {other.name}")

    assert not has_ended(operator, other, session_id)


def test_the_command_has_no_effect_in_the_replay_of_an_old_log():
    machine = KeyValueMachine()
    machine.apply(level_command(7), 1)
    machine.apply((b"SESSION", b"REGISTER"), 1)
    snapshot = b"".join(machine.snapshot())

    machine.apply(epoch_command(1_800_000_000_000), 1)

    assert snapshot == b"".join(machine.snapshot())
