"""Servers that many clients use at once: three nodes, two shards, or one redis-server.

A test that passes on redis-server is known to expect the right thing.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from leto.resp import OK
from leto.server.addresses import Address
from leto_adapters.cluster_client.connection import Client, Credentials, make_request
from leto_adapters.commands import split
from leto_adapters.processes import wait_until
from tests.support.real_nodes import start

CLIENT_COUNT = 21
TIMEOUT_S = 60
HASH_TAGS = ("{b}", "{a}")  # one for each of two shards: the slots 3300 and 15495
RECOMMENDED_FLAGS = ("-standalone", "yes", "-overload-policy", "wait", "-leader-wait", "30s")
SPLIT_FLAGS = ("--slot", "8192", "--anyway")


class Connection(Client):
    """A client whose commands are sequences of arguments, or strings of words."""

    def __call__(self, command, *arguments):
        return self.execute(*command.split(), *arguments)

    def pipeline(self, *commands):
        return list(self.execute_pipeline([_to_request(command) for command in commands]))

    def send_only(self, *commands):
        self.send([_to_request(command) for command in commands])

    def read(self):
        return self.receive(1)[0]


def _to_request(command):
    return make_request(*(command.split() if isinstance(command, str) else command))


class Servers(ExitStack):
    """The ports of one database. Its connections are closed at the end of the context."""

    def __init__(self, ports):
        super().__init__()
        self.ports = ports

    def connect(self, number=0):
        """Connect to a node. Consecutive numbers go round the nodes."""
        address = Address("127.0.0.1", self.ports[number % len(self.ports)])
        return self.enter_context(Connection(address, Credentials(), TIMEOUT_S))

    def run_clients(self, work, count=CLIENT_COUNT):
        """Call `work(connection, number)` in `count` threads, and return the results."""
        with Servers(self.ports) as servers, ThreadPoolExecutor(count) as pool:
            connections = [servers.connect(number) for number in range(count)]
            return list(pool.map(work, connections, range(count)))


def start_nodes(new_node, *names):
    """Start nodes with the recommended flags, and return them once all of them vote."""
    nodes = []
    for name in names:
        join = ("-join", f"127.0.0.1:{nodes[0].port}") if nodes else ()
        nodes.append(new_node(name, *RECOMMENDED_FLAGS, *join))
        start(nodes[-1])
    with Servers([nodes[0].port]) as servers:
        client = servers.connect()
        assert wait_until(
            lambda: client("INFO raft").count(b"role=voter") == len(names), timeout_s=TIMEOUT_S
        )
    return nodes


def start_cluster(new_node, *names):
    """Do what `start_nodes` does, and return the ports."""
    return [node.port for node in start_nodes(new_node, *names)]


@pytest.fixture
def redis_server(new_server):
    with new_server() as client:
        client.ping()
        return [client.get_connection_kwargs()["port"]]


@pytest.fixture(scope="module")
def three_nodes(new_node):
    return start_cluster(new_node, "n1", "n2", "n3")


@pytest.fixture(scope="module")
def two_shards(new_node):
    """Two shards of one node each, so that every other client goes through the proxy."""
    ports = start_cluster(new_node, "a1", "b1")
    assert 0 == split.main(["b1", "-a", str(ports[0]), *SPLIT_FLAGS])
    return ports


@pytest.fixture
def two_shards_reversed(two_shards):
    """Two shards in reverse order, so that each client reaches its keys from the other side."""
    return two_shards[::-1]


@pytest.fixture(params=["redis_server", "three_nodes", "two_shards", "two_shards_reversed"])
def servers(request):
    """Each kind of server in turn, without keys."""
    with Servers(request.getfixturevalue(request.param)) as servers:
        assert OK == servers.connect()("FLUSHALL")
        yield servers


in_one_shard = pytest.mark.parametrize("servers", ["redis_server", "three_nodes"], indirect=True)
"""The marker for a test of something that the proxy between shards does not offer."""
