"""The node and server levels pass on a fixed set of seeds. `make thorough` runs fresh ones."""

import pytest

from leto_sim.levels import level_named, run_seed

EVENTS = 500
SEEDS = {"node": range(12), "server": range(2)}


@pytest.mark.parametrize("level,seed", [(level, seed) for level in SEEDS for seed in SEEDS[level]])
def test_every_property_holds(level, seed):
    result = run_seed(level_named(level), seed, nodes=None, events_max=EVENTS)

    assert None is result.violation, f"leto-sim run --level {level} --seed {seed} --events {EVENTS}"
