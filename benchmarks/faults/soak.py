"""Run three nodes under redis-benchmark for minutes, and check that they stay stable.

Every second, this samples the leader's command count and PING latency, and each node's term, memory
and disk use. An election is a violation, because no fault is injected. The report shows the slowest
second, and the growth of memory and disk use. `--idle` adds idle connections to the leader, and
`--half` pauses the load for half of the time.
"""

import contextlib
import resource
import signal
import socket
import sys
import threading
import time
from collections.abc import Generator, Sequence
from pathlib import Path

import attrs

from benchmarks.support.client import HOST, Client, number
from benchmarks.support.cluster import (
    Cluster,
    Node,
    installed,
    scratch_directory,
    term_of,
    three_nodes,
)
from benchmarks.support.processes import Program
from benchmarks.support.report import middle, parser, run, table

SLACK_S = 180  # extra time for startup, shutdown and a busy machine
LOOK_EVERY_S = 1.0
KEYS = 100_000
VALUE_BYTES = 64
REQUESTS_PER_TURN = 200_000  # redis-benchmark alternates between this many SETs and GETs
ROWS_MAX = 12  # the approximate number of samples that the table shows
REST_S = 0.1  # with `--half`, the length of each burst and each pause
OWN_FILES = 1_000  # file descriptors to reserve in addition to the idle clients' sockets


@attrs.frozen(kw_only=True)
class Second:
    """One sample of the cluster's state."""

    at_s: float
    commands_per_s: float  # on the leader, since the previous sample
    ping_ms: float  # the latency of one PING to the leader
    terms: dict[str, int]
    memory_bytes: dict[str, int]  # by node
    disk_bytes: dict[str, int]


@attrs.frozen(kw_only=True)
class Soak:
    """All samples, and their summary."""

    clients: int
    pipeline: int
    idle: int
    commands: int
    slowest_per_s: float
    median_per_s: float
    elections: int
    seconds: tuple[Second, ...]
    violations: tuple[str, ...]

    def lines(self) -> Sequence[str]:
        """Format evenly spaced samples as a table, followed by the summary."""
        every = max(1, len(self.seconds) // ROWS_MAX)
        nodes = list(self.seconds[0].memory_bytes)
        header = ("after", "commands/s", "PING ms", *(f"{node} memory/disk MiB" for node in nodes))
        rows = [
            (
                f"{look.at_s:.0f} s",
                f"{look.commands_per_s:,.0f}",
                f"{look.ping_ms:.1f}",
                *_sizes(look, nodes),
            )
            for look in [*self.seconds[::every], self.seconds[-1]]
        ]
        pings_ms = sorted(look.ping_ms for look in self.seconds)
        return [
            (
                f"redis-benchmark -t set,get -c {self.clients} -P {self.pipeline} on the leader, "
                f"with {self.idle:,} idle clients"
            ),
            *table(header, rows),
            f"{self.commands:,} commands; elections: {self.elections}",
            f"commands per second: median {self.median_per_s:,.0f}, slowest {self.slowest_per_s:,.0f}",
            f"PING latency: median {middle(pings_ms):.1f} ms, longest {pings_ms[-1]:.1f} ms",
        ]


def _sizes(look: Second, nodes: Sequence[str]) -> list[str]:
    return [
        f"{look.memory_bytes[node] / 2**20:.0f}/{look.disk_bytes[node] / 2**20:.0f}"
        for node in nodes
    ]


def measure(
    parent: Path | None, *, minutes: float, clients: int, pipeline: int, idle: int, rests: bool
) -> Soak:
    """Put the leader under load, and sample the cluster every second."""
    with (
        scratch_directory(parent) as scratch,
        three_nodes(scratch) as cluster,
        _idle_clients(cluster.leader, idle),
    ):
        leader = cluster.leader
        terms = cluster.terms
        load = _load(leader, scratch, clients, pipeline)
        load.start()
        try:
            with _resting(load) if rests else contextlib.nullcontext():
                looks = _watch(cluster, leader, load, minutes * 60)
        finally:
            load.stop()
    speeds = [look.commands_per_s for look in looks]
    elections = max(look.terms[name] - term for look in looks for name, term in terms.items())
    broken = [f"{elections} elections: terms {terms} became {looks[-1].terms}"] if elections else []
    return Soak(
        clients=clients,
        pipeline=pipeline,
        idle=idle,
        commands=round(sum(speeds)),
        slowest_per_s=min(speeds),
        median_per_s=middle(speeds),
        elections=elections,
        seconds=tuple(looks),
        violations=tuple(broken),
    )


def _load(leader: Node, scratch: Path, clients: int, pipeline: int) -> Program:
    """Return a redis-benchmark program that loops forever."""
    command = [installed("redis-benchmark"), "-h", HOST, "-p", str(leader.port)]
    command += ["-t", "set,get", "-d", str(VALUE_BYTES), "-r", str(KEYS), "-l", "-q"]
    command += ["-c", str(clients), "-P", str(pipeline), "-n", str(REQUESTS_PER_TURN)]
    return Program(name="redis-benchmark", command=command, log=scratch / "redis-benchmark.log")


@contextlib.contextmanager
def _idle_clients(leader: Node, count: int) -> Generator[None]:
    """Keep `count` idle connections to the leader open during the block."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(count + OWN_FILES, most), most))
    with contextlib.ExitStack() as held:
        for _ in range(count):
            held.enter_context(socket.create_connection((HOST, leader.port)))
        yield


@contextlib.contextmanager
def _resting(load: Program) -> Generator[None]:
    """Pause the load generator for half of the time during the block."""
    assert load.process is not None, "the load generator is not running"
    process, ended = load.process, threading.Event()

    def work() -> None:
        while not ended.wait(REST_S):
            process.send_signal(signal.SIGSTOP)
            ended.wait(REST_S)
            process.send_signal(signal.SIGCONT)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def _watch(cluster: Cluster, leader: Node, load: Program, duration_s: float) -> list[Second]:
    """Take a sample every second, over persistent connections."""
    looks: list[Second] = []
    with contextlib.ExitStack() as held:
        clients = {node.name: held.enter_context(node.client()) for node in cluster.nodes}
        began_s = looked_s = time.monotonic()
        done = _commands(clients[leader.name])
        while looked_s - began_s < duration_s:
            time.sleep(LOOK_EVERY_S)
            load.check_alive()
            done_before, done = done, _commands(clients[leader.name])
            looked_before_s, looked_s = looked_s, time.monotonic()
            clients[leader.name].call("PING")
            ping_ms = (time.monotonic() - looked_s) * 1000
            looks.append(
                Second(
                    at_s=looked_s - began_s,
                    commands_per_s=(done - done_before) / (looked_s - looked_before_s),
                    ping_ms=ping_ms,
                    terms={name: term_of(client) for name, client in clients.items()},
                    memory_bytes={node.name: node.program.memory_bytes() for node in cluster.nodes},
                    disk_bytes={node.name: node.disk_bytes for node in cluster.nodes},
                )
            )
    return looks


def _commands(client: Client) -> int:
    return number(client.information("stats").get("total_commands_processed"))


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--minutes", type=float, default=10.0, metavar="N", help="default: 10")
    flags.add_argument("--clients", type=int, default=50, metavar="N", help="default: 50")
    flags.add_argument(
        "--pipeline", type=int, default=16, metavar="N", help="pipeline depth, default: 16"
    )
    flags.add_argument("--idle", type=int, default=0, metavar="N", help="extra idle clients")
    flags.add_argument("--half", action="store_true", help="pause the load for half of the time")
    arguments = flags.parse_args()
    return run(
        lambda: measure(
            arguments.directory,
            minutes=arguments.minutes,
            clients=arguments.clients,
            pipeline=arguments.pipeline,
            idle=arguments.idle,
            rests=arguments.half,
        ),
        as_json=arguments.json,
        within_s=round(arguments.minutes * 60) + SLACK_S,
    )


if __name__ == "__main__":
    sys.exit(main())
