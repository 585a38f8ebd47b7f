"""After one of three tasks is cancelled, the other two and later calls must still succeed.

A call may only fail as it does without a cancellation, or without the cancelled task: a `get` has
to wait if the `put` never happens.
"""

import asyncio
from collections import Counter
from contextlib import AbstractAsyncContextManager
from typing import Final

from leto_sim.class_check.case import (
    NEVER_RETURNS,
    STATE,
    Case,
    Function,
    Outcome,
    Result,
    Violation,
    describe_place,
    outcome_or_failure,
    resolve,
    run_process,
)
from leto_sim.hosts.fakes.patching import patch_method
from leto_sim.hosts.hangs import stack_of_task

_TASK_CALLS: Final = (0, 1, 0)  # by their position in the case
_HOLD_S: Final = 0.002
_VISITS_MAX: Final = 6  # of steps while all tasks wait at the same places
_SUCCEEDS: Final = Result("succeeds")
_CANCELLED: Final = Result("is cancelled")


def find_cancellation_bug(case: Case) -> Violation | None:
    """Cancel each task after each step of the event loop."""
    whole = _Run(case)
    uncancelled = whole.simulate()
    names = [case.calls[position].name for position in (*_TASK_CALLS, 0, 1)]
    for name, (_, result) in zip([*names, STATE], uncancelled, strict=False):
        case.subject.on_uninterrupted(name, result)
    without = [_Run(case, absent=victim).simulate() for victim in range(len(_TASK_CALLS))]
    for trial in case.select(range(len(whole.points))):
        case.subject.trial_count += 1
        victim, run = whole.points[trial], _Run(case, point=trial)
        outcome = outcome_or_failure(run.simulate)
        excused = {*uncancelled, *without[victim]}
        if any(result != _SUCCEEDS and (label, result) not in excused for label, result in outcome):
            return Violation(
                headline=f"cancelling {case.calls[_TASK_CALLS[victim]].label} breaks another call",
                trial=trial,
                place=run.place,
                outcome=outcome,
                allowed=[(without[victim], "without that task")],
            )
    return None


async def _use(function: Function, subject: object) -> None:
    """Make a call. If it gives a context manager, such as a lock, hold that for a moment."""
    value = function(subject)
    if not isinstance(value, AbstractAsyncContextManager):
        value = await resolve(value)
    if isinstance(value, AbstractAsyncContextManager):
        async with value:
            await asyncio.sleep(_HOLD_S)


def _result_of(task: asyncio.Task[None]) -> Result:
    if not task.done():
        return NEVER_RETURNS
    if task.cancelled():
        return Result("raises CancelledError")
    return _SUCCEEDS if (error := task.exception()) is None else Result.raised(error)


class _Run:
    """One run, in which a task is cancelled at a `point`, or is `absent` from the start.

    Attributes:
        points: For each point so far, the task that could be cancelled there.
    """

    def __init__(self, case: Case, *, point: int | None = None, absent: int | None = None) -> None:
        self.points: list[int] = []
        self.place: list[str] = []
        self._case, self._point, self._victim = case, point, absent
        self._visits = Counter[object]()
        self._tasks: list[asyncio.Task[None]] = []
        self._results: list[Result] = []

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
        calls = self._case.calls
        labels = [f"task {n}, {calls[call].label}" for n, call in enumerate(_TASK_CALLS, 1)]
        labels += [f"later, {calls[0].label}", f"last, {calls[1].label}"]
        labels += [STATE] * (self._case.subject.state is not None)
        return tuple(zip(labels, self._results, strict=False))

    async def _main(self) -> None:
        functions, timeout_s = self._case.load(), self._case.subject.timeout_s
        subject = await resolve(functions.create())
        await resolve(functions.prepare(subject))

        async def run_alone(function: Function) -> asyncio.Task[None]:
            task = asyncio.create_task(_use(function, subject))
            await asyncio.wait([task], timeout=timeout_s)
            return task

        for earlier in functions.earlier_calls:
            await run_alone(earlier)
        tasks = [asyncio.create_task(_use(functions.calls[n], subject)) for n in _TASK_CALLS]
        if self._victim is not None:
            tasks[self._victim].cancel()
        self._tasks = tasks
        await asyncio.wait(tasks, timeout=timeout_s)
        self._tasks = []
        self._results = list(map(_result_of, tasks))  # a later call might wake a forgotten task
        for function in (*functions.calls, functions.state):
            self._results.append(_result_of(await run_alone(function)))
        if self._victim is not None:
            self._results[self._victim] = _CANCELLED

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
                    self._victim, self.place = number, describe_place(stacks[number])
                    task.cancel()
