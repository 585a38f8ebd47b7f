"""CLUSTER, and what a client that has asked it is told at a node that does not lead."""

import pytest

from leto.resp import OK, ErrorReply
from leto.server import WriteMode
from leto.server.world import FilesRead

NOT_LEADER = ErrorReply("not leader 127.0.0.1:1379")
MOVED = ErrorReply("MOVED 12182 127.0.0.1:1379")  # the slot of foo


def ports(slots):
    ((first, last, *nodes),) = slots
    assert (0, 16_383) == (first, last)
    return [port for _, port, *_ in nodes]


@pytest.mark.parametrize("question", ["CLUSTER SLOTS", "cluster shards", "CLUSTER NODES"])
def test_only_a_connection_that_has_asked_for_nodes_is_told_moved(world, question):
    _, follower, _ = world.cluster()
    asker, other = world.client(follower), world.client(follower)
    asker.execute("CLUSTER KEYSLOT foo")

    assert NOT_LEADER == asker.execute("SET foo 1")
    asker.execute(question)
    assert MOVED == asker.execute("SET foo 1") == asker.execute("BLPOP foo 1")
    assert NOT_LEADER == other.execute("SET foo 1")


@pytest.mark.parametrize(
    "command",
    [
        "EVAL return 2 foo bar",
        "EVALSHA 0123456789012345678901234567890123456789 1 foo",
        "FCALL function 1 foo",
        "BLMPOP 1 2 foo bar LEFT",
        "ZMPOP 1 foo MIN",
        "ZUNIONSTORE foo 1 bar",
        "XREADGROUP GROUP g c STREAMS foo bar > >",
        "XGROUP CREATE foo g $",
    ],
)
def test_moved_names_the_slot_of_the_first_key_wherever_that_stands(world, command):
    _, follower, _ = world.cluster(writes=WriteMode.MOVED)
    client = world.client(follower)

    assert MOVED == client.execute(command)
    assert OK == client.execute("SELECT 3")
    assert MOVED == client.execute(command)


def test_a_command_without_keys_goes_to_the_leader_too(world):
    _, follower, _ = world.cluster(writes=WriteMode.MOVED)

    assert ErrorReply("MOVED 0 127.0.0.1:1379") == world.client(follower).execute("EVAL return 0")


def test_hosts_of_ipv6_stand_without_brackets_as_in_redis(world):
    _, follower, _ = world.cluster(writes=WriteMode.MOVED, announce="[fd00::1]:99")
    client = world.client(follower)

    assert ErrorReply("MOVED 12182 fd00::1:99") == client.execute("SET foo 1")
    assert b" fd00::1:99@0 " in client.execute("CLUSTER NODES")
    assert [b"fd00::1"] * 3 == [host for host, *_ in client.execute("CLUSTER SLOTS")[0][2:]]
    assert "[fd00" not in repr(client.execute("CLUSTER SHARDS"))


def test_cluster_shards_names_the_tls_port_only_with_tls(world):
    machine = world.founded()
    client = world.client(machine)
    assert "tls-port" not in repr(client.execute("CLUSTER SHARDS"))

    machine.tell(FilesRead(secrets=(), certificate_ends_ms=1 << 50))

    assert "b'tls-port', 1379" in repr(client.execute("CLUSTER SHARDS"))


def test_a_transaction_is_sent_to_the_leader_as_a_whole(world):
    _, follower, _ = world.cluster()
    client = world.client(follower)
    client.execute("CLUSTER SLOTS")

    client.send("MULTI", "SET foo 1", "EXEC")

    ok, moved, aborted = client.received()
    assert (OK, MOVED) == (ok, moved)
    assert aborted.message.startswith("EXECABORT")


def test_a_question_waits_for_a_leader_and_no_dead_node_is_named(world):
    leader, *others = world.cluster()
    client = world.client(others[0])
    assert 1379 == ports(client.execute("CLUSTER SLOTS"))[0]
    leader.kill()

    client.send("CLUSTER SLOTS")
    assert [] == client.received()
    next_leader = world.leader(among=others)
    world.run(100)

    (slots,) = client.received()
    assert next_leader.settings.listen_address.port == ports(slots)[0]
    assert {2379, 3379} == set(ports(slots))


def test_without_a_quorum_a_question_is_refused_after_the_wait(world):
    leader, follower, last = world.cluster()
    client = world.client(follower)
    leader.kill()
    last.kill()

    client.send("CLUSTER SLOTS")
    world.run(2_900)
    assert [] == client.received()
    world.run(200)

    assert [ErrorReply("CLUSTERDOWN no leader is known, not applied")] == client.received()
    assert b"cluster_state:fail" in client.execute("CLUSTER INFO")


def test_keys_have_the_slots_that_redis_gives_them(world):
    client = world.client(world.founded())
    keys = ["foo", "{user1000}.following", "{user1000}.followers", "{}a", "a{b"]  # redis-server's

    assert [12_182, 3_443, 3_443, 10_875, 13_340] == [
        client.execute(f"CLUSTER KEYSLOT {k}") for k in keys
    ]
    client.execute("MSET foo 1 {foo}b 2 bar 3")
    assert 2 == client.execute("CLUSTER COUNTKEYSINSLOT 12182")


def test_the_followers_of_the_leader_are_listed(world):
    leader, follower, _ = world.cluster()
    client, leader_id = (
        world.client(follower),
        world.client(leader).execute("CLUSTER MYID").decode(),
    )

    lines = client.execute(f"CLUSTER REPLICAS {leader_id}")

    assert [b"127.0.0.1:2379@0", b"127.0.0.1:3379@0"] == sorted(line.split()[1] for line in lines)
    assert lines == client.execute(f"cluster slaves {leader_id}")
    own_id = client.execute("CLUSTER MYID").decode()
    assert ErrorReply("ERR The specified node is not a master") == client.execute(
        f"CLUSTER REPLICAS {own_id}"
    )
    assert ErrorReply("ERR Unknown node x") == client.execute("CLUSTER REPLICAS x")


def test_the_keys_of_a_slot_are_listed(world):
    client = world.client(world.founded())
    client.execute("MSET {a}1 x {a}2 y b z")
    slot = client.execute("CLUSTER KEYSLOT a")

    assert {b"{a}1", b"{a}2"} == set(client.execute(f"CLUSTER GETKEYSINSLOT {slot} 10"))
    assert 1 == len(client.execute(f"CLUSTER GETKEYSINSLOT {slot} 1"))
