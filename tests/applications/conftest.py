"""Three nodes that forward, as applications meet them: one address, and leaders that die.

`deployment` has the manual's settings, TLS and a restricted user. `cluster` has none of them.
"""

import shutil
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
import redis

from leto_adapters.processes import wait_until
from tests.applications import recipes
from tests.support.real_nodes import free_ports, new_node, start

__all__ = ["new_node"]
FORWARD = ("-writes", "forward")
SETTINGS = Path(__file__).parents[2] / "examples/deploy/settings.toml"


class Cluster:
    """Three nodes, of which the leader may die."""

    def __init__(self, nodes):
        self.nodes = nodes

    @property
    def leader(self):
        """The node that leads."""
        assert wait_until(lambda: any(node.is_leading() for node in self.nodes), timeout_s=30)
        return next(node for node in self.nodes if node.is_leading())

    @contextmanager
    def dying_leader(self):
        """The port of a node that lives on while the leader is killed; all are there afterwards."""
        leader = self.leader
        survivor = next(node for node in self.nodes if node is not leader)
        killer = threading.Timer(0.5, leader.kill)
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


class Deployment:
    """The nodes of "Operate a cluster" on one machine. `folder` takes the place of /etc/leto."""

    def __init__(self, new_node, folder):
        certs = [Path(sys.executable).with_name("leto"), "certs", folder, "127.0.0.1"]
        subprocess.run(certs, check=True)
        for name in ("password", "secret"):
            (folder / name).write_text(f"the-{name}-of-this-test")
        settings = folder / "settings.toml"
        self.folder = folder
        self.nodes = [
            new_node(
                f"leto{number}",
                f"-config={settings}",
                f"-archive={folder}/archive{number}",
                f"-http=127.0.0.1:{port}",
            )
            for number, port in enumerate(free_ports(3), 1)
        ]
        text = SETTINGS.read_text("utf-8").replace("/etc/leto", str(folder))
        for number, node in enumerate(self.nodes, 1):
            text = text.replace(f"10.0.0.{number}", f"127.0.0.1:{node.port}")
        settings.write_text(text)
        self.port = self.nodes[0].port  # that of the applications' node, which is never killed

    def execute(self, node, *words):
        """Send a command as the operator."""
        password, ca = (self.folder / "password").read_text(), self.folder / "ca.crt"
        options = recipes.OPTIONS | {"password": password, "ssl": True, "ssl_ca_certs": ca}
        with redis.Redis("127.0.0.1", node.port, **options) as client:
            return client.execute_command(*words)

    def start_missing_nodes(self):
        for node in self.nodes:
            if node.process is None or node.exit_code is not None:
                node.start()
        for node in self.nodes:
            assert wait_until(partial(self._accepts_write, node), timeout_s=60)

    def _accepts_write(self, node):
        with suppress(redis.ResponseError):  # a node that is starting knows no leader
            return self.execute(node, "SET", "has started", node.name)

    def create_user(self, application=None):
        """Create the security guide's user, with the further rules for only this application."""
        rules = recipes.USER_RULES + (recipes.further_rules(application) if application else [])
        self.execute(self.nodes[0], "ACL", "SETUSER", recipes.USER, "reset", *rules)

    def kill_leader(self):
        """Make the last node the leader, and kill it."""
        victim = self.nodes[-1]

        def has_become_leader():
            with suppress(redis.ResponseError):
                return self.execute(victim, "RAFT", "TRANSFER", victim.name)

        assert wait_until(has_become_leader, timeout_s=60)
        victim.kill()

    def run_through_failover(self, command, **options):
        """Run a program, kill the leader when it prints "halfway", and return its other output."""
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options) as program:
            try:
                assert "halfway\n" == program.stdout.readline()
                self.kill_leader()
                return program.stdout.read()
            finally:
                program.kill()


@pytest.fixture(scope="module")
def shared_deployment(new_node, tmp_path_factory):
    return Deployment(new_node, tmp_path_factory.mktemp("deployment") / "cluster")


@pytest.fixture
def deployment(shared_deployment, monkeypatch):
    monkeypatch.chdir(shared_deployment.folder)  # the recipes name `ca.crt` without a folder
    shared_deployment.start_missing_nodes()
    return shared_deployment


@pytest.fixture
def node_js():
    """Where Node.js is, if `npm ci` has been run in this folder."""
    found = shutil.which("node")
    if found is None or not (Path(__file__).parent / "node_modules" / "bullmq").is_dir():
        pytest.skip("node is not installed, or `npm ci` was not run in tests/applications")
    return found
