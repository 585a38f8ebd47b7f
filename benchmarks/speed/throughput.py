"""Requests a second of the leader of three nodes, beside a redis-server that syncs every write.

Asks one system after the other, in turns, so that all meet the same moods of the machine, and
shows the median round of each: Leto, perhaps another Leto (`--compiled`), redis-server, and
three nodes of etcd where that is installed. All are asked on this machine and write to the
same disk; all nodes share its processors.

What a request takes of the processors is steadier than requests a second if the machine is busy.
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

from benchmarks.support import etcd
from benchmarks.support.client import HOST
from benchmarks.support.cluster import (
    ETCD_PACKAGE,
    Cluster,
    has_etcd,
    installed,
    redis_server,
    scratch_directory,
    three_nodes,
)
from benchmarks.support.picture import Bar, picture
from benchmarks.support.processes import Failure, Program
from benchmarks.support.report import middle, parser, run, table

WITHIN_S = 2400
ONE_RUN_WITHIN_S = 120
COMMANDS = ("SET", "GET")
VALUE_BYTES = 64
KEYS = 100_000
SYNCS = 200
SYNC_BYTES = 4096
LETO, COMPILED, REDIS, ETCD = "Leto", "Leto, compiled", "redis-server", "etcd"
EARLIER = "Leto, earlier"


@attrs.frozen
class Load:
    """How many clients, each with how many commands on their way, and requests in all."""

    clients: int
    pipeline: int
    requests: int

    @property
    def label(self) -> str:
        """As the documentation writes it."""
        return f"c={self.clients} P={self.pipeline}"


LOADS = (Load(1, 1, 5_000), Load(50, 1, 50_000), Load(50, 16, 200_000))


@attrs.frozen(kw_only=True)
class Sample:
    """What was seen in one run of one command."""

    requests_per_s: float
    p50_ms: float
    p99_ms: float
    leader_us: float = 0.0  # of processor time a request, of the node that is asked
    follower_us: float | None = None  # of another node, on average


@attrs.frozen(kw_only=True)
class System:
    """A server under test: `execute` runs one load of one command."""

    execute: Callable[[str, Load], Sample]
    asked: Program
    others: Sequence[Program] = ()

    def measure(self, command: str, load: Load) -> Sample:
        """One run, and what it took of the processors."""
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
class ConsistencyCheck:
    """The median round of each system under one load."""

    command: str
    load: str
    samples: Mapping[str, Sample]  # by system
    ratios: Mapping[str, float]  # of its requests a second to redis-server's


@attrs.frozen(kw_only=True)
class Throughput:
    """All comparisons."""

    comparisons: tuple[ConsistencyCheck, ...]
    rounds: int
    fdatasync_ms: float  # the median time of one on this disk, before anything ran
    missing: str = ""  # what would have been measured, too
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """One row a command, load and system."""
        header = ("", "", "req/s", "p50/p99 ms", "of redis", "leader us", "follower us")
        rows = [
            (
                f"{each.command} {each.load}",
                system,
                f"{sample.requests_per_s:,.0f}",
                f"{sample.p50_ms:.2f}/{sample.p99_ms:.2f}",
                f"{each.ratios[system]:.2f}",
                f"{sample.leader_us:,.0f}",
                "" if sample.follower_us is None else f"{sample.follower_us:,.0f}",
            )
            for each in self.comparisons
            for system, sample in each.samples.items()
        ]
        return [
            "Three nodes, asked at the leader, beside one redis-server (appendfsync always);",
            f"values of {VALUE_BYTES} bytes, {KEYS} keys, median of {self.rounds} rounds in turns;",
            "processor time a request, of the leader and of a follower.",
            f"An fdatasync of {SYNC_BYTES} bytes takes {self.fdatasync_ms:.2f} ms here.",
            *([self.missing] if self.missing else []),
            *table(header, rows),
        ]

    def svg(self) -> str:
        """The ratios, as a picture."""
        return picture(
            "Requests a second, as a share of one redis-server that syncs every write",
            {
                f"{each.command}, {each.load}": [
                    Bar(system, ratio) for system, ratio in each.ratios.items() if system != REDIS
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
    """Run everything."""
    with contextlib.ExitStack() as running:
        scratch = running.enter_context(scratch_directory(parent))
        fdatasync_ms = time_fdatasync(scratch)
        systems = {LETO: _leto(running.enter_context(three_nodes(scratch, leto=leto)))}
        for name, program in others.items():
            if program is not None:
                folder = running.enter_context(scratch_directory(parent))
                systems[name] = _leto(running.enter_context(three_nodes(folder, leto=program)))
        redis = running.enter_context(redis_server(scratch))
        systems[REDIS] = System(execute=partial(redis_benchmark, redis.port), asked=redis.program)
        if has_etcd():
            nodes = running.enter_context(etcd.three_etcd_nodes(scratch))
            leader = next(node for node in nodes if node.leads)
            systems[ETCD] = System(
                execute=partial(_ask_etcd, leader.port),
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
        missing="" if has_etcd() else f"etcd is not installed: apt-get install {ETCD_PACKAGE}",
    )


def _leto(cluster: Cluster) -> System:
    leader = cluster.leader
    return System(
        execute=partial(redis_benchmark, leader.port),
        asked=leader.program,
        others=[node.program for node in cluster.nodes if node is not leader],
    )


def _compare(
    systems: Mapping[str, System], command: str, load: Load, rounds: int
) -> ConsistencyCheck:
    asked = {
        name: system
        for name, system in systems.items()
        if name != ETCD or load.pipeline == 1  # clients of etcd wait for each answer
    }
    in_turns = [
        {name: system.measure(command, load) for name, system in asked.items()}
        for _ in range(rounds)
    ]
    samples = {name: _median([samples[name] for samples in in_turns]) for name in asked}
    reference = samples[REDIS].requests_per_s
    return ConsistencyCheck(
        command=command,
        load=load.label,
        samples=samples,
        ratios={name: sample.requests_per_s / reference for name, sample in samples.items()},
    )


def _median(samples: list[Sample]) -> Sample:
    """The sample in the middle, whole, so that its latencies belong to its requests a second."""
    return sorted(samples, key=lambda sample: sample.requests_per_s)[len(samples) // 2]


def redis_benchmark(port: int, command: str, load: Load) -> Sample:
    """Run SET or GET on random keys with redis-benchmark."""
    arguments = ["-d", str(VALUE_BYTES), "-r", str(KEYS), "-t", command.lower()]
    return run_redis_benchmark(port, load, arguments)


def run_redis_benchmark(port: int, load: Load, further_arguments: Sequence[str]) -> Sample:
    """Run redis-benchmark once, with further flags and the command that it is to send.

    Raises:
        Failure: the node answered with an error, or not at all.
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


def _ask_etcd(port: int, command: str, load: Load) -> Sample:
    """The same through etcd's HTTP gateway, which takes a part of its time."""
    value = "x" * VALUE_BYTES
    began = time.perf_counter()
    taken_s = etcd.ask_many(
        port,
        clients=load.clients,
        requests=load.requests,
        request_of=lambda number: (
            etcd.put(f"key:{number % KEYS:012}", value, keep=True)
            if command == "SET"
            else etcd.get(f"key:{number % KEYS:012}")
        ),
    )
    passed_s = time.perf_counter() - began
    taken_ms = sorted(each * 1000 for each in taken_s)
    return Sample(
        requests_per_s=load.requests / passed_s,
        p50_ms=taken_ms[len(taken_ms) // 2],
        p99_ms=taken_ms[len(taken_ms) * 99 // 100],
    )


def time_fdatasync(directory: Path) -> float:
    """The median milliseconds that the disk takes to keep one small write."""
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
        "--quick", action="store_true", help="one load only, that of 50 clients with 16 each"
    )
    flags.add_argument("--leto", type=Path, metavar="PATH", help="measure this program instead")
    flags.add_argument(
        "--compiled", type=Path, metavar="PATH", help="measure this program `leto`, too"
    )
    flags.add_argument("--earlier", type=Path, metavar="PATH", help="the same of another release")
    flags.add_argument("--svg", type=Path, metavar="PATH", help="draw the ratios into this file")
    arguments = flags.parse_args()

    def measure_and_draw() -> Throughput:
        result = measure(
            arguments.directory,
            rounds=arguments.rounds,
            loads=LOADS[-1:] if arguments.quick else LOADS,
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
