"""The part of a passing run's report that says what was tested."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from leto_sim.levels import AnyLevel
from leto_sim.reports.text import format_labelled_list
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.walks.scenario import WalkScenario
from leto_sim.workloads import LINEARIZABILITY, CommandWorkload
from leto_sim.world.scenario import AnyScenario

_RAFT_SAFETY: Final = ("one leader per term", "matching logs", "no committed entry lost")
_PROGRESS: Final = "progress once the faults end"
_CLUSTER_CHECKS: Final = (*_RAFT_SAFETY, "equal state machines", LINEARIZABILITY, _PROGRESS)
_SERVER_WALK_CHECKS: Final = (*_RAFT_SAFETY, "replies match a reference model", _PROGRESS)

MAIN_CHECKS: Final[Mapping[str, Sequence[str]]] = {
    "node": _CLUSTER_CHECKS,
    "server": _CLUSTER_CHECKS,
    "raft-walk": (*_RAFT_SAFETY, _PROGRESS),
    "wal-walk": ("the log that is recovered from disk matches a reference model",),
    "kv-walk": ("replies match a reference model", "replicas agree"),
    "session-walk": ("sessions match a reference model", "each command is applied at most once"),
    "object-walk": ("the replicated object's fields behave like plain dicts, lists and sets",),
    "server-walk": _SERVER_WALK_CHECKS,
    "connection-walk": ("a connection receives what one plain Redis server would send",),
    "shard-walk": _SERVER_WALK_CHECKS,
    "disaster-walk": ("only the keys of a lost shard are rolled back",),
    "program-walk": (*_RAFT_SAFETY, _PROGRESS),
}
"""The most important properties that each level checks."""


def describe_tested(
    level: AnyLevel, scenario: AnyScenario, fault_counts: Counter[str], columns: int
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
        *format_labelled_list("checked", _list_checks(level.name, level.system), columns),
    ]


def _list_checks(level_name: str, system: SystemUnderTest | None) -> Sequence[str]:
    """Return the main properties that a level checks for `system`, or for its default system."""
    checks = MAIN_CHECKS.get(level_name, ())
    if system is None:
        return checks
    if isinstance(system.workload, CommandWorkload) and system.workload.model is None:
        checks = [check for check in checks if check != LINEARIZABILITY]
    return [*checks, *(f"your invariant {invariant.name!r}" for invariant in system.invariants)]
