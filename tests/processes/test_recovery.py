"""A quorum is lost for good, disks and all, and an operator goes on without it."""

import shutil
import subprocess

import pytest
import redis

from leto.resp import OK, PONG, ErrorReply
from leto_adapters.processes import wait_until
from tests.support.real_nodes import start


def cluster_of(new_node, count):
    first = new_node("id1")
    start(first)
    others = [
        new_node(f"id{number}", "-join", f"127.0.0.1:{first.port}")
        for number in range(2, count + 1)
    ]
    for node in others:
        start(node)
    return [first, *others]


def destroy(nodes):
    """The machines burn down."""
    for node in nodes:
        node.kill()
        shutil.rmtree(node.flags[node.flags.index("-raftdir") + 1])


def answers(node):
    try:
        return node.execute("PING") == PONG
    except OSError:
        return False


def is_recovered(survivor, *lost):
    return survivor.execute("RAFT", "RECOVER", "LOST", *lost) == OK


def test_one_of_three_goes_on_and_is_joined_by_another(new_node, redis_cli):
    *lost, survivor = cluster_of(new_node, 3)
    assert OK == lost[0].execute("SET", "a", "b")
    assert wait_until(lambda: survivor.execute("GET", "a") == b"b", timeout_s=60)
    early = survivor.execute("RAFT", "RECOVER", "LOST", "id1", "id2")
    unknown = survivor.execute("RAFT", "RECOVER", "LOST", "id1", "id7")
    destroy(lost)
    survivor.kill()
    survivor.start()
    assert wait_until(lambda: answers(survivor), timeout_s=30), survivor.log.read_text()

    # The node has just started, so the command waits until the node knows that no quorum is alive.
    recovered = survivor.execute("RAFT", "RECOVER", "LOST", "id1", "id2", timeout_s=20)

    assert OK == recovered, survivor.log.read_text()
    assert isinstance(early, ErrorReply)
    assert early.message.startswith("ERR a majority of the voters still seems to be running")
    assert ErrorReply("ERR no such member 'id7'; nothing was changed") == unknown
    client = redis.Redis(port=survivor.port)
    assert b"b" == client.get("a")
    assert client.set("a", "c")
    asked = (redis_cli, "-p", str(survivor.port), "INFO", "raft")
    told = subprocess.run(asked, capture_output=True, text=True, check=True).stdout
    assert "configuration_is_forced:1" in told
    log = survivor.log.read_text()
    assert "RECOVERY: members were declared permanently lost" in log
    assert "RECOVERY: the cluster continues with the surviving members" in log
    new = new_node("id1", "-join", f"127.0.0.1:{survivor.port}")
    start(new)
    assert OK == survivor.execute("SET", "a", "d")
    assert wait_until(lambda: new.execute("GET", "a") == b"d", timeout_s=60)


@pytest.mark.thorough
def test_two_of_five_go_on_and_neither_is_forgotten(new_node):
    *lost, one, other = cluster_of(new_node, 5)
    assert OK == lost[0].execute("SET", "a", "b")
    assert wait_until(lambda: other.execute("GET", "a") == b"b", timeout_s=60)
    destroy(lost)

    assert wait_until(lambda: is_recovered(one, "id1", "id2", "id3"), timeout_s=30), (
        one.log.read_text() + other.log.read_text()
    )

    assert OK == one.execute("SET", "a", "c")
    assert wait_until(lambda: other.execute("GET", "a") == b"c", timeout_s=60)
    assert "RECOVERY: the configuration was forced" in other.log.read_text()
    alive = other.execute("RAFT", "RECOVER", "LOST", "id4")
    assert isinstance(alive, ErrorReply)
    assert alive.message.startswith("ERR a majority of the voters still seems to be running")
