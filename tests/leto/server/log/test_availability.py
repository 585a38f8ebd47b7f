"""A local read never sees a blank or half-replayed state."""

import pytest

from leto.resp import OK
from leto.server import ReadMode
from leto.server.log import errors


@pytest.fixture
def follower(world):
    """A follower with `-reads local`. The key `a` is old in its snapshot, and new in its log."""
    leader, follower, _ = world.cluster(3, reads=ReadMode.LOCAL, repairs=True)
    world.client(leader).execute("SET a old")
    world.run(100)
    assert OK == world.client(follower).execute("SNAPSHOT")
    world.client(leader).execute("SET a new")
    world.run(100)
    return follower


def restart_without_peers(machine, *, is_wiped=False):
    machine.kill()
    if is_wiped:
        machine.files.clear()
    machine.unreachable = True
    machine.start()


@pytest.mark.parametrize("is_wiped", [False, True], ids=["replay", "replacement"])
def test_a_local_read_waits_until_the_node_has_caught_up(world, follower, is_wiped):
    restart_without_peers(follower, is_wiped=is_wiped)
    reader = world.client(follower)

    reader.send("GET a", "MULTI", "GET a", "EXEC")
    world.run(200)
    follower.unreachable = False
    world.run(3_500)

    assert [b"new", (b"new",)] == reader.received()[::3]


def test_an_intact_node_without_a_leader_serves_its_snapshot_after_one_wait(world, follower):
    restart_without_peers(follower)
    reader = world.client(follower)

    assert b"old" == reader.execute("GET a", within_ms=3_100)
    assert b"old" == reader.execute("GET a", within_ms=1)


def test_a_blank_node_without_a_leader_serves_nothing(world, follower):
    restart_without_peers(follower, is_wiped=True)

    assert errors.LOADING == world.client(follower).execute("GET a")


def test_a_node_that_has_caught_up_needs_no_leader(world, follower):
    follower.cut_off()
    world.run(1_000)

    assert b"new" == world.client(follower).execute("GET a", within_ms=1)


@pytest.mark.parametrize("has_empty_snapshot", [False, True])
def test_a_node_without_a_leader_does_not_serve_an_empty_database(world, has_empty_snapshot):
    leader, follower, _ = world.cluster(3, reads=ReadMode.LOCAL)
    if has_empty_snapshot:
        world.client(leader).execute("DEL a")
        world.run(100)
        assert OK == world.client(follower).execute("SNAPSHOT")
    world.client(leader).execute("SET a 1")
    world.run(100)
    restart_without_peers(follower)
    reader = world.client(follower)

    replies = [reader.execute("GET a"), reader.execute("DBSIZE")]
    follower.unreachable = False

    assert [errors.LOADING] * 2 == replies
    assert b"1" == reader.execute("GET a")
