"""The base class of all walks, whose plan is a list of steps.

A *walk* is a short run of one layer of Leto, with tiny limits. Each seed enables only some kinds of
step, so that those meet often (swarm testing). A few general rules judge every step.

A subclass marks some methods with `action`, and lists candidate values for its limits. A seed picks
the limits, a subset of the actions with a weight for each, and then the steps. Any exception, from
Leto or from the walk, counts as a violation.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import cache
from random import Random
from typing import Any, ClassVar, Final, Self

import attrs

from leto_sim.runs.level import Level
from leto_sim.runs.limits import places_of, replaced_constants
from leto_sim.runs.run import Run
from leto_sim.runs.system import System
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.runs.walk_scenario import Limit, Step, WalkScenario
from leto_sim.world.randomness import stream

_STEP_SEED_BITS: Final = 24


@attrs.frozen
class Frequency:
    """How often an action occurs: in which `share` of the seeds, and with which `weight` there."""

    share: float
    weight: float


@attrs.frozen(kw_only=True)
class Variant:
    """A share of a walk's seeds whose limits must fit together, and cannot be drawn one by one.

    Attributes:
        share: The fraction of the seeds.
        limit_choices: Candidate values that replace those of the walk, or add to them.
        steps_max: The most steps that these seeds take before their ending.
    """

    share: float
    limit_choices: Mapping[str, Sequence[int | None]]
    steps_max: int


def action[MethodT: Callable[[Any, Random], None]](
    share: float = 0.5, weight: float = 1.0
) -> Callable[[MethodT], MethodT]:
    """Mark a method of a walk as a kind of step. The method gets the step's random generator.

    An action must cope with any state, because shrinking removes the steps that preceded it.

    Args:
        share: The fraction of the seeds that have this action at all.
        weight: Its average frequency in those seeds, relative to the other actions.
    """

    def mark(method: MethodT) -> MethodT:
        """Attach the frequency to the method, by which `Walk.actions` finds it."""
        vars(method)["frequency"] = Frequency(share, weight)
        return method

    return mark


class InvalidWalk(ValueError):
    """Raised if a scenario names an action or a limit that its walk does not have."""


class Walk(Run):
    """A run whose plan is a list of steps, each of which calls one `action` method.

    The walk is both constructed and run with the scenario's constants in effect.

    Attributes:
        main_checks: The most important properties that it checks, for summaries.
        runs_user_machines: Whether it can run a user's state machine and workload.
        has_cluster: Whether it can check a user's invariants, and inject their custom faults.
        limit_choices: The candidate values of each limit (see `Limit`). None keeps the default.
        variants: The groups of seeds that have special limits.
        step_counts: The candidates for the largest number of steps.
        node_counts: The candidates for the number of nodes.
        favourite_counts: The candidates for the number of actions that a seed takes as often as
            its most frequent one. Some bugs need the same rare event several times in a row.
        under_test: The state machine and workload, with the user's invariants and faults.
    """

    scenario: WalkScenario
    main_checks: ClassVar[Sequence[str]] = ()
    runs_user_machines: ClassVar[bool] = False
    has_cluster: ClassVar[bool] = False
    limit_choices: ClassVar[Mapping[str, Sequence[int | None]]] = {}
    variants: ClassVar[Sequence[Variant]] = ()
    step_counts: ClassVar[Sequence[int]] = (10, 30, 100)
    node_counts: ClassVar[Sequence[int]] = (1,)
    favourite_counts: ClassVar[Sequence[int]] = (0,)

    def __init__(
        self, scenario: WalkScenario, under_test: SystemUnderTest, *, traced: bool
    ) -> None:
        self.under_test = under_test
        super().__init__(scenario, self._create_system(scenario, traced=traced))

    def _create_system(self, scenario: WalkScenario, *, traced: bool) -> System:
        """Create what the walk simulates. By default, that has no nodes."""
        return System.without_nodes(scenario.seed, traced=traced)

    def execute(self) -> None:
        """Take the steps, until the scenario's number of events is reached."""
        for step in self.scenario.plan:
            if self.journal.events >= self.scenario.events_max:
                break
            self.take(step, Random(step.seed))

    def take(self, step: Step, rng: Random) -> None:
        """Perform one step. Override this to let time pass or to check something after each."""
        getattr(self, step.action)(rng)

    # --- The walk as a level ---

    @classmethod
    @cache
    def as_level(cls) -> Level[WalkScenario]:
        """Return the level that draws and runs the scenarios of this walk."""
        return Level(
            name=cls.level,
            scenario_type=WalkScenario,
            draw=cls._draw_scenario,
            new_run=cls._create,
            validate=cls._check_names,
            main_checks=cls.main_checks,
            runs_user_machines=cls.runs_user_machines,
            has_cluster=cls.has_cluster,
        )

    @classmethod
    @cache
    def actions(cls) -> Mapping[str, Frequency]:
        """Return the frequency of each action by name, in the order of their definitions."""
        return {
            name: method.frequency
            for base in reversed(cls.__mro__)
            for name, method in vars(base).items()
            if isinstance(getattr(method, "frequency", None), Frequency)
        }

    @classmethod
    def limit_names(cls) -> set[str]:
        """Return the names of all limits that a seed may draw."""
        return set(cls.limit_choices).union(*(variant.limit_choices for variant in cls.variants))

    @classmethod
    def _create(cls, scenario: WalkScenario, under_test: SystemUnderTest, *, traced: bool) -> Self:
        with replaced_constants(scenario.constants):
            return cls(scenario, under_test, traced=traced)

    @classmethod
    def _draw_scenario(
        cls, seed: int, *, nodes: int | None = None, events_max: int = 10_000
    ) -> WalkScenario:
        """Draw a seed's scenario: its limits, its steps, and by default its node count."""
        rng = stream(seed, cls.level)
        drawn_nodes = rng.choice(cls.node_counts)
        values = _draw_limits(cls.limit_choices, rng)
        plan = cls._draw_steps(rng, stream(seed, "favourites"))
        variant_rng = stream(seed, "variant")
        for variant in cls.variants:
            if variant_rng.random() < variant.share:
                values |= _draw_limits(variant.limit_choices, variant_rng)
                plan = plan[: variant_rng.randint(0, variant.steps_max)]
                break
        return WalkScenario(
            level=cls.level,
            seed=seed,
            nodes=nodes or drawn_nodes,
            events_max=events_max,
            limits=tuple(Limit(name, value) for name, value in values.items() if value is not None),
            plan=plan,
        )

    @classmethod
    def _draw_steps(cls, rng: Random, favourites_rng: Random) -> tuple[Step, ...]:
        """Enable a random subset of the actions, weight them randomly, and draw a list of steps.

        An action's `share` is the probability that it is enabled. Each step gets its own seed.
        """
        actions = cls.actions()
        names = [name for name in actions if rng.random() < actions[name].share] or [*actions]
        weights = [actions[name].weight * rng.uniform(0.1, 1) for name in names]
        for _ in range(favourites_rng.choice(cls.favourite_counts)):
            weights[favourites_rng.randrange(len(weights))] = max(weights)
        count_max = rng.choice(cls.step_counts)
        chosen = rng.choices(names, weights, k=rng.randint(count_max // 2, count_max))
        return tuple(Step(name, rng.getrandbits(_STEP_SEED_BITS)) for name in chosen)

    @classmethod
    def _check_names(cls, scenario: WalkScenario) -> None:
        """Raise `InvalidWalk` if the scenario has an unknown action or limit."""
        actions = cls.actions()
        for step in scenario.plan:
            if step.action not in actions:
                raise InvalidWalk(
                    f"unknown action {step.action}; the actions are {', '.join(actions)}"
                )
        for name in (limit.name for limit in scenario.limits):
            if not (places_of(name) if name.isupper() else name in cls.limit_names()):
                raise InvalidWalk(f"no such limit: {name}")


def _draw_limits(choices: Mapping[str, Sequence[int | None]], rng: Random) -> dict[str, int | None]:
    return {name: rng.choice(candidates) for name, candidates in choices.items()}
