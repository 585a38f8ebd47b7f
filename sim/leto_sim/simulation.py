"""One call that runs a state machine in a cluster to which everything happens (`leto_sim.run`)."""

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

import attrs

from leto.machine import StateMachine
from leto_sim.checkers.coverage import CoveragePoint
from leto_sim.invariants import Invariant, ScheduledFault
from leto_sim.levels import level_named, level_of, run_scenario
from leto_sim.result import RunResult
from leto_sim.scenario import AnyScenario
from leto_sim.system_under_test import REGISTERS, SystemUnderTest
from leto_sim.workloads import Workload

EVENTS_MAX = 10_000
simulated: Final[Counter[str]] = Counter()
"""What runs of users' machines went through since the pytest plugin looked last."""


@attrs.frozen(kw_only=True)
class SimulatedResult(RunResult):
    """How a run went, and what it takes to run it again."""

    scenario: AnyScenario = attrs.field(repr=False)
    parts: SystemUnderTest = attrs.field(eq=False, repr=False)

    @classmethod
    def of(
        cls, result: RunResult, scenario: AnyScenario, parts: SystemUnderTest
    ) -> "SimulatedResult":
        """The result of that scenario and these parts."""
        fields = {field.name: getattr(result, field.name) for field in attrs.fields(RunResult)}
        return cls(**fields, scenario=scenario, parts=parts)


def simulate(
    machine: Callable[[], StateMachine] | None = None,
    *,
    scenario: AnyScenario | None = None,
    level: str = "node",
    seed: int = 0,
    nodes: int = 3,
    events: int = EVENTS_MAX,
    workload: Workload | None = None,
    invariants: Sequence[Invariant] = (),
    faults: Sequence[ScheduledFault] = (),
    compares_every_content: bool = False,
) -> SimulatedResult:
    """Runs one scenario, checks every property, and says how it went.

    Args:
        machine: makes a state machine; its class will do. Without it and a workload, the run
            is the one of `leto-sim run` with this seed and size.
        scenario: all that is strange about the run; without it, the seed draws one.
        level: `"node"`: the machine over consensus alone; `"server"`: in whole servers, with
            files, wire and group commit, and clients that call the server they live in. A
            scenario has its own.
        seed: draws the scenario; not used with a scenario, which has its own.
        nodes: how many found the cluster; not used with a scenario.
        events: the stormy part ends after so many; not used with a scenario.
        workload: what clients ask for. A machine of yours needs one of yours.
        invariants: what must hold besides all that Leto checks.
        faults: what goes wrong besides the scenario's plan.
        compares_every_content: whether nodes' snapshots are compared after each
            command, rather than when they are taken anyway. Slow, and misses nothing.

    Returns:
        How it went; a violation is in it, not raised. Ask it to `raise_if_violated`.

    Raises:
        ValueError: a machine of yours without a workload.
        UnknownLevel: there is no level of that name.
    """
    if machine is not None and workload is None:
        raise ValueError("which commands do clients send? Say workload=CommandWorkload(...)")
    brings_nothing = machine is None and workload is None
    if scenario is None:
        named, is_leto_alone = level_named(level), brings_nothing and not (invariants or faults)
        draw = named.scenario_for_seed if is_leto_alone else named.draw
        scenario = draw(seed, nodes=nodes, events_max=events)
    usual = level_of(scenario).default_system(scenario) if brings_nothing else REGISTERS
    parts = SystemUnderTest(
        machine=machine or usual.machine,
        workload=workload or usual.workload,
        invariants=tuple(invariants),
        faults=tuple(faults),
        compares_every_content=compares_every_content,
    )
    result = run_scenario(level_of(scenario).with_system(parts), scenario)
    if machine is not None:
        restored = (CoveragePoint.SNAPSHOT_INSTALLED, CoveragePoint.RESTARTED_FROM_SNAPSHOT)
        simulated.update(
            runs=1,
            events=result.events,
            elections=result.elections,
            commits=result.commits,
            snapshots_restored=sum(result.sometimes.get(each.title, 0) for each in restored),
        )
    return SimulatedResult.of(result, scenario, parts)
