"""The base class of all walks (short randomized test runs), and their adapter for `leto-sim`.

A subclass marks some methods with `action`, and lists candidate values for its limits. A seed picks
the limits, a subset of the actions with a weight for each, and then the steps. Any exception, from
Leto or from the walk, counts as a violation.
"""

from abc import ABC
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from random import Random
from typing import Any, ClassVar, Final, Self, TypeVar

import attrs

from leto_sim.reports.text import ClientOperation
from leto_sim.reports.trace import Halted, Journal
from leto_sim.reports.view.recording import Recording
from leto_sim.runs.system_under_test import REGISTERS, SystemUnderTest
from leto_sim.walks.limits import places_of, replaced_constants
from leto_sim.walks.scenario import Limit, Step, WalkScenario
from leto_sim.world.randomness import stream
from leto_sim.world.result import PropertyViolated, RunResult, Violation, describe_exception
from leto_sim.world.scenario import AnyScenario
from leto_sim.world.time import Scheduler, detect_stalled_time

NO_EXCEPTION: Final = "no unexpected exception is raised"
_STEP_SEED_BITS: Final = 24
MethodT = TypeVar("MethodT", bound=Callable[[Any, Random], None])


@attrs.frozen
class _Frequency:
    """How often an action occurs: in which `share` of the seeds, and with which `weight` there."""

    share: float
    weight: float


def action(share: float = 0.5, weight: float = 1.0) -> Callable[[MethodT], MethodT]:
    """Mark a method of a walk as a kind of step. The method gets the step's random generator.

    An action must cope with any state, because shrinking removes the steps that preceded it.

    Args:
        share: The fraction of the seeds that have this action at all.
        weight: Its average frequency in those seeds, relative to the other actions.
    """

    def mark(method: MethodT) -> MethodT:
        """Attach the frequency to the method, by which `Walk.actions` finds it."""
        vars(method)["frequency"] = _Frequency(share, weight)
        return method

    return mark


class Walk(ABC):
    """One randomized test run: `start`, then the steps of the scenario, then `finish`.

    The walk is both constructed and run with the scenario's constants in effect.

    Attributes:
        level: The walk's name in `leto_sim.levels.WALKS`.
        limit_choices: The candidate values of each limit (see `Limit`). None keeps the default.
        step_counts: The candidates for the largest number of steps.
        node_counts: The candidates for the number of nodes.
        favourite_counts: The candidates for the number of actions that a seed takes as often as
            its most frequent one. Some bugs need the same rare event several times in a row.
        scheduler: The source of virtual time. A walk whose world has a scheduler and a journal of
            its own replaces both attributes in its constructor.
        journal: The record of events, from which the digest and the trace are made.
    """

    level: ClassVar[str]
    limit_choices: ClassVar[Mapping[str, Sequence[int | None]]] = {}
    step_counts: ClassVar[Sequence[int]] = (10, 30, 100)
    node_counts: ClassVar[Sequence[int]] = (1,)
    favourite_counts: ClassVar[Sequence[int]] = (0,)

    def __init__(self, scenario: WalkScenario, system: SystemUnderTest, *, traced: bool) -> None:
        """Store the run's input, and create its virtual clock and its event journal.

        With `traced`, the journal keeps a readable line for each event. `tuple` is the journal's
        source of node states, and returns none, since a plain walk has no nodes.
        """
        self.scenario = scenario
        self.system = system
        self.scheduler = Scheduler()
        self.journal = Journal(self.scheduler, tuple, traced=traced)

    @classmethod
    @cache
    def actions(cls) -> Mapping[str, _Frequency]:
        """Return the frequency of each action by name, in the order of their definitions."""
        return {
            name: method.frequency
            for base in reversed(cls.__mro__)
            for name, method in vars(base).items()
            if isinstance(getattr(method, "frequency", None), _Frequency)
        }

    def start(self) -> None:  # noqa: B027 - optional hook
        """Prepare for the first step. Unlike the constructor, this may violate a property."""

    def take(self, step: Step, rng: Random) -> None:
        """Perform one step. Override this to let time pass or to check something after each."""
        getattr(self, step.action)(rng)

    def finish(self) -> None:  # noqa: B027 - optional hook
        """Heal all faults, and check what must hold in the end."""

    def run(self) -> RunResult:
        """Run the test from start to end. A violated property is returned in the result."""
        scenario = self.scenario
        try:
            with replaced_constants(scenario.constants), detect_stalled_time(self.scheduler):
                self.start()
                for step in scenario.plan:
                    if self.journal.events >= scenario.events_max:
                        break
                    self.take(step, Random(step.seed))
                self.finish()
        except PropertyViolated as error:
            return self.result(error)
        except Halted:
            pass
        except Exception as error:  # noqa: BLE001 - it can be replayed and shrunk like a violation
            return self.result(PropertyViolated(NO_EXCEPTION, describe_exception(error)))
        return self.result()

    def result(self, error: PropertyViolated | None = None) -> RunResult:
        """Return the result of the walk so far, with `error` as its violation if given."""
        journal, now = self.journal, self.scheduler.now
        violation = (
            None if error is None else Violation.found(error, event=journal.events, time_us=now)
        )
        return RunResult(
            seed=self.scenario.seed,
            level=self.level,
            events=journal.events,
            virtual_time_us=now,
            elections=0,
            commits=0,
            digest=journal.digest,
            violation=violation,
            last_events=journal.last_events,
        )

    # --- Inspection, as in `leto_sim.runs.run.Run`. The defaults suit a walk without nodes. ---

    def history_lines(self) -> Iterator[str]:
        """Yield the lines of the clients' history. By default there is none."""
        return iter(())

    def operations(self) -> Iterator[ClientOperation]:
        """Yield the clients' operations. By default there are none."""
        return iter(())

    def describe_nodes(self) -> Mapping[str, Sequence[str]]:
        """Return lines that describe each node, for failure reports. By default there are none."""
        return {}

    def describe_machines(self) -> Iterator[str]:
        """Yield lines that describe the nodes' state machines. By default there are none."""
        return iter(())

    def record(self) -> Recording:
        """Start recording for the HTML view. The walk must be traced, and not yet started."""
        recording = Recording(tuple)
        self.journal.listener = recording.on_trace_line
        return recording


class InvalidWalk(ValueError):
    """Raised if a scenario names an action or a limit that its walk does not have."""


@attrs.frozen
class WalkLevel:
    """A kind of walk, presented as a simulation level that `leto-sim` can run and shrink."""

    walk: type[Walk]
    system: SystemUnderTest = REGISTERS
    can_split = False

    @property
    def name(self) -> str:
        return self.walk.level

    def command_variants(self) -> Sequence[str]:
        """Return the Redis command variants that coverage reports expect; a walk has none."""
        return ()

    def with_system(self, system: SystemUnderTest) -> Self:
        """Return a copy of this level that walks with the user's state machine and workload."""
        return attrs.evolve(self, system=system)

    def scenario_for_seed(
        self, seed: int, *, nodes: int | None, events_max: int, splits: bool = False
    ) -> WalkScenario:
        """Draw a seed's scenario: its node count, its thresholds and options, and its steps.

        `nodes` overrides the drawn node count. `splits` (of shards) is ignored: other levels use
        it.
        """
        del splits
        walk, rng = self.walk, stream(seed, self.name)
        drawn_nodes = rng.choice(walk.node_counts)
        values = {name: rng.choice(choices) for name, choices in walk.limit_choices.items()}
        return WalkScenario(
            seed=seed,
            nodes=nodes or drawn_nodes,
            events_max=events_max,
            limits=tuple(Limit(name, value) for name, value in values.items() if value is not None),
            plan=self._draw_steps(rng, stream(seed, "favourites")),
        )

    def _draw_steps(self, rng: Random, favourites_rng: Random) -> tuple[Step, ...]:
        """Enable a random subset of the actions, weight them randomly, and draw a list of steps.

        An action's `share` is the probability that it is enabled. Each step gets its own seed.
        """
        actions = self.walk.actions()
        names = [name for name in actions if rng.random() < actions[name].share] or [*actions]
        weights = [actions[name].weight * rng.uniform(0.1, 1) for name in names]
        for _ in range(favourites_rng.choice(self.walk.favourite_counts)):
            weights[favourites_rng.randrange(len(weights))] = max(weights)
        count_max = rng.choice(self.walk.step_counts)
        chosen = rng.choices(names, weights, k=rng.randint(count_max // 2, count_max))
        return tuple(Step(name, rng.getrandbits(_STEP_SEED_BITS)) for name in chosen)

    def create_run(self, scenario: AnyScenario, *, traced: bool = False) -> Walk:
        """Create the walk of a scenario, without starting it. May raise `InvalidWalk`."""
        assert isinstance(scenario, WalkScenario), scenario
        self.check_names(scenario)
        with replaced_constants(scenario.constants):
            return self.walk(scenario, self.system, traced=traced)

    def check_names(self, scenario: WalkScenario) -> None:
        """Raise `InvalidWalk` if the scenario has an unknown action or limit."""
        actions = self.walk.actions()
        for step in scenario.plan:
            if step.action not in actions:
                raise InvalidWalk(
                    f"unknown action {step.action}; the actions are {', '.join(actions)}"
                )
        for name in (limit.name for limit in scenario.limits):
            if not (places_of(name) if name.isupper() else name in self.walk.limit_choices):
                raise InvalidWalk(f"no such limit: {name}")
