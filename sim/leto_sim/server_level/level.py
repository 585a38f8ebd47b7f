"""The server level: which kind of run a scenario gets."""

from typing import Final

import attrs

from leto_sim.levels import Level
from leto_sim.parts import (
    CALLED_OBJECT,
    KEYS_AND_VALUES,
    REGISTERS,
    Parts,
    called_object,
    keys_and_values,
)
from leto_sim.run import Run
from leto_sim.server_level.applications.any_command import ways
from leto_sim.server_level.groups.run import DividedRun
from leto_sim.server_level.groups.scenario import draw_divided_scenario
from leto_sim.server_level.key_value_run import KeyValueRun
from leto_sim.server_level.program_runs import MachineRun, ObjectRun
from leto_sim.server_level.requests import Workload
from leto_sim.server_level.scenario import ServerScenario, draw_server_scenario


def _usual_parts(scenario: ServerScenario) -> Parts:
    if not scenario.replicates_registers:
        return KEYS_AND_VALUES
    return CALLED_OBJECT if scenario.calls_object else REGISTERS


def _new_run(scenario: ServerScenario, parts: Parts, *, traced: bool) -> Run:
    if parts.machine is keys_and_values:  # only these can be divided
        return (DividedRun if scenario.divisions else KeyValueRun)(scenario, parts, traced=traced)
    kind = ObjectRun if parts.machine is called_object else MachineRun
    return kind(scenario, parts, traced=traced)


LEVEL: Final = Level(
    name=KeyValueRun.level,
    scenario_type=ServerScenario,
    draw=draw_server_scenario,
    draw_divided=draw_divided_scenario,
    without_clients=lambda scenario: attrs.evolve(scenario, workload=Workload(clients=0)),
    usual_parts=_usual_parts,
    ways=ways,
    new_run=_new_run,
)
