"""Measure the processor time of pipelines that a node proxies to another shard.

A cluster is split into two shards. A client at the leader of the first one sends pipelines of 1,000
commands, with keys of that shard, of the other shard, or of both at random, without and with
`independent-shards`. The report shows the processor time of all nodes together. A proxied or
independent pipeline may cost at most five times as much as a local one.
"""

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import attrs

from benchmarks.support.cluster import (
    READY_WITHIN_S,
    Node,
    scratch_directory,
    three_nodes,
    with_learners,
)
from benchmarks.support.processes import wait_until
from benchmarks.support.report import parser, run, table

WITHIN_S = 600
PIPELINE_LENGTH = 1_000
COST_RATIO_MAX = 5
FORWARD = ("-writes", "forward")
LOCAL, PROXIED, MIXED, INDEPENDENT = "local", "proxied", "mixed", "independent"
# With these hash tags, a key is in slot 3300, in slot 15495, or in any slot.
KEY_PREFIXES = {LOCAL: "{b}", PROXIED: "{a}", MIXED: "", INDEPENDENT: ""}
MIXED_ROUNDS = 2  # these pipelines need a round trip for every few commands


@attrs.frozen(kw_only=True)
class Proxying:
    """The milliseconds of processor time per pipeline, by command and by key location."""

    costs_ms: Mapping[str, Mapping[str, float]]

    @property
    def violations(self) -> Sequence[str]:
        """The commands whose proxied or independent pipelines cost too much."""
        return [
            f"the {place} pipeline of {command} costs more than {COST_RATIO_MAX} local ones"
            for command, costs in self.costs_ms.items()
            for place in (PROXIED, INDEPENDENT)
            if costs[place] > COST_RATIO_MAX * costs[LOCAL]
        ]

    def lines(self) -> Sequence[str]:
        """Format a row for each command and key location."""
        rows = [
            (f"{command}, {place}", f"{cost_ms:,.0f}", f"{cost_ms / costs[LOCAL]:.1f}")
            for command, costs in self.costs_ms.items()
            for place, cost_ms in costs.items()
        ]
        return [
            f"Processor time of all nodes for a pipeline of {PIPELINE_LENGTH:,} commands:",
            *table(("", "ms", "times local"), rows),
        ]


def measure(parent: Path | None, *, rounds: int, leto: Path | None) -> Proxying:
    """Split six nodes into two shards, and measure each kind of pipeline."""
    with (
        scratch_directory(parent) as scratch,
        three_nodes(scratch, *FORWARD, leto=leto) as cluster,
        with_learners(cluster, scratch, *FORWARD, count=3, leto=leto) as new_nodes,
    ):
        leader, nodes = cluster.leader, [*cluster.nodes, *new_nodes]
        split = ("RAFT", "SPLIT", "8192", *[node.name for node in new_nodes])
        wait_until("the split", lambda: leader.execute(*split) == "OK", timeout_s=READY_WITHIN_S)
        wait_until("the sweep", lambda: all(map(_has_swept, nodes)), timeout_s=READY_WITHIN_S)
        costs_ms: dict[str, dict[str, float]] = {"SET": {}, "GET": {}}
        for place, prefix in KEY_PREFIXES.items():
            if place == INDEPENDENT:
                leader.execute("CONFIG", "SET", "independent-shards", "yes")
            keys = [f"{prefix}{number}" for number in range(PIPELINE_LENGTH)]
            round_count = MIXED_ROUNDS if place == MIXED else rounds
            for pipeline in [("SET", key, "value") for key in keys], [("GET", key) for key in keys]:
                costs_ms[pipeline[0][0]][place] = _cost_ms(leader, nodes, pipeline, round_count)
    return Proxying(costs_ms=costs_ms)


def _has_swept(node: Node) -> bool:
    """Return whether a node knows both shards, and has deleted the keys of the other one."""
    with node.client() as client:
        shards = client.information("groups")
    return (str(shards["groups"]), str(shards["swept_percent"])) == ("2", "100")


def _cost_ms(
    entry_node: Node, nodes: Sequence[Node], pipeline: Sequence[Sequence[str]], round_count: int
) -> float:
    """Send a pipeline repeatedly, and return the nodes' mean processor time for it."""
    with entry_node.client() as client:
        before_s = sum(node.program.processor_s() for node in nodes)
        for _ in range(round_count):
            client.call_many(pipeline)
        after_s = sum(node.program.processor_s() for node in nodes)
    return (after_s - before_s) * 1000 / round_count


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--rounds", type=int, default=100, metavar="N", help="default: 100")
    flags.add_argument("--leto", type=Path, metavar="PATH", help="measure this `leto` executable")
    arguments = flags.parse_args()
    return run(
        lambda: measure(arguments.directory, rounds=arguments.rounds, leto=arguments.leto),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
