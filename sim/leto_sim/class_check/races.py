"""Two calls must have the outcome of one of their two sequential orders.

A thread or task stops at one point, and the second call runs there until it returns or has to wait.
The first call is stopped at each of its points, and then each worker (see `race_runs`).

Workers go on after a call has returned, so even sequential calls can have several outcomes:

1. The sequential orders run both back to back, and with time for the workers between the calls.
   The state is read when the workers have settled.
2. If that state still depends on the timing, it is not compared, and a notice says so.
3. Once the first call has returned, the second may find a worker half done. If it then returns or
   deliberately raises something unusual, that is only a notice. So is a state that it also leaves
   while a thread merely sleeps, unless one call's effect is lost.
4. Workers may also erase damage, as an expiry does. So a wrong state directly after the calls is
   excused only if it is soon right, or if the settled state shows the effects of both calls.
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
_AROUND_S: Final = (-0.001, 0.001)  # from a point to the sleeps before and after it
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
        self._outcomes: dict[Schedule, Outcome] = {}
        schedules = Schedule(seed=1), Schedule(order=(1, 0)), Schedule(target=Target.FIRST_CALL)
        runs = list(map(self._new_run, schedules))  # the first two also fill the libraries' caches
        other_seed, backwards, forwards = (run.simulate() for run in runs)
        self._listing, self._allowed = runs[-1], [forwards, backwards]
        names = self._first.name, self._second.name, STATE
        for outcome in self._allowed:
            for name, (_, result) in zip(names, outcome, strict=True):
                self._subject.on_uninterrupted(name, result)
        check_repeatable(other_seed, forwards, has_workers=self._listing.has_workers)
        # The second call may sleep or sync. If it takes much longer, it waits for the first.
        self._stop_s = 3 * max(run.second_duration_s for run in runs) + MOMENT_S

    def interrupt_first_call(self) -> Violation | None:
        uses_tasks = self._subject.uses_tasks
        for trial, run, outcome in self._interrupt(self._listing):
            if not self._is_wrong(run, outcome):
                continue
            if not (uses_tasks and self._is_caused_by_delay(run, outcome)):
                where = f"in another {'task' if uses_tasks else 'thread'}"
                headline = f"{self._first.title} races with {self._second.title} {where}"
                return _violation(headline, trial, run, outcome, self._allowed)
        return None

    def interrupt_workers(self) -> Violation | None:
        if (settled := self._settled) is None:
            return None
        changes_later = settled.has_stable_state and settled.outcomes[0][-1] != self._allowed[0][-1]
        for trial, run, outcome in self._interrupt(settled.listing):
            point = run.schedule.point
            assert point is not None, "the run was interrupted"
            headline = (
                f"{self._second.title} races with the object's own"
                f" {'task' if point.rank is Rank.AWAIT else 'thread'},"
                f" {'after' if point.is_after_return else 'during'} {self._first.title}"
            )
            if self._is_harmful(settled, run, outcome) and not self._is_caused_by_delay(
                run, outcome
            ):
                return _violation(headline, trial, run, outcome, settled.outcomes)
            if changes_later and not point.is_after_return:
                brief = self._new_run(evolve(run.schedule, gap_s=0, settle_s=MOMENT_S))
                early = outcome_or_failure(brief.simulate)
                if self._is_wrong(brief, early) and not self._is_caused_by_delay(brief, early):
                    return _violation(headline, trial, brief, early, self._allowed)
        return None

    def _new_run(self, schedule: Schedule) -> RaceRun[Any]:
        return (TaskRun if self._subject.uses_tasks else ThreadRun)(self._case, schedule)

    def _outcome(self, schedule: Schedule) -> Outcome:
        if schedule not in self._outcomes:
            self._outcomes[schedule] = outcome_or_failure(self._new_run(schedule).simulate)
        return self._outcomes[schedule]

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
        settle_s = 2 * timing.work_s  # the work of both calls may be left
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
        point, (*results, state) = run.schedule.point, outcome
        assert point is not None, "the run was interrupted"
        failures = [result for _, result in unusual if result.is_failure]
        has_usual_results = any(usual[:-1] == outcome[:-1] for usual in settled.outcomes)
        has_wrong_state = settled.has_stable_state and state in unusual
        if not point.is_after_return or state[1] in failures:
            return (
                bool(failures)
                or has_wrong_state
                or (settled.has_stable_state and not has_usual_results)
            )
        if not all(result.error and result.error.is_deliberate for result in failures):
            return True
        if has_usual_results and not has_wrong_state:
            return False
        if has_usual_results and not self._needs_only_a_pause(run, outcome):
            return True
        label, result = state if has_usual_results else results[1]
        self._subject.notices.setdefault(
            f"half done {self._second.name}",
            f"after {self._first.label}, {label} → {shorten(result.text)} only if"
            f" {self._second.label} runs while one of {_WORKERS} is at {''.join(run.place[:1])}\n"
            "If that is wrong, assert so in the call or in state.",
        )
        return False

    def _needs_only_a_pause(self, run: RaceRun[Any], outcome: Outcome) -> bool:
        """Return whether calls with a pause between them have this outcome, and none is lost."""
        if self._subject.uses_tasks:  # any race of a task needs no more than that
            return False
        settle_s, gaps_s = run.schedule.settle_s, (run.actual_gap_s + s for s in _AROUND_S)
        paused = (Schedule(gap_s=max(gap_s, 0), settle_s=settle_s) for gap_s in gaps_s)
        return self._shows_both_calls(outcome, settle_s) and outcome in map(self._outcome, paused)

    def _shows_both_calls(self, outcome: Outcome, settle_s: float | None) -> bool:
        """Return whether the state differs from that after either call alone."""
        alone = (Schedule(order=(n, n), settle_s=settle_s) for n in (0, 1))
        return all(outcome[-1] != self._outcome(schedule)[-1] for schedule in alone)

    def _is_wrong(self, run: RaceRun[Any], outcome: Outcome) -> bool:
        """Judge an outcome that was read directly after the calls, when workers may be behind."""
        if outcome in self._allowed:
            return False
        if (settled := self._settled) is None:
            return True
        settle_s = settled.listing.schedule.settle_s
        later = self._outcome(evolve(run.schedule, settle_s=settle_s))
        if later in settled.outcomes and (
            later == outcome or self._shows_both_calls(later, settle_s)
        ):
            return False
        soon_s = 2 * self._stop_s  # the stop cannot have put them further behind
        sequential = (Schedule(order=order, settle_s=soon_s) for order in _ORDERS)
        if self._outcome(evolve(run.schedule, settle_s=soon_s)) not in map(
            self._outcome, sequential
        ):
            return True
        self._subject.notices.setdefault(
            "briefly wrong",
            f"if {self._first.label} and {self._second.label} overlap, the state is briefly"
            f" {shorten(outcome[-1][1].text)}, until {_WORKERS} change it",
        )
        return False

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
    others = [other for other in dict.fromkeys(allowed) if other not in allowed[:2]]
    return Violation(
        headline=headline,
        trial=trial,
        place=run.place,
        outcome=outcome,
        allowed=[
            (allowed[0], "in this order"),
            (allowed[1], "in reverse order"),
            *((other, "with other timing") for other in others),
        ],
        details=[("note", _FREE_THREADED)] if point and point.rank is Rank.WITHOUT_GIL else [],
    )
