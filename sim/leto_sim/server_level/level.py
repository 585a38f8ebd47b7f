"""The definition of the server level (the simulation of complete servers), which chooses the type
of run for a scenario.
"""

from typing import Final

import attrs

from leto_sim.runs.level import Level
from leto_sim.runs.run import Run, TimedRun
from leto_sim.runs.system_under_test import (
    KEYS_AND_VALUES,
    REGISTERS,
    REPLICATED_OBJECT,
    SystemUnderTest,
    keys_and_values,
    replicated_object,
)
from leto_sim.server_level.command_fuzzer import command_variants
from leto_sim.server_level.key_value_run import KeyValueSystem
from leto_sim.server_level.program_runs import MachineSystem, ObjectSystem
from leto_sim.server_level.scenario import ServerScenario, draw_server_scenario
from leto_sim.server_level.sharding.run import ShardedSystem
from leto_sim.server_level.sharding.scenario import draw_split_scenario
from leto_sim.server_level.workloads import Workload


def _default_system(scenario: ServerScenario) -> SystemUnderTest:
    """Return the state machine and workload that a scenario uses unless the user supplies them.

    That is the key-value store, unless `replicates_registers` selects embedded servers. These
    replicate registers, or with `calls_object` a Python object.
    """
    if not scenario.replicates_registers:
        return KEYS_AND_VALUES
    return REPLICATED_OBJECT if scenario.calls_object else REGISTERS


def _new_run(scenario: ServerScenario, system: SystemUnderTest, *, traced: bool) -> Run:
    """Create the type of run that suits the replicated state machine and the scenario."""
    if system.machine is keys_and_values:  # only the key-value store can be split
        return TimedRun(
            (ShardedSystem if scenario.planned_splits else KeyValueSystem)(
                scenario, system, traced=traced
            )
        )
    run_type = ObjectSystem if system.machine is replicated_object else MachineSystem
    return TimedRun(run_type(scenario, system, traced=traced))


LEVEL: Final = Level(
    name=KeyValueSystem.level,
    scenario_type=ServerScenario,
    draw=draw_server_scenario,
    draw_with_splits=draw_split_scenario,
    without_clients=lambda scenario: attrs.evolve(scenario, workload=Workload(clients=0)),
    default_system=_default_system,
    command_variants=command_variants,
    new_run=_new_run,
)
