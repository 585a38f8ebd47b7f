"""The levels at which Leto is simulated, by name, and what each of them runs.

A level is found without importing the other: each must run even where the other's code does not
import.
"""

from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from typing import Any, Final, Generic, TypeVar, cast

import attrs

from leto_sim.result import RunResult
from leto_sim.run import Run
from leto_sim.scenario import AnyScenario
from leto_sim.system_under_test import SystemUnderTest

LEVELS: Final[Mapping[str, str]] = {
    "node": "leto_sim.node_level.run",
    "server": "leto_sim.server_level.level",
}
"""Each level's name, and the module whose `LEVEL` it is."""

_SPLITTING_SEEDS: Final = range(1_009, 1 << 64, 10)  # tests and planted bugs rely on lower seeds

ScenarioT = TypeVar("ScenarioT", bound=AnyScenario)


class UnknownLevel(ValueError):
    def __init__(self, name: object) -> None:
        known = " and ".join(f'"{level}"' for level in LEVELS)
        super().__init__(f"no such level {name!r}; there are {known}")


@attrs.frozen(kw_only=True)
class Level(Generic[ScenarioT]):
    """A way to simulate Leto: scenarios of a type of its own, drawn from seeds, and runs of them."""

    name: str
    scenario_type: type[ScenarioT]
    draw: Callable[..., ScenarioT]  # (seed, *, nodes: int | None, events_max: int)
    without_clients: Callable[[ScenarioT], ScenarioT]  # for a run that is driven by hand
    default_system: Callable[[ScenarioT], SystemUnderTest]  # that run in such a scenario
    new_run: Callable[..., Run]  # (scenario, parts, *, traced: bool)
    command_variants: Callable[[], Sequence[str]] = (
        tuple  # in which commands can come, if there are any
    )
    system: SystemUnderTest | None = None  # a user's, in place of the usual ones
    draw_with_splits: Callable[..., ScenarioT] | None = None  # as `draw`, if clusters can divide

    def scenario_for_seed(
        self, seed: int, *, nodes: int | None, events_max: int, splits: bool = False
    ) -> ScenarioT:
        """The scenario in which a seed tests Leto itself. Some seeds divide without being asked."""
        splits |= seed in _SPLITTING_SEEDS
        draw = self.draw_with_splits if splits and self.draw_with_splits else self.draw
        return draw(seed, nodes=nodes, events_max=events_max)

    def create_run(self, scenario: ScenarioT, *, traced: bool = False) -> Run:
        return self.new_run(scenario, self.system or self.default_system(scenario), traced=traced)

    def with_system(self, parts: SystemUnderTest) -> "Level[ScenarioT]":
        return attrs.evolve(self, system=parts)


def level_named(name: str) -> Level[Any]:
    if name not in LEVELS:
        raise UnknownLevel(name)
    return cast("Level[Any]", import_module(LEVELS[name]).LEVEL)


def level_of(scenario: AnyScenario) -> Level[Any]:
    for level in map(level_named, LEVELS):
        if isinstance(scenario, level.scenario_type):
            return level
    raise TypeError(f"not a scenario: {scenario!r}; draw_scenario(seed) draws one")


def run_scenario(level: Level[Any], scenario: AnyScenario) -> RunResult:
    """Runs a scenario; if a property is violated, once more to see the last events."""
    result = level.create_run(scenario).run()
    return result if result.violation is None else level.create_run(scenario, traced=True).run()


def run_seed(
    level: Level[Any], seed: int, *, nodes: int | None, events_max: int, splits: bool = False
) -> RunResult:
    scenario = level.scenario_for_seed(seed, nodes=nodes, events_max=events_max, splits=splits)
    return run_scenario(level, scenario)
