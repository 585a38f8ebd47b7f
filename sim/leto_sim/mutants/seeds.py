"""What runs a seed of each of Leto's levels in a hunt.

It is run once: a hunt wants the property that is violated, not the last events before, nor the
part of a history that shows it, which may take longer than the hunt.
"""

from functools import partial

import attrs

from leto_sim.levels import level_named
from leto_sim.result import RunResult


def _run(name: str, seed: int, nodes: int, events: int, **changed: bool) -> RunResult:
    level = level_named(name)
    divides = changed.pop("divides", False)
    scenario = level.scenario_for_seed(seed, nodes=nodes, events_max=events, splits=divides)
    return level.create_run(attrs.evolve(scenario, **changed)).run()


run_node_seed = partial(_run, "node")
run_server_seed = partial(_run, "server")
run_split_seed = partial(_run, "server", divides=True)
# Of servers that replicate for the programs that they live in.
run_program_seed = partial(_run, "server", replicates_registers=True, calls_object=False)
run_object_seed = partial(_run, "server", replicates_registers=True, calls_object=True)
