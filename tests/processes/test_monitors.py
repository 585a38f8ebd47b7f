"""Prometheus's exporter for Redis finds at a node what it finds at a redis-server."""

import os
import re
import shutil
import subprocess
import urllib.request
from contextlib import contextmanager, suppress

import pytest
import redis

from leto_adapters.processes import wait_until
from tests.support.real_nodes import free_ports, start

NAMES_MIN = 120
FIGURES = ("redis_keyspace_hits_total", "redis_keyspace_misses_total", "redis_commands_total")


@pytest.fixture
def exporter():
    found = shutil.which("prometheus-redis-exporter")
    if found is None and not os.environ.get("CI"):
        pytest.skip("prometheus-redis-exporter is not installed (Debian: the same)")
    assert found is not None, "CI installs it"
    return found


@contextmanager
def redis_server(tmp_path):
    program = shutil.which("redis-server")
    if program is None and not os.environ.get("CI"):
        pytest.skip("redis-server is not installed (Debian: the same)")
    [port] = free_ports(1)
    options = ("--port", str(port), "--bind", "127.0.0.1", "--save", "", "--dir", str(tmp_path))
    with subprocess.Popen([program, *options], stdout=subprocess.DEVNULL) as process:
        try:
            assert wait_until(lambda: answers(port), timeout_s=60)
            yield port
        finally:
            process.terminate()


def answers(port):
    with suppress(redis.RedisError):
        return redis.Redis(port=port).ping()


def load(port):
    """What applications do, some of it in vain."""
    client = redis.Redis(port=port)
    client.config_resetstat()
    for number in range(50):
        client.set(f"key {number}", number)
    with client.pipeline(transaction=False) as pipeline:
        for number in range(100):
            pipeline.get(f"key {number}")
            pipeline.hset("hash", number, number)
            pipeline.hget("hash", number + 1)
        pipeline.mget("key 1", "key 99")
        pipeline.exists("key 1", "nothing")
        pipeline.execute()
    client.lrange("nothing", 0, -1)
    client.ttl("key 1")
    client.expire("key 2", 1_000)
    with suppress(redis.ResponseError):
        client.lpush("key 1", "it is a string")
    told = client.info("stats")
    return told["total_net_input_bytes"], told["total_net_output_bytes"]


def exported(exporter, port):
    [own] = free_ports(1)
    flags = ("-redis.addr", f"redis://127.0.0.1:{port}", "-web.listen-address", f"127.0.0.1:{own}")
    with subprocess.Popen([exporter, *flags], stderr=subprocess.DEVNULL) as process:
        try:
            told = []

            def is_there():
                address = f"http://127.0.0.1:{own}/metrics"
                with suppress(OSError), urllib.request.urlopen(address) as answer:
                    told.append(answer.read().decode())
                return told

            assert wait_until(is_there, timeout_s=60)
        finally:
            process.terminate()
    return dict(re.findall(r"^(redis_.+) (\S+)$", told[0], re.MULTILINE))


def test_a_monitor_of_redis_finds_the_same_figures(new_node, exporter, tmp_path):
    node = new_node("id1")
    start(node)
    with redis_server(tmp_path) as port:
        their_bytes = load(port)
        theirs = exported(exporter, port)
    our_bytes = load(node.port)
    ours = exported(exporter, node.port)

    names = [{name.partition("{")[0] for name in told} for told in (theirs, ours)]
    assert NAMES_MIN <= len(set.intersection(*names)), names[0] - names[1]
    same = {name: value for name, value in theirs.items() if name.startswith(FIGURES)}
    for name in [name for name in same if re.search("client|config|info", name)]:
        del same[name]  # of the exporter's own
    assert same == {name: ours[name] for name in same}
    assert their_bytes == pytest.approx(our_bytes, rel=0.03)
    assert float(ours['redis_commands_duration_seconds_total{cmd="get"}']) > 0
    assert any(name.startswith("redis_latency_percentiles_usec{") for name in ours)
