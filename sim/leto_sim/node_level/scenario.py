"""What is strange about a run of cores: settings, weather, disks, clients and faults.

All of it is drawn from a seed; the plan of faults is drawn in `leto_sim.nemesis.plan`.
"""

from random import Random
from typing import Final

import attrs

from leto.raft import Config
from leto.raft.types import Micros
from leto_sim.client_profile import ClientProfile
from leto_sim.faults import PlannedFault
from leto_sim.nemesis.plan import PlanBounds, draw_plan
from leto_sim.node_level.disk import DiskSpeed
from leto_sim.node_level.network import CALM_NETWORK, NetworkConditions
from leto_sim.scenario import AnyScenario, Choices, draw_config, draw_fields
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS

LEASE_DRIFT_MAX: Final = 0.1  # fastest clock against slowest: `leto.raft.leases` allows a ninth
DRIFT_WITH_CLOCK_FAULTS: Final = (
    0.05  # where clocks also jump and stop, by so much of a lease at once:
)
CLOCK_FAULT_MAX: Final = 0.04
_PROFILE_CHOICES: Final[Choices] = {  # few keys, so that the clients meet
    "clients": range(2, 6),
    "keys": (1, 2, 5, 20),
    "reads": (0.2, 0.5, 0.8),
    "thinking_us": (10 * MS, 50 * MS, 200 * MS),
    "burst_max": (1, 1, 4, 20),
    "patience_us": (300 * MS, 2_000 * MS),
    "lease_reads": (0.0, 0.0, 0.5, 1.0),
    "stale_reads": (0.0, 0.0, 0.2),
    "loyalty": (0.3, 0.6, 0.95),
}
_NETWORK_CHOICES: Final[Choices] = {  # from a quiet switch to a bad line
    "delay_least_us": (50, 500, 3 * MS),
    "delay_tail_us": (50, MS, 10 * MS),
    "loss": (0.0, 0.01, 0.1),
    "duplication": (0.0, 0.01, 0.2),
    "straggling": (0.0, 0.005, 0.05),
    "straggling_us": (100 * MS, 1_000 * MS, 5_000 * MS),
    "capacity": (0, 0, 0, 2, 6, 20),
}
_DISK_CHOICES: Final[Choices] = {
    "sync_least_us": (50, 500, 5 * MS),
    "sync_tail_us": (100, MS, 20 * MS),
    "completes_separately": (False, True),
}
_CLUSTER_SIZES: Final = (1, 2, 3, 3, 3, 3, 4, 5, 5, 5, 6, 7, 8, 9)


@attrs.frozen(kw_only=True)
class Scenario(AnyScenario):
    """All that a run is, but for the code."""

    learners: int = 0  # so many of the nodes, the last ones
    priorities: tuple[int, ...] = ()  # of the nodes, the first ones; the others have 1
    weather: NetworkConditions = CALM_NETWORK
    disk: DiskSpeed = attrs.field(factory=DiskSpeed)
    machine_us: Micros = 100  # to apply, to read or write a snapshot, on average
    snapshot_us: Micros = 0  # so much longer to write one, of much data
    clock_drift: float = 0.0  # clocks run too fast or too slow by up to half of it
    breaks_clock_bound: bool = False  # clocks err more than leases allow: lease reads may be old
    lease_us: Micros = 0  # of the founding configuration
    tells_deaths: bool = False  # whether nodes notice that a peer's process has died
    heals_core_only: bool = False  # after the storm a quorum goes on before the rest is healed
    habits: ClientProfile = attrs.field(factory=ClientProfile)
    plan: tuple[PlannedFault, ...] = ()


def draw_scenario(seed: int, *, nodes: int | None = None, events_max: int = 10_000) -> Scenario:
    """The scenario of that seed, of that many nodes or of as many as it draws."""
    rng = stream(seed, "scenario")
    size = rng.choice(_CLUSTER_SIZES)
    size = nodes if nodes is not None else size
    config, habits = draw_config(rng), draw_fields(rng, ClientProfile, _PROFILE_CHOICES)
    # Only one that is longer than an election timeout is ever all that keeps voters back.
    lease_us = config.election_timeout_min_us * rng.choice((1, 2, 4)) if habits.lease_reads else 0
    breaks_clock_bound = bool(lease_us) and rng.randrange(4) == 0
    relies_on_clocks = lease_us > 0 and not breaks_clock_bound
    drifts = (
        (0.0, DRIFT_WITH_CLOCK_FAULTS, LEASE_DRIFT_MAX) if relies_on_clocks else (0.0, 0.1, 1.0)
    )
    clock_drift = rng.choice(drifts)
    clock_fault_max_us = 5 * config.election_timeout_max_us
    if relies_on_clocks:
        has_slack = clock_drift <= DRIFT_WITH_CLOCK_FAULTS
        clock_fault_max_us = int(lease_us * CLOCK_FAULT_MAX) if has_slack else 0
    duration_us = _estimate_duration_us(events_max, size, config, habits)
    stage = PlanBounds(
        nodes=size,
        election_timeout_us=config.election_timeout_max_us,
        duration_us=duration_us,
        clock_fault_max_us=clock_fault_max_us,
        lease_us=lease_us,
        allows_clock_drift=not relies_on_clocks,
    )
    return Scenario(
        seed=seed,
        nodes=size,
        learners=rng.choice((0, 0, 0, min(1, size - 1), (size - 1) // 2)),
        priorities=_draw_priorities(rng, size),
        events_max=events_max,
        duration_us=duration_us,
        config=config,
        weather=draw_fields(rng, NetworkConditions, _NETWORK_CHOICES),
        disk=draw_fields(rng, DiskSpeed, _DISK_CHOICES),
        machine_us=rng.choice((10, 100, 5 * MS, 20 * MS)),
        # The log goes on meanwhile, and a leader's snapshot may come first.
        snapshot_us=rng.choice((0, 0, 0, 0, 0, 0, 50, 300, 1_000)) * MS,
        clock_drift=clock_drift,
        breaks_clock_bound=breaks_clock_bound,
        lease_us=lease_us,
        tells_deaths=rng.choice((False, True)),
        heals_core_only=rng.choice((False, True)),
        habits=habits,
        plan=draw_plan(stream(seed, "plan"), stage),
    )


def _draw_priorities(rng: Random, nodes: int) -> tuple[int, ...]:
    """Often all the same. A node without any may not lead; a quorum may (`nemesis.operator`)."""
    priorities = tuple(rng.randint(number <= nodes // 2, 3) for number in range(nodes))
    return rng.choice(((), (), priorities))


def _estimate_duration_us(
    events_max: int, nodes: int, config: Config, habits: ClientProfile
) -> Micros:
    heartbeats = (nodes - 1) * 2 * 1_000 * MS / config.heartbeat_interval_us
    operations = habits.clients * 1_000 * MS / (habits.thinking_us + 10 * MS)
    events_a_second = heartbeats + operations * 5 * nodes
    return int(events_max / events_a_second * 1_000 * MS)
