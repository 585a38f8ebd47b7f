"""A cluster of three nodes on free ports of 127.0.0.1, and a redis-server beside it.

Responsible for starting, killing and restarting them, and for finding out who
leads, in which term, and whether everybody serves. It asks through commands that
every client may send.
"""

import contextlib
import shutil
import sys
import tempfile
from collections.abc import Generator, Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs

from benchmarks.support.client import (
    HOST,
    Client,
    NotSent,
    Refused,
    Unknown,
    elements,
    fields,
    number,
)
from benchmarks.support.processes import Failure, Program, free_ports, wait_until

NODES = 3
ETCD_PACKAGE: Final = "etcd-server"
_PACKAGES: Final = {"redis-benchmark": "redis-tools", "etcd": ETCD_PACKAGE}
READY_WITHIN_S = 60.0  # a restart reads a million keys before it serves
ASK_WITHIN_S = 1.0


@attrs.frozen(kw_only=True)
class Node:
    """One node: a process of `leto`, its ports and its data."""

    name: str
    port: int
    program: Program
    directory: Path

    def client(self) -> Client:
        """A new connection to it."""
        return Client(self.port)

    def execute(self, *arguments: str) -> object | None:
        """One command on a connection of its own; None when it has no answer to it now."""
        try:
            with Client(self.port, timeout_s=ASK_WITHIN_S) as client:
                return client.call(*arguments)
        except (NotSent, Refused, Unknown):
            return None

    @property
    def leads(self) -> bool:
        """Does it say that it is the leader?"""
        reply = self.execute("ROLE")
        return reply is not None and elements(reply)[0] == "master"

    @property
    def serves(self) -> bool:
        """Does it answer a linearizable read? Then it hears a leader and has caught up with it."""
        return self.execute("EXISTS", "") == 0

    @property
    def term(self) -> int:
        """Its current term."""
        with self.client() as client:
            return term_of(client)

    @property
    def disk_bytes(self) -> int:
        """The size of its data."""
        sizes: list[int] = []
        for path in self.directory.rglob("*"):
            with contextlib.suppress(FileNotFoundError):  # compacted meanwhile
                sizes.append(path.stat().st_size if path.is_file() else 0)
        return sum(sizes)


@attrs.frozen
class Cluster:
    """Three nodes."""

    nodes: Sequence[Node]

    def start(self) -> None:
        """Start every node, as if for the first time or again, and wait until all serve."""
        for node in self.nodes:
            node.program.start()
        self.wait_ready()

    def kill(self) -> None:
        """End every node as a power cut ends its processes."""
        for node in self.nodes:
            node.program.kill()

    def wait_ready(self) -> None:
        """Wait until one leads, two follow it as voters, and all serve."""
        wait_until("three nodes that serve", self._is_ready, timeout_s=READY_WITHIN_S)

    def _is_ready(self) -> bool:
        for node in self.nodes:
            node.program.check_alive()
        return self.has_voters(NODES) and all(node.serves for node in self.nodes)

    def has_voters(self, count: int) -> bool:
        """Does the leader know of so many voters?"""
        leader = next((node for node in self.nodes if node.leads), None)
        reply = leader.execute("INFO", "raft") if leader is not None else None
        return reply is not None and len(voters(fields(reply))) == count

    @property
    def leader(self) -> Node:
        """The node that leads now, waiting for one if need be."""
        leading: list[Node] = []

        def somebody_leads() -> bool:
            leading.extend(node for node in self.nodes if node.leads)
            return bool(leading)

        wait_until("a leader", somebody_leads, timeout_s=READY_WITHIN_S)
        return leading[0]

    @property
    def terms(self) -> dict[str, int]:
        """The current term of each node by name; a term that has grown is an election."""
        return {node.name: node.term for node in self.nodes}


def term_of(client: Client) -> int:
    """The current term of the node at the other end."""
    return number(client.information("raft").get("term"))


def voters(raft: Mapping[str, object]) -> list[object]:
    """The members that vote, by the section `raft` of INFO: `member0:name=id1,role=voter,...`."""
    members = [fields(value) for name, value in raft.items() if name.startswith("member")]
    return [member for member in members if member["role"] == "voter"]


@contextlib.contextmanager
def scratch_directory(parent: Path | None) -> Generator[Path]:
    """Yield a temporary directory, inside `parent` if a particular disk is to be measured."""
    directory = Path(tempfile.mkdtemp(prefix="leto-benchmark-", dir=parent))
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


@contextlib.contextmanager
def three_nodes(
    scratch: Path, *flags: str, leto: Path | None = None, launcher: Sequence[str] = ()
) -> Generator[Cluster]:
    """A cluster that serves, with further flags, of this Leto or of another one.

    `launcher` is a command that runs each node, such as `prlimit`. All are gone afterwards.
    """
    ports = free_ports(2 * NODES)
    founder = ports[0]
    command = [*launcher, *_command(leto), *flags]
    nodes = [
        _node(f"id{place + 1}", ports[place], ports[NODES + place], founder, scratch, command)
        for place in range(NODES)
    ]
    cluster = Cluster(nodes)
    try:
        nodes[0].program.start()
        wait_until("the first node serves", lambda: nodes[0].serves, timeout_s=READY_WITHIN_S)
        for node in nodes[1:]:
            node.program.start()
        cluster.wait_ready()
        yield cluster
    except Failure as failure:
        ends = "\n".join(f"{node.name}:\n{node.program.last_lines()}" for node in nodes)
        raise Failure(f"{failure}\nThe last that the nodes said:\n{ends}") from failure
    finally:
        for node in nodes:
            node.program.stop()


@contextlib.contextmanager
def one_node(scratch: Path, leto: Path | None = None) -> Generator[Node]:
    """A cluster of one that serves; gone afterwards."""
    port, peer_port = free_ports(2)
    node = _node("id1", port, peer_port, port, scratch, _command(leto))
    node.program.start()
    try:
        wait_until("the node serves", lambda: node.serves, timeout_s=READY_WITHIN_S)
        yield node
    finally:
        node.program.stop()


@contextlib.contextmanager
def another_node(
    cluster: Cluster, scratch: Path, *flags: str, leto: Path | None = None, number: int = NODES + 1
) -> Generator[Node]:
    """A node that is about to join a cluster once it is started; gone afterwards."""
    port, peer_port = free_ports(2)
    founder = cluster.leader.port
    command = [*_command(leto), *flags]
    node = _node(f"id{number}", port, peer_port, founder, scratch, command)
    try:
        yield node
    finally:
        node.program.stop()


@contextlib.contextmanager
def with_learners(
    cluster: Cluster, scratch: Path, *flags: str, count: int, leto: Path | None
) -> Generator[list[Node]]:
    """Further nodes that hold all data and serve clients, but have no vote."""
    with contextlib.ExitStack() as running:
        nodes: list[Node] = []
        for place in range(NODES + 1, NODES + 1 + count):
            # Started at once: until then its ports are free, and another node might draw them, too.
            node = running.enter_context(
                another_node(cluster, scratch, *flags, leto=leto, number=place)
            )
            nodes.append(node)
            node.program.start()
            wait_until(
                f"{node.name} serves", lambda node=node: node.serves, timeout_s=READY_WITHIN_S
            )
            wait_until(
                f"{node.name} is a learner",
                lambda node=node: (
                    cluster.leader.execute("RAFT", "ROLE", node.name, "LEARNER") == "OK"
                ),
                timeout_s=READY_WITHIN_S,
            )
        yield nodes


def _command(leto: Path | None) -> Sequence[str]:
    """What starts a node: this Leto, or another program of that name."""
    if leto is None:
        return [sys.executable, "-m", "leto_adapters.command_line"]
    # It is to run its own modules, not those that this program was shown.
    return ["env", "-u", "PYTHONPATH", str(leto)]


def _node(
    name: str, port: int, peer_port: int, founder: int, scratch: Path, leto: Sequence[str]
) -> Node:
    directory = scratch / name
    command = [*leto, "-id", name]
    command += ["-listen", f"{HOST}:{port}", "-raftbind", f"{HOST}:{peer_port}"]
    command += ["-raftdir", str(directory)]
    if port != founder:
        command += ["-join", f"{HOST}:{founder}"]
    program = Program(name=name, command=command, log=scratch / f"{name}.log")
    return Node(name=name, port=port, program=program, directory=directory)


@attrs.frozen
class RedisServer:
    """One process of `redis-server`."""

    port: int
    program: Program


@contextlib.contextmanager
def redis_server(scratch: Path, *, syncs: bool = True) -> Generator[RedisServer]:
    """A redis-server that, like Leto, syncs before it answers a write, unless it need not."""
    (port,) = free_ports(1)
    directory = scratch / "redis"
    directory.mkdir()
    command = [installed("redis-server"), "--port", str(port), "--bind", HOST]
    command += ["--dir", str(directory), "--save", ""]
    if syncs:
        command += ["--appendonly", "yes", "--appendfsync", "always"]
    program = Program(name="redis-server", command=command, log=scratch / "redis.log")
    program.start()
    try:
        wait_until("redis-server answers", lambda: _answers(port), timeout_s=READY_WITHIN_S)
        yield RedisServer(port, program)
    finally:
        program.stop()


def _answers(port: int) -> bool:
    try:
        with Client(port) as client:
            return client.call("PING") is True
    except (NotSent, Refused, Unknown):
        return False


def has_etcd() -> bool:
    """Whether etcd can be measured, too."""
    return shutil.which("etcd") is not None


def installed(program: str) -> str:
    """Where a program is that Leto is measured with.

    Raises:
        Failure: it is not installed; the message says what to install.
    """
    path = shutil.which(program)
    if path is None:
        package = _PACKAGES.get(program, program)
        raise Failure(f"{program} is not installed; on Debian: apt-get install {package}")
    return path
