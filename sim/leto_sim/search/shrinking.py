"""Shrinking of a failing scenario: fewer events, faults, nodes and clients, and default settings.

The search is greedy and deterministic. It does not use Hypothesis, because the effective steps are
known, and a smaller scenario often fails only with another seed.

A simpler scenario can take longer to fail. It is accepted only if it fails no later than the
original one, so the result is never a longer run, wherever the search is stopped.
"""

from collections.abc import Callable, Iterator
from typing import Final, TypeVar

import attrs

from leto.raft.errors import LetoError
from leto_sim.levels import AnyLevel
from leto_sim.world.result import RunResult
from leto_sim.world.scenario import AnyScenario

OTHER_SEEDS: Final = tuple(range(1, 13))
_SIZE_FIELDS: Final = ("seed", "nodes", "events_max", "plan")
ValueT = TypeVar("ValueT")


@attrs.frozen(kw_only=True)
class ShrinkResult:
    """The smallest failing scenario that was found, its result, and how the search ended."""

    original: AnyScenario
    original_result: RunResult
    scenario: AnyScenario
    result: RunResult
    attempts: int
    is_done: bool  # true if no step can shrink it further
    ended_by: BaseException | None = None  # Ctrl-C, or a test's timeout

    @property
    def summary(self) -> str:
        """One line with the number of attempts, the reductions, and why the search ended."""
        sizes = (
            ("nodes", self.original.nodes, self.scenario.nodes),
            ("faults", len(self.original.plan), len(self.scenario.plan)),
            ("events", self.original_result.events, self.result.events),
        )
        reductions = [
            f"{before:,} to {after:,} {unit}" for unit, before, after in sizes if before != after
        ]
        stop_reason = (
            "it cannot be shrunk further" if self.is_done else "more attempts may shrink it further"
        )
        if isinstance(self.ended_by, KeyboardInterrupt):
            stop_reason = "stopped with Ctrl-C"
        elif self.ended_by is not None:
            stop_reason = f"ended by {type(self.ended_by).__name__}: {self.ended_by}"
        attempts = f"{self.attempts} attempt{'' if self.attempts == 1 else 's'}"
        return f"{attempts}: {', '.join([*reductions, stop_reason])}"


class _BudgetExhausted(Exception): ...


def shrink(
    level: AnyLevel,
    scenario: AnyScenario,
    property_name: str,
    *,
    result: RunResult | None = None,
    is_over: Callable[[int], bool] = lambda _: False,
    on_attempt: Callable[[AnyScenario], object] = lambda _: None,
) -> ShrinkResult:
    """Search for the smallest scenario that still violates the property.

    `result` is the scenario's result, if already known. `is_over` gets the number of attempts, and
    returns whether to stop. `on_attempt` gets the smallest scenario so far. On Ctrl-C, return the
    best one found. Raise `ValueError` if the original scenario does not violate the property.
    """
    attempts = 0

    def run_if_violating(candidate: AnyScenario) -> RunResult | None:
        """Run a candidate, and return its result if it violates the same property."""
        nonlocal attempts
        attempts += 1
        outcome = level.create_run(candidate).run()
        violates_same_property = (
            outcome.violation is not None and outcome.violation.property_name == property_name
        )
        return outcome if violates_same_property else None

    def find_smaller(run_events_max: int) -> tuple[AnyScenario, RunResult] | None:
        """Find a smaller scenario that fails in time: with the same seed, or `OTHER_SEEDS`."""
        for seeds in ((best.seed,), OTHER_SEEDS):
            for candidate in _smaller_candidates(best, best_result):
                for seed in seeds:
                    if is_over(attempts):
                        raise _BudgetExhausted
                    scenario = attrs.evolve(candidate, seed=seed)
                    try:
                        outcome = run_if_violating(scenario)
                    except Exception:  # noqa: BLE001 - a custom fault may need a removed node
                        outcome = None
                    on_attempt(best)
                    if outcome is not None and outcome.events <= run_events_max:
                        return scenario, outcome
        return None

    original_result = result or run_if_violating(scenario)
    if original_result is None:
        raise ValueError(f"this scenario does not violate {property_name!r}")
    best, best_result, is_done, ended_by = scenario, original_result, False, None
    try:
        while smaller := find_smaller(original_result.events):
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
        original_result=original_result,
        scenario=best,
        result=best_result,
        attempts=attempts,
        is_done=is_done,
        ended_by=ended_by,
    )


def _smaller_candidates(scenario: AnyScenario, result: RunResult) -> Iterator[AnyScenario]:
    """Yield simpler variants of a failing scenario, the most promising first.

    `result` is the scenario's own result. Variants that fail validation are None, and are skipped.
    """
    for variants in (
        _shorter_candidates(scenario, result),
        _with_fewer_faults(scenario),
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


def _with_fewer_faults(scenario: AnyScenario) -> Iterator[AnyScenario | None]:
    """Yield variants without the whole plan, each half, each quarter, ..., each single fault."""
    plan, chunk_size = tuple(scenario.plan), len(scenario.plan)
    while chunk_size:
        for start in range(0, len(plan), chunk_size):
            yield _try_evolve(scenario, plan=plan[:start] + plan[start + chunk_size :])
        chunk_size //= 2


def _with_fewer_limits(scenario: AnyScenario) -> Iterator[AnyScenario | None]:
    """Yield variants in which one overridden threshold (limit) is back at its default.

    Only the scenarios of random walks (short randomized tests) have such limits.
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


def _try_evolve(value: ValueT, **changes: object) -> ValueT | None:
    """Return a copy with these changes, or None if validation rejects them."""
    try:
        return attrs.evolve(value, **changes)  # type: ignore[misc]  # always an attrs object
    except (LetoError, ValueError):
        return None
