"""One run of two calls, in two threads or in two tasks of one event loop.

The threads and tasks that the object starts itself are its *workers*.
"""

import asyncio
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from enum import Enum
from functools import partial
from types import FrameType, ModuleType
from typing import Any, Final

import attrs

from leto_sim.class_check.callers import (
    Caller,
    CheckThread,
    TaskCaller,
    ThreadCaller,
    call_in_thread,
)
from leto_sim.class_check.case import (
    STATE,
    Case,
    Function,
    Functions,
    Outcome,
    Result,
    call_in_task,
    describe_place,
    finish_async,
    resolve,
    run_process,
)
from leto_sim.class_check.instructions import InstructionTracer
from leto_sim.class_check.switch_points import SwitchPoint, SwitchPoints
from leto_sim.hosts import Host
from leto_sim.hosts.current import CURRENT
from leto_sim.hosts.fakes.patching import patch_method
from leto_sim.hosts.hangs import stack_of_task
from leto_sim.hosts.points import Point
from leto_sim.hosts.threads import SimulatedThread
from leto_sim.hosts.tracing import TRACING
from leto_sim.world.time import SECOND

MOMENT_S: Final = 0.005
"""Enough time for the threads that a call has woken, unless they sleep or sync."""

_TIMERS_MAX: Final = 20  # that a run waits for, because a worker may be periodic
_SYNCS_S: Final = 0.1  # for the waits of workers that are not timers


class Target(Enum):
    """Whose points a run looks at."""

    NOBODY = "nobody"
    FIRST_CALL = "the first call"
    WORKERS = "the workers"


@attrs.frozen(kw_only=True)
class Schedule:
    """When the calls of a run begin.

    Attributes:
        order: The positions of the calls, in the order in which they begin. If both are equal,
            the other call is not made.
        is_back_to_back: Whether no worker runs between the two calls.
        gap_s: The time between the calls; None to wait for the workers' timers.
        settle_s: The time before the state is read; None to wait for the workers' timers.
        point: Where the `target` is stopped.
        stop_s: The longest time for which it is stopped.
        only_delays: Whether the second call does not begin at the point.
    """

    order: tuple[int, int] = (0, 1)
    is_back_to_back: bool = False
    gap_s: float | None = 0.0
    settle_s: float | None = MOMENT_S
    target: Target = Target.NOBODY
    point: SwitchPoint | None = None
    stop_s: float = 0.0
    only_delays: bool = False
    seed: int = 0


class RaceRun[CallerT: Caller](ABC):
    """One run of a case.

    Attributes:
        place: Where a thread or task was stopped; empty if none was.
        stopped_s: For how long it was stopped.
        actual_gap_s: The time from the end of the first call to the start of the second.
        work_s: The longest time that the run has waited for the workers' timers.
        has_distant_timer: Whether it has given up waiting for one.
    """

    def __init__(self, case: Case, schedule: Schedule) -> None:
        self.schedule = schedule
        self.points = SwitchPoints(
            schedule.point, self._stop_thread, schedule.target is Target.WORKERS
        )
        self.place: list[str] = []
        self.second_duration_s = self.stopped_s = self.actual_gap_s = self.work_s = 0.0
        self.has_workers = self.has_distant_timer = False
        self._case, self._timeout_s = case, case.subject.timeout_s
        self._callers: list[CallerT] = []  # the two calls, and then all others
        self._watched: list[threading.Thread] = []
        self._results: list[Result] = []

    def simulate(self) -> Outcome:
        def main(host: Host) -> None:
            CURRENT.thread.process.observer = self
            try:
                self._main(host, self._case.load())
            finally:  # so that the object is finalized within the simulation
                self.points.is_active, self._callers, self._watched = False, [], []

        self._case.simulate(lambda host: run_process(host, partial(main, host)), self.schedule.seed)
        labels = [*(call.label for call in self._case.calls), STATE]
        return tuple(zip(labels, self._results, strict=True))

    @abstractmethod
    def _main(self, host: Host, functions: Functions) -> None:
        """Create the object, and `_make_calls`."""

    @abstractmethod
    def _new_caller(self, function: Function, subject: object, position: int) -> CallerT:
        """Return the caller that will have this position in `_callers`."""

    # --- Following the schedule ---

    def _make_calls(self, functions: Functions, subject: object) -> None:
        calls = *functions.calls, functions.state, *functions.earlier_calls
        self._callers = [self._new_caller(call, subject, n) for n, call in enumerate(calls)]
        first, second, reader, *earlier = self._callers
        for caller in earlier:
            caller.wait(self._timeout_s)
        module = subject.__name__ if type(subject) is ModuleType else type(subject).__module__
        self.points.class_package = module.partition(".")[0]
        first.on_ended.append(partial(setattr, self.points, "is_after_return", True))  # noqa: FBT003
        second.on_ended.append(partial(setattr, self.points, "is_active", False))  # noqa: FBT003
        self._call_in_order(*(self._callers[position] for position in self.schedule.order))
        self.points.is_over = True
        if self.schedule.only_delays and self.place and not self.stopped_s:
            time.sleep(self.schedule.stop_s)  # no call has waited for the stopped worker
        self._let_workers_run(self.schedule.settle_s)
        self._results = [first.result(), second.result()]
        self.second_duration_s = second.duration_s
        self.actual_gap_s = second.began_s - first.began_s - first.duration_s
        reader.wait(self._timeout_s)
        self._results.append(reader.result())

    def _call_in_order(self, leading: CallerT, following: CallerT) -> None:
        schedule, first = self.schedule, self._callers[0]
        timeout_s = self._timeout_s + schedule.stop_s
        leading.successor = following if schedule.is_back_to_back else None
        self.points.is_active = leading is first
        leading.wait(timeout_s)
        self._let_workers_run(schedule.gap_s)
        if following is first or schedule.target is Target.WORKERS:
            self.points.is_active, self.points.is_over = following is first, following is not first
        following.wait(timeout_s)
        leading.wait(timeout_s)  # it may have waited for the other

    def _let_workers_run(self, duration_s: float | None) -> None:
        if duration_s is not None:
            time.sleep(duration_s)
            return
        began_s, margin_s = time.monotonic(), min(_SYNCS_S, self._timeout_s)
        time.sleep(margin_s)
        for number in range(_TIMERS_MAX):
            timer_us = min(CURRENT.thread.process.pending_timers_us(), default=None)
            if timer_us is None:
                break
            if time.monotonic() + timer_us / SECOND > began_s + self._timeout_s + margin_s:
                self.has_distant_timer |= not number
                break
            time.sleep(max(timer_us, 0) / SECOND + MOMENT_S)
        self.work_s = max(self.work_s, time.monotonic() - began_s + margin_s)

    # --- Stopping a thread ---

    def on_thread_started(self, thread: SimulatedThread) -> None:
        if not isinstance(thread.real_thread, CheckThread):
            self.has_workers = True
            if self.schedule.target is Target.WORKERS:
                self._watched.append(thread.real_thread)
                InstructionTracer(self.points).install()

    def on_point(self, point: Point) -> None:
        if point.thread.real_thread in self._watched:
            self.points.on_system_call(point)

    def _stop_thread(self, stack: Sequence[FrameType]) -> None:
        self.place, began_s = describe_place(stack), time.monotonic()
        if self.schedule.only_delays:
            time.sleep(self.schedule.stop_s)
        else:
            self._callers[1].wait(self.schedule.stop_s)
            if self.schedule.target is Target.WORKERS:  # the call may have woken another worker
                time.sleep(MOMENT_S)
        self.stopped_s = time.monotonic() - began_s


class ThreadRun(RaceRun[ThreadCaller]):
    """A run in which each call has a thread."""

    def _main(self, host: Host, functions: Functions) -> None:  # noqa: ARG002
        subject = functions.create()
        call_in_thread(functions.prepare, subject)
        self._make_calls(functions, subject)

    def _new_caller(self, function: Function, subject: object, position: int) -> ThreadCaller:
        call, target = partial(call_in_thread, function, subject), self.schedule.target
        if target is Target.FIRST_CALL and position == 0:
            return ThreadCaller(partial(self._call_with_points, call))
        if target is not Target.NOBODY and position <= 1:  # it may spin while the other is stopped
            return ThreadCaller(partial(InstructionTracer(None).trace, call))
        return ThreadCaller(call)

    def _call_with_points(self, call: Callable[[], object]) -> object:
        self._watched.append(threading.current_thread())
        try:
            return InstructionTracer(self.points).trace(call)
        finally:
            self._watched.clear()


class TaskRun(RaceRun[TaskCaller]):
    """A run in which each call has a task, even if it is an ordinary function."""

    _loop: asyncio.AbstractEventLoop

    def simulate(self) -> Outcome:
        run_step = vars(asyncio.Handle)["_run"]

        def step(handle: asyncio.Handle) -> None:
            with TRACING:
                task = _task_of(handle)
                if task is not None and self._is_target(task) and self.points.stops_task(task):
                    self._stop_task(task, partial(run_step, handle))
                    return
            run_step(handle)

        with patch_method(asyncio.Handle, "_run", step):
            return super().simulate()

    def _main(self, host: Host, functions: Functions) -> None:
        def make_calls(subject: object) -> None:
            self._make_calls(functions, subject)
            host.kill()  # a call may block the loop, so it cannot be asked to stop

        async def begin() -> None:
            subject = await resolve(functions.create())
            await finish_async(functions.prepare(subject))
            CheckThread(target=make_calls, args=[subject]).start()

        self._loop = asyncio.Runner().get_loop()
        try:
            self._loop.run_until_complete(begin())
            while True:  # a call may stop the loop
                self._loop.run_forever()
        finally:
            del self._loop

    def _new_caller(self, function: Function, subject: object, position: int) -> TaskCaller:  # noqa: ARG002
        return TaskCaller(partial(call_in_task, function, subject), self._loop)

    def _make_calls(self, functions: Functions, subject: object) -> None:
        self.has_workers |= bool(asyncio.all_tasks(self._loop))
        super()._make_calls(functions, subject)

    def _is_target(self, task: asyncio.Task[Any]) -> bool:
        if not self._callers or task.get_loop() is not self._loop:
            return False
        if task is self._callers[0].task:
            return self.schedule.target is Target.FIRST_CALL
        is_worker = all(task is not caller.task for caller in self._callers)
        self.has_workers |= is_worker
        return is_worker and self.schedule.target is Target.WORKERS

    def _stop_task(self, task: asyncio.Task[Any], step: Callable[[], None]) -> None:
        """Put off the next step of a task, as if what it awaits had taken longer."""
        self.place = describe_place(stack_of_task(task)) or ["at an await"]
        loop, second, began_s, steps = self._loop, self._callers[1], time.monotonic(), [step]

        def resume() -> None:
            if steps:
                self.stopped_s = time.monotonic() - began_s
                steps.pop()()

        if not self.schedule.only_delays:
            second.begin()
            second.on_ended.append(partial(loop.call_soon, resume))
        loop.call_later(self.schedule.stop_s, resume)


def _task_of(handle: Any) -> asyncio.Task[Any] | None:  # noqa: ANN401 - its fields are private
    """Return the task that a callback of the event loop runs, if any."""
    callback = handle._callback  # noqa: SLF001
    task = getattr(callback, "__self__", None)
    return task if isinstance(task, asyncio.Task) and callback != task.cancel else None
