"""A recorded run of the simulator in which something is violated, on purpose."""

import attrs

from leto_sim.reports.view.document import build_document
from leto_sim.reports.view.recording import Recording
from leto_sim.runs.invariants import Invariant
from leto_sim.runs.system_under_test import REGISTERS
from leto_sim.systems.cores.level import LEVEL
from leto_sim.systems.cores.scenario import draw_scenario
from leto_sim.systems.cores.system import CoreSystem
from leto_sim.world.result import RunResult

SUNSET = Invariant("the sun shines", lambda cluster: cluster.events < 900 or "it has set")


@attrs.frozen
class Recorded:
    run: CoreSystem
    recording: Recording
    result: RunResult

    def document(self):
        return dict(build_document(self.recording, self.result, self.run, "leto-sim replay 3"))


def recorded_violation():
    """Seed 3, until the sun sets."""
    scenario = draw_scenario(3, nodes=3, events_max=3_000)
    level = LEVEL.with_system(attrs.evolve(REGISTERS, invariants=(SUNSET,)))
    run = level.create_run(scenario, traced=True)
    recording = run.system.record()
    return Recorded(run.system, recording, run.run())
