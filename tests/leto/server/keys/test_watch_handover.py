"""How a watch reaches the node that decides its transaction, and when it ends."""

import pytest

from leto.resp import OK, ErrorReply, encode_request
from leto.server import Limits, WriteMode
from leto.steps import ELEMENTS_AT_ONCE

TRANSACTION = b"MULTI\r\nSET done 1\r\nEXEC\r\n"
LEADER, FOLLOWER = 0, 1


@pytest.fixture
def machines(world):
    return world.cluster(writes=WriteMode.FORWARD)


def nodes_with_watches(machines):
    return [
        machine.name
        for machine in machines
        if any(keyspace.watches for _, keyspace in machine.node.status.machine.keyspaces())
        or machine.node.status.machine.node_sources.exec_watches
    ]


def last_reply(client, *commands):
    client.send(*commands)
    client.world.run(200)
    return client.received()[-1]


@pytest.mark.parametrize("watcher", [LEADER, FOLLOWER])
@pytest.mark.parametrize(
    "before, queued, reply_type",
    [
        ("PING", "SET done 1", tuple),
        ("PING", "GET done", tuple),
        ("PING", "CONFIG SET maxclients 100", tuple),
        ("SET other 1", "SET done 1", type(None)),
        ("PING", "NONSENSE", ErrorReply),
        ("CONFIG SET maxmemory 1", "SET done 1", ErrorReply),
        ("CONFIG SET maxmemory 10mb", "SETRANGE done 400000000 1", ErrorReply),  # by the leader
    ],
)
def test_a_watch_ends_on_all_nodes_with_its_exec(
    world, machines, watcher, before, queued, reply_type
):
    client = world.client(machines[watcher])
    last_reply(client, "WATCH lock other", before)

    reply = last_reply(client, "MULTI", queued, "EXEC")

    assert isinstance(reply, reply_type), reply
    assert [] == nodes_with_watches(machines)


def test_a_watch_ends_if_its_transaction_is_too_large(world):
    machines = world.cluster(writes=WriteMode.FORWARD, limits=Limits(write_bytes_max=2_000))
    for machine in machines:
        client = world.client(machine)

        reply = last_reply(client, "WATCH lock", "MULTI", *[f"SET a {'x' * 900}"] * 3, "EXEC")

        assert isinstance(reply, ErrorReply)
        assert [] == nodes_with_watches(machines)


def test_the_watch_of_a_node_that_has_crashed_ends_after_a_while(world, machines):
    leader, follower, other = machines
    client = world.client(follower)
    client.execute("WATCH lock")
    follower.receive_together({client: TRANSACTION})
    world.step_until(lambda: nodes_with_watches([leader]))

    follower.kill()
    world.run(14_000)
    assert ["id1", "id3"] == nodes_with_watches([leader, other])
    world.run(17_000)

    assert [] == nodes_with_watches([leader, other])


def test_a_watch_ends_if_its_client_leaves_during_the_barrier(world, machines):
    client = world.client(machines[FOLLOWER])
    client.execute("WATCH lock")
    machines[LEADER].is_frozen = True
    client.send_raw(TRANSACTION)

    client.disconnect()
    machines[LEADER].is_frozen = False
    world.run(200)

    assert [] == nodes_with_watches(machines)


def test_a_follower_that_refuses_writes_logs_no_barrier(world):
    follower, leader, _ = world.cluster(writes=WriteMode.REFUSE)
    client = world.client(follower)
    last_reply(client, "WATCH lock", "MULTI", "SET done 1")
    assert OK == last_reply(world.client(follower), "RAFT TRANSFER id2")
    last_index = leader.raft.last_log.index

    reply = last_reply(client, "EXEC")

    assert "not leader" in reply.message
    assert last_index == leader.raft.last_log.index
    assert [] == nodes_with_watches([follower])


@pytest.mark.parametrize("changed, expected", [("key7", None), ("other", (OK,))])
def test_other_clients_are_served_while_a_barrier_of_many_keys_is_encoded(
    world, machines, changed, expected
):
    follower = machines[FOLLOWER]
    client, rival = world.client(follower), world.client(follower)
    client.send_raw(
        encode_request([b"WATCH", *[b"key%d" % n for n in range(3 * ELEMENTS_AT_ONCE)]])
    )
    world.run(200)
    undone = b"MULTI\r\nSET %b 1\r\nDEL %b\r\nEXEC\r\n" % (changed.encode(), changed.encode())
    leader_data = machines[LEADER].node.status.machine

    follower.receive_together({client: TRANSACTION, rival: undone + b"SET rival 1\r\n"})
    world.step_until(lambda: leader_data.keyspace(0).get(b"rival"))
    watched_at_rivals_write = nodes_with_watches([machines[LEADER]])
    world.run(500)

    assert [] == watched_at_rivals_write  # the rival's write has overtaken the barrier
    assert expected == client.received()[-1]
    assert [] == nodes_with_watches(machines)


@pytest.mark.parametrize("watcher", [LEADER, FOLLOWER])
def test_neither_monitor_nor_the_statistics_show_a_barrier(world, machines, watcher):
    client, monitor = world.client(machines[watcher]), world.client(machines[watcher])
    monitor.execute("MONITOR")

    last_reply(client, "WATCH lock", "MULTI", "SET done 1", "EXEC")

    shown = [line.text.split('"')[1] for line in monitor.received()]
    assert ["EXEC", "MULTI", "SET", "WATCH"] == sorted(shown)
    assert b"cmdstat_exec:calls=1," in client.execute("INFO commandstats")


def test_a_swap_that_is_rolled_back_fails_no_watch(world):
    machine = world.founded()
    client, rival = world.client(machine), world.client(machine)
    last_reply(client, "CONFIG SET maxmemory 10mb", "SET lock 1", "WATCH lock")

    discarded = last_reply(rival, "MULTI", "SWAPDB 0 5", "SETRANGE a 400000000 1", "EXEC")

    assert discarded.message.startswith("EXECABORT")
    assert (OK,) == last_reply(client, "MULTI", "SET done 1", "EXEC")
