"""The settings of the load walk: the real timeouts, and speeds that leave room for the load."""

from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from leto.raft import Config
from leto.raft.config import KIB
from leto.server import Limits, WriteMode
from leto_sim.runs.walk_scenario import WalkScenario
from leto_sim.systems.servers.disk import DiskTiming
from leto_sim.systems.servers.network import StreamConditions
from leto_sim.systems.servers.scenario import ServerScenario
from leto_sim.systems.servers.sharding.splits import PlannedSplit
from leto_sim.systems.servers.work import WorkCosts
from leto_sim.world.time import MS

VOTER_COUNT: Final = 3
WORK_PER_STEP: Final = 4_000  # far more than an ordinary operation counts
STEP_US: Final = 100 * MS
LARGE_KEY: Final = b"{b}large"  # a list that takes one step to search
_FIRST_MOVED_SLOT: Final = 7_366
_CONFIG: Final = Config(
    heartbeat_interval_us=250 * MS,  # fewer heartbeats make the walk faster
    commit_delay_us=10 * MS,
    append_bytes_max=2 * KIB,
    bytes_in_flight_max=4 * KIB,
    snapshot_chunk_bytes=4 * KIB,
    trailing_entries=5,
)

LOAD_LIMITS: Final[Mapping[str, Sequence[int | None]]] = {
    "splits": (None, None, None, 1),
    "is_standalone": (None, 1),
    "has_secret": (None, 1),
    "requests_wait": (None, 1),  # `overload-policy wait`
    "checks_busy_memory": (None, None, None, 1),
    "network.bytes_per_second": (None, 2_000 * KIB),
    "network.delay_least_us": (None, 2 * MS, 10 * MS),
    "disk.sync_least_us": (None, 10 * MS),
    "raft.snapshot_after_entries": (None, 40),
    "raft.log_memory_bytes": (None, KIB),
    "WORK_PER_STEP": (WORK_PER_STEP,),
}


def load_scenario(walk: WalkScenario) -> ServerScenario:
    """Return the configuration of three servers that forward writes, and of a planned split."""
    scenario = ServerScenario(
        seed=walk.seed,
        nodes=VOTER_COUNT,
        config=walk.settings("raft", _CONFIG),
        limits=Limits(log_ahead_bytes=4 * KIB, output_soft_bytes=8 * KIB),
        writes=WriteMode.FORWARD,
        standalone=bool(walk.option("is_standalone")),
        secret="secret" * walk.option("has_secret"),
        weather=walk.settings(
            "network", StreamConditions(bytes_per_second=200 * KIB, cut_chance=0)
        ),
        disk=walk.settings("disk", DiskTiming()),
        round_us=MS,
        costs=WorkCosts(command_us=200, step_us=STEP_US),
    )
    split = PlannedSplit(first_slot=_FIRST_MOVED_SLOT, nodes=(0,))
    return attrs.evolve(scenario, divisions=(split,) * walk.option("splits"))
