"""Check that a live leader keeps leading while its links are reset repeatedly, and at what cost.

Complete servers run in the simulator with all checkers: once undisturbed, and once with random
resets of every connection between the leader and the other servers. A link is reconnected
immediately, so no node should consider the leader dead, no term has two leaders, and clients should
hardly notice.
"""

import sys
from collections.abc import Sequence
from random import Random

import attrs

from benchmarks.support.report import parser, run, table
from leto.raft.types import Micros
from leto_sim.levels import level_named
from leto_sim.systems.servers.clients.redis_client import ClientBehaviour
from leto_sim.systems.servers.clients.workloads import RedisWorkload
from leto_sim.systems.servers.cluster import ServerCluster
from leto_sim.systems.servers.scenario import ServerScenario
from leto_sim.world.randomness import stream
from leto_sim.world.result import RunResult
from leto_sim.world.time import SECOND

FRACTION_MIN = 0.8
"""The fraction of the undisturbed throughput that must remain."""

WITHIN_S = 3_600
_EVENTS_MAX = 1 << 40  # no limit: the duration ends the run
_FOUNDING_US = 10 * SECOND  # time for the cluster to bootstrap before the first reset


@attrs.frozen(kw_only=True)
class Course:
    """The measurements of one simulated run."""

    what: str
    resets: int
    acknowledged: int
    a_second: float  # acknowledged operations per second of virtual time
    elections: int
    events: int


@attrs.frozen(kw_only=True)
class LinkResets:
    """The results of the runs with and without resets."""

    undisturbed: Course
    disturbed: Course
    violations: tuple[str, ...] = ()

    @property
    def fraction(self) -> float:
        """The throughput with resets, as a fraction of the throughput without them."""
        return self.disturbed.a_second / self.undisturbed.a_second

    def lines(self) -> Sequence[str]:
        """Format a row for each run, followed by the throughput ratio."""
        rows = [
            (
                course.what,
                f"{course.resets:,}",
                f"{course.acknowledged:,}",
                f"{course.a_second:.1f}",
                str(course.elections),
                f"{course.events:,}",
            )
            for course in (self.undisturbed, self.disturbed)
        ]
        header = ("", "resets", "acknowledged", "per second", "elections", "events")
        return [
            *table(header, rows),
            "",
            f"throughput kept: {self.fraction:.1%} (at least {FRACTION_MIN:.0%} is required)",
        ]


def moments(rng: Random, *, every_us: Micros, until_us: Micros) -> Sequence[Micros]:
    """Return random times for the resets, `every_us` apart on average."""
    found: list[Micros] = []
    at_us = _FOUNDING_US
    while (at_us := at_us + 1 + int(rng.expovariate(1 / every_us))) < until_us:
        found.append(at_us)
    return found


def reset_links_of_leader(cluster: ServerCluster) -> None:
    """Reset the leader's peer links. Resetting client links would change the offered load."""
    leader = cluster.leader
    if leader is None:
        return
    machine = cluster.machine_of(leader)
    for other in cluster.machines:
        if other is not machine:
            cluster.network.reset(machine.host, other.host)


def course(
    what: str, seed: int, duration_us: Micros, resets: Sequence[Micros]
) -> tuple[Course, RunResult]:
    """Simulate three servers and their clients, with link resets at the given times."""
    scenario = ServerScenario(
        seed=seed,
        events_max=_EVENTS_MAX,
        duration_us=duration_us,
        workload=RedisWorkload(keys=50, expiring=0.0),
        manners=ClientBehaviour(think_us=500_000, leave_chance=0.2),
    )
    simulation = level_named("server").create_run(scenario)
    system = simulation.system
    for at_us in resets:
        system.scheduler.at(at_us, reset_links_of_leader, system.cluster)
    result = simulation.run()
    acknowledged = sum(o.returned is not None for o in system.key_history.operations)
    done = Course(
        what=what,
        resets=len(resets),
        acknowledged=acknowledged,
        a_second=acknowledged * SECOND / duration_us,
        elections=result.elections,
        events=result.events,
    )
    return done, result


def measure(minutes: float, every_ms: float, seed: int) -> LinkResets:
    """Run the same workload without and with resets."""
    duration_us = round(minutes * 60 * SECOND)
    plan = moments(stream(seed, "resets"), every_us=round(every_ms * 1_000), until_us=duration_us)
    undisturbed, first = course("undisturbed", seed, duration_us, ())
    disturbed, second = course(f"reset every {every_ms:g} ms", seed, duration_us, plan)
    found = LinkResets(undisturbed=undisturbed, disturbed=disturbed)
    return attrs.evolve(found, violations=tuple(_broken(found, (first, second))))


def _broken(found: LinkResets, results: Sequence[RunResult]) -> Sequence[str]:
    broken = [str(result.violation) for result in results if result.violation is not None]
    if found.fraction < FRACTION_MIN:
        broken.append(f"only {found.fraction:.1%} of the throughput is kept")
    if found.disturbed.elections > found.undisturbed.elections:
        broken.append(
            f"a live leader was replaced: {found.disturbed.elections} elections instead of"
            f" {found.undisturbed.elections}"
        )
    return broken


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--minutes", type=float, default=60.0, help="simulated duration (default: 60)"
    )
    flags.add_argument(
        "--every-ms", type=float, default=500.0, help="mean time between resets (default: 500)"
    )
    flags.add_argument("--seed", type=int, default=1, help="random seed (default: 1)")
    given = flags.parse_args(arguments)
    return run(
        lambda: measure(given.minutes, given.every_ms, given.seed),
        as_json=given.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
