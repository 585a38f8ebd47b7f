"""The level `node`: bare Raft nodes with a timed plan of faults."""

from typing import Final

import attrs

from leto_sim.runs.level import Level
from leto_sim.runs.run import TimedRun
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.systems.cores.clients import PacedClients
from leto_sim.systems.cores.scenario import Scenario, draw_scenario
from leto_sim.systems.cores.system import CoreSystem
from leto_sim.workloads.profile import ClientProfile


def _new_run(scenario: Scenario, under_test: SystemUnderTest, *, traced: bool) -> TimedRun:
    system = CoreSystem(scenario, under_test, traced=traced)
    system.clients.append(PacedClients(system))
    return TimedRun(system)


LEVEL: Final = Level(
    name=CoreSystem.level,
    scenario_type=Scenario,
    draw=draw_scenario,
    without_clients=lambda scenario: attrs.evolve(scenario, habits=ClientProfile(clients=0)),
    new_run=_new_run,
)
