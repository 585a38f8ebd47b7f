"""Measure the cost of forwarded requests on each node, and the resulting capacity of the cluster.

Three nodes run with `-writes forward`. The clients of redis-benchmark connect to the leader, to all
three nodes, or to the two followers. The report shows each node's processor time per request, and
the requests per second that the busiest node could serve on its own core. The observed throughput
says little about three machines, because here all nodes share the same processors. `--learners 5`
adds five nodes without a vote, to estimate the capacity of eight cores.
"""

import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import attrs

from benchmarks.speed.throughput import COMMANDS, Load, redis_benchmark
from benchmarks.support.cluster import Node, scratch_directory, three_nodes, with_learners
from benchmarks.support.report import middle, parser, run, table

WITHIN_S = 900
REQUESTS = 60_000
FORWARD = ("-writes", "forward")
AT_LEADER, AT_ALL, AT_FOLLOWERS = "the leader", "all nodes", "the followers"


@attrs.frozen(kw_only=True)
class Cost:
    """The processor time per request in microseconds, as the median of all rounds."""

    leader_us: float
    follower_us: float  # on the busiest follower

    @property
    def bearable_per_s(self) -> float:
        """The requests per second at which the busiest node needs a whole core."""
        return 1e6 / max(self.leader_us, self.follower_us)


@attrs.frozen(kw_only=True)
class Forwarding:
    """The cost of each command, by the nodes that the clients connect to."""

    costs: Mapping[str, Mapping[str, Cost]]
    rounds: int
    clients: int
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Format a row for each command and client placement."""
        rows = [
            (
                f"{command} at {place}",
                f"{cost.leader_us:,.0f}",
                f"{cost.follower_us:,.0f}",
                f"{cost.bearable_per_s:,.0f}",
                f"{cost.bearable_per_s / costs[AT_LEADER].bearable_per_s:.1f}",
            )
            for command, costs in self.costs.items()
            for place, cost in costs.items()
        ]
        header = ("", "leader us", "follower us", "capacity, req/s", "vs leader only")
        return [
            f"Processor time per request, {self.clients} clients, median of {self.rounds} rounds:",
            *table(header, rows),
        ]


def measure(
    parent: Path | None, *, rounds: int, leto: Path | None, learners: int, clients: int
) -> Forwarding:
    """Measure each command, alternating between the client placements in each round."""
    with (
        scratch_directory(parent) as scratch,
        three_nodes(scratch, *FORWARD, leto=leto) as cluster,
        with_learners(cluster, scratch, *FORWARD, count=learners, leto=leto) as further,
    ):
        leader = cluster.leader
        followers = [*(node for node in cluster.nodes if node is not leader), *further]
        places = {AT_LEADER: [leader], AT_ALL: [leader, *followers], AT_FOLLOWERS: followers}
        costs: dict[str, dict[str, Cost]] = {}
        for command in COMMANDS:
            in_turns = [
                {
                    place: _ask(command, clients, asked, leader, followers)
                    for place, asked in places.items()
                }
                for _ in range(rounds)
            ]
            costs[command] = {
                place: Cost(
                    leader_us=middle([costs[place].leader_us for costs in in_turns]),
                    follower_us=middle([costs[place].follower_us for costs in in_turns]),
                )
                for place in places
            }
    return Forwarding(costs=costs, rounds=rounds, clients=clients)


def _ask(
    command: str, clients: int, asked: Sequence[Node], leader: Node, followers: Sequence[Node]
) -> Cost:
    """Spread the clients and requests evenly over the nodes in `asked`, and return the cost."""
    load = Load(clients // len(asked), 1, REQUESTS // len(asked))
    nodes = [leader, *followers]
    before = [node.program.processor_s() for node in nodes]
    with ThreadPoolExecutor(len(asked)) as threads:
        list(threads.map(lambda node: redis_benchmark(node.port, command, load), asked))
    requests = load.requests * len(asked)
    leader_us, *follower_us = [
        (node.program.processor_s() - earlier) * 1e6 / requests
        for node, earlier in zip(nodes, before, strict=True)
    ]
    return Cost(leader_us=leader_us, follower_us=max(follower_us))


def main() -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument("--rounds", type=int, default=3, metavar="N", help="default: 3")
    flags.add_argument("--leto", type=Path, metavar="PATH", help="measure this `leto` executable")
    flags.add_argument(
        "--learners", type=int, default=0, metavar="N", help="learners to add (default: 0)"
    )
    flags.add_argument(
        "--clients", type=int, default=200, metavar="N", help="total clients (default: 200)"
    )
    arguments = flags.parse_args()
    return run(
        lambda: measure(
            arguments.directory,
            rounds=arguments.rounds,
            leto=arguments.leto,
            learners=arguments.learners,
            clients=arguments.clients,
        ),
        as_json=arguments.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
