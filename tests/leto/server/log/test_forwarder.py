"""What becomes of writes that a client has given up, while their node cannot reach the leader."""

import pytest

from leto.resp import OK, ErrorReply
from leto.server import WriteMode
from leto.server.world import DiskSpaceMeasured, Transmit
from leto.wire import ForwardedBatch, FrameReader, decode

UNKNOWN = ErrorReply("UNKNOWN the write may still be applied")
LINKS_END_MS = 6_000


@pytest.fixture
def cluster(world):
    return world.cluster(writes=WriteMode.FORWARD)


def batches_of(machine):
    """The batches that a node has sent to a leader."""
    data = [order.data for order in machine.orders if isinstance(order, Transmit)]
    words = [decode(frame) for one in data if one[:2] == b"LR" for frame in FrameReader().feed(one)]
    return [word for word in words if isinstance(word, ForwardedBatch)]


@pytest.mark.parametrize("has_next_leader", [False, True])
@pytest.mark.parametrize("hangs_up", [False, True])
def test_a_write_that_was_given_up_is_not_done_when_the_link_returns(
    hangs_up, has_next_leader, world, cluster
):
    leader, follower, third = cluster
    client, other = world.client(follower), world.client(leader)
    assert 1 == other.execute("INCR n")
    follower.loses_all = True

    client.send("SET x old", "INCR n")
    world.run(1_000)
    if hangs_up:
        client.disconnect()
    if has_next_leader:
        assert OK == other.execute("RAFT TRANSFER id3")
        other = world.client(world.leader([third]))
    world.run(3_100)
    assert ([] if hangs_up else [UNKNOWN, UNKNOWN]) == client.received()
    assert [OK, 2] == [other.execute("SET x new"), other.execute("INCR n")]
    world.run(LINKS_END_MS)
    follower.loses_all = False
    world.run(3_000)

    client = world.client(follower)
    assert [b"new", b"2"] == [client.execute("GET x"), client.execute("GET n")]
    assert 3 == client.execute("INCR n")


def test_a_write_whose_client_has_left_is_still_done_if_the_link_returns_soon(world, cluster):
    _, follower, _ = cluster
    client = world.client(follower)
    follower.cut_off()
    client.send("SET x 1")
    client.disconnect()

    follower.unreachable = False
    world.run(3_000)

    assert b"1" == world.client(follower).execute("GET x")


@pytest.mark.parametrize("number", [0, 1])
def test_a_write_that_came_while_its_node_stood_still_is_not_done(number, world, cluster):
    stopped, *others = cluster[number:] + cluster[:number]
    client = world.client(stopped)
    assert 1 == client.execute("INCR n")
    stopped.is_frozen = True
    world.run(6_000)
    other = world.client(world.leader(others))
    assert 2 == other.execute("INCR n")

    stopped.is_frozen = False
    client.send("INCR n")  # it was in the socket
    client.disconnect()
    world.run(3_000)

    assert b"2" == other.execute("GET n")
    assert 3 == world.client(stopped).execute("INCR n")


def test_a_job_is_not_moved_for_a_worker_that_has_left(world, cluster):
    leader, follower, _ = cluster
    worker, other = world.client(follower), world.client(leader)
    assert 1 == other.execute("RPUSH jobs a")
    follower.loses_all = True

    worker.send("BLMOVE jobs taken LEFT RIGHT 0")
    world.run(100)
    worker.disconnect()
    world.run(LINKS_END_MS)
    follower.loses_all = False
    world.run(3_000)

    assert [1, 0] == [other.execute("LLEN jobs"), other.execute("LLEN taken")]


def test_a_worker_that_still_waits_gets_its_job_when_the_link_returns(world, cluster):
    leader, follower, _ = cluster
    worker, other = world.client(follower), world.client(leader)
    assert 1 == other.execute("RPUSH jobs a")
    follower.loses_all = True

    worker.send("BLMOVE jobs taken LEFT RIGHT 0")
    world.client(follower).send("SET x 1")  # which is given up
    world.run(2 * LINKS_END_MS)
    follower.loses_all = False
    world.run(3_000)

    assert [b"a"] == worker.received()
    assert [0, 1] == [other.execute("LLEN jobs"), other.execute("LLEN taken")]


def test_a_leader_does_not_take_a_batch_that_comes_late_or_was_withdrawn(world, cluster):
    leader, follower, _ = cluster
    client, other = world.client(follower), world.client(leader)
    follower.loses_all = True
    client.send("SET x old")
    world.run(4_100)
    assert [UNKNOWN] == client.received()
    (late,) = batches_of(follower)

    world.run(4_000)
    leader.node_at_work.on_peer_message(follower.consensus.identity.node_id, late)
    world.run(100)
    assert other.execute("GET x") is None
    follower.loses_all = False
    world.run(3_000)
    leader.node_at_work.on_peer_message(follower.consensus.identity.node_id, late)
    world.run(100)

    assert other.execute("GET x") is None
    assert OK == client.execute("SET x new")


def test_a_batch_that_the_leader_has_taken_is_done_though_it_is_withdrawn(world, cluster):
    leader, follower, third = cluster
    client = world.client(follower)
    leader.holds_disk = third.holds_disk = True  # so the entry is in the log, and not committed
    client.send("INCR n")
    world.run(100)
    follower.loses_all = True
    world.run(LINKS_END_MS)
    assert [UNKNOWN] == client.received()

    follower.loses_all = False
    world.run(3_000)
    leader.release_disk()
    third.release_disk()
    world.run(3_000)

    assert 2 == client.execute("INCR n")


def test_a_deletion_is_not_repeated_while_the_leader_has_no_room_at_all(world):
    leader, follower, _ = world.cluster(writes=WriteMode.FORWARD)
    client = world.client(follower)
    assert OK == client.execute("SET a b")
    leader.tell(DiskSpaceMeasured(0))

    assert client.execute("DEL a", within_ms=100).message.startswith("MISCONF the leader's disk")


def test_a_rejection_that_is_lost_with_one_of_two_links_is_sent_on_the_other(world):
    leader, follower = world.cluster(2, writes=WriteMode.FORWARD)
    leader_id, follower_id = leader.raft.node_id, follower.raft.node_id
    links, client = follower.consensus.links, world.client(follower)
    first = links._sending_links[leader_id]
    dialler, other = (leader, follower) if first.is_outbound else (follower, leader)
    dialler.consensus.links.handshake_with(str(other.settings.peer_bind_address), lambda _: None)
    world.run(100)
    links._sending_links[leader_id] = first  # after simultaneous dials, the choices may differ
    leaders_end = leader.ends[leader.consensus.links.connection_to(follower_id)]
    followers_end, leaders_end.other = leaders_end.other, None
    leader.tell(DiskSpaceMeasured(0))
    client.send("SET a b")
    world.run(5)
    assert (1, []) == (len(batches_of(follower)), client.received())

    followers_end.close("reset")
    world.run(5)
    leaders_end.close("reset")
    world.run(5)

    (reply,) = client.received()
    assert reply.message.startswith("MISCONF")
