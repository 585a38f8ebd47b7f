"""Nodes in processes of their own, met as users do."""

import itertools
import os
import random
import socket

import pytest

from leto_adapters.processes import NodeProcess, wait_until

EPHEMERAL_PORT_MIN = 32_768  # Linux uses the higher ports for outgoing connections


def ports_of_worker(environment):
    """Return the ports that only this worker of pytest-xdist uses."""
    if "PYTEST_XDIST_WORKER" not in environment:
        return range(19_000, 20_000)  # CI runs `make compiled` beside the workers
    worker = int(environment["PYTEST_XDIST_WORKER"].removeprefix("gw"))
    return range(20_000 + worker, 29_000, int(environment["PYTEST_XDIST_WORKER_COUNT"]))


# A port is reused as late as possible, because it looks free while its node is down.
OWN_PORTS = ports_of_worker(os.environ)
PORTS = itertools.cycle(random.sample(OWN_PORTS, len(OWN_PORTS)))


def free_ports(count, also=0):
    """Ports of 127.0.0.1 that nothing uses, nor those `also` above them."""
    low = (port for port in PORTS if port + also < EPHEMERAL_PORT_MIN)
    free = (port for port in low if is_free(port) and is_free(port + also))
    return list(itertools.islice(free, count))


def is_free(port):
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


@pytest.fixture(scope="module")
def new_node(tmp_path_factory):
    made = []

    def make(name, *flags, raftdir=None):
        path = tmp_path_factory.mktemp(name)
        port, peer_port = free_ports(2)
        data = ("-id", name, "-raftdir", raftdir or str(path / "data"))
        ports = (f"-listen=127.0.0.1:{port}", f"-raftbind=127.0.0.1:{peer_port}")
        made.append(NodeProcess(name, (*data, *ports, *flags), port, path / "log"))
        return made[-1]

    yield make
    for node in made:
        if node.process is not None:
            node.kill()


@pytest.fixture(scope="module")
def cluster_of_three(new_node):
    first = new_node("id1")
    start(first)
    others = [new_node(name, "-join", f"127.0.0.1:{first.port}") for name in ("id2", "id3")]
    for node in others:
        start(node)
    return first, others[0], others[1]


def start(node):
    node.start()
    assert wait_until(node.is_ready, timeout_s=60), node.log.read_text()


def exit_code_of(node):
    """The exit code of a node that ends by itself, as soon as a busy machine lets it."""
    assert wait_until(lambda: node.exit_code is not None, timeout_s=60), node.log.read_text()
    return node.exit_code
