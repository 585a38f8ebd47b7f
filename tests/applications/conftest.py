"""Three nodes that forward, as applications meet them: one address, and leaders that die."""

import shutil
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

from leto_adapters.processes import wait_until
from tests.support.real_nodes import new_node, start

__all__ = ["new_node"]
FORWARD = ("-writes", "forward")


class Cluster:
    """Three nodes, of which the leader may die."""

    def __init__(self, nodes):
        self.nodes = nodes

    @property
    def leader(self):
        """The node that leads."""
        assert wait_until(lambda: any(node.is_leading() for node in self.nodes), timeout_s=30)
        return next(node for node in self.nodes if node.is_leading())

    def make_follower(self, node):
        """Transfer the leadership to another node, if this one leads."""
        other = next(other for other in self.nodes if other is not node)
        if self.leader is node:
            node.execute("RAFT", "TRANSFER", other.name)
            assert wait_until(other.is_leading, timeout_s=30)

    @contextmanager
    def dying_leader(self, after_s=0.5):
        """The port of a node that lives on while the leader is killed; all are there afterwards."""
        leader = self.leader
        survivor = next(node for node in self.nodes if node is not leader)
        killer = threading.Timer(after_s, leader.kill)
        killer.start()
        try:
            yield survivor.port
        finally:
            killer.join()
            start(leader)


@pytest.fixture(scope="module")
def cluster(new_node):
    first = new_node("id1", *FORWARD)
    start(first)
    others = [
        new_node(name, *FORWARD, "-join", f"127.0.0.1:{first.port}") for name in ("id2", "id3")
    ]
    for node in others:
        start(node)
    return Cluster([first, *others])


@pytest.fixture
def node_js():
    """Where Node.js is, if `npm ci` has been run in this folder."""
    found = shutil.which("node")
    if found is None or not (Path(__file__).parent / "node_modules" / "bullmq").is_dir():
        pytest.skip("node is not installed, or `npm ci` was not run in tests/applications")
    return found
