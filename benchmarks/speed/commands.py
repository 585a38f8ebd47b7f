"""Measure what common commands, scripts, job queues and stored keys cost, beside redis-server.

Each installation of Leto runs as three nodes, and is sent requests at its leader. redis-server
syncs every write. The servers take turns in each round, and the tables show the medians of the
rounds: the processor time of the leader per request, transaction or job, and their number per
second. For scripts, another table shows only the time outside the kernel. The output is Markdown.
BullMQ needs `npm ci --prefix tests/applications`.

Five rounds with two installations take less than ten minutes on two idle cores.
"""

import contextlib
import re
import sys
from collections.abc import Generator, Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs

from benchmarks.speed import memory, workloads
from benchmarks.speed.workloads import Cost, Server, Workload
from benchmarks.support.client import Client
from benchmarks.support.cluster import redis_server, scratch_directory, three_nodes
from benchmarks.support.report import (
    REDIS,
    add_installations_flag,
    installations_by_name,
    markdown_table,
    middle,
    parser,
    run,
)

WITHIN_S: Final = 3600
_LEASE_MS: Final = 500
_MEMORY_ELEMENTS_PER_REQUEST: Final = 10


@attrs.frozen(kw_only=True)
class Costs:
    """The result of the benchmark."""

    rounds: Mapping[str, Mapping[str, Sequence[Cost]]]  # by workload and server
    round_count: int
    memory_use: memory.Memory | None
    violations: tuple[str, ...] = ()

    @property
    def medians(self) -> Mapping[str, Mapping[str, Cost]]:
        """The medians of the rounds, by workload and server."""
        return {
            label: {name: _median(costs) for name, costs in by_server.items()}
            for label, by_server in self.rounds.items()
        }

    def lines(self) -> Sequence[str]:
        """Return the tables, each after a line that says what it shows."""
        lines = [f"Medians of {self.round_count} rounds."]
        for title, labels in (
            (f"Common commands, {workloads.CLIENTS} clients", workloads.COMMON_COMMANDS),
            ("Scripts and queues", workloads.SCRIPTS_AND_QUEUES),
            ("One client", workloads.ONE_CLIENT | workloads.WITH_LEASES),
        ):
            measured = {label: self.medians[label] for label in labels if label in self.medians}
            if measured:
                lines += ["", f"{title}:", "", *_format_costs(measured)]
        scripts = {
            label: costs for label, costs in self.medians.items() if label in workloads.SCRIPTS
        }
        if scripts:
            lines += ["", "Scripts, outside the kernel:", "", *_format_user_times(scripts)]
        for label, costs in self.medians.items():
            workload = workloads.SCRIPTS_AND_QUEUES.get(label)
            if isinstance(workload, workloads.BlockedWorkers) and workload.jobs_at_once > 1:
                lines += ["", _format_log_entries(label, costs, workload.jobs_at_once)]
        if self.memory_use is not None:
            lines += ["", "Memory:", "", *self.memory_use.lines()]
        return lines


def _median(costs: Sequence[Cost]) -> Cost:
    return Cost(
        processor_us=middle([cost.processor_us for cost in costs]),
        user_us=middle([cost.user_us for cost in costs]),
        operations_per_s=middle([cost.operations_per_s for cost in costs]),
        log_entries=middle([cost.log_entries for cost in costs]),
    )


def _format_costs(medians: Mapping[str, Mapping[str, Cost]]) -> list[str]:
    """Return a table of processor times, their ratios to the first installation's, and rates."""
    names = list(next(iter(medians.values())))
    first, *others = names
    header = [
        "",
        *[f"{name}, µs" for name in names],
        *[f"{first} / {name}" for name in others],
        *[f"{name}, per second" for name in names],
    ]
    rows = [
        [
            label,
            *[f"{costs[name].processor_us:,.0f}" for name in names],
            *[f"{costs[first].processor_us / costs[name].processor_us:.2f}" for name in others],
            *[f"{costs[name].operations_per_s:,.0f}" for name in names],
        ]
        for label, costs in medians.items()
    ]
    return markdown_table(header, rows)


def _format_user_times(medians: Mapping[str, Mapping[str, Cost]]) -> list[str]:
    """Return a table of the times outside the kernel, and the first installation's ratios."""
    names = list(next(iter(medians.values())))
    first, *others = names
    header = ["", *[f"{name}, µs" for name in names], *[f"{first} / {name}" for name in others]]
    rows = [
        [
            label,
            *[f"{costs[name].user_us:,.0f}" for name in names],
            *[_format_ratio(costs[first].user_us, costs[name].user_us) for name in others],
        ]
        for label, costs in medians.items()
    ]
    return markdown_table(header, rows)


def _format_ratio(dividend: float, divisor: float) -> str:
    """Format a ratio of times, or a dash if a run was too short for its time to be measured."""
    return f"{dividend / divisor:.2f}" if dividend and divisor else "-"


def _format_log_entries(label: str, costs: Mapping[str, Cost], job_count: int) -> str:
    """Return a sentence with the log entries that each installation needs for `job_count` jobs."""
    counts = [
        f"{name} {cost.log_entries * job_count:.1f}"
        for name, cost in costs.items()
        if name != REDIS
    ]
    return f"Log entries for {label}, including those for blocking again: {', '.join(counts)}."


@attrs.frozen(kw_only=True)
class Benchmark:
    """The settings of one measurement."""

    parent: Path | None  # of the servers' data directories
    installations: Mapping[str, Path | None]
    round_count: int
    request_count: int
    selection: re.Pattern[str]  # matches the labels of the rows to measure

    def measure(self) -> Costs:
        """Measure the selected workloads, and then the memory."""
        without_leases = (
            workloads.COMMON_COMMANDS | workloads.SCRIPTS_AND_QUEUES | workloads.ONE_CLIENT
        )
        rounds = self._measure_workloads(without_leases, has_leases=False)
        rounds |= self._measure_workloads(workloads.WITH_LEASES, has_leases=True)
        memory_use = None
        if self.selection.search("memory"):
            memory_use = memory.measure(
                self.parent,
                element_count=self.request_count * _MEMORY_ELEMENTS_PER_REQUEST,
                installations=self.installations,
            )
        return Costs(rounds=rounds, round_count=self.round_count, memory_use=memory_use)

    def _measure_workloads(
        self, candidates: Mapping[str, Workload], *, has_leases: bool
    ) -> dict[str, dict[str, list[Cost]]]:
        """Start all servers, and measure those of the workloads that are selected."""
        labels = list(filter(self.selection.search, candidates))
        if not labels:
            return {}
        with self._start_servers(has_leases=has_leases) as servers:
            return {label: self._measure_in_turns(servers, candidates[label]) for label in labels}

    @contextlib.contextmanager
    def _start_servers(self, *, has_leases: bool) -> Generator[dict[str, Server]]:
        """Yield the leader of a new cluster of each installation, and a redis-server."""
        flags = ("-reads", "lease") if has_leases else ()
        with contextlib.ExitStack() as running:
            servers: dict[str, Server] = {}
            for name, leto in self.installations.items():
                scratch = running.enter_context(scratch_directory(self.parent))
                leader = running.enter_context(three_nodes(scratch, *flags, leto=leto)).leader
                if has_leases:
                    with leader.client() as client:
                        client.call("RAFT", "LEASE", _LEASE_MS)
                servers[name] = Server(leader.port, leader.program)
            scratch = running.enter_context(scratch_directory(self.parent))
            redis = running.enter_context(redis_server(scratch))
            yield servers | {REDIS: Server(redis.port, redis.program)}

    def _measure_in_turns(
        self, servers: Mapping[str, Server], workload: Workload
    ) -> dict[str, list[Cost]]:
        """Run a workload on each server in each round, and return the costs by server."""
        for server in servers.values():
            with Client(server.port) as client:
                client.call("FLUSHALL")
                workload.prepare(client)
        runs: dict[str, list[Cost]] = {name: [] for name in servers}
        for _ in range(self.round_count):
            for name, server in servers.items():
                runs[name].append(workload.run(server, self.request_count))
        return runs


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    add_installations_flag(flags)
    flags.add_argument("--rounds", type=int, default=5, metavar="N", help="default: 5")
    flags.add_argument(
        "--requests",
        type=int,
        default=15_000,
        metavar="N",
        help="the SETs in one run; the other workloads are scaled with it (default: 15000)",
    )
    flags.add_argument(
        "--only",
        type=re.compile,
        default="",
        metavar="REGEX",
        help="measure only the rows that match, such as 'limiter|MULTI' or 'memory'",
    )
    arguments = flags.parse_args()
    if arguments.requests < 2 * workloads.CLIENTS:
        flags.error(f"--requests must be at least {2 * workloads.CLIENTS}")
    benchmark = Benchmark(
        parent=arguments.directory,
        installations=installations_by_name(arguments.leto),
        round_count=arguments.rounds,
        request_count=arguments.requests,
        selection=arguments.only,
    )
    return run(benchmark.measure, as_json=arguments.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
