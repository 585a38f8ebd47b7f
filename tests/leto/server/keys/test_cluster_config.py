"""Settings that belong to the whole cluster."""

import pytest

from leto.resp import OK
from leto.server import WriteMode
from leto.server.log import errors


def test_config_get_shows_only_whether_there_is_a_password(world):
    client = world.client(world.founded())
    assert (b"requirepass", b"") == client.execute("CONFIG GET requirepass")

    assert OK == client.execute("CONFIG SET requirepass secret")
    client.execute("AUTH secret")

    assert (b"requirepass", b"(hidden)") == client.execute("CONFIG GET requirepass")


def test_a_follower_that_redirects_writes_still_accepts_config_set(world):
    _, follower = world.cluster(2)

    assert OK == world.client(follower).execute("CONFIG SET maxmemory-policy allkeys-lru")


def maxmemory_of(machines):
    return [machine.node.status.runtime_config.memory_max_bytes for machine in machines]


@pytest.mark.parametrize("writes", [WriteMode.FORWARD, WriteMode.REFUSE])
def test_a_rejected_config_set_with_a_password_changes_nothing(world, writes):
    machines = world.cluster(3, writes=writes)
    client = world.client(machines[1])
    machines[1].cut_off()
    world.run(1_000)

    reply = client.execute("CONFIG SET requirepass secret maxmemory 1mb maxclients 7")
    machines[1].unreachable = False
    world.run(3_000)

    assert errors.NO_LEADER == reply
    assert [0, 0, 0] == maxmemory_of(machines)
    assert (b"maxclients", b"10000") == client.execute("CONFIG GET maxclients")


def test_a_password_and_other_settings_are_one_change_with_one_reply(world):
    machines = world.cluster(3, writes=WriteMode.FORWARD)
    client = world.client(machines[1])

    client.send("CONFIG SET requirepass secret maxmemory 1mb maxclients 7", "CONFIG GET maxclients")
    world.run(100)

    assert [OK, (b"maxclients", b"7")] == client.received()
    assert [1 << 20] * 3 == maxmemory_of(machines)
    assert OK == world.client(machines[2]).execute("AUTH secret")
