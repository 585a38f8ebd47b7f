"""The levels at which Leto is simulated, by name, and what each of them runs.

A level is found without importing the other: each must run even where the other's code does not
import.
"""

from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from typing import Any, Final, Generic, TypeVar, cast

import attrs

from leto_sim.parts import Parts
from leto_sim.result import RunResult
from leto_sim.run import Run
from leto_sim.scenario import AnyScenario

LEVELS: Final[Mapping[str, str]] = {
    "node": "leto_sim.node_level.run",
    "server": "leto_sim.server_level.level",
}
"""Each level's name, and the module whose `LEVEL` it is."""

_DIVIDING_SEEDS: Final = range(1_009, 1 << 64, 10)  # tests and planted bugs rely on lower seeds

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
    usual_parts: Callable[[ScenarioT], Parts]  # that run in such a scenario
    new_run: Callable[..., Run]  # (scenario, parts, *, traced: bool)
    ways: Callable[[], Sequence[str]] = tuple  # in which commands can come, if there are any
    parts: Parts | None = None  # a user's, in place of the usual ones
    draw_divided: Callable[..., ScenarioT] | None = None  # as `draw`, if clusters can divide

    def scenario_of(
        self, seed: int, *, nodes: int | None, events_max: int, divides: bool = False
    ) -> ScenarioT:
        """The scenario in which a seed tests Leto itself. Some seeds divide without being asked."""
        divides |= seed in _DIVIDING_SEEDS
        draw = self.draw_divided if divides and self.draw_divided else self.draw
        return draw(seed, nodes=nodes, events_max=events_max)

    def begin(self, scenario: ScenarioT, *, traced: bool = False) -> Run:
        return self.new_run(scenario, self.parts or self.usual_parts(scenario), traced=traced)

    def with_parts(self, parts: Parts) -> "Level[ScenarioT]":
        return attrs.evolve(self, parts=parts)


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
    result = level.begin(scenario).run()
    return result if result.violation is None else level.begin(scenario, traced=True).run()


def run_seed(
    level: Level[Any], seed: int, *, nodes: int | None, events_max: int, divides: bool = False
) -> RunResult:
    scenario = level.scenario_of(seed, nodes=nodes, events_max=events_max, divides=divides)
    return run_scenario(level, scenario)
