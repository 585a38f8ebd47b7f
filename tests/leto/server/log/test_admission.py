"""The node-wide reasons for rejecting reads, writes and forwarded batches."""

import pytest

from leto.resp import OK
from leto.server import WriteMode
from leto.server.host.timers import Timer
from leto.server.log import errors
from leto.server.world import DiskSpaceMeasured
from leto.wire import ForwardedBatch, RejectionCode


def test_a_booting_node_rejects_reads_and_writes(world):
    machine = world.machine()
    machine.start_with_held_disk()

    admission = machine.log.admission
    assert errors.LOADING == admission.check_read() == admission.check_write()


def test_a_follower_that_refuses_writes_still_forwards_forced_ones(world):
    _, follower = world.cluster(2, writes=WriteMode.REFUSE)

    assert errors.not_leader("127.0.0.1:1379") == follower.log.admission.check_write()
    assert follower.log.admission.check_write(force_forward=True) is None


def test_after_a_stall_writes_are_rejected_briefly_and_reads_go_on(world):
    machine = world.founded()
    client = world.client(machine)

    machine.log.admission.on_stall()

    assert [errors.STALLED, None] == [client.execute("SET a b"), client.execute("GET a")]
    world.run(200)
    assert OK == client.execute("SET a b")


def test_a_timer_that_is_set_to_a_past_time_is_no_stall(world):
    machine = world.founded()
    client = world.client(machine)
    world.run(10_000)

    Timer(machine.node._timers, lambda: None).set(machine.node._turn.now - 9_000_000)

    assert OK == client.execute("SET a b")


def test_a_follower_remembers_for_a_second_that_the_leader_is_full(world):
    _, follower = world.cluster(2, writes=WriteMode.FORWARD)
    client = world.client(follower)

    follower.log.admission.on_leader_out_of_space(errors.DISK_FULL)

    assert [errors.DISK_FULL, 0] == [client.execute("SET a b"), client.execute("DEL a")]
    world.run(1_000)
    assert OK == client.execute("SET a b")


def test_the_rejection_of_a_forwarded_batch_tells_the_sender_what_to_do(world):
    leader, follower = world.cluster(2, writes=WriteMode.FORWARD)
    admission, sender = leader.log.admission, follower.consensus.identity.node_id
    batch = ForwardedBatch(
        term=leader.raft.current_term,
        incarnation=1,
        batch_id=1,
        acl_fingerprint=admission.policy.users_fingerprint(),
        may_grow=True,
        has_scripts=False,
        until_ms=0,
        is_withdrawn=False,
        data=b"",
    )
    assert admission.check_forwarded_batch(sender, batch) is None

    assert RejectionCode.FINAL == admission.check_forwarded_batch(sender + 1, batch).code
    admission.on_stall()
    assert RejectionCode.LATER == admission.check_forwarded_batch(sender, batch).code


def test_a_full_disk_refuses_writes_until_there_is_room(world):
    machine = world.founded()
    client = world.client(machine)
    assert OK == client.execute("SET a b")

    machine.tell(DiskSpaceMeasured(0))

    assert errors.DISK_FULL == client.execute("SET a c")
    assert b"b" == client.execute("GET a")
    assert b"aof_last_write_status:err" in info_of(client)
    machine.tell(DiskSpaceMeasured(1 << 40))
    assert OK == client.execute("SET a d")
    assert b"aof_last_write_status:ok\r\ndisk_free_bytes:1099511627776\r\n" in info_of(client)


def info_of(client):
    reply = client.execute("INFO persistence")
    assert isinstance(reply, bytes)
    return reply


@pytest.mark.parametrize("full", [[0, 1, 2], [1, 2]])
def test_full_disks_take_what_makes_room_down_to_a_last_reserve(world, full):
    machines = world.cluster()
    client = world.client(machines[0])
    assert OK == client.execute("MSET a b c d")
    reserve_bytes = machines[0].settings.limits.disk_reserve_bytes

    def leave(free_bytes):
        for number in full:
            machines[number].tell(DiskSpaceMeasured(free_bytes))
        world.run(200)

    refusal = errors.DISK_FULL if 0 in full else errors.DISKS_FULL
    leave(reserve_bytes // 2)

    assert refusal == client.execute("SET a e")
    assert [1, 1, OK] == [client.execute(words) for words in ("DEL a", "EXPIRE c 100", "FLUSHALL")]
    assert [0] * 3 == [world.client(machine).execute("DBSIZE") for machine in machines]
    if 0 in full:
        leave(reserve_bytes // 5)
        assert refusal == client.execute("DEL a")
    leave(1 << 40)
    assert OK == client.execute("SET a e")


def test_a_node_that_boots_on_a_full_disk_refuses_writes(world):
    machine = world.founded()
    machine.kill()
    machine.start_with_held_disk()
    machine.tell(DiskSpaceMeasured(0))
    world.settle()

    machine.release_disk()

    world.leader()
    assert errors.DISK_FULL == world.client(machine).execute("SET a c")
