"""Measure what the encryption between nodes costs.

A cluster with a secret and one without take turns in each round. The table shows the processor time
of all three nodes per request, and the ratios of the rounds. The output is Markdown.
"""

import contextlib
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import attrs

from benchmarks.speed import workloads
from benchmarks.speed.workloads import Server, Workload
from benchmarks.support.cluster import Cluster, scratch_directory, three_nodes
from benchmarks.support.report import add_leto_flag, markdown_table, middle, parser, run, with_range

WITHIN_S: Final = 1800
_WORKLOADS: Final = workloads.ONE_CLIENT | {
    f"{label}, {workloads.CLIENTS} clients": workloads.COMMON_COMMANDS[label]
    for label in ("`SET`", "`GET`")
}


@attrs.frozen(kw_only=True)
class Costs:
    """For each workload and round, the microseconds per request without and with a secret."""

    rounds: Mapping[str, Sequence[Sequence[float]]]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Return the lines of a table."""
        rows = [
            [
                label,
                f"{middle([plain for plain, _ in pairs]):,.0f}",
                with_range([encrypted / plain for plain, encrypted in pairs]),
            ]
            for label, pairs in self.rounds.items()
        ]
        return markdown_table(("", "Without a secret, µs", "With / without"), rows)


def _time_per_request_us(cluster: Cluster, workload: Workload, request_count: int) -> float:
    """Run a workload, and scale the leader's time per request to that of all nodes."""
    leader = cluster.leader
    before = {node.name: node.program.processor_s() for node in cluster.nodes}
    cost = workload.run(Server(leader.port, leader.program), request_count)
    used = {node.name: node.program.processor_s() - before[node.name] for node in cluster.nodes}
    return cost.processor_us * sum(used.values()) / used[leader.name]


def measure(parent: Path | None, leto: Path | None, round_count: int, request_count: int) -> Costs:
    """Start both clusters, and run each workload on them in turns."""
    rounds = {}
    with contextlib.ExitStack() as running:
        clusters = []
        for flags in ((), ("-secret", "only-for-this-benchmark")):
            scratch = running.enter_context(scratch_directory(parent))
            clusters.append(running.enter_context(three_nodes(scratch, *flags, leto=leto)))
        for label, workload in _WORKLOADS.items():
            for cluster in clusters:
                with cluster.leader.client() as client:
                    client.call("FLUSHALL")
                    workload.prepare(client)
            rounds[label] = [
                [_time_per_request_us(cluster, workload, request_count) for cluster in clusters]
                for _ in range(round_count)
            ]
    return Costs(rounds=rounds)


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    add_leto_flag(flags)
    flags.add_argument("--rounds", type=int, default=5, metavar="N", help="default: 5")
    flags.add_argument("--requests", type=int, default=15_000, metavar="N", help="default: 15000")
    arguments = flags.parse_args()
    benchmark = partial(
        measure, arguments.directory, arguments.leto, arguments.rounds, arguments.requests
    )
    return run(benchmark, as_json=arguments.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
