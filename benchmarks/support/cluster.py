"""Leto clusters and redis-server processes on free ports of 127.0.0.1.

This module starts, kills and restarts nodes. It finds the leader, the terms and whether the nodes
are ready with ordinary client commands.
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
_PACKAGES: Final = {
    "redis-benchmark": "redis-tools",
    "etcd": "etcd-server",
    "h2load": "nghttp2-client",
}
READY_WITHIN_S = 60.0  # a restarting node may have to load a million keys
ASK_WITHIN_S = 1.0


@attrs.frozen(kw_only=True)
class Node:
    """A `leto` process, with its client port and data directory."""

    name: str
    port: int
    program: Program
    directory: Path

    def client(self) -> Client:
        """Open a new connection to the node."""
        return Client(self.port)

    def execute(self, *arguments: str) -> object | None:
        """Send one command on a new connection, and return its reply, or None if it fails."""
        try:
            with Client(self.port, timeout_s=ASK_WITHIN_S) as client:
                return client.call(*arguments)
        except NotSent, Refused, Unknown:
            return None

    @property
    def leads(self) -> bool:
        """True if the node reports that it is the leader."""
        reply = self.execute("ROLE")
        return reply is not None and elements(reply)[0] == "master"

    @property
    def serves(self) -> bool:
        """True if the node serves a linearizable read, so it has a leader and has caught up."""
        return self.execute("EXISTS", "") == 0

    @property
    def term(self) -> int:
        """The node's current term."""
        with self.client() as client:
            return term_of(client)

    @property
    def disk_bytes(self) -> int:
        """The total size of the node's data files."""
        sizes: list[int] = []
        for path in self.directory.rglob("*"):
            with contextlib.suppress(FileNotFoundError):  # compaction may have deleted the file
                sizes.append(path.stat().st_size if path.is_file() else 0)
        return sum(sizes)


@attrs.frozen
class Cluster:
    """A cluster of three nodes."""

    nodes: Sequence[Node]

    def start(self) -> None:
        """Start or restart every node, and wait until all are ready."""
        for node in self.nodes:
            node.program.start()
        self.wait_ready()

    def kill(self) -> None:
        """Kill every node with SIGKILL."""
        for node in self.nodes:
            node.program.kill()

    def wait_ready(self) -> None:
        """Wait until there is a leader, all nodes are voters, and all serve reads."""
        wait_until("three nodes that serve", self._is_ready, timeout_s=READY_WITHIN_S)

    def _is_ready(self) -> bool:
        for node in self.nodes:
            node.program.check_alive()
        return self.has_voters(NODES) and all(node.serves for node in self.nodes)

    def has_voters(self, count: int) -> bool:
        """Return whether there is a leader that reports exactly `count` voters."""
        leader = next((node for node in self.nodes if node.leads), None)
        reply = leader.execute("INFO", "raft") if leader is not None else None
        return reply is not None and len(voters(fields(reply))) == count

    @property
    def leader(self) -> Node:
        """The current leader. This waits for an election if there is none."""
        leading: list[Node] = []

        def somebody_leads() -> bool:
            leading.extend(node for node in self.nodes if node.leads)
            return bool(leading)

        wait_until("a leader", somebody_leads, timeout_s=READY_WITHIN_S)
        return leading[0]

    @property
    def terms(self) -> dict[str, int]:
        """The current term of each node, by name. An increase means that an election started."""
        return {node.name: node.term for node in self.nodes}


def term_of(client: Client) -> int:
    """Return the current term of the node that the client is connected to."""
    return number(client.information("raft").get("term"))


def voters(raft: Mapping[str, object]) -> list[object]:
    """Return the voters in the reply to `INFO raft`: `member0:name=id1,role=voter,...`."""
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
    """Start three nodes with extra flags, yield them once ready, and stop them afterwards.

    `leto` is the path of another installation. `launcher` is a command that runs each node, such as
    `prlimit`.
    """
    ports = free_ports(2 * NODES)
    founder = ports[0]
    command = [*launcher, *leto_command(leto), *flags]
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
        raise Failure(f"{failure}\nThe end of each node's log:\n{ends}") from failure
    finally:
        for node in nodes:
            node.program.stop()


@contextlib.contextmanager
def one_node(scratch: Path, leto: Path | None = None) -> Generator[Node]:
    """Start a single-node cluster, yield its node once ready, and stop it afterwards."""
    port, peer_port = free_ports(2)
    node = _node("id1", port, peer_port, port, scratch, leto_command(leto))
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
    """Yield a node that joins the cluster when the caller starts it, and stop it afterwards."""
    port, peer_port = free_ports(2)
    founder = cluster.leader.port
    command = [*leto_command(leto), *flags]
    node = _node(f"id{number}", port, peer_port, founder, scratch, command)
    try:
        yield node
    finally:
        node.program.stop()


@contextlib.contextmanager
def with_learners(
    cluster: Cluster, scratch: Path, *flags: str, count: int, leto: Path | None
) -> Generator[list[Node]]:
    """Add `count` learners, which replicate all data and serve clients, but do not vote."""
    with contextlib.ExitStack() as running:
        nodes: list[Node] = []
        for place in range(NODES + 1, NODES + 1 + count):
            # Start each node immediately, or the next one might pick the same free ports.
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


def leto_command(leto: Path | None) -> Sequence[str]:
    """Return the command that starts a node of the imported Leto, or of the one at `leto`."""
    if leto is None:
        return [sys.executable, "-m", "leto_adapters.command_line"]
    # Unset PYTHONPATH, so that the other installation imports its own modules.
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
    directory: Path

    def client(self) -> Client:
        """Open a new connection to the server."""
        return Client(self.port)


@contextlib.contextmanager
def redis_server(scratch: Path, *, syncs: bool = True) -> Generator[RedisServer]:
    """Run a redis-server. With `syncs`, it syncs each write before replying, as Leto does."""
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
        yield RedisServer(port, program, directory)
    finally:
        program.stop()


def _answers(port: int) -> bool:
    try:
        with Client(port) as client:
            return client.call("PING") is True
    except NotSent, Refused, Unknown:
        return False


def has_etcd() -> bool:
    """Return whether etcd is installed."""
    return shutil.which("etcd") is not None


def installed(program: str) -> str:
    """Return the path of an external program.

    Raises:
        Failure: The program is not installed. The message names its Debian package.
    """
    path = shutil.which(program)
    if path is None:
        package = _PACKAGES.get(program, program)
        raise Failure(f"{program} is not installed; on Debian: apt-get install {package}")
    return path
