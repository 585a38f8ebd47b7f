"""The two libraries with locks and queues, behind one interface, on simulated hosts.

`open` and `open_blocking` yield an object with `lock` and `lead`, a counter and a queue.
"""

import socket
import time
from contextlib import asynccontextmanager, contextmanager

from leto.raft import Config
from leto_adapters.client import NoAnswer, connect, connect_blocking
from leto_adapters.replicated import Counter, Machine, NotDone, Queue, replicate, replicate_blocking
from leto_sim.hosts import HostWorld
from leto_sim.programs.world import World

HOSTS = ("n1", "n2", "n3")
CONFIG = Config(heartbeat_interval_us=450_000)  # so that idle time is cheap to simulate


class App(Machine, effects=True):
    counter: Counter
    jobs: Queue[str]


class ObjectLibrary:
    errors = (NotDone,)

    def new_world(self, **options):
        return HostWorld(HOSTS, **options)

    @asynccontextmanager
    async def open(self):
        async with replicate(App(), **self._options()) as app:
            yield app, app.counter, app.jobs

    @contextmanager
    def open_blocking(self):
        with replicate_blocking(App(), **self._options()) as app:
            yield app, app.counter, app.jobs

    def _options(self):
        name, join = socket.gethostname(), [f"{host}:7000" for host in HOSTS]
        return {
            "name": name,
            "directory": "data",
            "address": f"{name}:7000",
            "join": join,
            "config": CONFIG,
        }


class ClientLibrary:
    errors = (NoAnswer, RuntimeError)  # the latter after the connection was closed

    def new_world(self, **options):
        return World(hosts=HOSTS, shared_packages=["redis"], **options)

    @asynccontextmanager
    async def open(self):
        async with connect(self._addresses()) as cluster:
            yield cluster, cluster.counter("counter"), cluster.queue("jobs", str)

    @contextmanager
    def open_blocking(self):
        with connect_blocking(self._addresses()) as cluster:
            yield cluster, cluster.counter("counter"), cluster.queue("jobs", str)

    def _addresses(self):
        """Return the servers' addresses. Each host begins with another one."""
        servers = socket.getaddrinfo("leto", 6379, type=socket.SOCK_STREAM)
        addresses = [f"{host}:{port}" for *_, (host, port) in servers]
        first = HOSTS.index(socket.gethostname())
        return addresses[first:] + addresses[:first]


OBJECT, CLIENT = ObjectLibrary(), ClientLibrary()


def wait_for(condition, failure, within_s=60):
    deadline = time.monotonic() + within_s
    while not condition():
        assert time.monotonic() < deadline, failure
        time.sleep(0.25)
