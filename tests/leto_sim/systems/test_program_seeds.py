"""Walks over programs pass on seeds that reach rare situations."""

import pytest

from leto_sim.levels import level_named, run_seed

pytestmark = pytest.mark.filterwarnings("ignore::leto_sim.runs.limits.ConstantsAreCompiled")


@pytest.mark.extended
@pytest.mark.parametrize(
    "level, seed",
    [
        pytest.param("program-walk", 542994460, id="the deciding vote is applied late"),
        pytest.param("program-walk", 542994004, id="a voter gets snapshots instead of checks"),
        pytest.param("program-walk", 668110810, id="a write that was read is pending at the end"),
        pytest.param("sqlite-walk", 272563677, id="a write fails just before a restore"),
    ],
)
def test_the_walk_passes(level, seed):
    result = run_seed(level_named(level), seed, nodes=None, events_max=10_000)

    assert result.violation is None
