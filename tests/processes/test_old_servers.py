"""`leto import --follow` from other Redis releases, replicas, Sentinel and Redis Cluster."""

import shlex
import subprocess
import time
from threading import Event, Thread

import pytest
import redis
from redis.sentinel import Sentinel

from leto_adapters.processes import wait_until
from tests.support.cases import thorough_except
from tests.support.real_nodes import free_ports, start
from tests.support.redis_source import followed, program_of, read_until

RELEASES = ["installed", "redis-server=7.2", "redis-server=8", "valkey-server=9"]
COPIED = "now replicating new writes"
SWITCHED = "point your applications at the cluster now"


@pytest.fixture(scope="module")
def node(new_node):
    node = new_node("id1")
    start(node)
    return node


def port_of(client):
    return client.connection_pool.connection_kwargs["port"]


def follow(client, node, *flags):
    return followed(port_of(client), node, "--replace", *flags, password="")


def press_enter(importer):
    importer.stdin.write("\n")
    importer.stdin.flush()


def refuses_writes(client):
    """Whether the old server refuses a write, once it no longer lets writers wait."""
    client.client_unpause()
    with pytest.raises(redis.ResponseError, match=r"(?i)not enough good replicas"):
        client.set("late", 1)
    return True


@pytest.mark.parametrize("release", thorough_except(RELEASES, "installed", "valkey-server=9"))
def test_a_cluster_takes_over_from_each_release(new_server, node, release):
    server = new_server(release=release)
    server.xadd("stream", {"field": 1}, id="1-1")
    server.xgroup_create("stream", "group", "0")
    server.xreadgroup("group", "reader", {"stream": ">"})
    server.hset("hash", "field", "value")

    with follow(server, node) as importer:
        read_until(importer, COPIED)
        server.rpush("list", *range(10))
        press_enter(importer)
        read_until(importer, SWITCHED)
        importer.stdout.read()

    target = redis.Redis(port=node.port)
    assert 0 == importer.returncode
    assert {b"stream", b"hash", b"list"} == set(target.keys())
    assert 1 == target.xpending("stream", "group")["pending"]
    assert 10 == target.llen("list")
    assert refuses_writes(server)


def test_a_followed_replica_tells_the_database_and_its_master_stops_writing(new_server, node):
    master = new_server()
    replica = new_server("--replicaof", f"127.0.0.1 {port_of(master)}")
    fifth = redis.Redis(port=port_of(master), db=5)
    fifth.set("before", 1)
    assert wait_until(lambda: replica.info("keyspace").get("db5"), timeout_s=60)

    with follow(replica, node) as importer:
        read_until(importer, COPIED)
        fifth.set("after", 1)
        press_enter(importer)
        read_until(importer, SWITCHED)
        importer.stdout.read()

    assert {b"before", b"after"} == set(redis.Redis(port=node.port, db=5).keys())
    assert refuses_writes(master)


def test_all_masters_of_a_redis_cluster_are_followed(new_server, node):
    masters = [new_server("--cluster-enabled", "yes") for _ in range(2)]
    for master, first in zip(masters, (0, 8192), strict=True):
        master.execute_command("CLUSTER ADDSLOTSRANGE", first, first + 8191)
    masters[0].execute_command("CLUSTER SET-CONFIG-EPOCH", 1)
    masters[1].execute_command("CLUSTER MEET", "127.0.0.1", port_of(masters[0]))
    for master in masters:
        assert wait_until(lambda m=master: m.cluster("INFO")["cluster_state"] == "ok", timeout_s=60)
    source = redis.RedisCluster("127.0.0.1", port_of(masters[0]))
    for number in range(50):
        source.set(f"before {number}", number)

    with follow(masters[0], node) as importer:
        read_until(importer, COPIED)
        for number in range(50):
            source.set(f"after {number}", number)
        press_enter(importer)
        read_until(importer, SWITCHED)
        importer.stdout.read()

    assert 100 == redis.Redis(port=node.port).dbsize()
    assert ["1000"] * 2 == [
        master.config_get("min-replicas-to-write")["min-replicas-to-write"] for master in masters
    ]


@pytest.fixture
def watched(new_server, tmp_path):
    """Start a master, a replica and a Sentinel; return clients of the master and the Sentinel."""
    started = []

    def make(release):
        master = new_server(release=release)
        replica = new_server("--replicaof", f"127.0.0.1 {port_of(master)}", release=release)
        assert wait_until(
            lambda: replica.info("replication")["master_link_status"] == "up", timeout_s=60
        )
        (port,) = free_ports(1)
        settings = tmp_path / "sentinel.conf"
        settings.write_text(
            f"port {port}\nbind 127.0.0.1\nsentinel monitor old 127.0.0.1 {port_of(master)} 1\n"
            "sentinel down-after-milliseconds old 5000\n"
        )
        command = [program_of(release), settings, "--sentinel"]
        started.append(subprocess.Popen(command, stdout=subprocess.DEVNULL))
        sentinel = redis.Redis(port=port)
        wait_until(lambda: sentinel.sentinel_slaves("old"), timeout_s=60)
        return master, sentinel

    yield make
    for process in started:
        process.terminate()
        process.wait()


def count(port, counted, is_over):
    """Count as applications do, which find the master by Sentinel."""
    client = Sentinel([("127.0.0.1", port)], socket_timeout=1).master_for("old", socket_timeout=1)
    while not is_over.is_set():
        try:
            client.incr("n")
            counted.append(time.monotonic())
        except redis.RedisError:
            time.sleep(0.1)


def switch_with_sentinel(master, sentinel, node, pause_s):
    """Switch as the messages say; returns the answers of Sentinel."""
    with follow(master, node, "--pause", str(pause_s)) as importer:
        read_until(importer, COPIED)
        press_enter(importer)
        said = read_until(importer, "press Enter again")
        remedies = [line.partition("SENTINEL") for line in said.splitlines() if "SENTINEL" in line]
        told = [sentinel.execute_command("SENTINEL", *shlex.split(rest)) for *_, rest in remedies]
        press_enter(importer)
        read_until(importer, SWITCHED)
        importer.stdout.read()
    return told


def test_nothing_is_switched_while_sentinel_would_promote_a_replica(watched, node):
    master, sentinel = watched("installed")

    assert [b"OK"] == switch_with_sentinel(master, sentinel, node, 10)

    assert refuses_writes(master)
    (replica,) = sentinel.sentinel_slaves("old")  # without one that stands for the import
    assert "slave" in replica["flags"]


@pytest.mark.thorough
@pytest.mark.parametrize("release", RELEASES)
def test_no_write_is_lost_in_two_switches_under_load(watched, node, release):
    master, sentinel = watched(release)
    for _ in range(2):
        counted, is_over = [], Event()
        arguments = (sentinel.connection_pool.connection_kwargs["port"], counted, is_over)
        writer = Thread(target=count, args=arguments)
        before = int(master.get("n") or 0)
        writer.start()
        switch_with_sentinel(master, sentinel, node, 15)
        time.sleep(25)  # Sentinel would have promoted the replica
        is_over.set()
        writer.join()

        assert before + len(counted) == int(redis.Redis(port=node.port).get("n"))
        assert sentinel.sentinel_get_master_addr_by_name("old")[1] == port_of(master)
        master.config_set("min-replicas-to-write", 0)
        sentinel.execute_command("SENTINEL", "SET", "old", "down-after-milliseconds", "5000")
