"""Three real servers, from an import to the removal of a node, while each is killed in turn.

On a busy machine, an election can interrupt any step. So each step is repeated until it succeeds,
but a read that succeeds must return the right value at once.
"""

import json
import time
from contextlib import closing, suppress
from http.client import HTTPConnection

import pytest

from leto.resp import OK, PONG, ErrorReply, encode_request
from leto_adapters import command_line
from leto_adapters.client import connect_blocking
from leto_adapters.processes import wait_until
from tests.support.real_nodes import free_ports, new_node

__all__ = ["new_node"]

pytestmark = [pytest.mark.smoke, pytest.mark.timeout(600)]

TIMEOUT_S = 300
TEMPORARY_ERRORS = ("not leader", "CLUSTERDOWN", "UNKNOWN", "LOADING", "TRYAGAIN")

# An append-only file of Redis: a snapshot with the key "old", and then a command.
REDIS_SNAPSHOT = b"REDIS0011\0\3old\1x\xff" + bytes(8)
REDIS_FILE = REDIS_SNAPSHOT + encode_request([b"APPEND", b"old", b"y"])


def replies(nodes, *command):
    """Send a command to each of the nodes again and again, and yield their replies."""
    while True:
        for node in nodes:
            assert node.exit_code is None, node.log.read_text()
            with suppress(OSError):
                yield node.execute(*command)
        time.sleep(0.05)


def is_error(reply, prefixes):
    return isinstance(reply, ErrorReply) and reply.message.startswith(prefixes)


def execute(nodes, *command):
    """Return the first reply that is not a temporary error."""
    return next(
        reply for reply in replies(nodes, *command) if not is_error(reply, TEMPORARY_ERRORS)
    )


def start(*nodes):
    for node in nodes:
        node.start()
    for node in nodes:
        assert wait_until(node.is_ready, TIMEOUT_S), node.log.read_text()


def fetch(port, path):
    with closing(HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


def import_from_redis(nodes, file, monkeypatch):
    file.write_bytes(REDIS_FILE)
    arguments = ["import", str(file), "--replace", "-a", str(nodes[0].port)]
    monkeypatch.setattr("sys.argv", ["leto", *arguments])
    assert wait_until(lambda: command_line.main() == 0, TIMEOUT_S)


def send_the_commands_of_the_transcript(nodes):
    redirects = {ErrorReply(f"not leader 127.0.0.1:{node.port}") for node in nodes}
    assert PONG == execute(nodes, "ping")
    assert OK == execute(nodes, "set", "a", "b")
    assert [b"b"] * 3 == [execute([node], "get", "a") for node in nodes]
    rejections = (one for one in replies(nodes, "set", "a", "b") if is_error(one, "not leader "))
    assert next(rejections) in redirects
    execute(nodes, "delete", "old")
    assert None is execute(nodes, "get", "old")
    assert OK == execute(nodes, "snapshot")


def kill_each_node_under_a_client(nodes):
    addresses = [f"127.0.0.1:{node.port}" for node in nodes]
    with connect_blocking(addresses, patience_s=TIMEOUT_S) as cluster:
        ports, jobs = cluster.dict("ports", int), cluster.queue("jobs", str)
        for count, node in enumerate(nodes, start=1):
            jobs.put(node.name)
            node.kill()
            with cluster.lock("till", ttl_s=TIMEOUT_S), jobs.job(ttl_s=TIMEOUT_S) as job:
                ports.set(job.item, node.port)
                assert count == cluster.counter("kills").add()
            start(node)
            assert b"b" == execute([node], "get", "a")
        assert {node.name: node.port for node in nodes} == ports.items()
        assert 0 == jobs.length()


def test_no_write_is_lost_while_each_node_is_killed(new_node, tmp_path, monkeypatch):
    [http_port] = free_ports(1)
    first = new_node("id1", "-http", f"127.0.0.1:{http_port}")
    second, third = (new_node(name, "-join", f"127.0.0.1:{first.port}") for name in ("id2", "id3"))
    nodes = [first, second, third]
    start(*nodes)

    import_from_redis(nodes, tmp_path / "appendonly.aof", monkeypatch)
    assert b"xy" == execute([third], "get", "old")
    send_the_commands_of_the_transcript(nodes)
    kill_each_node_under_a_client(nodes)

    def members():
        return sorted(each["name"] for each in json.loads(fetch(http_port, "/status"))["members"])

    assert "<title>" in fetch(http_port, "/")
    assert "leto_build_info" in fetch(http_port, "/metrics")
    assert ["id1", "id2", "id3"] == members()

    third.kill()
    for _ in replies([first, second], "leave", "id3"):
        if members() == ["id1", "id2"]:
            break
    assert b"b" == execute([second], "get", "a")
