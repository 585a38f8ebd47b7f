"""Measure the time to restart with a million keys, and the time until a new node can vote.

Three nodes are filled, killed, and restarted together; then a fourth node joins. After that, a
client reads values with as many elements as there were keys. Another client sends PING to the
leader throughout, and the report shows its longest wait.
"""

import contextlib
import socket
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from functools import partial
from pathlib import Path

import attrs

from benchmarks.speed.snapshot_under_load import fill, wait_until_idle
from benchmarks.support.client import HOST, Client, Refused, Unknown
from benchmarks.support.cluster import (
    NODES,
    READY_WITHIN_S,
    Cluster,
    Node,
    another_node,
    scratch_directory,
    three_nodes,
)
from benchmarks.support.processes import Failure, wait_until
from benchmarks.support.report import add_leto_flag, parser, run, seconds, table
from leto.resp import encode_request

WITHIN_S = 1800
JOINED_WITHIN_S = 300.0
CALM_S = 2.0  # the duration of the idle baseline
PER_COMMAND = 1_000
COMMANDS_PER_PIPELINE = 10
READ_BYTES = 1 << 20
ANSWER_WITHIN_S = 30.0
LAST = b"this is all"
RESTART, JOIN = "restart, to the first read", "a new node, until it votes"


@attrs.define
class Pings:
    """A client that sends PING continuously. Only its own thread records latencies."""

    node: Node
    begun: threading.Event = attrs.Factory(threading.Event)
    stop: threading.Event = attrs.Factory(threading.Event)
    longest_s: float = 0.0

    def work(self) -> None:
        """Send PINGs until `stop` is set, and record the highest latency."""
        with self.node.client() as client:
            while not self.stop.is_set():
                asked_s = time.monotonic()
                client.call("PING")
                self.longest_s = max(self.longest_s, time.monotonic() - asked_s)
                self.begun.set()
                self.stop.wait(0.001)


@attrs.frozen(kw_only=True)
class Wait:
    """An operation's duration, and the highest PING latency during it (None if not measured)."""

    what: str
    took_s: float
    ping_s: float | None


@attrs.frozen(kw_only=True)
class Restart:
    """The result of the benchmark."""

    keys: int
    processor_s: float  # used by the busiest node until the first read after the restart
    waits: tuple[Wait, ...]
    violations: tuple[str, ...]

    def lines(self) -> Sequence[str]:
        """Format a row for each operation."""
        rows = [
            (wait.what, seconds(wait.took_s), "" if wait.ping_s is None else seconds(wait.ping_s))
            for wait in self.waits
        ]
        return [
            *table((f"with {self.keys:,} keys", "took", "longest PING"), rows),
            f"processor time of a node that restarts: {seconds(self.processor_s)}",
        ]


def measure(
    parent: Path | None, *, keys: int, reads_large_values: bool, leto: Path | None
) -> Restart:
    """Fill and restart the cluster, add a node, and read large values."""
    with scratch_directory(parent) as scratch, three_nodes(scratch, leto=leto) as cluster:
        fill(cluster.leader, keys)
        with cluster.leader.client() as client:
            wait_until_idle(client)
        cluster.wait_ready()
        cluster.kill()
        restarted_s = _restart(cluster)
        processor_s = max(node.program.processor_s() for node in cluster.nodes)
        cluster.wait_ready()
        with cluster.leader.client() as client:
            count = client.call("DBSIZE")
        waits = [Wait(what=RESTART, took_s=restarted_s, ping_s=None)]
        waits += _join(cluster, scratch, leto)
        if reads_large_values:
            waits += _read_large_values(cluster.leader, keys)
        lost = () if count == keys else (f"{count} of {keys} keys exist after the restart",)
        return Restart(keys=keys, processor_s=processor_s, waits=tuple(waits), violations=lost)


def _restart(cluster: Cluster) -> float:
    """Start all nodes together, and return the seconds until one of them serves a read."""
    began_s = time.monotonic()
    for node in cluster.nodes:
        node.program.start()
    wait_until("a read", lambda: any(n.serves for n in cluster.nodes), timeout_s=READY_WITHIN_S)
    return time.monotonic() - began_s


def _join(cluster: Cluster, scratch: Path, leto: Path | None) -> Iterator[Wait]:
    leader = cluster.leader
    yield _wait(leader, "nothing", lambda: time.sleep(CALM_S))
    with another_node(cluster, scratch, leto=leto) as new:

        def vote() -> None:
            new.program.start()
            has_joined = lambda: cluster.has_voters(NODES + 1)  # noqa: E731 - a condition
            wait_until("a new voter", has_joined, timeout_s=JOINED_WITHIN_S)

        def serve() -> None:
            wait_until("a read from the new node", lambda: new.serves, timeout_s=JOINED_WITHIN_S)

        yield _wait(leader, JOIN, vote)
        yield _wait(leader, "then, until it can be read", serve)


def _read_large_values(leader: Node, count: int) -> Iterator[Wait]:
    with leader.client() as client:
        _add(client, count, ("HSET", "hash"), lambda n: (f"field:{n}", f"value:{n}"))
        _add(client, count, ("RPUSH", "list"), lambda n: (n * 7919 % count,))
        _add(client, count, ("ZADD", "zset"), lambda n: (n * 7919 % count, f"member:{n}"))
        wait_until_idle(client)
    # SORT comes last: if it outlasts its client's timeout, it would delay the other commands.
    for request in (b"HGETALL hash", b"ZRANGE zset 0 -1", b"SORT list"):
        what = f"{request.split()[0].decode()} of {count:,} elements"
        yield _wait(leader, what, partial(_read_all, leader, request.split()))


def _add(
    client: Client,
    count: int,
    command: tuple[str, str],
    element: Callable[[int], tuple[str | int, ...]],
) -> None:
    for first in range(0, count, PER_COMMAND * COMMANDS_PER_PIPELINE):
        after = min(first + PER_COMMAND * COMMANDS_PER_PIPELINE, count)
        commands = [
            [*command, *(w for n in range(at, min(at + PER_COMMAND, after)) for w in element(n))]
            for at in range(first, after, PER_COMMAND)
        ]
        try:
            client.call_many(commands)
        except (Refused, Unknown) as error:
            raise Failure(f"{command[0]} at element {first}: {error}") from error


def _read_all(node: Node, request: list[bytes]) -> None:
    """Send a request, and discard the reply: parsing would take longer than producing it."""
    with socket.create_connection((HOST, node.port), ANSWER_WITHIN_S) as connection:
        connection.sendall(encode_request(request) + encode_request([b"ECHO", LAST]))
        end = b""
        while not end.endswith(LAST + b"\r\n"):
            data = connection.recv(READ_BYTES)
            if not data:
                raise Failure(f"{node.name} closed the connection after {request[0]!r}")
            end = (end + data)[-2 * len(LAST) :]


def _wait(node: Node, what: str, happen: Callable[[], None]) -> Wait:
    with pinging(node) as pings:
        began_s = time.monotonic()
        happen()
        took_s = time.monotonic() - began_s
    return Wait(what=what, took_s=took_s, ping_s=pings.longest_s)


@contextlib.contextmanager
def pinging(node: Node) -> Generator[Pings]:
    """Send PINGs to a node throughout the block, which starts after the first reply."""
    pings = Pings(node)
    thread = threading.Thread(target=pings.work, daemon=True)
    thread.start()
    try:
        pings.begun.wait(ANSWER_WITHIN_S)
        yield pings
    finally:
        pings.stop.set()
        thread.join(ANSWER_WITHIN_S)


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--keys", type=int, default=1_000_000, metavar="N", help="default: a million"
    )
    flags.add_argument(
        "--no-large-values",
        dest="reads_large_values",
        action="store_false",
        help="end after the join",
    )
    add_leto_flag(flags)
    arguments = flags.parse_args()
    return run(
        lambda: measure(
            arguments.directory,
            keys=arguments.keys,
            reads_large_values=arguments.reads_large_values,
            leto=arguments.leto,
        ),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
