"""The functions that run one seed of each simulation level in a search for a mutant.

A failing seed is not rerun with tracing. The search needs only the name of the violated property,
and computing a witness can take longer than the search itself.
"""

from functools import partial

import attrs

from leto_sim.levels import level_named
from leto_sim.world.result import RunResult


def run_level_seed(
    level_name: str, seed: int, nodes: int, events: int, **overrides: bool
) -> RunResult:
    """Run one seed at the named simulation level, with some fields of its scenario overridden.

    With `nodes` 0, the seed chooses the cluster size. The override `splits` is not a field: it
    selects a scenario that splits a shard.
    """
    level = level_named(level_name)
    splits = overrides.pop("splits", False)
    scenario = level.scenario_for_seed(seed, nodes=nodes or None, events_max=events, splits=splits)
    return level.create_run(attrs.evolve(scenario, **overrides)).run()


run_split_seed = partial(run_level_seed, "server", splits=True)
# Servers that are embedded in programs, and replicate those programs' state.
run_program_seed = partial(run_level_seed, "server", replicates_registers=True, calls_object=False)
run_object_seed = partial(run_level_seed, "server", replicates_registers=True, calls_object=True)
