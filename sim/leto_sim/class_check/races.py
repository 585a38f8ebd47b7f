"""Two calls must have the outcome of one of their two sequential orders.

A thread or task stops at one point, and the second call runs there until it returns or has to wait.
The first call is stopped at each of its points, and then each worker (see `race_runs`).

Workers go on after a call has returned, so even sequential calls can have several outcomes:

1. The sequential orders run both back to back, and with time for the workers between the calls.
   The state is read when the workers have settled.
2. If that state still depends on the timing, it is not compared, and a notice says so.
3. A call may see that a worker is half done. So once the first call has returned, an unusual result
   of the second is only a notice, unless it is an exception or a hang.
"""

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Any, Final

import attrs
from attrs import evolve

from leto_sim.class_check.case import (
    STATE,
    Case,
    Outcome,
    Violation,
    check_repeatable,
    outcome_or_failure,
    shorten,
)
from leto_sim.class_check.race_runs import MOMENT_S, RaceRun, Schedule, Target, TaskRun, ThreadRun
from leto_sim.class_check.switch_points import Rank, choose_points
from leto_sim.hosts import SimulatorError, Stuck
from leto_sim.hosts.failures import describe_error

_FREE_THREADED: Final = "with the GIL, CPython does not switch threads here; without it, it does"
_ORDERS: Final = ((0, 1), (1, 0))
_STUCK: Final = "workers are stuck"  # finding that out takes too long to do it for each case
_WORKERS: Final = "the object's own threads or tasks"


def find_race(case: Case) -> Violation | None:
    """Interrupt the case's first call, and then the workers, at each point with its second call."""
    search = _Search(case)
    return search.interrupt_first_call() or search.interrupt_workers()


@attrs.frozen
class _Settled:
    """The uninterrupted runs in which the workers have time to finish.

    Attributes:
        listing: The run that has listed the workers' points.
        outcomes: The outcomes of all these runs. The first two are those of the two orders.
        has_stable_state: Whether the state is independent of the timing.
    """

    listing: RaceRun[Any]
    outcomes: Sequence[Outcome]
    has_stable_state: bool


class _Search:
    """The runs of one case. Creating it makes those of the two sequential orders."""

    def __init__(self, case: Case) -> None:
        self._case, self._subject = case, case.subject
        self._first, self._second = case.calls
        schedules = Schedule(seed=1), Schedule(order=(1, 0)), Schedule(target=Target.FIRST_CALL)
        runs = list(map(self._new_run, schedules))  # the first two also fill the libraries' caches
        other_seed, backwards, forwards = (run.simulate() for run in runs)
        self._listing, self._allowed = runs[-1], [forwards, backwards]
        names = self._first.name, self._second.name, STATE
        for outcome in self._allowed:
            for name, (_, result) in zip(names, outcome, strict=True):
                self._subject.on_uninterrupted(name, result)
        check_repeatable(other_seed, forwards)
        # The second call may sleep or sync. If it takes much longer, it waits for the first.
        self._stop_s = 3 * max(run.second_duration_s for run in runs) + MOMENT_S

    def interrupt_first_call(self) -> Violation | None:
        uses_tasks = self._subject.uses_tasks
        for trial, run, outcome in self._interrupt(self._listing):
            if outcome in self._allowed or self._has_only_not_settled(run, outcome):
                continue
            if not (uses_tasks and self._is_caused_by_delay(run, outcome)):
                where = f"in another {'task' if uses_tasks else 'thread'}"
                headline = f"{self._first.label} races with {self._second.label} {where}"
                return _violation(headline, trial, run, outcome, self._allowed)
        return None

    def interrupt_workers(self) -> Violation | None:
        if (settled := self._settled) is None:
            return None
        for trial, run, outcome in self._interrupt(settled.listing):
            if self._is_harmful(settled, run, outcome) and not self._is_caused_by_delay(
                run, outcome
            ):
                assert run.schedule.point is not None, "the run was interrupted"
                worker = "task" if run.schedule.point.rank is Rank.AWAIT else "thread"
                when = "after" if run.schedule.point.is_after_return else "during"
                headline = (
                    f"{self._second.label} races with the object's own {worker}, {when}"
                    f" {self._first.label}"
                )
                return _violation(headline, trial, run, outcome, settled.outcomes)
        return None

    def _new_run(self, schedule: Schedule) -> RaceRun[Any]:
        return (TaskRun if self._subject.uses_tasks else ThreadRun)(self._case, schedule)

    def _outcome(self, schedule: Schedule) -> Outcome:
        return outcome_or_failure(self._new_run(schedule).simulate)

    def _interrupt(self, listing: RaceRun[Any]) -> Iterator[tuple[int, RaceRun[Any], Outcome]]:
        """Repeat a run with a stop at each of its points; yield the trials with their numbers."""
        subject, points = self._subject, sorted(listing.points.found, key=lambda point: point.rank)
        numbers, sampled = choose_points(
            points, subject.library_points, subject.call_count, self._second.label
        )
        for package in sampled:
            subject.notices[f"sample {package}"] = (
                f"{package} was interrupted at its locks, system calls and SQL statements, but only"
                " at a sample of its other points; pass library_points=None to try them all"
            )
        # The workers' trials have negative numbers, which do not depend on the first call's points.
        of_workers = listing.schedule.target is Target.WORKERS
        trials = {-1 - number if of_workers else number: points[number] for number in numbers}
        for trial in self._case.select(trials):
            run = self._new_run(evolve(listing.schedule, point=trials[trial], stop_s=self._stop_s))
            outcome = outcome_or_failure(run.simulate)
            subject.trial_count += bool(run.place)
            if not run.place and trials[trial].rank is not Rank.LIBRARY:
                subject.notices["unreached"] = (
                    f"some points of {self._first.label} were not reached again, so they were not"
                    " tried; if a package keeps state in its modules, list it in private_packages"
                )
            yield trial, run, outcome

    # --- Workers ---

    @cached_property
    def _settled(self) -> _Settled | None:
        if not self._listing.has_workers or _STUCK in self._subject.notices:
            return None
        try:
            return self._let_workers_settle()
        except SimulatorError:
            raise
        except Exception as error:  # noqa: BLE001 - a worker may need a server that the host lacks
            self._subject.notices[_STUCK if isinstance(error, Stuck) else "workers fail"] = (
                f"{_WORKERS} were not interrupted, because they fail some time after the calls even"
                f" without that: {describe_error(error)}"
            )
            return None

    def _let_workers_settle(self) -> _Settled:
        timing = self._new_run(Schedule(gap_s=None, settle_s=None))
        timing.simulate()
        if timing.has_distant_timer:
            self._subject.notices["distant timer"] = (
                f"{_WORKERS} wait for longer than timeout_s; raise it to check what they do then"
            )
        settle_s = 2 * timing.work_s + self._stop_s  # the work of both calls may be left
        apart = Schedule(gap_s=timing.work_s, settle_s=settle_s)
        together = Schedule(is_back_to_back=True, settle_s=settle_s)
        listing = self._new_run(evolve(apart, target=Target.WORKERS))
        later = evolve(apart, settle_s=settle_s + timing.work_s, seed=1)
        forwards = [run.simulate() for run in (listing, *map(self._new_run, (together, later)))]
        backwards = [self._new_run(evolve(s, order=(1, 0))).simulate() for s in (apart, together)]
        states = list(dict.fromkeys(outcome[-1][1] for outcome in forwards))
        if len(states) > 1:
            self._subject.notices.setdefault(
                "unstable state",
                f"after {self._first.label} and {self._second.label}, the state is"
                f" {shorten(states[0].text)} or {shorten(states[1].text)}, depending on when"
                f" {_WORKERS} run. If both are right, let state return only what does not depend on"
                " that, or Leto cannot find the races that damage it",
            )
        return _Settled(listing, [forwards[0], *backwards, *forwards[1:]], len(states) == 1)

    def _is_harmful(self, settled: _Settled, run: RaceRun[Any], outcome: Outcome) -> bool:
        """Return whether the outcome of a run that has stopped a worker is wrong."""
        unusual = [
            (label, result)
            for position, (label, result) in enumerate(outcome)
            if all(usual[position] != (label, result) for usual in settled.outcomes)
        ]
        if any(result.is_failure for _, result in unusual):
            return True
        if settled.has_stable_state and outcome[-1] in unusual:
            return True
        if any(usual[:-1] == outcome[:-1] for usual in settled.outcomes):
            return False
        if run.schedule.point is None or not run.schedule.point.is_after_return:
            return settled.has_stable_state
        self._subject.notices.setdefault(
            f"half done {self._second.name}",
            f"after {self._first.label}, {self._second.label} gives {shorten(outcome[1][1].text)}"
            f" only while one of {_WORKERS} is at {''.join(run.place[:1])}\n"
            "If that result is wrong, assert so in the call.",
        )
        return False

    def _has_only_not_settled(self, run: RaceRun[Any], outcome: Outcome) -> bool:
        """Return whether an outcome is that of a sequential order, once the workers are done."""
        if (settled := self._settled) is None:
            return False
        schedule = evolve(run.schedule, settle_s=settled.listing.schedule.settle_s)
        if (later := self._outcome(schedule)) not in settled.outcomes:
            return False
        # If the state is as without any call, the workers may have erased the damage too.
        return later == outcome or later[-1] != self._outcome(evolve(schedule, order=()))[-1]

    def _is_caused_by_delay(self, run: RaceRun[Any], outcome: Outcome) -> bool:
        """Return whether a long stop alone has this outcome, as it has if a timeout expires."""
        delayed = evolve(run.schedule, only_delays=True, stop_s=run.stopped_s)
        outcomes = (self._outcome(evolve(delayed, order=order)) for order in _ORDERS)
        if run.stopped_s < 3 * MOMENT_S or outcome not in outcomes:
            return False
        self._subject.notices[f"delay {self._first.name}"] = (
            f"{self._first.label} has another outcome, which is not reported as a race, if it is"
            f" merely delayed by {run.stopped_s:.2g} s at {''.join(run.place[:1])}"
        )
        return True


def _violation(
    headline: str, trial: int, run: RaceRun[Any], outcome: Outcome, allowed: Sequence[Outcome]
) -> Violation:
    point = run.schedule.point
    return Violation(
        headline=headline,
        trial=trial,
        place=run.place,
        outcome=outcome,
        allowed=[(allowed[0], "in this order"), (allowed[1], "in reverse order")],
        details=[("note", _FREE_THREADED)] if point and point.rank is Rank.WITHOUT_GIL else [],
    )
