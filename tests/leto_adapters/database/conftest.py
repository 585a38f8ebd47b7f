"""Real nodes of the replicated database, each in its own thread of this process."""

import time
from contextlib import closing

import pytest

from leto_adapters.database import connect, start_node, stop_node
from leto_adapters.database.node import service
from tests.support.real_nodes import free_ports


class Cluster:
    def __init__(self, root, count, **settings):
        self.addresses = [f"127.0.0.1:{port}" for port in free_ports(count)]
        self.directories = [root / f"host-{number}" for number in range(count)]
        self.settings = {"peers": self.addresses, "secret": "s3cret", **settings}
        self.connections = []

    def start(self, *hosts, **settings):
        for host in hosts or range(len(self.directories)):
            start_node(
                self.directories[host], address=self.addresses[host], **self.settings | settings
            )
        return self

    def stop(self, *hosts):
        for host in hosts or range(len(self.directories)):
            stop_node(self.directories[host])

    def connect(self, host=0, **options):
        options = {"isolation_level": None, "cluster_timeout": 60, "timeout": 60} | options
        self.connections.append(connect(self.directories[host], **options))
        return self.connections[-1]

    def close_connections(self):
        while self.connections:
            self.connections.pop().close()

    def close(self):
        self.close_connections()
        self.stop()


def wait_for(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.fixture
def new_cluster(tmp_path):
    clusters = []

    def new_cluster(count=3, **settings):
        clusters.append(Cluster(tmp_path / f"cluster-{len(clusters)}", count, **settings))
        return clusters[-1]

    yield new_cluster
    for cluster in clusters:
        cluster.close()


@pytest.fixture(scope="module")
def running_cluster(tmp_path_factory):
    with closing(Cluster(tmp_path_factory.mktemp("cluster"), 3).start()) as cluster:
        yield cluster


@pytest.fixture
def cluster(running_cluster):
    """Return three running nodes, whose database has the table `t` with three rows."""
    db = running_cluster.connect()
    for (name,) in db.execute(
        "select name from sqlite_master where type = 'table' and name not like 'sqlite%'"
        " order by sql not like 'create virtual%'"
    ).fetchall():
        db.execute(f"drop table if exists {name}")
    db.executescript(
        "begin; create table t (id integer primary key, v);"
        "insert into t values (1, 0), (2, 0), (3, 0); commit"
    )
    yield running_cluster
    running_cluster.close_connections()


@pytest.fixture
def no_write_lock(monkeypatch):
    """Grant the write lock to everyone at once, as two leaders may during a failover."""

    async def pass_only_the_barrier(session, _owner, timeout_s, _lock_timeout_s):
        await session._pass_barrier(timeout_s)

    monkeypatch.setattr(service._Session, "_lock", pass_only_the_barrier)
