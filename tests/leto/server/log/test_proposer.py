"""The leader's side of group commit: when an entry is proposed, and which batches it holds."""

import attrs
import pytest

from leto.raft import Config
from leto.raft.entries import Command
from leto.resp import OK, encode_requests
from leto.server import Limits, WriteMode
from leto.server.log.entries import HEADER, batch_spans, encode_ticket
from leto.server.world import DiskSpaceMeasured
from leto.wire import ForwardedBatch


def commands(machine):
    """The requests of each batch that was applied."""
    return [
        entry.payload.data[HEADER.size :]
        for entry in machine.applied
        if isinstance(entry.payload, Command)
    ]


def test_a_pipeline_is_one_entry(world):
    machine = world.founded()

    world.client(machine).send(*["SET a b"] * 100)

    (batch,) = commands(machine)
    assert 100 == batch.count(b"SET")


def test_while_a_write_is_under_way_the_batch_grows(world):
    machine = world.founded()
    clients = [world.client(machine) for _ in range(20)]
    machine.holds_disk = True

    for client in clients:
        client.send("INCR n")
    assert 1 == len(machine.jobs)
    machine.release_disk()

    assert [1, 19] == [batch.count(b"INCR") for batch in commands(machine)]
    assert list(range(1, 21)) == [client.received()[0] for client in clients]


@pytest.mark.parametrize(
    "limits,command,sizes",
    [
        (Limits(batch_commands_max=3), "INCR n", [1, 3, 3, 3]),
        (Limits(batch_bytes_max=1_000), "SET a " + "x" * 600, [1, 2]),
    ],
)
def test_a_full_batch_does_not_wait(world, limits, command, sizes):
    machine = world.founded(limits=limits)
    client = world.client(machine)
    client.execute("GET a")  # with which the log reaches its level
    machine.holds_disk = True

    for _ in range(sum(sizes)):
        client.send(command)
    machine.release_disk()

    name = command.split()[0].encode()
    assert sizes == [batch.count(name) for batch in commands(machine) if name in batch]


@pytest.fixture
def cluster(world):
    return world.cluster(writes=WriteMode.FORWARD)


def test_the_writes_of_several_nodes_share_an_entry(world, cluster):
    leader = cluster[0]
    clients = [world.client(machine) for machine in cluster]
    assert 1 == clients[0].execute("INCR n")
    leader.holds_disk = True
    clients[0].send("INCR n")  # the next entry waits for this one's disk write

    for client in clients:
        client.send("INCR n")
    world.run(10)
    leader.release_disk()
    world.run(100)

    assert 3 == len(list(batch_spans(leader.applied[-1].payload.data)))
    assert [2, 3, 4, 5] == sorted(reply for client in clients for reply in client.received())


def forwarded_increment(leader, batch_id, until_ms=0):
    body = encode_requests([(b"INCR", b"n")])
    return ForwardedBatch(
        term=leader.raft.current_term,
        incarnation=7,
        batch_id=batch_id,
        acl_fingerprint=leader.log.admission.policy.users_fingerprint(),
        may_grow=True,
        has_scripts=False,
        until_ms=until_ms,
        is_withdrawn=False,
        data=encode_ticket(7, batch_id, len(body)) + body,
    )


@pytest.mark.parametrize(
    "changes,expected",
    [({}, b"1"), ({"term": 0}, None), ({"is_withdrawn": True}, None), ({"until_ms": 1}, None)],
)
def test_a_forwarded_batch_is_proposed_once_and_only_if_it_is_current(
    world, cluster, changes, expected
):
    leader, follower, _ = cluster
    batch = forwarded_increment(leader, 1)
    sender = follower.consensus.identity.node_id

    for _ in range(2):
        leader.node_at_work.on_peer_message(sender, attrs.evolve(batch, **changes))
        world.run(100)

    assert expected == world.client(leader).execute("GET n")


def test_rejecting_an_earlier_batch_does_not_let_a_later_one_be_proposed_twice(world, cluster):
    leader, follower, _ = cluster
    sender = follower.consensus.identity.node_id
    overdue, current = forwarded_increment(leader, 1, until_ms=1), forwarded_increment(leader, 2)

    for batches in ([overdue, current], [current]):
        for batch in batches:
            leader.node_at_work.on_peer_message(sender, batch)
        world.run(100)

    assert b"1" == world.client(leader).execute("GET n")


def test_while_commits_are_slow_writes_share_an_entry_although_the_leaders_disk_is_free(world):
    leader, follower = world.cluster(2, raft=Config())
    client = world.client(leader)
    follower.holds_disk = True
    client.send("INCR n")
    world.run(800)
    follower.release_disk()
    follower.holds_disk, index = True, leader.raft.last_log.index

    for _ in range(10):
        client.send("INCR n")
        world.run(10)
    follower.release_disk()
    world.run(10)

    assert (list(range(1, 12)), index + 2) == (client.received(), leader.raft.last_log.index)


def test_a_key_expires_although_the_entry_that_would_have_expired_it_was_given_up(world):
    machine = world.founded()
    client = world.client(machine)
    client.execute("SET k v PX 100")
    world.now_us, world.unix_ms = world.now_us + 200_000, world.unix_ms + 200

    machine.receive_together({client: b'EVAL "for i = 1, 3e6 do end" 0\r\n' * 3})
    world.now_us, world.unix_ms = world.now_us + 9_000_000, world.unix_ms + 9_000
    world.run(500)

    assert world.client(machine).execute("GET k") is None


def test_a_switch_of_the_level_that_fills_its_entry_is_not_repeated(world):
    leader, follower = world.cluster(2, limits=Limits(batch_bytes_max=10))
    client, index = world.client(leader), leader.raft.last_log.index
    follower.holds_disk = True

    client.send("SET a 1")  # the first write of a log needs a switch
    world.run(10)
    follower.release_disk()

    assert [OK] == client.received()
    assert index + 2 == leader.raft.last_log.index


def test_writes_are_rejected_with_a_refused_switch_of_the_level_that_fills_its_entry(world):
    machine = world.founded(limits=Limits(batch_bytes_max=10))
    machine.tell(DiskSpaceMeasured(0))

    assert "MISCONF" in world.client(machine).execute("DEL a").message
