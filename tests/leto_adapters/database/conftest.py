"""Real nodes of the replicated database.

A process takes most of a second to start, so nodes run in threads unless a test needs processes.
With `DATABASE_NODES=process`, they run in processes unless a test patches them. With that variable
set to anything, another thread also collects garbage all the time.
"""

import gc
import itertools
import os
import subprocess
import sys
import textwrap
import threading
import time
from contextlib import closing

import pytest

from leto_adapters.database import connect, start_node, stop_node
from leto_adapters.database.node import hosting
from leto_adapters.database.node.link import Link
from leto_adapters.database.node.protocol import RequestType
from tests.support.real_nodes import free_ports

NODES = os.environ.get("DATABASE_NODES")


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


def start_program(code, *arguments, python=sys.executable):
    imports = "import os, sqlite3, sys\nfrom leto_adapters.database import *\n"
    command = [python, "-P", "-c", imports + textwrap.dedent(code), *map(str, arguments)]
    pipe = subprocess.PIPE
    return subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)


def values(db):
    return [value for (value,) in db.execute("select v from t")]


@pytest.fixture(scope="module", autouse=True)
def default_hosting():
    def collect():
        for round_number in itertools.count():
            gc.collect(1 if round_number % 200 else 2)
            if is_over.wait(0.001):
                return

    is_over, collector = threading.Event(), threading.Thread(target=collect)
    if NODES:
        collector.start()
    with pytest.MonkeyPatch.context() as patches:
        if NODES != "process":
            patches.setattr(hosting, "needs_thread", lambda: True)
        yield
    is_over.set()
    if NODES:
        collector.join()


@pytest.fixture
def in_threads(monkeypatch):
    monkeypatch.setattr(hosting, "needs_thread", lambda: True)


@pytest.fixture
def in_processes(monkeypatch):
    monkeypatch.setattr(hosting, "needs_thread", lambda: False)


@pytest.fixture
def directory(tmp_path):
    yield tmp_path / "data"
    stop_node(tmp_path / "data")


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
    request = Link.request

    def pass_only_the_barrier(link, request_type, *_body):
        is_lock = request_type is RequestType.LOCK
        return request(link, RequestType.BARRIER if is_lock else request_type)

    monkeypatch.setattr(Link, "request", pass_only_the_barrier)
