"""What is alive when the server freezes its heap, and ends later, uses no memory afterwards.

The collector never frees a reference cycle with a frozen object: see
`leto_adapters.runtime.gc_control`.
"""

import json
import signal
import socket
import ssl
import struct
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import attrs
import pytest
import redis

from leto_adapters.processes import NodeProcess, wait_until
from tests.support.certificates import certificates, flags_for
from tests.support.real_nodes import free_ports, start

__all__ = ["certificates"]

PROGRAM = Path(__file__).with_name("freezing_node.py")
REPORT_PREFIX = "frozen garbage: "
NOTHING = {"types": {}, "buffers": 0}
LARGE = "x" * 20_000
# What holds a buffer, a view of the data, or the memory of a script.
LARGE_TYPES = ("Frozen", "Keyspace", "_Row", "_Bucket", "memoryview", "MemoryBIO", "LuaRuntime")


@attrs.define
class Cluster:
    """A node that freezes its heap, and two ordinary ones."""

    node: NodeProcess
    others: list[NodeProcess]
    http_port: int
    tls: ssl.SSLContext | None

    def reports(self):
        lines = self.node.log.read_text().split("\n")[:-1]
        return [line.partition(REPORT_PREFIX)[2] for line in lines if REPORT_PREFIX in line]

    def take_garbage(self):
        """Return the node's frozen garbage since the last call."""
        count = len(self.reports())
        self.node.signal(signal.SIGUSR2)
        assert wait_until(lambda: len(self.reports()) > count, 60), self.node.log.read_text()
        return json.loads(self.reports()[count])

    def connect(self):
        connection = socket.create_connection(("127.0.0.1", self.node.port), 60)
        if self.tls is None:
            return connection
        return self.tls.wrap_socket(connection, server_hostname="localhost")

    def wait_for_clients(self, count):
        line = b"connected_clients:%d\r" % (count + 1)  # and the one that asks
        assert wait_until(lambda: line in self.node.execute("INFO", "clients"), 60)


def let_it_freeze():
    time.sleep(0.05)  # on a busy machine, a test may miss a cycle, but never reports a wrong one


@pytest.fixture(scope="module", params=["asyncio", "uvloop", "asyncio tls", "uvloop tls"])
def running_cluster(request, new_node, certificates):
    loop, _, has_tls = request.param.partition(" ")
    if loop == "uvloop":
        pytest.importorskip("uvloop")
    flags, tls = ["-writes=forward"], None
    if has_tls:
        flags += [*flags_for(certificates), "-tls-optional=yes", "-tls-auth-clients=optional"]
        tls = ssl.create_default_context(cafile=certificates / "ca.crt")
    (http_port,) = free_ports(1)
    node = new_node("id1", f"-http=127.0.0.1:{http_port}", *flags)
    with node.log.open("ab") as log:
        command = [sys.executable, PROGRAM, loop, *node.flags]
        node.process = subprocess.Popen(command, stdout=log, stderr=log)
    assert wait_until(node.is_ready, 60), node.log.read_text()
    join = f"-join=127.0.0.1:{node.port}"
    others = [new_node(name, join, *flags) for name in ("id2", "id3")]
    for other in others:
        start(other)
    yield Cluster(node, others, http_port, tls)
    for each in (node, *others):
        each.kill()


@pytest.fixture
def cluster(running_cluster):
    running_cluster.take_garbage()  # that of the start, or of another test
    return running_cluster


def test_clients_leave_nothing(cluster):
    requests = ("", f"ECHO {LARGE}\r\n", "BLPOP none 0\r\n", "SUBSCRIBE news\r\n", "MULTI\r\n")
    last_requests = (b"QUIT\r\n", b"*x\r\n", b"*2\r\n$4\r\nECHO\r\n$9\r\nhalf")
    with ExitStack() as stack:
        clients = [stack.enter_context(cluster.connect()) for _ in range(2 * len(requests))]
        for client, request in zip(clients, 2 * requests, strict=True):
            client.sendall(request.encode())
        for client in clients[: len(requests)]:  # these reset their connections
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        leaving = [stack.enter_context(cluster.connect()) for _ in last_requests]
        cluster.wait_for_clients(len(clients) + len(leaving))
        let_it_freeze()
        for client, request in zip(leaving, last_requests, strict=True):
            client.sendall(request)
        let_it_freeze()
    cluster.wait_for_clients(0)

    assert NOTHING == cluster.take_garbage()


def test_a_client_that_was_paused_leaves_nothing(cluster):
    with cluster.connect() as client:
        client.sendall(b"BLPOP none 0\r\n")
        client.settimeout(0.3)
        with suppress(TimeoutError):
            while True:  # until the node has stopped reading
                client.sendall(f"ECHO {LARGE}\r\n".encode())
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    cluster.wait_for_clients(0)

    assert NOTHING == cluster.take_garbage()


def test_a_failed_handshake_leaves_nothing(cluster):
    with socket.create_connection(("127.0.0.1", cluster.node.port), 60) as client:
        client.sendall(b"\x16")  # the first byte of TLS
        let_it_freeze()
        client.sendall(bytes(100))
        let_it_freeze()
    cluster.wait_for_clients(0)

    assert NOTHING == cluster.take_garbage()


def test_http_connections_leave_nothing(cluster):
    for path in (b"/", b"/status", b"/metrics", b"/readyz", b"/none", b"not a path"):
        with socket.create_connection(("127.0.0.1", cluster.http_port), 60) as client:
            let_it_freeze()
            client.sendall(b"GET %b HTTP/1.0\r\n\r\n" % path)
            while client.recv(65_536):
                pass
    with socket.create_connection(("127.0.0.1", cluster.http_port), 60):
        let_it_freeze()
    let_it_freeze()

    assert NOTHING == cluster.take_garbage()


@pytest.mark.parametrize("leader_name", ["id2", "id1"], ids=["follower", "leader"])
def test_scripts_snapshots_and_administration_leave_no_buffer_or_view(cluster, leader_name):
    cluster.node.execute("RAFT", "TRANSFER", leader_name)
    script = "for i = 1, 1e6 do end redis.call('SET', KEYS[1], ARGV[1]) return ARGV[1]"
    requests = [
        *[("SET", f"key{number}", LARGE, "EX", 600) for number in range(50)],
        ("EVAL", script, 1, "key0", LARGE),
        ("SNAPSHOT",),
        ("RAFT", "COMPARE"),
        ("RAFT", "BACKUP", "BEGIN"),
        *[("RAFT", "BACKUP", "NEXT")] * 2,
        ("CONFIG", "GET", "*"),
        ("FLUSHALL",),
    ]
    with redis.Redis(port=cluster.node.port, socket_timeout=60) as client:
        for request in requests:
            with suppress(redis.ResponseError):  # a busy machine can cause a timeout
                client.execute_command(*request)
    cluster.wait_for_clients(0)

    garbage = cluster.take_garbage()

    assert 0 == garbage["buffers"], garbage
    assert [] == [name for name in garbage["types"] if name.startswith(LARGE_TYPES)]
    assert 200 > sum(garbage["types"].values()), garbage


def test_a_lost_peer_and_failed_dials_leave_nothing(cluster):
    lost = cluster.others[1]
    (address,) = [flag for flag in lost.flags if flag.startswith("-raftbind=")]
    let_it_freeze()

    lost.kill()
    time.sleep(0.3)  # dials are refused
    with socket.create_server(("127.0.0.1", int(address.rpartition(":")[2]))) as listener:
        listener.settimeout(60)
        for _ in range(2):  # these are closed without an answer
            with listener.accept()[0]:
                let_it_freeze()
        with listener.accept()[0] as silent:  # with TLS, this one times out
            silent.settimeout(60)
            while cluster.tls is not None and silent.recv(65_536):
                pass
    let_it_freeze()

    assert NOTHING == cluster.take_garbage()
