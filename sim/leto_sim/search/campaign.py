"""Campaigns: a range of seeds, simulated in parallel.

Seeds run in any `Executor`, usually that of `leto_sim.search.process_pool`. If a remote worker is
lost, its seed is retried. A state file lets an interrupted campaign resume.
"""

import json
import time
import traceback
from collections import Counter
from collections.abc import Callable
from concurrent import futures
from itertools import islice, pairwise
from pathlib import Path
from threading import Lock, current_thread, main_thread
from typing import Final

import attrs
from cattrs.errors import BaseValidationError
from cattrs.preconf.json import make_converter

from leto_sim.checkers.coverage import coverage_points_of
from leto_sim.levels import WALKS, level_named, run_seed
from leto_sim.search.child_process import call_in_child
from leto_sim.world.randomness import stream
from leto_sim.world.result import RunResult

STATE_FORMAT: Final = 1
SIMULATOR_FAILED: Final = "the simulator failed"
CLUSTER_SIZES: Final = (1, 2, 3, 3, 3, 4, 5, 5, 7)
_SIZES_BEFORE_SPLIT: Final = (1, 2, 3, 3)  # smaller, because more nodes join before the split
_SUBMITTED_PER_JOB: Final = 3  # keeps seeds queued, so that no worker is idle
_POLL_INTERVAL_SECONDS: Final = 0.2  # how often to check whether the campaign should stop
_WORKER_LOSSES_MAX: Final = 3  # after this many lost workers, the seed itself is blamed
_ONE_RUN_AT_A_TIME: Final = Lock()  # a walk replaces constants in the whole process


@attrs.frozen(kw_only=True)
class Campaign:
    """The parameters of a campaign. Equal campaigns perform identical runs."""

    level: str
    first_seed: int
    last_seed: int
    nodes: int | None = None  # None: each seed chooses its cluster size
    events_max: int = 10_000
    divides: bool = False  # whether to split a shard; state files use this name


@attrs.frozen(kw_only=True)
class SeedFailure:
    """A property violation or simulator crash, with the parameters that reproduce it."""

    property_name: str
    explanation: str
    level: str
    seed: int
    nodes: int | None  # None for a walk whose seed has chosen the size
    events_max: int
    divides: bool = False  # whether to split a shard; state files use this name
    traceback: str = ""  # set if the run ended with an exception

    def command_line(self, name: str) -> str:
        """Return the command line that runs subcommand `name`, such as `replay`, on this seed.

        `divides` means that the run splits a shard.
        """
        nodes_flag = "" if self.nodes is None else f" --nodes {self.nodes}"
        flags = f"--level {self.level}{nodes_flag} --events {self.events_max}"
        return f"leto-sim {name} {self.seed} {flags}{' --split' if self.divides else ''}"


@attrs.frozen(kw_only=True)
class SeedOutcome:
    """The outcome of one seed: its result, its failure, or both."""

    seed: int
    result: RunResult | None = None  # None if the run raised an exception or its worker was lost
    failure: SeedFailure | None = None
    cpu_seconds: float = attrs.field(default=0.0, eq=False)


@attrs.define(kw_only=True)
class CampaignTotals:
    """Statistics and failures, accumulated over the finished seeds of a campaign."""

    done: set[int] = attrs.field(factory=set[int])
    events: int = 0
    virtual_time_us: int = 0
    elections: int = 0
    commits: int = 0
    seconds: float = 0.0  # wall-clock time; updated by the caller of `run_campaign`
    cpu_seconds: float = attrs.field(default=0.0, eq=False)  # of the finished seeds
    violations: list[SeedFailure] = attrs.field(factory=list[SeedFailure])
    sometimes: Counter[str] = attrs.field(factory=Counter[str])
    commands: Counter[str] = attrs.field(factory=Counter[str])  # see `RunResult.commands`
    exemptions: Counter[str] = attrs.field(factory=Counter[str])

    def add(self, outcome: SeedOutcome) -> None:
        """Mark a seed as done, and add its counts and its failure to the totals.

        `sometimes` counts the rare situations that were reached, and `commands` the Redis commands
        that were executed.
        """
        self.done.add(outcome.seed)
        self.cpu_seconds += outcome.cpu_seconds
        if result := outcome.result:
            self.events += result.events
            self.virtual_time_us += result.virtual_time_us
            self.elections += result.elections
            self.commits += result.commits
            self.sometimes.update(result.sometimes)
            self.commands.update(result.commands)
            self.exemptions.update(result.exemptions)
        if outcome.failure is not None:
            self.violations.append(outcome.failure)
            self.violations.sort(key=lambda failure: failure.seed)

    def missed_coverage(self, level: str) -> list[str]:
        """Return the titles of the level's coverage points that no run has reached."""
        titles = (point.title for point in coverage_points_of(level))
        return [title for title in titles if title not in self.sometimes]

    def missed_commands(self, level: str) -> list[str]:
        """Return the command variants (alone, in MULTI, ...) that no client has executed."""
        return [
            variant
            for variant in level_named(level).command_variants()
            if variant not in self.commands
        ]


def run_campaign_seed(campaign: Campaign, seed: int) -> SeedOutcome:
    """Run one seed, usually in a worker process. An exception is returned as a failure."""
    with _ONE_RUN_AT_A_TIME:
        started = time.process_time()  # simulated hosts run in other threads
        outcome = _run_seed_catching_errors(campaign, seed)
        return attrs.evolve(outcome, cpu_seconds=time.process_time() - started)


def run_seed_in_any_worker(campaign: Campaign, seed: int) -> SeedOutcome:
    """Run one seed in a worker of the user's executor, which may be one thread among others."""
    if current_thread() is main_thread():
        return run_campaign_seed(campaign, seed)
    return call_in_child(run_campaign_seed, campaign, seed)


def _run_seed_catching_errors(campaign: Campaign, seed: int) -> SeedOutcome:
    """Run one seed, and turn a violation or an exception into the outcome's failure.

    `campaign.divides` means that the run splits a shard.
    """
    result, traceback_text = None, ""
    try:
        result = run_seed(
            level_named(campaign.level),
            seed,
            nodes=_node_count_for(campaign, seed),
            events_max=campaign.events_max,
            splits=campaign.divides,
        )
        if result.violation is None:
            return SeedOutcome(seed=seed, result=result)
        name_and_explanation = result.violation.property_name, result.violation.explanation
    except Exception as error:  # noqa: BLE001 - one crash must not stop the campaign
        name_and_explanation = SIMULATOR_FAILED, traceback.format_exception_only(error)[-1].strip()
        traceback_text = "".join(traceback.format_exception(error))
    failure = _make_failure(campaign, seed, *name_and_explanation, traceback=traceback_text)
    return SeedOutcome(seed=seed, result=result, failure=failure)


def _node_count_for(campaign: Campaign, seed: int) -> int | None:
    """Return the campaign's fixed cluster size, or else a size derived from the seed.

    A campaign that splits shards (`divides`) starts with smaller clusters. A random walk chooses
    its own size, which None stands for.
    """
    if campaign.level in WALKS:
        return campaign.nodes  # a walk chooses among its own sizes
    sizes = _SIZES_BEFORE_SPLIT if campaign.divides else CLUSTER_SIZES
    return campaign.nodes or stream(seed, "cluster size").choice(sizes)


def _make_failure(
    campaign: Campaign, seed: int, property_name: str, explanation: str, *, traceback: str
) -> SeedFailure:
    """Build a seed's failure record, with the campaign's parameters that reproduce it.

    `divides` means that the run splits a shard.
    """
    return SeedFailure(
        property_name=property_name,
        explanation=explanation,
        level=campaign.level,
        seed=seed,
        nodes=_node_count_for(campaign, seed),
        events_max=campaign.events_max,
        divides=campaign.divides,
        traceback=traceback,
    )


class ExecutorFailed(Exception):
    """Raised if the executor could not run a single seed."""


def run_campaign(
    campaign: Campaign,
    executor: futures.Executor,
    totals: CampaignTotals,
    *,
    jobs: int,
    task: Callable[[Campaign, int], SeedOutcome] = run_campaign_seed,
    is_over: Callable[[], bool] = lambda: False,
    on_outcome: Callable[[SeedOutcome], object] = lambda _: None,
) -> None:
    """Run the seeds that `totals` does not contain yet, and add their outcomes to it.

    The executor calls `task` for each. Stop early once `is_over()` returns true. Seeds still in
    progress are then discarded, and run again when the campaign resumes.

    Raises:
        BrokenExecutor: A worker process died, and the executor cannot continue.
        ExecutorFailed: No seed could be run; the message is the last error.
    """
    first, last = campaign.first_seed, campaign.last_seed
    seeds = (seed for seed in range(first, last + 1) if seed not in totals.done)
    running: dict[futures.Future[SeedOutcome], int] = {}
    worker_losses = Counter[int]()
    try:
        while not is_over():
            free_capacity = jobs * _SUBMITTED_PER_JOB - len(running)
            for seed in islice(seeds, max(0, free_capacity)):
                running[executor.submit(task, campaign, seed)] = seed
            if not running:
                return
            done, _ = futures.wait(
                running, timeout=_POLL_INTERVAL_SECONDS, return_when=futures.FIRST_COMPLETED
            )
            for future in done:
                seed = running.pop(future)
                try:
                    outcome = future.result()
                except futures.BrokenExecutor:
                    raise
                except (Exception, futures.CancelledError) as error:  # noqa: BLE001 - the worker was lost
                    worker_losses[seed] += 1
                    if worker_losses[seed] < _WORKER_LOSSES_MAX:
                        running[executor.submit(task, campaign, seed)] = seed
                        continue
                    outcome = _lost_worker_outcome(campaign, seed, error, totals)
                totals.add(outcome)
                on_outcome(outcome)
    finally:
        for future in running:
            future.cancel()


def _lost_worker_outcome(
    campaign: Campaign, seed: int, error: BaseException, totals: CampaignTotals
) -> SeedOutcome:
    """Return a failure for a seed whose worker was lost too often.

    If no seed has finished yet, blame the executor instead, and raise `ExecutorFailed`.
    """
    error_text = f"{type(error).__name__}: {error}"
    if not totals.done:
        raise ExecutorFailed(error_text) from error
    explanation = f"its worker was lost {_WORKER_LOSSES_MAX} times"
    return SeedOutcome(
        seed=seed,
        failure=_make_failure(campaign, seed, SIMULATOR_FAILED, explanation, traceback=error_text),
    )


class InvalidStateFile(ValueError):
    """Raised if a state file is malformed or belongs to another campaign."""


@attrs.frozen(kw_only=True)
class _State:
    """The content of a campaign's state file."""

    format: int
    campaign: Campaign
    done: list[tuple[int, int]]  # inclusive ranges of finished seeds
    tally: CampaignTotals


def load_state(path: Path, campaign: Campaign) -> CampaignTotals:
    """Load the totals of an interrupted campaign; return empty totals if there is no file.

    The file has the totals under `tally`, and the finished seeds as inclusive ranges under `done`.
    """
    if not path.exists():
        return CampaignTotals()
    converter = make_converter(forbid_extra_keys=True)
    try:
        state = converter.structure(json.loads(path.read_text(encoding="utf-8")), _State)
    except (ValueError, AttributeError, BaseValidationError) as error:
        raise InvalidStateFile(f"{path} is not a campaign's state file") from error
    if (state.format, state.campaign) != (STATE_FORMAT, campaign):
        raise InvalidStateFile(
            f"{path} is the state file of a different campaign: {state.campaign}"
        )
    for first, last in state.done:
        state.tally.done.update(range(first, last + 1))
    return state.tally


def save_state(path: Path, campaign: Campaign, totals: CampaignTotals) -> None:
    """Atomically replace the state file. Finished seeds are stored as ranges."""
    seeds = sorted(totals.done)
    gaps = [(seed, next_seed) for seed, next_seed in pairwise(seeds) if next_seed != seed + 1]
    range_starts = [*seeds[:1], *(next_seed for _, next_seed in gaps)]
    range_ends = [*(seed for seed, _ in gaps), *seeds[-1:]]
    state = _State(
        format=STATE_FORMAT,
        campaign=campaign,
        done=list(zip(range_starts, range_ends, strict=True)),
        tally=attrs.evolve(totals, done=set()),
    )
    temporary = path.with_name(path.name + ".new")
    temporary.write_text(
        json.dumps(make_converter().unstructure(state), indent=1), encoding="utf-8"
    )
    temporary.replace(path)


def build_report(campaign: Campaign, totals: CampaignTotals, *, jobs: int) -> dict[str, object]:
    """Return the campaign's report as JSON-compatible values.

    `sometimes` counts the rare situations that were reached, and `never` lists the others.
    `never_done` lists the command variants that no client has executed.
    """
    seeds = len(totals.done)
    return {
        "level": campaign.level,
        "first_seed": campaign.first_seed,
        "last_seed": campaign.last_seed,
        "seeds": seeds,
        "remaining_seeds": campaign.last_seed - campaign.first_seed + 1 - seeds,
        "nodes": campaign.nodes,
        "events_max": campaign.events_max,
        "jobs": jobs,
        "seconds": round(totals.seconds, 3),
        "cpu_seconds": round(totals.cpu_seconds, 3),
        "events": totals.events,
        "events_per_s": round(totals.events / totals.seconds) if totals.seconds else 0,
        "seeds_per_s": round(seeds / totals.seconds, 3) if totals.seconds else 0,
        "virtual_seconds": round(totals.virtual_time_us / 1e6, 3),
        "elections": totals.elections,
        "commits": totals.commits,
        "violations": [
            {
                "property": failure.property_name,
                "explanation": failure.explanation,
                "level": failure.level,
                "seed": failure.seed,
                "nodes": failure.nodes,
                "replay": failure.command_line("replay"),
                "shrink": None if failure.traceback else failure.command_line("shrink"),
                **({"traceback": failure.traceback} if failure.traceback else {}),
            }
            for failure in totals.violations
        ],
        "sometimes": totals.sometimes,
        "exemptions": totals.exemptions,
        "never": totals.missed_coverage(campaign.level),
        "commands": totals.commands,
        "never_done": totals.missed_commands(campaign.level),
    }
