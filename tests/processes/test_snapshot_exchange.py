"""Nodes of the previous release and of this one load each other's snapshots."""

import random

import pytest
import redis

from leto.resp import OK
from leto_adapters.processes import wait_until
from tests.support.real_nodes import start
from tests.support.releases import PREVIOUS_RELEASE, earlier

__all__ = ["earlier"]

pytestmark = pytest.mark.thorough

COUNT = 6_000  # more than are sorted at once


def fill(client):
    rng, pipeline = random.Random(1), client.pipeline(transaction=False)
    for number in range(COUNT):
        ttl_s = rng.randrange(5_000, 6_000)
        pipeline.set(f"string:{number}", number, ex=ttl_s)
        pipeline.hset(f"hash:{number}", "field", number).expire(f"hash:{number}", ttl_s)
        pipeline.hset("large hash", number, number).hexpire("large hash", ttl_s, number)
        pipeline.zadd("board", {number: rng.randrange(100)})
        if number % 500 == 499:
            pipeline.execute()
    for _ in range(20):  # a snapshot leaves the last 16 MiB of the log to new nodes
        client.set("filler", bytes(1 << 20))


@pytest.mark.parametrize("is_sender_old", [True, False], ids=["old to new", "new to old"])
def test_a_node_that_joins_from_a_snapshot_of_the_other_release_has_equal_data(
    new_node, earlier, monkeypatch, is_sender_old
):
    def start_with_release(node, *, is_old):
        earlier(PREVIOUS_RELEASE) if is_old else monkeypatch.delenv("PYTHONPATH")
        start(node)

    sender = new_node("id1")
    start_with_release(sender, is_old=True)  # it chooses a command level that both know
    client = redis.Redis(port=sender.port)
    fill(client)
    assert 0 == sender.stop()
    start_with_release(sender, is_old=is_sender_old)
    assert OK == sender.execute("SNAPSHOT")
    receiver = new_node("id2", f"-join=127.0.0.1:{sender.port}")

    start_with_release(receiver, is_old=not is_sender_old)

    assert wait_until(lambda: "Equal: 2 of 2" in str(sender.execute("RAFT", "COMPARE")), 60)
    assert client.info("stats")["sync_full"] > 0
    ranking = redis.Redis(port=receiver.port).zrange("board", 0, -1, withscores=True)
    assert client.zrange("board", 0, -1, withscores=True) == ranking
