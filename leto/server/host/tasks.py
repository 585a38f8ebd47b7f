"""Tasks: procedures that wait for timers, disks or other nodes, written as generators.

A task reads like a coroutine, with `yield from` in place of `await`:

    def wait_until_up(host: Host, address: str) -> Task[None]:
        while (yield from fetch_info(host, address)) is None:
            yield from sleep(host.timers, 100_000)

There is no scheduler. A task resumes inside the callback for which it waits, so its actions have
the order that they would have with plain callbacks. The node's state may change during each wait.

Only that callback refers to a waiting task. If it is dropped, as when a probe is closed, the task
is freed and never resumes. So a task must not rely on `finally` or `with` around a wait.

Work that only needs much processor time is not a task, but a job of `leto.server.host.background`.
"""

from collections.abc import Callable, Generator, Sequence
from functools import partial
from operator import call
from typing import Any

from leto.raft.types import Micros
from leto.server.host.timers import Timer, Timers

type Operation[ValueT] = Callable[[Callable[[ValueT], None]], object]
"""A function that starts something, and is given the callback for its result."""

type Task[ResultT] = Generator[Operation[Any], Any, ResultT]
"""A generator that yields operations, and is sent their results."""


def _ignore_result(_result: object) -> None:
    pass


def start_task[ResultT](
    task: Task[ResultT], on_result: Callable[[ResultT], None] = _ignore_result
) -> None:
    """Run a task up to its first wait, and call `on_result` when it has returned."""
    drive(task, call, on_result)


def drive[StepT, ValueT, ResultT](
    steps: Generator[StepT, ValueT, ResultT],
    perform: Callable[[StepT, Callable[[ValueT], None]], object],
    on_result: Callable[[ResultT], None],
    last_result: ValueT | None = None,
) -> None:
    """Run a task that yields plain values, such as disk operations, which `perform` executes."""
    try:
        step = next(steps) if last_result is None else steps.send(last_result)
    except StopIteration as stop:
        on_result(stop.value)
    else:
        perform(step, partial(drive, steps, perform, on_result))


def wait_for[ValueT](operation: Operation[ValueT]) -> Task[ValueT]:
    """Start an operation, and return the value that it passes to its callback."""
    value: ValueT = yield operation
    return value


def wait_for_all[ValueT](operations: Sequence[Operation[ValueT]]) -> Task[list[ValueT]]:
    """Start operations together, and return their results in the order in which they finish."""
    values: list[ValueT] = []
    if operations:
        yield partial(_start_all, operations, values)
    return values


def _start_all[ValueT](
    operations: Sequence[Operation[ValueT]], values: list[ValueT], resume: Callable[[None], None]
) -> None:
    for operation in operations:
        operation(partial(_collect, len(operations), values, resume))


def _collect(count: int, values: list[Any], resume: Callable[[None], None], value: object) -> None:
    values.append(value)
    if len(values) == count:
        resume(None)


def sleep(timers: Timers, delay_us: Micros) -> Task[None]:
    """Wait for `delay_us`. With 0, wait for the next turn."""
    yield partial(_call_in, timers, delay_us)


def _call_in(timers: Timers, delay_us: Micros, resume: Callable[[None], None]) -> None:
    timers.call_in(delay_us, partial(resume, None))


class Sleeper:
    """The pauses of one task, which other code can shorten or cancel."""

    def __init__(self, timers: Timers) -> None:
        self._timer = Timer(timers, self._on_timer)
        self._resume: Callable[[None], None] = _ignore_result

    def sleep(self, delay_us: Micros) -> Task[None]:
        """Wait for `delay_us`, or until `wake` is called."""
        yield partial(self._start, delay_us)

    def wake(self) -> None:
        """End the current pause in the next turn, if there is one."""
        if self._timer.deadline is not None:
            self._timer.set_in(0)

    def close(self) -> None:
        """Cancel the task in its current pause, or else in its next one."""
        self._timer.close()
        self._resume = _ignore_result

    def _start(self, delay_us: Micros, resume: Callable[[None], None]) -> None:
        self._resume = resume
        self._timer.set_in(delay_us)

    def _on_timer(self) -> None:
        resume, self._resume = self._resume, _ignore_result
        resume(None)
