"""Every walk passes on a fixed set of seeds. `make thorough` runs fresh ones."""

import pytest

from leto_sim.levels import WALKS, level_named, run_seed
from leto_sim.reports.text import render

pytestmark = pytest.mark.filterwarnings("ignore::leto_sim.runs.limits.ConstantsAreCompiled")

SEEDS_IN_CI = {
    "raft-walk": 150,
    "cost-walk": 10,
    "wal-walk": 120,
    "kv-walk": 40,
    "session-walk": 150,
    "object-walk": 80,
    "server-walk": 14,
    "load-walk": 3,
    "connection-walk": 6,
    "shard-walk": 3,
    "disaster-walk": 2,
    "program-walk": 6,
}
"""How many seeds each walk runs: up to three seconds of processor time. The others run one."""


@pytest.mark.parametrize("name", WALKS)
def test_the_first_seeds_pass(name):
    for seed in range(SEEDS_IN_CI.get(name, 1)):
        result = run_seed(level_named(name), seed, nodes=None, events_max=10_000)
        assert result.violation is None, render(result, f"leto-sim replay {seed} --level {name}")


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(2, 10))]
)
@pytest.mark.parametrize("name", WALKS)
def test_tracing_does_not_change_a_walk(name, seed):
    level = level_named(name)
    is_shortened = seed == 1 and name not in SEEDS_IN_CI  # a whole run takes seconds
    scenario = level.scenario_for_seed(seed, nodes=None, events_max=40 if is_shortened else 10_000)

    plain, traced = (level.create_run(scenario, traced=flag).run() for flag in (False, True))

    assert plain.digest == traced.digest
    assert traced.last_events
