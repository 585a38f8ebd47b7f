"""The random settings of a node-level run: Raft configuration, network, disks and clients.

Everything is drawn from one seed. `leto_sim.nemesis.plan` draws the faults.
"""

from random import Random
from typing import Final

import attrs

from leto.raft import Config
from leto.raft.types import Micros
from leto_sim.faults import PlannedFault
from leto_sim.nemesis.plan import PlanBounds, draw_plan
from leto_sim.systems.cores.disk import DiskSpeed
from leto_sim.systems.cores.network import CALM_NETWORK, NetworkConditions
from leto_sim.workloads.profile import ClientProfile
from leto_sim.world.randomness import stream
from leto_sim.world.scenario import AnyScenario, Choices, draw_config, draw_fields
from leto_sim.world.time import MS

LEASE_DRIFT_MAX: Final = 0.1  # fastest against slowest clock; `leto.raft.leases` allows 1/9
# The maximum if clocks also jump or stop, by up to CLOCK_FAULT_MAX of a lease.
DRIFT_WITH_CLOCK_FAULTS: Final = 0.05
CLOCK_FAULT_MAX: Final = 0.04
_PROFILE_CHOICES: Final[Choices] = {  # few keys, so that clients conflict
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
_NETWORK_CHOICES: Final[Choices] = {  # from a quiet LAN to a bad WAN link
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
    """The complete input of a node-level run. The same scenario always gives the same run."""

    learners: int = 0
    """How many of the last nodes are learners."""
    priorities: tuple[int, ...] = ()
    """The election priorities of the first nodes. The others have priority 1."""
    weather: NetworkConditions = CALM_NETWORK
    """The network conditions: delays, losses and duplicates."""
    disk: DiskSpeed = attrs.field(factory=DiskSpeed)
    """The latency of the disks."""
    machine_us: Micros = 100
    """The mean time to apply entries, or to read or write a snapshot."""
    snapshot_us: Micros = 0
    """Extra time to write a snapshot, which simulates a large state."""
    clock_drift: float = 0.0
    """Each clock is fast or slow by up to half of this fraction."""
    breaks_clock_bound: bool = False
    """Whether clock errors exceed what leases tolerate, so that reads may be stale."""
    lease_us: Micros = 0
    """The lease duration in the initial configuration."""
    tells_deaths: bool = False
    """Whether nodes are notified when the process of a peer dies."""
    batches_events: bool = False
    """Whether a node gets the events that have queued up during a pause as one batch."""
    heals_core_only: bool = False
    """Whether only a quorum is healed at first, and must make progress alone."""
    habits: ClientProfile = attrs.field(factory=ClientProfile)
    """The client profile: the number of clients, and what they request."""
    plan: tuple[PlannedFault, ...] = ()
    """The faults, with their times."""

    @property
    def network_conditions(self) -> NetworkConditions:
        """The delays, losses and duplicates of the network; stored as `weather`."""
        return self.weather

    @property
    def notifies_peers_of_crashes(self) -> bool:
        """True if nodes are notified when a peer's process dies; stored as `tells_deaths`."""
        return self.tells_deaths

    @property
    def client_profile(self) -> ClientProfile:
        """The number of clients, and what they request; stored as `habits`."""
        return self.habits


def draw_scenario(seed: int, *, nodes: int | None = None, events_max: int = 10_000) -> Scenario:
    """Draw the scenario for a seed. Without `nodes`, the cluster size is random too.

    If the run relies on leases, clock drift and clock faults together stay within the bound that
    leases tolerate; with `breaks_clock_bound` they deliberately exceed it. `weather` is the network
    conditions, and `habits` the clients' profile. With `tells_deaths`, nodes are notified of a
    peer's crash, and with `heals_core_only` only a quorum is healed at first.
    """
    rng = stream(seed, "scenario")
    node_count = rng.choice(_CLUSTER_SIZES)
    node_count = nodes if nodes is not None else node_count
    config, profile = draw_config(rng), draw_fields(rng, ClientProfile, _PROFILE_CHOICES)
    # Only a lease longer than the election timeout can be the sole reason that a vote is denied.
    lease_us = config.election_timeout_min_us * rng.choice((1, 2, 4)) if profile.lease_reads else 0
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
    duration_us = _estimate_duration_us(events_max, node_count, config, profile)
    bounds = PlanBounds(
        nodes=node_count,
        election_timeout_us=config.election_timeout_max_us,
        duration_us=duration_us,
        clock_fault_max_us=clock_fault_max_us,
        lease_us=lease_us,
        allows_clock_drift=not relies_on_clocks,
    )
    return Scenario(
        seed=seed,
        nodes=node_count,
        learners=rng.choice((0, 0, 0, min(1, node_count - 1), (node_count - 1) // 2)),
        priorities=_draw_priorities(rng, node_count),
        events_max=events_max,
        duration_us=duration_us,
        config=config,
        weather=draw_fields(rng, NetworkConditions, _NETWORK_CHOICES),
        disk=draw_fields(rng, DiskSpeed, _DISK_CHOICES),
        machine_us=rng.choice((10, 100, 5 * MS, 20 * MS)),
        # The log grows during a slow snapshot, and the leader's snapshot may arrive first.
        snapshot_us=rng.choice((0, 0, 0, 0, 0, 0, 50, 300, 1_000)) * MS,
        clock_drift=clock_drift,
        breaks_clock_bound=breaks_clock_bound,
        lease_us=lease_us,
        tells_deaths=rng.choice((False, True)),
        heals_core_only=rng.choice((False, True)),
        habits=profile,
        plan=draw_plan(stream(seed, "plan"), bounds),
    )


def _draw_priorities(rng: Random, nodes: int) -> tuple[int, ...]:
    """Draw election priorities, or more often none, which makes them all equal.

    A node with priority 0 may not lead, so a majority always gets a higher one (see
    `leto_sim.nemesis.operator.can_lead`).
    """
    priorities = tuple(rng.randint(index <= nodes // 2, 3) for index in range(nodes))
    return rng.choice(((), (), priorities))


def _estimate_duration_us(
    events_max: int, nodes: int, config: Config, profile: ClientProfile
) -> Micros:
    """Estimate how much simulated time it takes for `events_max` events to happen.

    Assume two events per heartbeat and follower, and five events per node for each client
    operation, which takes 10 ms plus the client's think time.
    """
    heartbeat_events_per_second = (nodes - 1) * 2 * 1_000 * MS / config.heartbeat_interval_us
    operations_per_second = profile.clients * 1_000 * MS / (profile.thinking_us + 10 * MS)
    events_per_second = heartbeat_events_per_second + operations_per_second * 5 * nodes
    return int(events_max / events_per_second * 1_000 * MS)
