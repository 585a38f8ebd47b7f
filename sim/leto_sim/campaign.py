"""Many seeds, on as many processors as there are: a campaign.

Its state file lets an interrupted campaign go on. The seeds run in any `Executor`, usually
`leto_sim.process_pool`; on other machines a seed may be lost with its worker, and is run again.
"""

import json
import traceback
from collections import Counter
from collections.abc import Callable
from concurrent import futures
from itertools import islice, pairwise
from pathlib import Path
from typing import Final

import attrs
from cattrs.errors import BaseValidationError
from cattrs.preconf.json import make_converter

from leto_sim.checkers.coverage import coverage_points_of
from leto_sim.levels import level_named, run_seed
from leto_sim.result import RunResult
from leto_sim.world.randomness import stream

STATE_FORMAT: Final = 1
SIMULATOR_FAILED: Final = "the simulator failed"
CLUSTER_SIZES: Final = (1, 2, 3, 3, 3, 4, 5, 5, 7)
_SIZES_BEFORE_SPLIT: Final = (1, 2, 3, 3)  # further nodes join
_SUBMITTED_PER_JOB: Final = 3  # so that no process waits for the next seed
_POLL_INTERVAL_SECONDS: Final = 0.2  # whether it is over
_WORKER_LOSSES_MAX: Final = 3  # of a seed: then it is what ends its workers


@attrs.frozen(kw_only=True)
class Campaign:
    """Which runs there are. Two campaigns that are equal are the same runs."""

    level: str
    first_seed: int
    last_seed: int
    nodes: int | None = None  # None: each seed draws its own
    events_max: int = 10_000
    divides: bool = False  # in every run


@attrs.frozen(kw_only=True)
class SeedFailure:
    """A violation, or a failure of the simulator, and all that is needed to see it again."""

    property_name: str
    explanation: str
    level: str
    seed: int
    nodes: int
    events_max: int
    divides: bool = False
    traceback: str = ""  # of an exception, by which the run has ended

    def command_line(self, name: str) -> str:
        """The command that does that with the run, such as `replay`."""
        size = f"--level {self.level} --nodes {self.nodes} --events {self.events_max}"
        return f"leto-sim {name} {self.seed} {size}{' --divide' if self.divides else ''}"


@attrs.frozen(kw_only=True)
class SeedOutcome:
    seed: int
    result: RunResult | None = None  # None: with an exception
    failure: SeedFailure | None = None


@attrs.define(kw_only=True)
class CampaignTotals:
    done: set[int] = attrs.field(factory=set[int])
    events: int = 0
    virtual_time_us: int = 0
    elections: int = 0
    commits: int = 0
    seconds: float = 0.0  # of real time; written by whatever runs the campaign
    violations: list[SeedFailure] = attrs.field(factory=list[SeedFailure])
    sometimes: Counter[str] = attrs.field(factory=Counter[str])
    commands: Counter[str] = attrs.field(factory=Counter[str])  # which, how and where

    def add(self, outcome: SeedOutcome) -> None:
        self.done.add(outcome.seed)
        if result := outcome.result:
            self.events += result.events
            self.virtual_time_us += result.virtual_time_us
            self.elections += result.elections
            self.commits += result.commits
            self.sometimes.update(result.sometimes)
            self.commands.update(result.commands)
        if outcome.failure is not None:
            self.violations.append(outcome.failure)
            self.violations.sort(key=lambda found: found.seed)

    def missed_coverage(self, level: str) -> list[str]:
        titles = (situation.title for situation in coverage_points_of(level))
        return [title for title in titles if title not in self.sometimes]

    def missed_commands(self, level: str) -> list[str]:
        """Commands that no client had done in one of the ways in which they can come."""
        return [way for way in level_named(level).command_variants() if way not in self.commands]


def run_campaign_seed(campaign: Campaign, seed: int) -> SeedOutcome:
    """Runs a seed of the campaign, usually in another process. An exception is an outcome, too."""
    result, told = None, ""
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
        what = result.violation.property_name, result.violation.explanation
    except Exception as error:  # noqa: BLE001 - the seeds after this one are to be run, too
        what = SIMULATOR_FAILED, traceback.format_exception_only(error)[-1].strip()
        told = "".join(traceback.format_exception(error))
    found = _make_failure(campaign, seed, *what, traceback=told)
    return SeedOutcome(seed=seed, result=result, failure=found)


def _node_count_for(campaign: Campaign, seed: int) -> int:
    sizes = _SIZES_BEFORE_SPLIT if campaign.divides else CLUSTER_SIZES
    return campaign.nodes or stream(seed, "cluster size").choice(sizes)


def _make_failure(
    campaign: Campaign, seed: int, property_name: str, explanation: str, *, traceback: str
) -> SeedFailure:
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
    """No seed at all could be run there."""


def run_campaign(
    campaign: Campaign,
    executor: futures.Executor,
    tally: CampaignTotals,
    *,
    jobs: int,
    is_over: Callable[[], bool] = lambda: False,
    on_outcome: Callable[[SeedOutcome], object] = lambda _: None,
) -> None:
    """Runs the seeds that are not in the tally yet, and adds them.

    What is under way when `is_over` is not added: the campaign's next part runs it again.

    Raises:
        BrokenExecutor: a process has died, and the executor cannot go on.
        ExecutorFailed: no seed could be run, and this was the last reason.
    """
    first, last = campaign.first_seed, campaign.last_seed
    seeds = (seed for seed in range(first, last + 1) if seed not in tally.done)
    running: dict[futures.Future[SeedOutcome], int] = {}
    losses = Counter[int]()
    try:
        while not is_over():
            wanted = jobs * _SUBMITTED_PER_JOB - len(running)
            for seed in islice(seeds, max(0, wanted)):
                running[executor.submit(run_campaign_seed, campaign, seed)] = seed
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
                except (Exception, futures.CancelledError) as error:  # noqa: BLE001 - not of `run_campaign_seed`
                    losses[seed] += 1
                    if losses[seed] < _WORKER_LOSSES_MAX:
                        running[executor.submit(run_campaign_seed, campaign, seed)] = seed
                        continue
                    outcome = _lost_worker_outcome(campaign, seed, error, tally)
                tally.add(outcome)
                on_outcome(outcome)
    finally:
        for future in running:
            future.cancel()


def _lost_worker_outcome(
    campaign: Campaign, seed: int, error: BaseException, tally: CampaignTotals
) -> SeedOutcome:
    told = f"{type(error).__name__}: {error}"
    if not tally.done:
        raise ExecutorFailed(told) from error
    what = f"its worker was lost {_WORKER_LOSSES_MAX} times"
    return SeedOutcome(
        seed=seed, failure=_make_failure(campaign, seed, SIMULATOR_FAILED, what, traceback=told)
    )


class InvalidStateFile(ValueError):
    """The file is not a campaign's state, or another campaign's."""


@attrs.frozen(kw_only=True)
class _State:
    format: int
    campaign: Campaign
    done: list[tuple[int, int]]  # ranges of seeds, both ends included
    tally: CampaignTotals


def load_state(path: Path, campaign: Campaign) -> CampaignTotals:
    """What an earlier part of this campaign has found; an empty tally if there is no file."""
    if not path.exists():
        return CampaignTotals()
    converter = make_converter(forbid_extra_keys=True)
    try:
        state = converter.structure(json.loads(path.read_text(encoding="utf-8")), _State)
    except (ValueError, AttributeError, BaseValidationError) as error:
        raise InvalidStateFile(f"{path} is not the state of a campaign") from error
    if (state.format, state.campaign) != (STATE_FORMAT, campaign):
        raise InvalidStateFile(f"{path} is the state of another campaign: {state.campaign}")
    for first, last in state.done:
        state.tally.done.update(range(first, last + 1))
    return state.tally


def save_state(path: Path, campaign: Campaign, tally: CampaignTotals) -> None:
    seeds = sorted(tally.done)
    gaps = [(one, other) for one, other in pairwise(seeds) if other != one + 1]
    firsts = [*seeds[:1], *(other for _, other in gaps)]
    lasts = [*(one for one, _ in gaps), *seeds[-1:]]
    state = _State(
        format=STATE_FORMAT,
        campaign=campaign,
        done=list(zip(firsts, lasts, strict=True)),
        tally=attrs.evolve(tally, done=set()),
    )
    aside = path.with_name(path.name + ".new")
    aside.write_text(json.dumps(make_converter().unstructure(state), indent=1), encoding="utf-8")
    aside.replace(path)


def build_report(campaign: Campaign, tally: CampaignTotals, *, jobs: int) -> dict[str, object]:
    seeds = len(tally.done)
    return {
        "level": campaign.level,
        "first_seed": campaign.first_seed,
        "last_seed": campaign.last_seed,
        "seeds": seeds,
        "remaining_seeds": campaign.last_seed - campaign.first_seed + 1 - seeds,
        "nodes": campaign.nodes,
        "events_max": campaign.events_max,
        "jobs": jobs,
        "seconds": round(tally.seconds, 3),
        "events": tally.events,
        "events_per_s": round(tally.events / tally.seconds) if tally.seconds else 0,
        "seeds_per_s": round(seeds / tally.seconds, 3) if tally.seconds else 0,
        "virtual_seconds": round(tally.virtual_time_us / 1e6, 3),
        "elections": tally.elections,
        "commits": tally.commits,
        "violations": [
            {
                "property": found.property_name,
                "explanation": found.explanation,
                "level": found.level,
                "seed": found.seed,
                "nodes": found.nodes,
                "replay": found.command_line("replay"),
                "shrink": None if found.traceback else found.command_line("shrink"),
                **({"traceback": found.traceback} if found.traceback else {}),
            }
            for found in tally.violations
        ],
        "sometimes": tally.sometimes,
        "never": tally.missed_coverage(campaign.level),
        "commands": tally.commands,
        "never_done": tally.missed_commands(campaign.level),
    }
