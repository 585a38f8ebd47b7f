"""After one of three tasks is cancelled, the other two and later calls must still succeed.

A call may only fail as it does without a cancellation, or without the cancelled task: a `get` has
to wait if the `put` never happens.

A pool survives the loss of one slot. So a call is also made many times in a row, and cancelled at
the same point each time.

A later call may repair what a cancellation has left, such as a flag. So `state` is also read in
runs without later calls. These are separate runs, because `state` may change the object.
"""

import asyncio
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Final

from leto_sim.class_check.calls import Call
from leto_sim.class_check.case import (
    NEVER_RETURNS,
    STATE,
    Case,
    Function,
    Functions,
    Outcome,
    Result,
    Violation,
    call_in_task,
    describe_place,
    finish_async,
    outcome_or_failure,
    resolve,
    run_process,
)
from leto_sim.hosts.fakes.patching import patch_method
from leto_sim.hosts.hangs import stack_of_task

_TASK_CALLS: Final = (0, 1, 0)  # by their position in the case
_VISITS_MAX: Final = 6  # of steps while all tasks wait at the same places
_ITEMS_MAX: Final = 20  # of an async generator
_REPETITIONS: Final = 100
_REPETITION_TIMEOUTS: Final = 5  # no repetition begins after this multiple of `timeout_s`
_SUCCEEDS: Final = Result("succeeds")
_CANCELLED: Final = Result("is cancelled")
_WRONG_STATE: Final = "leaves a wrong state"
_call: Final = partial(call_in_task, items_max=_ITEMS_MAX)


def find_cancellation_bug(case: Case) -> Violation | None:
    """Cancel each task after each step of the event loop."""
    whole = _ConcurrentRun(case)
    uncancelled = whole.simulate()
    names = [case.calls[position].name for position in (*_TASK_CALLS, 0, 1)]
    for name, (_, result) in zip([*names, STATE], uncancelled, strict=False):
        case.subject.on_uninterrupted(name, result)
    partial_runs = [_ConcurrentRun(case, absent=victim) for victim in range(len(_TASK_CALLS))]
    without = [run.simulate() for run in partial_runs]
    references = [
        cache(
            partial(
                _read_states,
                case,
                [partial(_ConcurrentRun, case, absent=n) for n in (None, victim)],
            )
        )
        for victim in range(len(_TASK_CALLS))
    ]
    for trial in case.select(range(len(whole.points))):
        case.subject.trial_count += 1
        victim, run = whole.points[trial], _ConcurrentRun(case, point=trial)
        call, outcome = case.calls[_TASK_CALLS[victim]], outcome_or_failure(run.simulate)
        if failures := _new_failures(outcome, uncancelled + without[victim]):
            return Violation(
                headline=f"cancelling {call.title} {_describe_harm(failures, 'another')}",
                trial=trial,
                place=run.place,
                outcome=outcome,
                allowed=[(without[victim], "without that task")],
            )
        new_run = partial(_ConcurrentRun, case, point=trial)
        if violation := _check_state(case, call, trial, new_run, references[victim]):
            return violation
        if run.is_swallowed:
            case.subject.notices.setdefault(
                f"swallowed {call.name}",
                f"{call.label} swallows its cancellation, which defeats a timeout around it. It was"
                f" cancelled at {''.join(run.place[:1])}",
            )
        # This need not be a bug: a pool may close the connection of a cancelled query.
        if run.state not in (whole.state, partial_runs[victim].state):
            case.subject.notices[f"cancel {call.name}"] = (
                f"cancelling {call.label} leaves the state {run.state.text}, and not"
                f" {whole.state.text}; to check the state after a cancellation, assert in state"
            )
    return _find_leak(case, len(whole.points)) if names[0] == names[1] else None


def _find_leak(case: Case, first_trial: int) -> Violation | None:
    whole = _RepeatedRun(case)
    uncancelled = whole.simulate()
    without = _RepeatedRun(case, durations_s=()).simulate()
    once = partial(_RepeatedRun, case, durations_s=[0])  # so that no other task repairs the state
    reference = cache(partial(_read_states, case, [once, partial(once, durations_s=())]))
    for trial in case.select(range(first_trial, first_trial + whole.point_count)):
        case.subject.trial_count += 1
        run = _RepeatedRun(case, trial - first_trial, whole.durations_s)
        call, outcome = case.calls[0], outcome_or_failure(run.simulate)
        if failures := _new_failures(outcome, uncancelled + without):
            return Violation(
                headline=f"cancelling {call.title} repeatedly {_describe_harm(failures, 'a later')}",
                trial=trial,
                place=run.place,
                outcome=outcome,
                allowed=[(uncancelled, "without cancellations")],
            )
        new_run = partial(once, trial - first_trial)
        if violation := _check_state(case, call, trial, new_run, reference):
            return violation
    return None


def _check_state(
    case: Case,
    call: Call,
    trial: int,
    new_run: Callable[[], _Run],
    read_references: Callable[[], Sequence[Outcome]],
) -> Violation | None:
    """Repeat a run without the later calls, and report an assertion that then fails in `state`."""
    if case.subject.state is None:
        return None
    if not _ends_with_assertion(new_run().read_state(0)):
        return None
    run = new_run()
    outcome = run.read_state(case.subject.timeout_s)  # a clean-up may go on in the background
    if not _ends_with_assertion(outcome):
        return None
    references = read_references()
    if any(reference[-1] != (STATE, _SUCCEEDS) for reference in references):
        return None
    return Violation(
        headline=f"cancelling {call.title} {_WRONG_STATE}",
        trial=trial,
        place=run.place,
        outcome=outcome,
        allowed=[(references[0], "without a cancellation")],
    )


def _ends_with_assertion(outcome: Outcome) -> bool:
    label, result = outcome[-1]
    return label == STATE and result.error is not None and result.error.is_assertion


def _read_states(case: Case, new_runs: Sequence[Callable[[], _Run]]) -> list[Outcome]:
    return [new_run().read_state(case.subject.timeout_s) for new_run in new_runs]


def _new_failures(outcome: Outcome, excused: Outcome) -> list[str]:
    """Return the labels of the calls that have failed, unless an `excused` one has that result."""
    return [
        label for label, result in outcome if result != _SUCCEEDS and (label, result) not in excused
    ]


def _describe_harm(failures: Sequence[str], which: str) -> str:
    return _WRONG_STATE if failures == [STATE] else f"breaks {which} call"


def _result_of(task: asyncio.Task[object]) -> Result:
    if not task.done():
        return NEVER_RETURNS
    if task.cancelled():
        return Result("raises CancelledError")
    return _SUCCEEDS if (error := task.exception()) is None else Result.raised(error)


class _Run(ABC):
    """One run, in which a task is cancelled at a `point`, and then each call is made once more.

    Attributes:
        points: For each point of the latest tasks, the task that could be cancelled there.
        place: Where the first cancelled task was waiting.
        state: The state at the end.
    """

    def __init__(self, case: Case, point: int | None) -> None:
        self.points: list[int] = []
        self.place: list[str] = []
        self.state = NEVER_RETURNS
        self._case, self._point = case, point
        self._victim: int | None = None
        self._visits = Counter[object]()
        self._tasks: list[asyncio.Task[object]] = []
        self._outcome: list[tuple[str, Result]] = []
        self._state_wait_s: float | None = None

    def read_state(self, wait_s: float) -> Outcome:
        """Simulate the run, but wait for some time instead of making the later calls."""
        self._state_wait_s = wait_s
        return outcome_or_failure(self.simulate)

    def simulate(self) -> Outcome:
        run_step = vars(asyncio.Handle)["_run"]

        def step(handle: asyncio.Handle) -> None:
            run_step(handle)
            if self._tasks and self._tasks[0].get_loop() is asyncio.get_running_loop():
                self._after_step()

        def main() -> None:  # `asyncio.run` would wait for the tasks that hang
            asyncio.Runner().get_loop().run_until_complete(self._main())

        with patch_method(asyncio.Handle, "_run", step):
            self._case.simulate(lambda host: run_process(host, main))
        return tuple(self._outcome)

    async def _main(self) -> None:
        functions, timeout_s = self._case.load(), self._case.subject.timeout_s
        subject = await resolve(functions.create())
        await finish_async(functions.prepare(subject))

        async def run_alone(function: Function) -> asyncio.Task[object]:
            task = asyncio.create_task(_call(function, subject))
            await asyncio.wait([task], timeout=timeout_s)
            return task

        for earlier in functions.earlier_calls:
            await run_alone(earlier)
        await self._make_calls(functions, subject)
        if self._state_wait_s is None:
            later = zip(("later", "last"), self._case.calls, functions.calls, strict=True)
            for when, call, function in later:
                result = _result_of(await run_alone(function))
                self._outcome.append((f"{when}, {call.label}", result))
        else:
            await asyncio.sleep(self._state_wait_s)
        if self._case.subject.state is not None:
            result = _result_of(reader := await run_alone(functions.state))
            self._outcome.append((STATE, result))
            self.state = Result.of(reader.result()) if result == _SUCCEEDS else result

    @abstractmethod
    async def _make_calls(self, functions: Functions, subject: object) -> None:
        """Start the tasks that may be cancelled, and `_watch` them."""

    async def _watch(self, tasks: list[asyncio.Task[object]], absent: int | None = None) -> None:
        """Wait for new tasks, and cancel one at the run's point, or the `absent` one at once."""
        self._tasks, self._victim, self.points = tasks, absent, []
        self._visits.clear()
        if absent is not None:
            tasks[absent].cancel()
        await asyncio.wait(tasks, timeout=self._case.subject.timeout_s)
        self._tasks = []

    def _after_step(self) -> None:
        stacks = [stack_of_task(task) for task in self._tasks]
        places = tuple([tuple([frame.f_lasti for frame in stack]) for stack in stacks])
        self._visits[places] += 1
        if self._victim is not None or self._visits[places] > _VISITS_MAX:
            return
        for number, task in enumerate(self._tasks):
            if getattr(task.get_coro(), "cr_suspended", False):
                self.points.append(number)
                if len(self.points) - 1 == self._point:
                    self._victim, self.place = number, self.place or describe_place(stacks[number])
                    task.cancel()


class _ConcurrentRun(_Run):
    """A run with three tasks at once, of which one may be `absent` from the start."""

    def __init__(self, case: Case, *, point: int | None = None, absent: int | None = None) -> None:
        super().__init__(case, point)
        self.is_swallowed = False  # whether the cancelled task has gone on as if it were not
        self._absent = absent
        self._cancelled: list[asyncio.Task[object]] = []

    async def _main(self) -> None:
        await super()._main()
        if self._cancelled:
            task = self._cancelled.pop()
            await asyncio.wait([task], timeout=self._case.subject.timeout_s)  # for its clean-up
            self.is_swallowed = _result_of(task) in {_SUCCEEDS, NEVER_RETURNS}

    async def _make_calls(self, functions: Functions, subject: object) -> None:
        tasks = [asyncio.create_task(_call(functions.calls[n], subject)) for n in _TASK_CALLS]
        await self._watch(tasks, self._absent)
        for number, result in enumerate(map(_result_of, tasks)):  # before a later call wakes one
            label = f"task {number + 1}, {self._case.calls[_TASK_CALLS[number]].label}"
            self._outcome.append((label, _CANCELLED if number == self._victim else result))
        if self._victim is not None:
            self._cancelled.append(tasks[self._victim])


class _RepeatedRun(_Run):
    """A run that repeats the first call, in one task at a time.

    Each repetition takes at least as long as `durations_s` says. Otherwise, cancelled calls would
    follow each other faster than finished ones, and could exceed a rate limit.

    Attributes:
        durations_s: How long each repetition has taken, up to the first that never returns.
        point_count: The highest number of points in a repetition.
    """

    def __init__(
        self,
        case: Case,
        point: int | None = None,
        durations_s: Sequence[float] = (0,) * _REPETITIONS,
    ) -> None:
        super().__init__(case, point)
        self.durations_s: list[float] = []
        self.point_count = 0
        self._durations_min_s = durations_s

    async def _make_calls(self, functions: Functions, subject: object) -> None:
        deadline_s = time.monotonic() + _REPETITION_TIMEOUTS * self._case.subject.timeout_s
        for duration_s in self._durations_min_s:
            began_s = time.monotonic()
            task = asyncio.create_task(_call(functions.calls[0], subject))
            await self._watch([task])
            if _result_of(task) == NEVER_RETURNS or time.monotonic() > deadline_s:
                return
            await asyncio.sleep(began_s + duration_s - time.monotonic())
            self.durations_s.append(time.monotonic() - began_s)
            self.point_count = max(self.point_count, len(self.points))
