"""Measure the processor time of about 90 commands and patterns, as ratios to redis-server's.

Each installation of Leto runs as three nodes that forward writes, and redis-server syncs every
write. The servers take turns in each round. A figure is the time of the node that the clients use,
and a ratio is the median of the rounds' ratios. The output is Markdown.

A case's clients send their operations together, and all replies are read before the next ones are
sent. So the servers get the same batches, however long the client needs for the replies.
"""

import contextlib
import re
import resource
import socket
import sys
from collections.abc import Callable, Generator, Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

import attrs

from benchmarks.speed.sweep_cases import (
    CASES,
    DATABASE_CASES,
    DATABASES,
    RUSH,
    RUSH_CASE,
    Case,
    Command,
)
from benchmarks.support.client import HOST
from benchmarks.support.cluster import (
    Cluster,
    Node,
    RedisServer,
    redis_server,
    scratch_directory,
    three_nodes,
)
from benchmarks.support.processes import Failure
from benchmarks.support.report import (
    REDIS,
    add_installations_flag,
    installations_by_name,
    markdown_table,
    parser,
    ratio,
    run,
    with_range,
)

WITHIN_S: Final = 3600
_REPLY_WITHIN_S: Final = 60
_SETUP_PIPELINE: Final = 200
_OPERATIONS_MAX: Final = 6000  # in all rounds of a case, so that no case uses up its data

Times = Sequence[float]  # the microseconds of an operation in each round
_Run = Callable[[range], float]  # runs the operations with these numbers, and returns their time


@attrs.frozen(kw_only=True)
class Sweep:
    """The result of the benchmark."""

    installations: Sequence[str]
    times_us: Mapping[str, Mapping[str, Times]]  # by case and server
    database_ratios: Mapping[str, Sequence[float]]  # by installation, one for each round
    elections: Sequence[str]  # the cases during which a term has changed
    violations: tuple[str, ...] = ()

    def ratios(self, label: str, name: str) -> list[float]:
        """Return an installation's time in each round of a case, divided by redis-server's."""
        return _divide(self.times_us[label][name], self.times_us[label][REDIS])

    def lines(self) -> Sequence[str]:
        """Return a table of the cases, followed by the figures that sum them up."""
        header = ["", f"{REDIS}, µs"]
        for name in self.installations:
            header += [f"{name}, µs", f"{name} / {REDIS}"]
        lines = markdown_table(header, list(map(self._row, self.times_us))) if self.times_us else []
        for name in self.installations:
            lines += ["", f"{name}:", *self._summary(name)]
        return [*lines, "", f"Elections: {'; '.join(self.elections) or 'none'}."]

    def _row(self, label: str) -> list[str]:
        times_us = self.times_us[label]
        row = [label, f"{median(times_us[REDIS]):,.1f}"]
        for name in self.installations:
            row += [f"{median(times_us[name]):,.1f}", with_range(self.ratios(label, name))]
        return row

    def _summary(self, name: str) -> list[str]:
        lines = []
        ratios = {
            label: median(self.ratios(label, name)) for label in self.times_us if label in CASES
        }
        if ratios:
            typical, worst = median(ratios.values()), max(ratios, key=ratios.__getitem__)
            lines.append(f"- median of {len(ratios)} cases: {ratio(typical)} times {REDIS}")
            lines.append(f"- worst case, {worst}: {ratio(ratios[worst])} times {REDIS}")
        if name in self.database_ratios:
            lines.append(f"- {DATABASES}: {with_range(self.database_ratios[name])}")
        return lines


def _divide(dividends: Times, divisors: Times) -> list[float]:
    return [ours / theirs for ours, theirs in zip(dividends, divisors, strict=True)]


def _encode(commands: Sequence[Command]) -> bytes:
    parts = []
    for command in commands:
        words = command.split() if isinstance(command, str) else command
        parts += [f"*{len(words)}\r\n", *(f"${len(word)}\r\n{word}\r\n" for word in words)]
    return "".join(parts).encode("ascii")


class _Connection:
    """A connection that skips its replies. Unlike redis-py, it sends no commands of its own."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection((HOST, port), _REPLY_WITHIN_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._replies = self.socket.makefile("rb")

    def close(self) -> None:
        self._replies.close()
        self.socket.close()

    def call(self, commands: Sequence[Command]) -> None:
        for start in range(0, len(commands), _SETUP_PIPELINE):
            pipeline = commands[start : start + _SETUP_PIPELINE]
            self.socket.sendall(_encode(pipeline))
            self.skip_replies(len(pipeline))

    def skip_replies(self, count: int) -> None:
        """Read replies in RESP2, and raise `Failure` for an error, even one inside an array."""
        while count:
            line = self._replies.readline()
            count -= 1
            if line.startswith(b"*"):
                count += max(int(line[1:]), 0)
            elif line.startswith(b"$") and (size := int(line[1:])) >= 0:
                self._replies.read(size + 2)
            elif not line or line.startswith(b"-"):
                raise Failure(line.decode().strip() or "the server has closed the connection")


def _connect(port: int, count: int, stack: contextlib.ExitStack) -> list[_Connection]:
    return [stack.enter_context(contextlib.closing(_Connection(port))) for _ in range(count)]


@contextlib.contextmanager
def _prepare(case: Case, server: Node | RedisServer) -> Generator[_Run]:
    """Create a case's data, connect its clients, and yield a function that measures it."""
    with contextlib.ExitStack() as stack:
        _connect(server.port, 1, stack)[0].call(["FLUSHALL", *case.setup])
        clients = _connect(server.port, 0 if case.reconnects else case.clients, stack)
        for client in clients:
            client.call(case.greeting)
        subscribers = _connect(server.port, len(case.subscriptions), stack)
        for subscriber, subscription in zip(subscribers, case.subscriptions, strict=True):
            subscriber.call([subscription])

        def measure(numbers: range) -> float:
            before_s = server.program.processor_s()
            for start in numbers[:: case.clients]:
                operations = [case.commands(start + place) for place in range(case.clients)]
                if case.reconnects:
                    _exchange_on_new_connections(server.port, operations)
                else:
                    _exchange(clients, operations)
                for subscriber in subscribers[: case.receivers]:
                    subscriber.skip_replies(case.clients)
            return (server.program.processor_s() - before_s) * 1e6 / len(numbers)

        yield measure


def _exchange(clients: Sequence[_Connection], operations: Sequence[Sequence[Command]]) -> None:
    """Let each client send its operation, and then read all replies."""
    requests = list(map(_encode, operations))
    for client, request in zip(clients, requests, strict=True):
        client.socket.sendall(request)
    for client, commands in zip(clients, operations, strict=True):
        client.skip_replies(len(commands))


def _exchange_on_new_connections(port: int, operations: Sequence[Sequence[Command]]) -> None:
    with contextlib.ExitStack() as stack:
        clients = _connect(port, len(operations), stack)
        for commands in zip(*operations, strict=True):
            _exchange(clients, [[command] for command in commands])


def _node_for(case: Case, cluster: Cluster) -> Node:
    leader = cluster.leader
    return next(node for node in cluster.nodes if (node is not leader) == case.is_at_follower)


@attrs.frozen(kw_only=True)
class Benchmark:
    """The settings of one measurement."""

    parent: Path | None  # of the servers' data directories
    installations: Mapping[str, Path | None]
    round_count: int
    run_s: float  # the processor time of one round of a case, at the first installation
    selection: re.Pattern[str]  # matches the labels of the cases to measure

    def measure(self) -> Sweep:
        """Start all servers, and measure the selected cases."""
        _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # for the rush
        times_us: dict[str, dict[str, Times]] = {}
        database_ratios: dict[str, list[float]] = {}
        elections: list[str] = []
        with contextlib.ExitStack() as running:
            scratch = partial(scratch_directory, self.parent)
            clusters = {
                name: running.enter_context(
                    three_nodes(running.enter_context(scratch()), "-writes", "forward", leto=leto)
                )
                for name, leto in self.installations.items()
            }
            redis = running.enter_context(redis_server(running.enter_context(scratch())))
            for label, case in (CASES | {RUSH: RUSH_CASE}).items():
                if self.selection.search(label):
                    runs = [_prepare(case, _node_for(case, one)) for one in clusters.values()]
                    with _watch(label, clusters, elections):
                        rounds = self._take_turns([*runs, _prepare(case, redis)], case.clients)
                    times_us[label] = dict(zip([*clusters, REDIS], rounds, strict=True))
            if self.selection.search(DATABASES):
                with _watch(DATABASES, clusters, elections):
                    database_ratios = {
                        name: self._compare_databases(one.leader) for name, one in clusters.items()
                    }
        return Sweep(
            installations=list(clusters),
            times_us=times_us,
            database_ratios=database_ratios,
            elections=elections,
        )

    def _compare_databases(self, leader: Node) -> list[float]:
        runs = [_prepare(case, leader) for case in DATABASE_CASES]
        return _divide(*self._take_turns(runs, DATABASE_CASES[0].clients))

    def _take_turns(
        self, preparations: Sequence[contextlib.AbstractContextManager[_Run]], clients: int
    ) -> list[Times]:
        """Warm up each run, and then give all the same operations in each round."""
        with contextlib.ExitStack() as stack:
            runs = [stack.enter_context(preparation) for preparation in preparations]
            first = 2 * clients
            warm_up_us = [measure(range(first)) for measure in runs]
            wanted = min(self.run_s * 1e6 / warm_up_us[0], _OPERATIONS_MAX / self.round_count)
            count = max(int(wanted / clients), 1) * clients
            starts = range(first, first + count * self.round_count, count)
            rounds = [[measure(range(at, at + count)) for measure in runs] for at in starts]
        return list(zip(*rounds, strict=True))


@contextlib.contextmanager
def _watch(label: str, clusters: Mapping[str, Cluster], elections: list[str]) -> Generator[None]:
    """Add the elections during a case to a list, and name the case in a failure."""
    terms = {name: cluster.terms for name, cluster in clusters.items()}
    try:
        yield
    except (Failure, OSError) as error:
        raise Failure(f"{label}: {error}") from error
    elections += [f"{name}, {label}" for name in clusters if clusters[name].terms != terms[name]]


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    add_installations_flag(flags)
    flags.add_argument("--rounds", type=int, default=3, metavar="N", help="default: 3")
    flags.add_argument(
        "--seconds",
        type=float,
        default=0.05,
        metavar="S",
        help="the processor time of the first installation in one round of a case (default: 0.05)",
    )
    flags.add_argument(
        "--only",
        type=re.compile,
        default="",
        metavar="REGEX",
        help="measure only the cases that match, such as 'HGETALL|at once|database 1'",
    )
    arguments = flags.parse_args()
    if arguments.rounds < 1:
        flags.error("--rounds must be at least 1")
    if not any(map(arguments.only.search, [*CASES, RUSH, DATABASES])):
        flags.error("--only matches no case; benchmarks/speed/sweep_cases.py lists them")
    benchmark = Benchmark(
        parent=arguments.directory,
        installations=installations_by_name(arguments.leto),
        round_count=arguments.rounds,
        run_s=arguments.seconds,
        selection=arguments.only,
    )
    return run(benchmark.measure, as_json=arguments.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
