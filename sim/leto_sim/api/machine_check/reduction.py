"""The reduction of a failed run to a few commands, if the failure needs no fault.

Most mistakes in a state machine need only certain commands, and perhaps a restore between them. A
failed run has applied these commands, and a `Replay` of them costs far less than a run.

1. A list explains a run only if it violates the same property. A list that breaks a rule of
   snapshots or determinism also explains a run whose nodes disagree.
2. A replay has as many nodes as the run, and each command keeps its time.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Final, TypeAlias

import attrs

from leto.replicated import CommandTable
from leto_sim.aliases import released_property_name
from leto_sim.api.machine_check import trial
from leto_sim.api.machine_check.classes import with_simpler_strings
from leto_sim.api.machine_check.log_time import seeded_times
from leto_sim.api.machine_check.replay import Replay
from leto_sim.api.machine_check.trial import Finding
from leto_sim.api.simulation import SimulatedResult
from leto_sim.checkers import state_machine
from leto_sim.runs import cluster_system
from leto_sim.search.interface import Outcome, ShrinkableTest
from leto_sim.search.shrinking import Budget, Shrunk, shrink, without_chunks
from leto_sim.workloads import LINEARIZABILITY, CommandWorkload
from leto_sim.workloads.classes import AnyFactory, command_table_of
from leto_sim.world.result import PropertyViolated

DISAGREEMENTS: Final = frozenset(
    map(
        released_property_name,
        (
            state_machine.SAME_CONTENT,
            state_machine.SNAPSHOT_MATCHES_LOG,
            state_machine.DETERMINISM,
            state_machine.RESTORE_ROUND_TRIPS,
            cluster_system.SAME_CONTENT,
        ),
    )
)
"""The properties that a run violates if its nodes disagree."""

_EXPLAINING_RULES: Final[Mapping[str, Collection[str]]] = {
    **dict.fromkeys(DISAGREEMENTS, (trial.DETERMINISTIC, trial.RESTORE_ROUND_TRIPS, trial.TRACKED)),
    released_property_name(state_machine.NEVER_RAISES): (trial.WELL_BEHAVED,),
    released_property_name(state_machine.RETURNS_BYTES): (trial.WELL_BEHAVED,),
}
_RESTORE_DIVISORS: Final = (1, 2, 4)  # restores are tried at the end, in the middle, and so on

ReplayOutcome: TypeAlias = Outcome[Replay, Finding | None]
Reduced: TypeAlias = Shrunk[Replay, Finding | None]


@attrs.frozen
class _ReplayTest(ShrinkableTest[Replay, Finding | None]):
    """The test of replays. With the `table` of a class, it also simplifies strings in its calls."""

    table: CommandTable | None

    def run(self, case: Replay, *, recorded: bool = False) -> ReplayOutcome:
        """Run a replay. The outcome's case ends with the last command that the failure needs."""
        del recorded
        try:
            finding = case.run()
        except Exception as error:  # noqa: BLE001 - an invariant may need what only the run had
            return Outcome(case, None, error)
        if finding is None:
            return Outcome(case, None, None)
        needed = case.with_only(range(len(finding.used_by or finding.commands)))
        if finding.restored_after is None:
            needed = attrs.evolve(needed, restore_after=None)
        error_of_rule = PropertyViolated(finding.rule, finding.what, is_user_defined=True)
        return Outcome(needed, finding, error_of_rule)

    def simpler_cases(self, failed: ReplayOutcome) -> Iterator[Replay]:
        yield from map(failed.case.with_only, without_chunks(range(len(failed.case.commands))))
        yield attrs.evolve(failed.case, restore_after=None)
        for calls in with_simpler_strings(self.table, failed.case.commands) if self.table else ():
            yield attrs.evolve(failed.case, commands=calls)

    def measure(self, outcome: ReplayOutcome) -> Mapping[str, int]:
        return {"commands": len(outcome.case.commands)}


def reduce_to_commands(
    result: SimulatedResult,
    machine: AnyFactory,
    budget: Budget,
    *,
    advances_time: bool = False,
    has_any_strings: bool = False,
) -> Reduced | None:
    """Return the shortest list of commands that explains a failed and traced run, if there is one.

    Args:
        result: The run.
        machine: The user's factory of its machines.
        budget: The limits of shrinking.
        advances_time: Whether `now_ms` has advanced as in `check_machine`. Otherwise it was 0.
        has_any_strings: Whether the calls were generated, so that other strings are valid too.
    """
    violation = result.violation
    assert violation is not None, "only failed runs are reduced"
    if not result.parts.has_user_machine:
        return None
    test = _ReplayTest(command_table_of(machine) if has_any_strings else None)
    name, commands = violation.property_name, violation.evidence.commands
    whole = Replay(
        machine=machine,
        commands=commands,
        times_ms=seeded_times(result.seed, commands) if advances_time else (0,) * len(commands),
        invariants=tuple(each for each in result.parts.invariants if each.name == name),
        nodes=result.scenario.nodes,
    )
    rules, replays = _EXPLAINING_RULES.get(violation.evidence.cause or name, ()), [whole]
    if whole.invariants:
        rules, positions = (name,), dict.fromkeys(len(commands) // n for n in _RESTORE_DIVISORS)
        replays += [attrs.evolve(whole, restore_after=position) for position in positions]
    elif name == LINEARIZABILITY and type(workload := result.parts.workload) is CommandWorkload:
        # A subclass may check the commands of each key on their own.
        rules, replays = (name,), [attrs.evolve(whole, model=workload.model)]
    outcomes = map(test.run, replays if rules else ())
    failed = next((each for each in outcomes if each.run and each.run.rule in rules), None)
    if failed is None:
        return None
    reduced = shrink(test, failed, budget)
    if whole.invariants and not reduced.smallest.case.commands:
        return None  # the invariant is about the cluster, so its events say more
    return _with_impure_call(test, reduced)


def _with_impure_call(test: _ReplayTest, reduced: Reduced) -> Reduced:
    """If machines differ, and `apply` reads a clock or a random source, name that call instead."""
    smallest = reduced.smallest
    if smallest.signature != trial.DETERMINISTIC or smallest.case.invariants:
        return reduced
    watched = test.run(attrs.evolve(smallest.case, watches_calls=True))
    return reduced.with_smallest(watched) if watched.signature == trial.PURE else reduced
