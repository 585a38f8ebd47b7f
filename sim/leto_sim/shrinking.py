"""Makes a failure small: fewer nodes, faults and clients, less time, calmer settings.

Hypothesis is not used: the steps that pay are known (nodes before faults before settings), and
a smaller scenario often needs another seed. The order of steps is always the same.
"""

from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Any, Final, TypeVar

import attrs

from leto.raft.errors import LetoError
from leto_sim.levels import Level
from leto_sim.result import RunResult
from leto_sim.scenario import AnyScenario

OTHER_SEEDS: Final = tuple(range(1, 13))
_SIZE_FIELDS: Final = ("seed", "nodes", "events_max", "plan")
ValueT = TypeVar("ValueT")


@attrs.frozen(kw_only=True)
class ShrinkResult:
    original: AnyScenario
    scenario: AnyScenario
    result: RunResult
    attempts: int
    is_done: bool  # no step makes it smaller; else the search was ended
    ended_by: BaseException | None = None  # an interrupt, or the time limit of a test

    @property
    def summary(self) -> str:
        """How many attempts there were, how far they came, and whether more could help."""
        sizes = (
            ("nodes", self.original.nodes, self.scenario.nodes),
            ("faults", len(self.original.plan), len(self.scenario.plan)),
            ("events", self.original.events_max, self.scenario.events_max),
        )
        came = [f"{was:,} to {now:,} {what}" for what, was, now in sizes if was != now]
        end = "nothing makes it smaller" if self.is_done else "more attempts may make it smaller"
        if self.ended_by is not None:
            end = f"ended by {type(self.ended_by).__name__}: {self.ended_by}"
        attempts = f"{self.attempts} attempt{'' if self.attempts == 1 else 's'}"
        return f"{attempts}: {', '.join([*came, end])}"


class _BudgetExhausted(Exception): ...


def shrink(
    level: Level[Any],
    scenario: AnyScenario,
    property_name: str,
    *,
    result: RunResult | None = None,
    is_over: Callable[[int], bool] = lambda _: False,
    on_attempt: Callable[[AnyScenario], object] = lambda _: None,
) -> ShrinkResult:
    """Looks for the smallest scenario that violates the property; `ValueError` if this does not.

    An interrupt (Ctrl-C) ends the search, and what it has found is returned. `is_over` is given
    the number of attempts, and `on_attempt` the smallest scenario so far.
    """
    attempts = 0

    def violating(candidate: AnyScenario) -> RunResult | None:
        nonlocal attempts
        attempts += 1
        found = level.create_run(candidate).run()
        is_same = found.violation is not None and found.violation.property_name == property_name
        return found if is_same else None

    def smaller_one() -> tuple[AnyScenario, RunResult] | None:
        """Every way to be smaller with the same luck, and only then with other luck."""
        for seeds in ((best.seed,), OTHER_SEEDS):
            for candidate in _smaller_candidates(best, best_result):
                for seed in seeds:
                    if is_over(attempts):
                        raise _BudgetExhausted
                    scenario = attrs.evolve(candidate, seed=seed)
                    try:
                        found = violating(scenario)
                    except Exception:  # noqa: BLE001 - a user's fault may need a node that is left out
                        found = None
                    on_attempt(best)
                    if found is not None:
                        return scenario, found
        return None

    first = result or violating(scenario)
    if first is None:
        raise ValueError(f"this scenario does not violate {property_name!r}")
    best, best_result, is_done, ended_by = scenario, first, False, None
    try:
        while smaller := smaller_one():
            best, best_result = smaller
        is_done = True
    except _BudgetExhausted:
        pass
    except BaseException as interrupt:
        if isinstance(interrupt, Exception):
            raise
        ended_by = interrupt
    return ShrinkResult(
        original=scenario,
        scenario=best,
        result=best_result,
        attempts=attempts,
        is_done=is_done,
        ended_by=ended_by,
    )


def _smaller_candidates(scenario: AnyScenario, result: RunResult) -> Iterator[AnyScenario]:
    for step in (
        _shorter_candidates(scenario, result),
        _with_fewer_faults(scenario),
        (_try_evolve(scenario, nodes=nodes) for nodes in range(1, scenario.nodes)),
        _with_fewer_clients(scenario),
        _with_default_settings(scenario),
    ):
        yield from (candidate for candidate in step if candidate is not None)


def _shorter_candidates(scenario: AnyScenario, result: RunResult) -> Iterator[AnyScenario | None]:
    """The storm ends with what violates the property, and what was planned for later is out."""
    violation = result.violation
    assert violation is not None, "only what violates something is made smaller"
    time_of = attrgetter("at_us")  # each level has its own class of planned faults
    plan = tuple(fault for fault in scenario.plan if time_of(fault) <= violation.time_us)
    events_max = min(violation.event, scenario.events_max)
    if events_max < scenario.events_max or len(plan) < len(scenario.plan):
        yield _try_evolve(scenario, events_max=events_max, plan=plan)
    for share in (2, 4, 8):
        if scenario.events_max // share:
            shorter = scenario.events_max - scenario.events_max // share
            yield _try_evolve(scenario, events_max=shorter)


def _with_fewer_faults(scenario: AnyScenario) -> Iterator[AnyScenario | None]:
    """Without halves of the plan, then quarters, at last without single faults."""
    plan, size = tuple(scenario.plan), len(scenario.plan)
    while size:
        for start in range(0, len(plan), size):
            yield _try_evolve(scenario, plan=plan[:start] + plan[start + size :])
        size //= 2


def _with_fewer_clients(scenario: AnyScenario) -> Iterator[AnyScenario | None]:
    for name, part, _ in _fields_with_defaults(scenario):
        for fewer in range(1, getattr(part, "clients", 1)):
            yield _try_evolve(scenario, **{name: _try_evolve(part, clients=fewer)})


def _with_default_settings(scenario: AnyScenario) -> Iterator[AnyScenario | None]:
    """With the defaults in place of what the seed drew: of everything, a part, a setting."""
    unusual: dict[str, object] = {}
    for name, value, default in _fields_with_defaults(scenario):
        clients = getattr(value, "clients", None)
        calm = default if clients is None else _try_evolve(default, clients=clients)
        if name not in _SIZE_FIELDS and value != calm:
            unusual[name] = calm
    if unusual:
        yield _try_evolve(scenario, **unusual)
    for name, calm in unusual.items():
        yield _try_evolve(scenario, **{name: calm})
        part = getattr(scenario, name)
        for setting, value, default in _fields_with_defaults(part):
            if setting != "clients" and value != default:
                calmer = _try_evolve(part, **{setting: default})
                yield None if calmer is None else _try_evolve(scenario, **{name: calmer})


def _fields_with_defaults(value: object) -> Iterator[tuple[str, object, object]]:
    cls: type = type(value)
    for field in attrs.fields(cls) if attrs.has(cls) else ():
        factory = getattr(field.default, "factory", None)
        default: object = factory() if callable(factory) else field.default
        if field.init and default is not attrs.NOTHING:
            yield field.name, getattr(value, field.name), default


def _try_evolve(value: ValueT, **changes: object) -> ValueT | None:
    """With these changes; None if its class refuses them."""
    try:
        return attrs.evolve(value, **changes)  # type: ignore[misc]  # it is of an attrs class
    except (LetoError, ValueError):
        return None
