"""The scenarios of any level as a test that can be searched, shrunk and reported.

A scenario shrinks to fewer events, faults, nodes and clients, and to default settings. A smaller
scenario often fails only with another seed, so some are tried too.

A simpler scenario can take longer to fail. It is accepted only if it fails no later than the
original one, so the result is never a longer run, wherever the search is stopped.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, TypeAlias

import attrs

from leto.raft.errors import LetoError
from leto_sim.reports.text import render
from leto_sim.reports.view.document import build_document, render_page
from leto_sim.reports.view.recording import Recording
from leto_sim.runs.level import Level
from leto_sim.runs.system import System
from leto_sim.search.interface import Outcome, SimulatedTest
from leto_sim.search.shrinking import without_chunks
from leto_sim.world.result import RunResult, SimulationFailed
from leto_sim.world.scenario import AnyScenario

OTHER_SEEDS: Final = tuple(range(1, 13))
_SIZE_FIELDS: Final = ("level", "seed", "nodes", "events_max", "plan")


@attrs.frozen
class ScenarioRun:
    """What is kept of a scenario's run: its result, and the data for its page if it was recorded.

    The result is None if the run raised an exception.
    """

    finished: RunResult | None
    recorded: tuple[System, Recording] | None = None

    @property
    def result(self) -> RunResult:
        assert self.finished is not None, "a run that raised an exception is never the smallest"
        return self.finished


ScenarioOutcome: TypeAlias = Outcome[AnyScenario, ScenarioRun]


def outcome_of(
    scenario: AnyScenario, result: RunResult, recorded: tuple[System, Recording] | None = None
) -> ScenarioOutcome:
    """Return the outcome of a scenario that has run with this result."""
    error = None if result.violation is None else SimulationFailed(result)
    return Outcome(scenario, ScenarioRun(result, recorded), error)


@attrs.frozen
class ScenarioTest(SimulatedTest[AnyScenario, ScenarioRun]):
    """A level, with the commands that a report of its failure shows."""

    level: Level[Any]
    shown_commands: Mapping[str, str] = attrs.field(factory=dict[str, str])
    explanation: str = ""  # replaces the description of the run

    def run(self, case: AnyScenario, *, recorded: bool = False) -> ScenarioOutcome:
        try:
            run = self.level.create_run(case, traced=recorded)
            recording = (run.system, run.system.record()) if recorded else None
            return outcome_of(case, run.run(), recording)
        except Exception as error:  # noqa: BLE001 - a custom fault may need a removed node
            return Outcome(case, ScenarioRun(None), error)

    def simpler_cases(self, failed: ScenarioOutcome) -> Iterator[AnyScenario]:
        for seeds in ((failed.case.seed,), OTHER_SEEDS):
            for candidate in _smaller_candidates(failed.case, failed.run.result):
                yield from (attrs.evolve(candidate, seed=seed) for seed in seeds)

    def is_acceptable(self, simpler: ScenarioOutcome, original: ScenarioOutcome) -> bool:
        return simpler.run.result.events <= original.run.result.events

    def measure(self, outcome: ScenarioOutcome) -> Mapping[str, int]:
        scenario, events = outcome.case, outcome.run.result.events
        return {"nodes": scenario.nodes, "faults": len(scenario.plan), "events": events}

    def fingerprint(self, outcome: ScenarioOutcome) -> str | None:
        return None if outcome.run.finished is None else outcome.run.finished.digest

    def explain(self, failed: ScenarioOutcome) -> Iterable[str]:
        return (self.explanation or render(failed.run.result)).split("\n")

    def commands(self, failed: ScenarioOutcome) -> Mapping[str, str]:
        del failed
        return self.shown_commands

    def draw(self, recorded: ScenarioOutcome, command: str) -> str:
        assert recorded.run.recorded is not None, "only a recorded run has a page"
        system, recording = recorded.run.recorded
        return render_page(build_document(recording, recorded.run.result, system, command))


def _smaller_candidates(scenario: AnyScenario, result: RunResult) -> Iterator[AnyScenario]:
    """Yield simpler variants of a failing scenario, the most promising first.

    `result` is the scenario's own result. Variants that fail validation are None, and are skipped.
    """
    for variants in (
        _shorter_candidates(scenario, result),
        (_try_evolve(scenario, plan=plan) for plan in without_chunks(scenario.plan)),
        (_try_evolve(scenario, nodes=nodes) for nodes in range(1, scenario.nodes)),
        _with_fewer_clients(scenario),
        _with_default_settings(scenario),
        _with_fewer_limits(scenario),
    ):
        yield from (candidate for candidate in variants if candidate is not None)


def _shorter_candidates(scenario: AnyScenario, result: RunResult) -> Iterator[AnyScenario | None]:
    """Yield variants that end at the violation, and then ones with fewer events."""
    violation = result.violation
    assert violation is not None, "only failing scenarios are shrunk"
    # Each level has its own class of planned faults, and the steps of a walk have no time.
    plan = tuple(item for item in scenario.plan if getattr(item, "at_us", 0) <= violation.time_us)
    events_max = min(violation.event, scenario.events_max)
    if events_max < scenario.events_max or len(plan) < len(scenario.plan):
        yield _try_evolve(scenario, events_max=events_max, plan=plan)
    for divisor in (2, 4, 8):
        if scenario.events_max // divisor:
            shorter = scenario.events_max - scenario.events_max // divisor
            yield _try_evolve(scenario, events_max=shorter)


def _with_fewer_limits(scenario: AnyScenario) -> Iterator[AnyScenario | None]:
    """Yield variants in which one overridden threshold (limit) is back at its default.

    Only the scenarios of random walks have such limits.
    """
    limits = getattr(scenario, "limits", ())
    for index in range(len(limits) if isinstance(limits, tuple) else 0):
        yield _try_evolve(scenario, limits=limits[:index] + limits[index + 1 :])


def _with_fewer_clients(scenario: AnyScenario) -> Iterator[AnyScenario | None]:
    """Yield variants with fewer clients, for each group of settings that has a `clients` field."""
    for field_name, settings, _ in _fields_with_defaults(scenario):
        for client_count in range(1, getattr(settings, "clients", 1)):
            yield _try_evolve(scenario, **{field_name: _try_evolve(settings, clients=client_count)})


def _with_default_settings(scenario: AnyScenario) -> Iterator[AnyScenario | None]:
    """Yield variants with defaults restored: everywhere, in one field, in one nested setting.

    The number of clients is kept.
    """
    resets: dict[str, object] = {}
    for field_name, value, default in _fields_with_defaults(scenario):
        clients = getattr(value, "clients", None)
        reset_value = default if clients is None else _try_evolve(default, clients=clients)
        if field_name not in _SIZE_FIELDS and value != reset_value:
            resets[field_name] = reset_value
    if resets:
        yield _try_evolve(scenario, **resets)
    for field_name, reset_value in resets.items():
        yield _try_evolve(scenario, **{field_name: reset_value})
        settings = getattr(scenario, field_name)
        for setting, value, default in _fields_with_defaults(settings):
            if setting != "clients" and value != default:
                reset_settings = _try_evolve(settings, **{setting: default})
                yield (
                    None
                    if reset_settings is None
                    else _try_evolve(scenario, **{field_name: reset_settings})
                )


def _fields_with_defaults(value: object) -> Iterator[tuple[str, object, object]]:
    """Yield (name, value, default) for each field with a default, if `value` is an attrs object."""
    cls: type = type(value)
    for field in attrs.fields(cls) if attrs.has(cls) else ():
        factory = getattr(field.default, "factory", None)
        default: object = factory() if callable(factory) else field.default
        if field.init and default is not attrs.NOTHING:
            yield field.name, getattr(value, field.name), default


def _try_evolve[ValueT](value: ValueT, **changes: object) -> ValueT | None:
    """Return a copy with these changes, or None if validation rejects them."""
    try:
        return attrs.evolve(value, **changes)  # type: ignore[misc]  # always an attrs object
    except LetoError, ValueError:
        return None
