"""Writes in a session take the router's fast path, and get the replies of the slow one."""

import pytest

from leto.resp import OK
from leto.server.keys.admission import RequestAdmission
from tests.leto.server.sharding.conftest import divided, undivided, with_learners

__all__ = ["divided", "undivided", "with_learners"]

# With shards, the keys `a` and `b` are in different ones.
PIPELINES = [
    ["SET b 1 PXAT 9999999999999", "SET b 2 PXAT soon"],
    ["INCR b", "INCR a", "INCR b"],
    ["RPUSH b x"],
    ["GET b"],
    ["SET b"],
    [""],
    ["DEL a b"],
    ["SADD {b}s 1"],
    ["SPOP {b}s 5"],
    ["BLPOP {b}l 0"],
    ["PUBLISH c m"],
    ["FLUSHALL"],
]


def replies_to_pipelines(world, machine, name):
    """Send each pipeline twice. Only the spelling `SESSION` takes the fast path."""
    client, replies = world.client(machine), []
    client.execute("FLUSHALL")
    session = client.execute("SESSION REGISTER FOR b")
    for position, pipeline in enumerate(PIPELINES):
        numbered = enumerate(pipeline, 10 * position + 1)
        requests = [f"{name} PERFORM {session} {number} 1 {text}" for number, text in numbered]
        for _ in range(2):
            client.send(*requests)
            world.run(100)
            replies += client.received()
    return [str(reply).replace(f"session {session}", "session") for reply in replies]


def test_the_replies_of_one_shard_do_not_depend_on_the_path(world):
    machine = world.founded()

    fast = replies_to_pipelines(world, machine, "SESSION")

    assert replies_to_pipelines(world, machine, "session") == fast
    assert (str(OK), ["2", "1", "3"] * 2) == (fast[0], fast[4:10])


def test_the_replies_of_two_shards_do_not_depend_on_the_path(world, divided):
    fast = replies_to_pipelines(world, divided.leader, "SESSION")

    assert replies_to_pipelines(world, divided.leader, "session") == fast
    assert ("2", True, "3") == (fast[4], "MOVED" in fast[5], fast[6])


@pytest.mark.plain
@pytest.mark.parametrize("name, checked_count", [("SESSION", 0), ("session", 20)])
def test_the_fast_path_does_not_check_each_request(world, monkeypatch, name, checked_count):
    client, checked, admit = world.client(world.founded()), [], RequestAdmission.admit
    session = client.execute("SESSION REGISTER")
    monkeypatch.setattr(RequestAdmission, "admit", lambda *a: checked.append(a) or admit(*a))

    client.send(*[f"{name} PERFORM {session} {n} 1 SET k{n} v PX 9000" for n in range(1, 21)])
    world.run(100)

    assert ([OK] * 20, checked_count) == (client.received(), len(checked))
