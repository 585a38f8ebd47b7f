"""`leto-sim drift`: measure how much clock drift it takes to break a leader's lease."""

import json
from argparse import ArgumentParser, Namespace
from collections.abc import Iterable

import attrs

from leto.raft import Config
from leto.raft.leases import DRIFT_TOLERANCE
from leto_sim.commands.arguments import add_count_flag
from leto_sim.faults import LEADER, Direction, DriftClock, Isolate, PlannedFault
from leto_sim.systems.cores.disk import DiskSpeed
from leto_sim.systems.cores.level import LEVEL
from leto_sim.systems.cores.network import NetworkConditions
from leto_sim.systems.cores.scenario import Scenario
from leto_sim.workloads.profile import ClientProfile
from leto_sim.world.time import MS, TRUE_RATE

PERCENTS = (0, 5, 10, 11, 12, 14, 16, 20)
ELECTION_US = 200 * MS
_ROUND_US = 1_000 * MS  # between isolations, so that the cluster can recover
_ROUNDS = 4
_UNLIMITED_EVENTS = 10**9
_CLIENT_PROFILE = ClientProfile(
    clients=5, keys=1, reads=0.7, thinking_us=MS, lease_reads=1.0, loyalty=0.9, patience_us=50 * MS
)


def add_flags(parser: ArgumentParser) -> None:
    add_count_flag(parser, "--seeds", "the number of runs for each drift value", 4)
    parser.add_argument("--json", action="store_true", help="print a JSON object")


def run(arguments: Namespace) -> int:
    """Print how often leases broke at each drift; return 1 if one broke within the tolerance."""
    measured = measure((percent / 100 for percent in PERCENTS), range(arguments.seeds))
    if arguments.json:
        print(json.dumps({"measured": [attrs.asdict(row) for row in measured]}))
    else:
        print("leader slower by   runs   leases broken")
        for row in measured:
            print(f"{row.drift:16.0%} {row.runs:6} {row.broken:15}")
    return int(any(row.broken and row.drift <= DRIFT_TOLERANCE for row in measured))


@attrs.frozen(kw_only=True)
class DriftResult:
    """The number of runs in which leases broke, at one clock drift."""

    drift: float  # the fraction by which the leader's clock is slower than the voters'
    runs: int
    broken: int  # runs with a lease read after another leader was elected


def drift_scenario(seed: int, drift: float) -> Scenario:
    """Build a scenario that repeatedly slows the leader's clock by `drift`, then isolates it.

    `drift` is a fraction, such as 0.1. `weather` is the network's behaviour, and `habits` the
    clients' load, which consists largely of lease reads.
    """
    slow_rate = int(TRUE_RATE * (1 - drift))
    plan: list[PlannedFault] = []
    for round_number in range(1, _ROUNDS + 1):
        at_us = round_number * _ROUND_US
        # The clock returns to normal before this node can become leader again.
        plan.append(PlannedFault(at_us, DriftClock(LEADER, slow_rate, _ROUND_US // 2)))
        cut = Isolate(LEADER, Direction.BOTH, _ROUND_US // 2)
        plan.append(PlannedFault(at_us + ELECTION_US, cut))
    return Scenario(
        seed=seed,
        events_max=_UNLIMITED_EVENTS,
        duration_us=(_ROUNDS + 1) * _ROUND_US,
        config=Config(
            election_timeout_min_us=ELECTION_US,
            election_timeout_max_us=ELECTION_US + 2 * MS,  # elect as early as possible
            heartbeat_interval_us=ELECTION_US // 10,
        ),
        weather=NetworkConditions(delay_least_us=100, delay_tail_us=100),
        disk=DiskSpeed(sync_least_us=50, sync_tail_us=50),
        clock_drift=0.0,
        lease_us=ELECTION_US,
        habits=_CLIENT_PROFILE,
        plan=tuple(plan),
    )


def measure(drifts: Iterable[float], seeds: Iterable[int]) -> list[DriftResult]:
    """Run every seed at every drift, and count the runs that violate a property."""
    seeds = list(seeds)
    measured: list[DriftResult] = []
    for drift in drifts:
        results = [LEVEL.create_run(drift_scenario(seed, drift)).run() for seed in seeds]
        broken = sum(result.violation is not None for result in results)
        measured.append(DriftResult(drift=drift, runs=len(seeds), broken=broken))
    return measured
