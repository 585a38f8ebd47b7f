"""Levels. A level is a system, and a function that draws a scenario for it from a seed."""

from collections.abc import Callable, Sequence
from typing import Final

import attrs

from leto_sim.runs.run import Run
from leto_sim.runs.system_under_test import REGISTERS, SystemUnderTest
from leto_sim.workloads import LINEARIZABILITY
from leto_sim.world.scenario import AnyScenario

RAFT_CHECKS: Final = ("one leader per term", "matching logs", "no committed entry lost")
CLUSTER_CHECKS: Final = (
    *RAFT_CHECKS,
    *("equal state machines", LINEARIZABILITY, "progress once the faults end"),
)
_SPLITTING_SEEDS: Final = range(1_009, 1 << 64, 10)  # tests and mutants rely on lower seeds


@attrs.frozen(kw_only=True)
class Level[ScenarioT: AnyScenario]:
    """A simulation level: its scenario type, and the functions that draw and run scenarios.

    Attributes:
        name: The level's name in `leto_sim.levels`.
        scenario_type: The class of this level's scenarios.
        draw: Creates a scenario: `draw(seed, *, nodes, events_max)`.
        new_run: Creates a run: `new_run(scenario, system, *, traced)`.
        main_checks: The most important properties that it checks, for summaries.
        default_system: Returns the built-in state machine and workload for a scenario.
        system: The user's system under test, which replaces the default one.
        runs_user_machines: Whether it can run a user's state machine and workload.
        has_cluster: Whether it can check a user's invariants, and inject their custom faults.
        without_clients: Returns a copy of a scenario without clients, for manual control.
        validate: Raises `ValueError` if a scenario names something that the level lacks.
        command_variants: Returns the command variants that a campaign should cover, if any.
        draw_with_splits: Like `draw`, but with a shard split; None if the level has no such option.
    """

    name: str
    scenario_type: type[ScenarioT]
    draw: Callable[..., ScenarioT]
    new_run: Callable[..., Run]
    main_checks: Sequence[str] = CLUSTER_CHECKS
    default_system: Callable[[ScenarioT], SystemUnderTest] = lambda _: REGISTERS
    system: SystemUnderTest | None = None
    runs_user_machines: bool = True
    has_cluster: bool = True
    without_clients: Callable[[ScenarioT], ScenarioT] = lambda scenario: scenario
    validate: Callable[[ScenarioT], None] = lambda _: None
    command_variants: Callable[[], Sequence[str]] = tuple
    draw_with_splits: Callable[..., ScenarioT] | None = None

    @property
    def can_split(self) -> bool:
        return self.draw_with_splits is not None

    def scenario_for_seed(
        self, seed: int, *, nodes: int | None, events_max: int, splits: bool = False
    ) -> ScenarioT:
        """Return the scenario with which a seed tests Leto itself.

        It splits a shard if the level supports that, and either `splits` is true or the seed is one
        of the splitting seeds (1009, 1019, ...).
        """
        splits |= seed in _SPLITTING_SEEDS
        draw = self.draw_with_splits if splits and self.draw_with_splits else self.draw
        return draw(seed, nodes=nodes, events_max=events_max)

    def create_run(self, scenario: ScenarioT, *, traced: bool = False) -> Run:
        """Create a run of the scenario, without starting it. A traced run records event texts."""
        self.validate(scenario)
        return self.new_run(scenario, self.system or self.default_system(scenario), traced=traced)

    def with_system(self, system: SystemUnderTest) -> Level[ScenarioT]:
        """Return a copy of this level that simulates the given system instead of the default.

        Raises:
            ValueError: The level would ignore a part of that system.
        """
        if system.has_user_machine and not self.runs_user_machines:
            raise ValueError(f'level="{self.name}" cannot run your own state machine')
        if (system.invariants or system.faults) and not self.has_cluster:
            raise ValueError(f'level="{self.name}" does not support invariants or custom faults')
        return attrs.evolve(self, system=system)
