"""The driver of the core."""

from leto.resp import OK
from leto.server import Limits


def test_a_turn_applies_a_slice_and_the_next_one_is_due_at_once(world):
    machines = world.cluster(limits=Limits(apply_bytes_per_call=1))
    client = world.client(machines[0])
    client.execute("SET a b")
    machines[2].kill()
    for n in range(30):
        assert OK == client.execute(f"SET a {n}")

    machines[2].start()
    world.run(1_000)

    replica = machines[2].node_at_work.raft_driver
    assert machines[0].raft.last_applied == replica.status.last_applied
    assert machines[2].largest_slice == 2  # the first entry, in which the log reaches its level
    assert b"29" == world.client(machines[2]).execute("GET a")


def test_every_request_is_answered_once(world):
    machines = world.cluster()
    client = world.client(machines[0])
    client.send("SET a b", "GET a", "SNAPSHOT", "LEAVE id3")
    world.run(1_000)

    assert [OK, b"b", OK, OK] == client.received()
    assert {} == machines[0].node_at_work.raft_driver._callbacks
