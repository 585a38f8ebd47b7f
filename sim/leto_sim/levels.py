"""The simulation levels: `node` simulates the Raft core, and `server` whole servers.

The random walks are levels too, but only `leto-sim` and scenario files accept their names.

Levels are imported lazily and separately, so that each one works even if the other's code cannot be
imported.
"""

from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from pkgutil import resolve_name
from typing import Any, Final, Generic, TypeAlias, TypeVar, cast

import attrs

from leto_sim.runs.run import Run
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.walks.walk import Walk, WalkLevel
from leto_sim.world.result import RunResult
from leto_sim.world.scenario import AnyScenario

LEVELS: Final[Mapping[str, str]] = {
    "node": "leto_sim.node_level.run",
    "server": "leto_sim.server_level.level",
}
"""The module that defines `LEVEL`, for each level name."""

WALKS: Final[Mapping[str, str]] = {
    "raft-walk": "leto_sim.walks.raft.walk:RaftWalk",
    "wal-walk": "leto_sim.walks.wal.walk:WalWalk",
    "kv-walk": "leto_sim.walks.kv.walk:KeyValueWalk",
    "session-walk": "leto_sim.walks.sessions.walk:SessionWalk",
    "object-walk": "leto_sim.walks.sessions.objects:ObjectWalk",
    "server-walk": "leto_sim.walks.server.walk:ServerWalk",
    "connection-walk": "leto_sim.walks.connections.walk:ConnectionWalk",
    "shard-walk": "leto_sim.walks.server.walk:ShardWalk",
    "disaster-walk": "leto_sim.walks.disaster.walk:DisasterWalk",
    "program-walk": "leto_sim.walks.server.walk:ProgramWalk",
}
"""The class of each random walk, by its level name. See `leto_sim.walks`."""

_SPLITTING_SEEDS: Final = range(1_009, 1 << 64, 10)  # tests and mutants rely on lower seeds

ScenarioT = TypeVar("ScenarioT", bound=AnyScenario)


class UnknownLevel(ValueError):
    """Raised for a level name other than `"node"` and `"server"`."""

    def __init__(self, name: object) -> None:
        known = " and ".join(f'"{level}"' for level in LEVELS)
        super().__init__(f"unknown level {name!r}; the levels are {known}")


@attrs.frozen(kw_only=True)
class Level(Generic[ScenarioT]):
    """A simulation level: its scenario type, and the functions that draw and run scenarios.

    Attributes:
        name: `"node"` or `"server"`.
        scenario_type: The class of this level's scenarios.
        draw: Creates a scenario: `draw(seed, *, nodes, events_max)`.
        without_clients: Returns a copy of a scenario without clients, for manual control.
        default_system: Returns the built-in state machine and workload for a scenario.
        new_run: Creates a run: `new_run(scenario, system, *, traced)`.
        command_variants: Returns the command variants that a campaign should cover, if any.
        system: The user's system under test, which replaces the default one.
        draw_with_splits: Like `draw`, but with a shard split; None if the level has no shards.
    """

    name: str
    scenario_type: type[ScenarioT]
    draw: Callable[..., ScenarioT]
    without_clients: Callable[[ScenarioT], ScenarioT]
    default_system: Callable[[ScenarioT], SystemUnderTest]
    new_run: Callable[..., Run]
    command_variants: Callable[[], Sequence[str]] = tuple
    system: SystemUnderTest | None = None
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
        return self.new_run(scenario, self.system or self.default_system(scenario), traced=traced)

    def with_system(self, system: SystemUnderTest) -> "Level[ScenarioT]":
        """Return a copy of this level that simulates the given system instead of the default."""
        return attrs.evolve(self, system=system)


AnyLevel: TypeAlias = Level[Any] | WalkLevel
AnyRun: TypeAlias = Run | Walk


def any_level_named(name: str) -> AnyLevel:
    """Return the level or random walk (short randomized test) called `name`.

    May raise `UnknownLevel`.
    """
    return WalkLevel(resolve_name(WALKS[name])) if name in WALKS else level_named(name)


def level_named(name: str) -> Level[Any]:
    """Return the level called `name`, importing it if necessary.

    Raises:
        UnknownLevel: The name is neither `"node"` nor `"server"`.
    """
    if name not in LEVELS:
        raise UnknownLevel(name)
    return cast("Level[Any]", import_module(LEVELS[name]).LEVEL)


def level_of(scenario: AnyScenario) -> Level[Any]:
    """Return the level to which a scenario belongs; raise `TypeError` if it is no scenario."""
    for level in map(level_named, LEVELS):
        if isinstance(scenario, level.scenario_type):
            return level
    raise TypeError(f"not a scenario: {scenario!r}; create one with draw_scenario(seed)")


def run_scenario(level: AnyLevel, scenario: AnyScenario) -> RunResult:
    """Run a scenario. If it violates a property, rerun it with tracing to get its last events."""
    result = level.create_run(scenario).run()
    return result if result.violation is None else level.create_run(scenario, traced=True).run()


def run_seed(
    level: AnyLevel, seed: int, *, nodes: int | None, events_max: int, splits: bool = False
) -> RunResult:
    """Draw the scenario of a seed, and run it with `run_scenario`."""
    scenario = level.scenario_for_seed(seed, nodes=nodes, events_max=events_max, splits=splits)
    return run_scenario(level, scenario)
