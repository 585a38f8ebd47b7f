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
    scenario = level.draw(seed, nodes=nodes, events_max=events)
    return level.begin(attrs.evolve(scenario, **changed)).run()


def run_divided_seed(seed: int, nodes: int, events: int) -> RunResult:
    level = level_named("server")
    return level.begin(level.scenario_of(seed, nodes=nodes, events_max=events, divides=True)).run()


run_node_seed = partial(_run, "node")
run_server_seed = partial(_run, "server")
# Of servers that replicate for the programs that they live in.
run_program_seed = partial(_run, "server", replicates_registers=True, calls_object=False)
run_object_seed = partial(_run, "server", replicates_registers=True, calls_object=True)
