"""The runner, which executes a scenario on a system.

Every run has the same phases: `start`, `execute` the plan, `finish`, and check the history. There
are two kinds of plan: faults at given times (`TimedRun`), and steps (`leto_sim.runs.walk.Walk`).
"""

from abc import ABC, abstractmethod
from typing import Final

import attrs

from leto_sim.reports.trace import Halted
from leto_sim.runs.cluster_system import ClusterSystem
from leto_sim.runs.limits import replaced_constants
from leto_sim.runs.system import System
from leto_sim.world.result import PropertyViolated, RunResult, describe_exception
from leto_sim.world.scenario import AnyScenario
from leto_sim.world.time import detect_stalled_time

NO_EXCEPTION: Final = "no unexpected exception is raised"


class Run(ABC):
    """One simulation of a scenario.

    Attributes:
        level: The name of the run's level in `leto_sim.levels`.
        scenario: The run's input.
        system: What is simulated.
        scheduler: The system's source of virtual time.
        journal: The system's record of events. Setting its `halt_at` stops the run early.
    """

    level: str
    _raises_exceptions = False  # if false, any exception is a violation of `NO_EXCEPTION`

    def __init__(self, scenario: AnyScenario, system: System) -> None:
        self.scenario = scenario
        self.system = system
        self.scheduler, self.journal = system.scheduler, system.journal

    def run(self) -> RunResult:
        """Run all phases. A violated property is returned in the result, not raised."""
        try:
            with replaced_constants(self.scenario.constants), detect_stalled_time(self.scheduler):
                self.start()
                self.execute()
                self.finish()
            self.system.check_history()
        except PropertyViolated as error:
            return self.result(error)
        except Halted:
            pass
        except Exception as error:
            if self._raises_exceptions:
                raise
            return self.result(PropertyViolated(NO_EXCEPTION, describe_exception(error)))
        return self.result()

    def start(self) -> None:  # noqa: B027 - optional hook
        """Prepare for the plan. Unlike the constructor, this may violate a property."""

    @abstractmethod
    def execute(self) -> None:
        """Execute the scenario's plan."""

    def finish(self) -> None:  # noqa: B027 - optional hook
        """Heal all faults, and check what must hold in the end."""

    def result(self, error: PropertyViolated | None = None) -> RunResult:
        """Return the result of the run so far, with `error` as its violation if given."""
        return attrs.evolve(self.system.result(error), level=self.level)


class TimedRun(Run):
    """A run in which faults come at planned times, while clients work at their own pace."""

    system: ClusterSystem
    _raises_exceptions = True  # `simulate` promises to raise the exceptions of the user's functions

    def __init__(self, system: ClusterSystem) -> None:
        super().__init__(system.scenario, system)
        self.level = system.level

    def start(self) -> None:
        self.system.start_clients()

    def execute(self) -> None:
        self.system.run_fault_phase()

    def finish(self) -> None:
        self.system.finish()
