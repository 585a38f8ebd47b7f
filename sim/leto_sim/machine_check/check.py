"""Whether a state machine may be replicated: everything that is tried, from quick to slow.

Short lists of commands without a cluster, which Hypothesis generates and shrinks; then whole
clusters under all faults, in which nodes' contents are compared after each command.
"""

import warnings
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from random import Random
from typing import TypeAlias

import attrs
from hypothesis import HealthCheck, find, settings
from hypothesis import strategies as st
from hypothesis.errors import Flaky, NoSuchExample
from hypothesis.strategies import SearchStrategy

from leto.replicated import CommandTable
from leto_sim.invariants import Invariant
from leto_sim.machine_check.classes import (
    AnyFactory,
    ClassFactory,
    alternating_versions,
    as_bytes_factory,
    as_class_factory,
    call_strategy,
)
from leto_sim.machine_check.other_processes import HashSeedProcesses, locate_factory
from leto_sim.machine_check.trial import Factory, Finding, RuleBroken, Trial
from leto_sim.result import RunResult
from leto_sim.simulation import simulate, simulated
from leto_sim.text_report import render
from leto_sim.workloads import CommandWorkload, check_commands

SEEDS = range(10)
COMMANDS_MAX = 20  # of one list: what is tried grows with its square
_NODES = (3, 5)

Commands: TypeAlias = SearchStrategy[bytes] | Sequence[bytes] | Callable[[Random], bytes]
"""Commands to choose from, a function that draws one, or a strategy of Hypothesis."""


class MachineBroken(AssertionError):
    """A state machine cannot be replicated; the message says why, and with which commands.

    Has either a `finding`, from a list of commands alone, or the `result` of a run.
    """

    def __init__(
        self, message: str, *, finding: Finding | None = None, result: RunResult | None = None
    ) -> None:
        super().__init__(message)
        self.finding = finding
        self.result = result


@attrs.frozen(kw_only=True)
class MachineReport:
    """What a machine has survived."""

    lists: int  # of commands
    runs: int  # of clusters
    events: int
    commits: int
    skipped: tuple[str, ...] = ()  # what could not be tried, and why


def check_machine(
    machine: AnyFactory,
    commands: Commands | None = None,
    *,
    seeds: Iterable[int] = SEEDS,
    events: int = 2_000,
    examples: int = 200,
    invariants: Sequence[Invariant] = (),
    watches_calls: bool = True,
    level: str = "node",
    earlier: ClassFactory | None = None,
) -> MachineReport:
    """Tries whether a state machine of yours can be replicated.

    The same commands must return the same results and lead to the same content: on
    every machine, on one restored from a snapshot at any point, in a process where
    strings hash differently, and on every node of a cluster that suffers every fault.

    Args:
        machine: makes a state machine; its class will do. It has either `apply`, `snapshot` and
            `restore`, or fields and commands: a `Machine` of `leto_adapters.replicated`.
        commands: what clients send; of a `Machine`, unless given, calls of all its commands.
        seeds: one run of a cluster each.
        events: of a run's stormy part.
        examples: so many lists of commands are tried without a cluster.
        invariants: what must hold in the cluster besides.
        watches_calls: whether a clock or dice in `apply` are an error by themselves.
        level: of the clusters: `"node"`, or `"server"` for whole servers.
        earlier: the version of a `Machine` that nodes run before their upgrade: both are tried
            together, with the commands that both have.

    Raises:
        MachineBroken: it cannot; with the shortest list of commands that shows it, where
            no cluster is needed to see it.
        TypeError: a command is not made of bytes.
    """
    name, factory = getattr(machine, "__name__", repr(machine)), as_class_factory(machine)
    if factory is None and (commands is None or earlier is not None):
        raise TypeError("a machine of bytes names no commands, and has no versions: say commands")
    if earlier is not None and factory is not None:
        both, versions = (
            f"{name} with its earlier version",
            partial(alternating_versions, factory, earlier),
        )
        calls = call_strategy(earlier, since=CommandTable(earlier()).version)
        tried, _ = _check_without_cluster(versions, both, calls, examples, watches=False)
        how = f"{name}, earlier=..."
        _check_in_clusters(versions(), both, how, _unique_commands(tried), seeds, events, level)
    if commands is None and factory is not None:
        commands = call_strategy(factory)
    assert commands is not None, "else it is of bytes"
    machine = as_bytes_factory(machine)
    strategy = _as_strategy(commands)
    tried, skipped = _check_without_cluster(
        lambda: machine, name, strategy, examples, watches=watches_calls
    )
    # After each command, and before the first: by a new machine, and by a used one.
    simulated["snapshots_restored"] += sum(2 * (len(commands) + 1) for commands in tried)
    if isinstance(commands, SearchStrategy):  # the clusters' clients send what was tried
        simplest = find(commands, lambda _: True, settings=settings(database=None))
        commands = _unique_commands([[simplest], *tried])
    how = f"{name}, ..."
    runs = _check_in_clusters(machine, name, how, commands, seeds, events, level, invariants)
    return MachineReport(
        lists=len(tried),
        runs=len(runs),
        events=sum(run.events for run in runs),
        commits=sum(run.commits for run in runs),
        skipped=skipped,
    )


def _unique_commands(lists: Iterable[Sequence[bytes]]) -> Sequence[bytes]:
    return list(dict.fromkeys(chain.from_iterable(lists)))


def _check_in_clusters(
    machine: Factory,
    name: str,
    how: str,
    commands: Sequence[bytes] | Callable[[Random], bytes],
    seeds: Iterable[int],
    events: int,
    level: str,
    invariants: Sequence[Invariant] = (),
) -> Sequence[RunResult]:
    runs: list[RunResult] = []
    for seed in seeds:
        run = simulate(
            machine,
            level=level,
            seed=seed,
            nodes=_NODES[seed % len(_NODES)],
            events=events,
            workload=CommandWorkload(commands=commands),
            invariants=invariants,
            compares_every_content=True,
        )
        if run.violation is not None:
            again = f"check_machine({how}, seeds=[{seed}], events={events}, level={level!r})"
            raise MachineBroken(f"{name}, in a cluster\n{render(run, again)}", result=run)
        runs.append(run)
    return runs


def _check_without_cluster(
    new_factory: Callable[[], Factory],
    name: str,
    strategy: SearchStrategy[bytes],
    examples: int,
    *,
    watches: bool,
) -> tuple[Sequence[Sequence[bytes]], tuple[str, ...]]:
    """The lists of commands that were tried, and what could not be."""
    tried: list[Sequence[bytes]] = []
    found: list[Finding] = []  # what is wrong may show itself only sometimes
    address = locate_factory(new_factory())
    with HashSeedProcesses(address) as elsewhere:

        def shows_something(commands: Sequence[bytes]) -> bool:
            tried.append(commands)
            elsewhere.send(tuple(commands))  # they work while this process does
            try:
                try:
                    steps = Trial(new_factory(), commands, watches_calls=watches).run()
                finally:
                    answers = elsewhere.receive()
                if elsewhere.is_ready:
                    elsewhere.compare(commands, steps, answers)
            except RuleBroken as broken:
                found.append(broken.finding)
                return True
            return False

        plan = settings(
            max_examples=examples,
            database=None,
            derandomize=True,
            deadline=None,
            suppress_health_check=list(HealthCheck),
        )
        lists = st.lists(strategy, max_size=COMMANDS_MAX)
        with suppress(NoSuchExample, Flaky):
            find(lists, shows_something, settings=plan)
    if found:
        shortest = min(found, key=lambda finding: finding.size)
        raise MachineBroken(shortest.render(name), finding=shortest)
    if elsewhere.is_ready:
        return tried, ()
    if address is None:
        return tried, (f"other hash seeds: {name} has no name in a module",)
    reason = f"other processes cannot load {name} (the standard error says why)"
    warnings.warn(f"{reason}, so this test cannot see what depends on hash seeds", stacklevel=3)
    return tried, (f"other hash seeds: {reason}",)


def _as_strategy(commands: Commands) -> SearchStrategy[bytes]:
    if isinstance(commands, Sequence):
        # For pyright, a strategy that is also a sequence would be of anything; there is none.
        check_commands(commands)  # pyright: ignore[reportUnknownArgumentType]
        return st.sampled_from(commands)  # pyright: ignore[reportUnknownArgumentType]
    if callable(commands):
        return st.builds(commands, st.randoms(use_true_random=False))
    return commands
