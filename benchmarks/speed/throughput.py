"""Measure the throughput of a three-node cluster, compared with redis-server and etcd.

The systems are Leto, optionally other installations of it (`--compiled`, `--earlier`), one
redis-server that syncs every write, and three etcd nodes if etcd 3.5 or newer and h2load are
installed. Clients connect to the leader. The systems alternate in each round, so that background
load affects them equally, and the report shows each system's median round. All share this
machine's processors and disk.

etcd is reached through gRPC. Its client can only repeat one request, so Leto is measured again with
that single key, and only these two are compared. gRPC has no pipelines.

On a busy machine, the processor time per request is more stable than the requests per second.
"""

import contextlib
import csv
import os
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import attrs

from benchmarks.support import etcd, etcd_grpc
from benchmarks.support.client import HOST
from benchmarks.support.cluster import (
    Cluster,
    installed,
    redis_server,
    scratch_directory,
    three_nodes,
)
from benchmarks.support.picture import Bar, picture
from benchmarks.support.processes import Failure, Program
from benchmarks.support.report import add_leto_flag, middle, parser, run, table, with_range

WITHIN_S = 2400
ONE_RUN_WITHIN_S = 120
COMMANDS = ("SET", "GET")
VALUE_BYTES = 64
KEYS = 100_000
SYNCS = 200
SYNC_BYTES = 4096
LETO, COMPILED, REDIS, ETCD = "Leto", "Leto, compiled", "redis-server", "etcd"
EARLIER = "Leto, earlier"
ONE_KEY = "Leto, one key"  # under the same load as etcd
_KEY, _VALUE = "key:000000000000", "x" * VALUE_BYTES


@attrs.frozen
class Load:
    """The number of clients, their pipeline depth, and the total number of requests."""

    clients: int
    pipeline: int
    requests: int

    @property
    def label(self) -> str:
        """The load in redis-benchmark's notation, such as `c=50 P=16`."""
        return f"c={self.clients} P={self.pipeline}"

    def scaled(self, factor: float) -> Load:
        """Return this load with more or fewer requests, but at least a pipeline for each client."""
        requests = max(round(self.requests * factor), self.clients * self.pipeline)
        return attrs.evolve(self, requests=requests)


LOADS = (Load(1, 1, 5_000), Load(50, 1, 50_000), Load(50, 16, 200_000))


@attrs.frozen(kw_only=True)
class Sample:
    """The measurements of one run of one command."""

    requests_per_s: float
    p50_ms: float
    p99_ms: float
    leader_us: float = 0.0  # processor time per request on the node that the clients use
    follower_us: float | None = None  # the average of the other nodes


@attrs.frozen(kw_only=True)
class System:
    """A server under test: `execute` runs one load of one command."""

    execute: Callable[[str, Load], Sample]
    asked: Program
    others: Sequence[Program] = ()

    def measure(self, command: str, load: Load) -> Sample:
        """Run the load once, and add the processor time per request to its sample."""
        before = self._processor_s()
        sample = self.execute(command, load)
        leader, *followers = (
            (after - earlier) * 1e6 / load.requests
            for after, earlier in zip(self._processor_s(), before, strict=True)
        )
        follower = sum(followers) / len(followers) if followers else None
        return attrs.evolve(sample, leader_us=leader, follower_us=follower)

    def _processor_s(self) -> list[float]:
        return [program.processor_s() for program in (self.asked, *self.others)]


@attrs.frozen(kw_only=True)
class Comparison:
    """The median round of each system under one load, and the rates of all rounds."""

    command: str
    load: Load
    samples: Mapping[str, Sample]  # by system
    rates: Mapping[str, Sequence[float]]  # by system, the requests per second of each round

    def ratios(self, system: str) -> list[float]:
        """Return a system's throughput in each round, divided by that of its peer."""
        pairs = zip(self.rates[system], self.rates[peer_of(system)], strict=True)
        return [rate / reference for rate, reference in pairs]


def peer_of(system: str) -> str:
    """Return the peer that gets the same keys as a system. A peer is its own."""
    return ETCD if system in {ONE_KEY, ETCD} else REDIS


@attrs.frozen(kw_only=True)
class Throughput:
    """All comparisons."""

    comparisons: tuple[Comparison, ...]
    rounds: int
    fdatasync_ms: float  # the median on this disk, measured before the servers start
    missing: str = ""  # a note about a system that is not installed
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Format a row for each command, load and system."""
        header = ("", "", "req/s", "p50/p99 ms", "vs peer", "leader us", "follower us")
        rows = [
            (
                f"{each.command} {each.load.label}",
                system,
                f"{sample.requests_per_s:,.0f}",
                f"{sample.p50_ms:.2f}/{sample.p99_ms:.2f}",
                "" if system == peer_of(system) else with_range(each.ratios(system)),
                f"{sample.leader_us:,.0f}",
                "" if sample.follower_us is None else f"{sample.follower_us:,.0f}",
            )
            for each in self.comparisons
            for system, sample in each.samples.items()
        ]
        return [
            "Three nodes, with clients on the leader, and one redis-server (appendfsync always);",
            f"values of {VALUE_BYTES} bytes, {KEYS} keys, median of {self.rounds} rounds;",
            "processor time per request on the leader and on a follower.",
            f"An fdatasync of {SYNC_BYTES} bytes takes {self.fdatasync_ms:.2f} ms here.",
            self.missing or f'The peer of "{ONE_KEY}" is etcd through gRPC, with the same key.',
            *table(header, rows),
        ]

    def svg(self) -> str:
        """Return a bar chart of the ratios, as SVG."""
        return picture(
            "Requests per second, relative to one redis-server that syncs every write",
            {
                f"{each.command}, {each.load.label}": [
                    Bar(system, each.ratios(system))
                    for system in each.rates
                    if system != REDIS and peer_of(system) == REDIS
                ]
                for each in self.comparisons
            },
        )


def measure(
    parent: Path | None,
    *,
    rounds: int,
    loads: Sequence[Load],
    leto: Path | None,
    others: Mapping[str, Path | None],
) -> Throughput:
    """Start all systems, and compare them for each load and command."""
    missing = etcd_grpc.describe_missing()
    with contextlib.ExitStack() as running:
        scratch = running.enter_context(scratch_directory(parent))
        fdatasync_ms = time_fdatasync(scratch)
        cluster = running.enter_context(three_nodes(scratch, leto=leto))
        systems = {LETO: _leto(cluster, redis_benchmark)}
        for name, program in others.items():
            if program is not None:
                folder = running.enter_context(scratch_directory(parent))
                other = running.enter_context(three_nodes(folder, leto=program))
                systems[name] = _leto(other, redis_benchmark)
        redis = running.enter_context(redis_server(scratch))
        systems[REDIS] = System(execute=partial(redis_benchmark, redis.port), asked=redis.program)
        if not missing:
            nodes = running.enter_context(etcd.three_etcd_nodes(scratch))
            leader = next(node for node in nodes if node.leads)
            systems[ONE_KEY] = _leto(cluster, _ask_for_one_key)
            systems[ETCD] = System(
                execute=partial(_ask_etcd, leader, scratch),
                asked=leader.program,
                others=[node.program for node in nodes if node is not leader],
            )
        comparisons = [
            _compare(systems, command, load, rounds) for load in loads for command in COMMANDS
        ]
    return Throughput(
        comparisons=tuple(comparisons),
        rounds=rounds,
        fdatasync_ms=fdatasync_ms,
        missing=missing,
    )


def _leto(cluster: Cluster, client: Callable[[int, str, Load], Sample]) -> System:
    leader = cluster.leader
    return System(
        execute=partial(client, leader.port),
        asked=leader.program,
        others=[node.program for node in cluster.nodes if node is not leader],
    )


def _compare(systems: Mapping[str, System], command: str, load: Load, rounds: int) -> Comparison:
    asked = {
        name: system
        for name, system in systems.items()
        if peer_of(name) != ETCD or load.pipeline == 1
    }
    in_turns = [
        {name: system.measure(command, load) for name, system in asked.items()}
        for _ in range(rounds)
    ]
    samples = {name: _median([samples[name] for samples in in_turns]) for name in asked}
    return Comparison(
        command=command,
        load=load,
        samples=samples,
        rates={name: [turn[name].requests_per_s for turn in in_turns] for name in asked},
    )


def _median(samples: list[Sample]) -> Sample:
    """Return the sample with the median throughput, so that all figures come from one run."""
    return sorted(samples, key=lambda sample: sample.requests_per_s)[len(samples) // 2]


def redis_benchmark(port: int, command: str, load: Load) -> Sample:
    """Run SET or GET on random keys with redis-benchmark."""
    arguments = ["-d", str(VALUE_BYTES), "-r", str(KEYS), "-t", command.lower()]
    return run_redis_benchmark(port, load, arguments)


def run_redis_benchmark(port: int, load: Load, further_arguments: Sequence[str]) -> Sample:
    """Run redis-benchmark once; `further_arguments` has extra flags and the command to send.

    Raises:
        Failure: The server replied with an error, or timed out.
    """
    arguments = [installed("redis-benchmark"), "-h", HOST, "-p", str(port), "--csv"]
    arguments += ["-c", str(load.clients), "-P", str(load.pipeline), "-n", str(load.requests)]
    arguments += further_arguments
    try:
        done = subprocess.run(
            arguments, check=True, capture_output=True, text=True, timeout=ONE_RUN_WITHIN_S
        )
    except subprocess.SubprocessError as error:
        said = error.stderr if isinstance(error, subprocess.CalledProcessError) else ""
        raise Failure(f"{error}\n{said}") from error
    (row,) = csv.DictReader(done.stdout.splitlines())
    return Sample(
        requests_per_s=float(row["rps"]),
        p50_ms=float(row["p50_latency_ms"]),
        p99_ms=float(row["p99_latency_ms"]),
    )


def _ask_for_one_key(port: int, command: str, load: Load) -> Sample:
    words = [command, _KEY, _VALUE] if command == "SET" else [command, _KEY]
    return run_redis_benchmark(port, load, words)


def _ask_etcd(leader: etcd.EtcdNode, scratch: Path, command: str, load: Load) -> Sample:
    """Write the one key, or read what the preceding load has written."""
    client = etcd_grpc.Client(leader, scratch, load.clients, load.requests, ONE_RUN_WITHIN_S)
    repeat = client.put if command == "SET" else client.get
    rate, taken_ms = repeat(_KEY.encode(), _VALUE.encode())
    return Sample(
        requests_per_s=rate,
        p50_ms=taken_ms[len(taken_ms) // 2],
        p99_ms=taken_ms[len(taken_ms) * 99 // 100],
    )


def time_fdatasync(directory: Path) -> float:
    """Return the median duration of an `fdatasync` after a small write, in milliseconds."""
    taken_ms: list[float] = []
    with (directory / "fdatasync").open("wb", buffering=0) as file:
        for _ in range(SYNCS):
            file.write(bytes(SYNC_BYTES))
            began = time.perf_counter()
            os.fdatasync(file.fileno())
            taken_ms.append((time.perf_counter() - began) * 1000)
    return middle(taken_ms)


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--rounds", type=int, default=3, metavar="N", help="default: 3")
    flags.add_argument(
        "--quick", action="store_true", help="run only 50 clients with pipelines of 16"
    )
    flags.add_argument(
        "--scale", type=float, default=1, metavar="FACTOR", help="multiply the numbers of requests"
    )
    add_leto_flag(flags)
    flags.add_argument(
        "--compiled", type=Path, metavar="PATH", help="also measure this compiled `leto`"
    )
    flags.add_argument(
        "--earlier", type=Path, metavar="PATH", help="also measure this earlier release of `leto`"
    )
    flags.add_argument(
        "--svg", type=Path, metavar="PATH", help="write a chart of the ratios to this file"
    )
    flags.add_argument("--require-etcd", action="store_true", help="fail if etcd is left out")
    arguments = flags.parse_args()
    loads = [load.scaled(arguments.scale) for load in (LOADS[-1:] if arguments.quick else LOADS)]

    def measure_and_draw() -> Throughput:
        if arguments.require_etcd and (missing := etcd_grpc.describe_missing()):
            raise Failure(missing)
        result = measure(
            arguments.directory,
            rounds=arguments.rounds,
            loads=loads,
            leto=arguments.leto,
            others={COMPILED: arguments.compiled, EARLIER: arguments.earlier},
        )
        if arguments.svg is not None:
            arguments.svg.write_text(result.svg(), "utf-8")
        return result

    return run(
        measure_and_draw,
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
