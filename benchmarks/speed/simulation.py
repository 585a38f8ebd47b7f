"""Measure the simulator's speed in events per CPU second, with all online checks enabled.

Random scenarios of 5,000 events run at node level (3 and 5 nodes) and at server level. The
five-node scenarios also run in two processes, to show how they scale. For comparison, the same Raft
core runs on detangle without faults or checks, and at Leto's node level without faults.

An *event* is an input to a node: a message, a timer or a completed write.

A second table has each random walk. There, an event is a line of the walk's trace, which for whole
servers is a turn. A *step* is a call of the scheduler: a delivery, a disk job, a timer or a turn. A
turn that a delivery causes at once is part of that step.
"""

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from itertools import count

import attrs

from benchmarks.speed import detangle_peer
from benchmarks.support.report import parser, run, table
from leto_sim.levels import WALKS, level_named, run_scenario
from leto_sim.search.process_pool import collect_garbage_rarely
from leto_sim.systems.cores.scenario import Scenario
from leto_sim.workloads.profile import ClientProfile

WITHIN_S = 900
EVENTS = 5_000
NODE_EVENTS_A_SECOND = 100_000
SERVER_EVENTS_A_SECOND = 15_000
RUNS_A_SECOND = 15
WALK_EVENTS_MAX = 10_000  # as in a campaign
_BUSY = ClientProfile(clients=1, thinking_us=10_000)


@attrs.frozen(kw_only=True)
class Speed:
    """The totals of consecutive runs of one kind."""

    what: str
    runs: int
    events: int
    cpu_s: float
    wall_s: float

    @property
    def events_a_second(self) -> float:
        """The events per second of processor time."""
        return self.events / self.cpu_s


@attrs.frozen(kw_only=True)
class WalkSpeed:
    """The speed of one kind of walk, per second of processor time."""

    level: str
    walks_per_s: float
    events_per_s: float
    steps_per_s: float  # 0 if the walk does not use a scheduler


@attrs.frozen(kw_only=True)
class Simulation:
    """The result of the benchmark."""

    speeds: tuple[Speed, ...]
    walk_speeds: tuple[WalkSpeed, ...]
    alone_events_a_wall_second: float
    together_events_a_wall_second: float
    violations: tuple[str, ...] = ()

    def lines(self) -> Sequence[str]:
        """Return the tables of the levels and the walks, and the speed of two processes."""
        rows = [
            (
                speed.what,
                str(speed.runs),
                f"{speed.events_a_second:,.0f}",
                f"{speed.events / speed.wall_s:,.0f}",
                f"{speed.runs / speed.cpu_s:.1f}",
            )
            for speed in self.speeds
        ]
        alone, together = self.alone_events_a_wall_second, self.together_events_a_wall_second
        scaling = f"one process: {alone:,.0f} events/wall s; two: {together:,.0f}"
        aims = f"{NODE_EVENTS_A_SECOND:,} at node level, {SERVER_EVENTS_A_SECOND:,} at server level"
        return [
            *table(("", "runs", "events/CPU s", "events/wall s", "runs/CPU s"), rows),
            "",
            f"{scaling}, {together / alone:.2f} times as many",
            f"targets: {aims}; {RUNS_A_SECOND} runs/CPU s of five nodes",
            "",
            *walk_table(self.walk_speeds),
        ]


def walk_table(speeds: Sequence[WalkSpeed]) -> Sequence[str]:
    """Return the lines of a table with a row for each walk."""
    rows = [
        (
            speed.level,
            f"{speed.walks_per_s:.1f}",
            f"{speed.events_per_s:,.0f}",
            f"{speed.steps_per_s:,.0f}" if speed.steps_per_s else "-",
        )
        for speed in speeds
    ]
    return table(("", "walks/CPU s", "events/CPU s", "steps/CPU s"), rows)


def measure_walk(level_name: str, for_s: float) -> WalkSpeed:
    """Run a walk's seeds from 1 upwards for `for_s` of processor time, after one to warm up."""
    level, step_counts = level_named(level_name), list[int]()

    def run_walk(seed: int) -> int:
        walk = level.create_run(
            level.scenario_for_seed(seed, nodes=None, events_max=WALK_EVENTS_MAX)
        )
        result = walk.run()
        if result.violation is not None:
            raise RuntimeError(f"{level_name}, seed {seed}: {result.violation}")
        step_counts.append(walk.scheduler.step_count)
        return result.events

    run_walk(0)
    step_counts.clear()
    speed = timed(level_name, map(run_walk, count(1)), for_s)
    return WalkSpeed(
        level=level_name,
        walks_per_s=speed.runs / speed.cpu_s,
        events_per_s=speed.events_a_second,
        steps_per_s=sum(step_counts) / speed.cpu_s,
    )


def timed(what: str, events_of: Iterator[int], for_s: float) -> Speed:
    """Consume runs from `events_of` until they have used `for_s` seconds of processor time."""
    runs = events = 0
    began, began_cpu = time.perf_counter(), time.process_time()
    while (cpu_s := time.process_time() - began_cpu) < for_s or not runs:
        events += next(events_of)
        runs += 1
    return Speed(
        what=what, runs=runs, events=events, cpu_s=cpu_s, wall_s=time.perf_counter() - began
    )


def drawn(level_name: str, nodes: int, first_seed: int = 1) -> Iterator[int]:
    """Run the random scenario of each seed, and yield its number of events."""
    level = level_named(level_name)
    for seed in count(first_seed):
        scenario = level.draw(seed, nodes=nodes, events_max=EVENTS)
        result = level.create_run(scenario).run()
        if result.violation is not None:
            raise RuntimeError(f"seed {seed}: {result.violation}")
        yield result.events


def quiet(nodes: int) -> Iterator[int]:
    """Run scenarios with one busy client and no faults, and yield their numbers of events."""
    for seed in count(1):
        scenario = Scenario(seed=seed, nodes=nodes, events_max=EVENTS, habits=_BUSY)
        yield run_scenario(level_named("node"), scenario).events


def on_detangle(nodes: int, *, copies: bool) -> Iterator[int]:
    """Run the Raft core on detangle, and yield the events of each run of five virtual seconds."""
    for seed in count(1):
        yield detangle_peer.drive(nodes, 5.0, seed, copies=copies).events


def measure(for_s: float) -> Simulation:
    """Measure each row for `for_s` seconds of processor time."""
    kinds: Sequence[tuple[str, Callable[[], Iterator[int]]]] = (
        ("node level, 3 nodes", lambda: drawn("node", 3)),
        ("node level, 5 nodes", lambda: drawn("node", 5)),
        ("node level, 5 nodes, no faults", lambda: quiet(5)),
        ("server level, 3 nodes", lambda: drawn("server", 3)),
        ("detangle, 5 nodes, no faults", lambda: on_detangle(5, copies=True)),
        ("detangle, the same, no copies", lambda: on_detangle(5, copies=False)),
    )
    speeds = tuple(timed(what, events_of(), for_s) for what, events_of in kinds)
    with ProcessPoolExecutor(max_workers=2) as pool:
        list(pool.map(_share, (1, 1), (0.1, 0.1)))  # warm up the worker processes
        alone = _wall_speed(pool, (1,), for_s)
        together = _wall_speed(pool, (1, 1_000), for_s)
    collect_garbage_rarely()  # as in a campaign
    return Simulation(
        speeds=speeds,
        walk_speeds=tuple(measure_walk(level_name, for_s) for level_name in WALKS),
        alone_events_a_wall_second=alone,
        together_events_a_wall_second=together,
    )


def _share(first_seed: int, for_s: float) -> int:
    return timed("", drawn("node", 5, first_seed), for_s).events


def _wall_speed(pool: ProcessPoolExecutor, first_seeds: Sequence[int], for_s: float) -> float:
    began = time.perf_counter()
    events = sum(pool.map(_share, first_seeds, [for_s] * len(first_seeds)))
    return events / (time.perf_counter() - began)


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the flags and measure."""
    flags = parser(__doc__)
    flags.add_argument(
        "--seconds", type=float, default=5.0, help="processor time per row (default: 5)"
    )
    given = flags.parse_args(arguments)
    return run(lambda: measure(given.seconds), as_json=given.json, within_s=WITHIN_S)


if __name__ == "__main__":
    sys.exit(main())
