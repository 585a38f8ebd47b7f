"""The part of a passing run's report that says what was tested."""

from collections import Counter
from collections.abc import Sequence
from typing import Any

from leto_sim.reports.text import format_labelled_list
from leto_sim.runs.level import Level
from leto_sim.runs.walk_scenario import WalkScenario
from leto_sim.workloads import LINEARIZABILITY, CommandWorkload
from leto_sim.world.scenario import AnyScenario


def describe_tested(
    level: Level[Any], scenario: AnyScenario, fault_counts: Counter[str], columns: int
) -> Sequence[str]:
    """Return lines with a run's nodes, its faults, and the main properties that were checked.

    For a walk, they list the steps of its scenario instead, since those include the faults.
    """
    if isinstance(scenario, WalkScenario):
        label, counts = "steps", Counter(step.action for step in scenario.plan)
    else:
        label, counts = "faults", fault_counts
    counted_kinds = [f"{count} {kind}" for kind, count in counts.most_common()]
    return [
        *format_labelled_list("nodes", [f"{scenario.nodes} at the start"], columns),
        *format_labelled_list(label, counted_kinds or ["none"], columns),
        *format_labelled_list("checked", _list_checks(level), columns),
    ]


def _list_checks(level: Level[Any]) -> Sequence[str]:
    """Return the main properties that a level checks for its system under test."""
    checks, system = level.main_checks, level.system
    if system is None:
        return checks
    if isinstance(system.workload, CommandWorkload) and system.workload.model is None:
        checks = [check for check in checks if check != LINEARIZABILITY]
    return [*checks, *(f"your invariant {invariant.name!r}" for invariant in system.invariants)]
