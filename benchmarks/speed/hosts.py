"""Measure the speed of services on simulated hosts, in simulated seconds per CPU second.

Each service runs on three hosts with all faults enabled, while a client uses it.
"""

import sys
import time
from collections.abc import Sequence

import attrs

from benchmarks.support.report import parser, run, table
from leto_sim.hosts import HostWorld
from leto_sim.programs.report import suppress_output
from tests.support.services import SERVICES

WITHIN_S = 600
SEEDS = range(1, 4)
STORM_S = 20


@attrs.frozen(kw_only=True)
class Speeds:
    """The speed of each service."""

    speeds: tuple[tuple[str, float], ...]
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Return the lines of a table."""
        rows = [(service, f"{speed:,.0f}") for service, speed in self.speeds]
        return table(("", "simulated s/CPU s"), rows)


def simulate(service: str, seed: int, storm_s: float) -> float:
    """Run a service once, and return the simulated seconds."""
    world = HostWorld(seed=seed)
    with suppress_output():
        world.run(lambda world: SERVICES[service](world, storm_s))
    return world.now_us / 1e6


def speed_of(service: str) -> float:
    """Return a service's speed, after two short runs that import it and find what to patch."""
    for seed in range(2):
        simulate(service, seed, 0)
    began = time.process_time()
    return sum(simulate(service, seed, STORM_S) for seed in SEEDS) / (time.process_time() - began)


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the flags and measure."""
    given = parser(__doc__).parse_args(arguments)
    return run(
        lambda: Speeds(speeds=tuple((service, speed_of(service)) for service in SERVICES)),
        as_json=given.json,
        within_s=WITHIN_S,
    )


if __name__ == "__main__":
    sys.exit(main())
