"""A change of members never leaves voters that cannot commit it."""

import pytest

from leto.resp import OK
from leto.server.world import DiskSpaceMeasured

RESERVE_LEFT = DiskSpaceMeasured(32 << 20)


def refusal(reason):
    return f"ERR the remaining voters would have no majority, because {reason}; nothing was changed"


@pytest.mark.parametrize("dead_for_ms", [0, 1_000])
@pytest.mark.parametrize("command", ["LEAVE id1", "LEAVE id2", "RAFT ROLE id2 LEARNER"])
def test_a_live_voter_stays_while_another_is_dead(world, command, dead_for_ms):
    leader, _, dead = world.cluster()
    client = world.client(leader)
    dead.kill()
    world.run(dead_for_ms)

    reply = client.execute(command)

    assert refusal("id3 does not respond") == reply.message
    assert OK == client.execute("SET a 1")


def test_a_change_waits_for_a_voter_that_restarts(world):
    leader, _, restarting = world.cluster()
    client = world.client(leader)
    restarting.kill()
    client.send("LEAVE id2")
    world.run(1_000)

    restarting.start()
    world.run(2_000)

    assert [OK] == client.received()
    assert ["id1", "id3"] == sorted(leader.members)


@pytest.fixture
def beside_full_follower(world):
    """A client of the leader, and the healthy voter. The voter id2 is full, and behind."""
    leader, full, healthy = world.cluster()
    client = world.client(leader)
    full.tell(RESERVE_LEFT)
    assert OK == client.execute("SET a 1")
    world.run(100)
    return client, healthy


def test_a_healthy_voter_stays_while_another_is_full(beside_full_follower):
    client, _ = beside_full_follower

    assert refusal("the disk of id2 is full") == client.execute("LEAVE id3").message


def test_a_full_voter_can_be_removed(beside_full_follower):
    client, _ = beside_full_follower

    assert OK == client.execute("LEAVE id2")


def test_beside_a_full_voter_only_the_dead_one_can_be_removed(beside_full_follower):
    client, other = beside_full_follower
    other.kill()

    assert refusal("id3 does not respond") == client.execute("LEAVE id2").message
    assert OK == client.execute("LEAVE id3")
    assert 1 == client.execute("DEL a")


def test_a_dead_voter_stays_while_a_full_one_cannot_catch_up(world, beside_full_follower):
    client, other = beside_full_follower
    world.machines[1].tell(DiskSpaceMeasured(1_000))
    other.kill()

    reply = client.execute("LEAVE id3")
    other.start()

    assert refusal("the disk of id2 is full") == reply.message
    assert 1 == client.execute("DEL a")
