"""Embedded nodes get and change their secrets while they serve, on simulated hosts."""

import socket
import time
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from leto.server.addresses import Address
from leto_adapters.cluster_client.connection import Credentials, fetch_info_at
from leto_adapters.database import connect, stop_node
from leto_adapters.replicated import Counter, replicate_blocking
from leto_adapters.replicated.sqlite import Sqlite
from leto_adapters.startup import reload
from leto_sim.hosts import HostWorld

pytestmark = pytest.mark.extended

PEERS = "n1:7000,n2:7000,n3:7000"


def where():
    name = socket.gethostname()
    return {"name": name, "directory": "data", "address": f"{name}:7000"}


@contextmanager
def run_object(**options):
    with replicate_blocking(Counter(), join=PEERS, **where(), **options) as counter:
        yield lambda: counter.add(1)


def run_shared_object(**options):
    return run_object(shared_by_workers=True, **options)


@contextmanager
def run_sqlite(**options):
    with replicate_blocking(Sqlite(), join=PEERS, **where(), **options) as db:
        db.execute("create table if not exists t (v)")
        yield lambda: db.execute("insert into t values (1)")


@contextmanager
def run_database(**options):
    with closing(connect(peers=PEERS, isolation_level=None, **where(), **options)) as db:
        db.execute("create table if not exists t (v)")
        yield lambda: db.execute("insert into t values (1)")
    stop_node("data")


class Site:
    """Three hosts that write all the time. A write that fails raises, which fails the test."""

    def __init__(self, world, run_node, secrets="", **options):
        self.names = [host.name for host in world.hosts]
        self.options = dict.fromkeys(self.names, options)
        self.secrets = dict.fromkeys(self.names, secrets)
        self.written_with = {}

        def application():
            name = socket.gethostname()
            while True:
                Path("secrets").write_text(self.secrets[name])
                with run_node(**(current := self.options[name])) as write:
                    while current is self.options[name]:
                        Path("secrets.new").write_text(self.secrets[name])
                        Path("secrets.new").replace("secrets")
                        write()
                        self.written_with[name] = current
                        time.sleep(0.7)

        for host in world.hosts:
            host.start(application, restarts=False)
        self.wait_for_writes()

    def __reduce__(self):
        raise TypeError("the programs share it, instead of getting copies")

    def wait_for_writes(self):
        self.written_with.clear()
        while any(self.written_with.get(name) is not self.options[name] for name in self.names):
            time.sleep(0.1)

    def restart(self, *names, **options):
        for name in names or self.names:
            self.options[name] = options
            self.wait_for_writes()

    def write_secrets(self, text, *names):
        self.secrets |= dict.fromkeys(names or self.names, text)
        self.wait_for_writes()
        time.sleep(2 * reload.POLL_INTERVAL_S)


def accepts(password):
    with socket.create_connection(("n1", 7000)) as client:
        client.sendall(f"AUTH default {password}\r\n".encode())
        return client.recv(100) == b"+OK\r\n"


def info(password=""):
    return str(fetch_info_at(Address("n1", 7000), Credentials(password=password), 5).fields)


def thorough(value):
    return pytest.param(value, marks=pytest.mark.thorough)


@pytest.mark.parametrize(
    "run_node", [run_object, *map(thorough, [run_database, run_shared_object, run_sqlite])]
)
def test_the_secret_is_rotated_without_a_failed_write(run_node, monkeypatch):
    monkeypatch.setattr(reload, "POLL_INTERVAL_S", 0.5)

    def test(world):
        site = Site(world, run_node, "old", secret_file="secrets")
        for lines in (["old", "new"], ["new", "old"], ["new"]):
            site.write_secrets("\n".join(lines), "n3")
            site.restart("n3", secret_file="secrets")  # only a new link needs the secret
            site.write_secrets("\n".join(lines))
            assert sorted(lines) == [*filter(accepts, ["new", "old", "other"])]
        site.write_secrets("")
        assert "cannot reload" in info("new")
        assert not accepts("other")

    HostWorld(3, seed=0, time_limit_s=40).run(test)


@pytest.mark.thorough
@pytest.mark.parametrize("run_node", [run_object, run_database])
def test_a_secret_is_added_without_a_failed_write(run_node):
    def test(world):
        site = Site(world, run_node, secret_optional=True)
        site.restart(secret="new", secret_optional=True)
        assert "remove secret_optional=" in info()
        site.restart(secret="new")
        assert ["new"] == [*filter(accepts, ["new", "other"])]

    HostWorld(3, seed=0, time_limit_s=40).run(test)
