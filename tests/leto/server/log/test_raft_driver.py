"""The driver of the core."""

from leto.resp import OK
from leto.server import Limits
from leto.server.world import BytesReceived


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


def test_a_read_does_not_see_half_of_a_transaction_that_was_queued_behind_another_entry(world):
    leader, follower, _ = world.cluster(limits=Limits(apply_bytes_per_call=1))
    writer, reader = world.client(leader), world.client(follower)
    reader.execute("READONLY")
    follower.cut_off()  # so that it gets both entries at once
    writer.execute("SET a before")
    writer.send("MULTI", "SET a half", *["SET b c"] * 1_500, "SET a whole", "EXEC")
    world.run(20)
    handle = follower.handle

    def handle_and_read(event):
        handle(event)
        handle(BytesReceived(reader.connection, b"GET a\r\n"))

    follower.handle, follower.unreachable = handle_and_read, False
    world.run_until(lambda: follower.raft.last_applied == leader.raft.last_applied)

    replies = reader.received()
    assert b"whole" in replies
    assert b"half" not in replies
