"""Clients find the leader or the followers, each through its own protocol."""

import subprocess

import pytest
import redis
from redis.sentinel import Sentinel

from leto_adapters.client import connect_blocking
from leto_adapters.processes import wait_until
from tests.support.real_nodes import start


@pytest.fixture(scope="module")
def nodes(new_node):
    """The leader, and followers that run with `-writes readonly` and `-writes moved`."""
    first = new_node("id1")
    start(first)
    join = ("-join", f"127.0.0.1:{first.port}")
    others = [new_node(mode, "-writes", mode, *join) for mode in ("readonly", "moved")]
    for node in others:
        start(node)
    return first, *others


def test_letos_own_client_goes_on_to_the_leader(nodes):
    leader, *followers = (f"127.0.0.1:{node.port}" for node in nodes)

    for number, follower in enumerate(followers, 1):
        with connect_blocking([follower, leader], patience_s=20) as cluster:
            assert number == cluster.counter("visits").add()


def test_redis_py_reads_from_followers(nodes):
    sentinel = Sentinel([("127.0.0.1", nodes[1].port)])

    assert wait_until(lambda: 2 == len(sentinel.discover_slaves("mymaster")), timeout_s=60)
    assert "slave" == sentinel.slave_for("mymaster").info("replication")["role"]


def test_redis_cli_finds_a_healthy_cluster(nodes, redis_cli):
    for node in nodes:
        asked = [redis_cli, "--cluster", "check", f"127.0.0.1:{node.port}"]
        checked = subprocess.run(asked, capture_output=True, text=True)  # noqa: PLW1510 - see below

        assert 0 == checked.returncode, checked.stdout + checked.stderr
        assert "[OK] All 16384 slots covered." in checked.stdout


def test_followers_with_writes_readonly_take_what_replicas_of_redis_take(nodes):
    leader, replica = (redis.Redis(port=node.port) for node in nodes[:2])
    leader.set("key", "value")

    assert b"value" == replica.eval("return redis.call('GET', KEYS[1])", 1, "key")
    with pytest.raises(redis.exceptions.ReadOnlyError):
        replica.eval("return redis.call('SET', KEYS[1], 1)", 1, "key")
