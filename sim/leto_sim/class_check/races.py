"""Two calls in two threads must have the outcome of one of their two sequential orders.

The first call stops at one point, and the second runs there until it returns or has to wait.
"""

import inspect
import threading
import time
from collections.abc import Callable
from functools import partial
from traceback import walk_stack
from types import FrameType
from typing import Final

from leto_sim.class_check.case import (
    NEVER_RETURNS,
    STATE,
    Case,
    Outcome,
    Result,
    Violation,
    check_repeatable,
    describe_place,
    finish,
    is_async,
    outcome_or_failure,
    run_process,
)
from leto_sim.class_check.switch_points import SwitchPoints

_SETTLE_S: Final = 0.005  # for the threads that a call has woken
_FREE_THREADED: Final = "with the GIL, CPython does not switch threads here; without it, it does"


def find_race(case: Case) -> Violation | None:
    """Interrupt the case's first call at each point with its second."""
    first, second = case.calls
    warm_up, backwards = _Run(case), _Run(case, is_reversed=True)
    other_seed, reversed_outcome = warm_up.simulate(seed=1), backwards.simulate()
    forwards = _Run(case, is_traced=True)
    allowed = [forwards.simulate(), reversed_outcome]
    for outcome in allowed:
        for name, (_, result) in zip((first.name, second.name, STATE), outcome, strict=True):
            case.subject.on_uninterrupted(name, result)
    check_repeatable(other_seed, allowed[0])
    # The second call may sleep or sync. If it takes much longer, it waits for the first.
    switch_s = 3 * max(run.second_duration_s for run in (warm_up, forwards, backwards)) + _SETTLE_S
    with_gil = forwards.points.with_gil
    for point in case.select(sorted(range(len(with_gil)), key=lambda point: not with_gil[point])):
        case.subject.trial_count += 1
        run = _Run(case, is_traced=True, point=point, switch_s=switch_s)
        if (outcome := outcome_or_failure(run.simulate)) not in allowed:
            return Violation(
                headline=f"{first.label} races with {second.label} in another thread",
                trial=point,
                place=run.place,
                outcome=outcome,
                allowed=[(allowed[0], "in this order"), (allowed[1], "in reverse order")],
                details=[] if with_gil[point] else [("note", _FREE_THREADED)],
            )
    return None


class _AsyncCall(TypeError):
    """A call has returned a coroutine, which no thread would run."""


class _Caller:
    """A call in a thread of its own, because it may never return."""

    def __init__(self, call: Callable[[], object]) -> None:
        self.duration_s = 0.0
        self._call, self._thread = call, threading.Thread(target=self._run)
        self._describe: Callable[[], Result] = lambda: NEVER_RETURNS

    def wait(self, timeout_s: float) -> None:
        """Start the call unless it has started, and wait until it returns or the time is up."""
        if self._thread.ident is None:
            self._thread.start()
        self._thread.join(timeout_s)

    def result(self) -> Result:
        """Describe the result as it is now, because it may be a live part of the object."""
        return self._describe()

    def _run(self) -> None:
        began_s = time.monotonic()
        try:
            self._describe = partial(Result.of, self._call())
        except _AsyncCall:
            raise
        except Exception as error:  # noqa: BLE001 - it is the result
            self._describe = partial(Result.raised, error)
        self.duration_s = time.monotonic() - began_s


def _call(function: Callable[[object], object], subject: object) -> object:
    return finish(_reject_async(function(subject)))


def _reject_async(value: object) -> object:
    if inspect.iscoroutine(value):
        value.close()
    elif inspect.isawaitable(value) or not is_async(value):  # a future runs without an await
        return value
    name = getattr(value, "__qualname__", "a call")
    raise _AsyncCall(f'{name} is async, so check it with against="cancel"')


class _Run:
    """One run of both calls, in which the second begins at a `point` of the first, or after it."""

    def __init__(
        self,
        case: Case,
        *,
        is_reversed: bool = False,
        is_traced: bool = False,
        point: int | None = None,
        switch_s: float = 0.0,
    ) -> None:
        self.points = SwitchPoints(point, self._switch)
        self.place: list[str] = []
        self.second_duration_s = 0.0
        self._case, self._switch_s = case, switch_s
        self._is_reversed, self._is_traced = is_reversed, is_traced
        self._callers: list[_Caller] = []
        self._results: list[Result] = []

    def simulate(self, seed: int = 0) -> Outcome:
        self._case.simulate(lambda host: run_process(host, self._main), seed)
        labels = [*(call.label for call in self._case.calls), STATE]
        return tuple(zip(labels, self._results, strict=True))

    def _main(self) -> None:
        functions, timeout_s = self._case.load(), self._case.subject.timeout_s
        subject = _reject_async(functions.create())
        _call(functions.prepare, subject)
        for earlier in functions.earlier_calls:
            _Caller(partial(_call, earlier, subject)).wait(timeout_s)
        first, second = (partial(_call, call, subject) for call in functions.calls)
        if self._is_traced:
            first = partial(self.points.trace, first)
            second = partial(SwitchPoints(None, self._switch).trace, second)  # it may spin
        callers = self._callers = [_Caller(first), _Caller(second)]
        try:
            leading, following = callers[::-1] if self._is_reversed else callers
            for caller in (leading, following, leading):  # one call may wait for the other
                caller.wait(timeout_s + self._switch_s)
            time.sleep(_SETTLE_S)
            self._results = [caller.result() for caller in callers]
            self.second_duration_s = callers[1].duration_s
            reader = _Caller(partial(_call, functions.state, subject))
            reader.wait(timeout_s)
            self._results.append(reader.result())
        finally:
            self._callers = []  # so that the object is finalized within the simulation

    def _switch(self, frame: FrameType) -> None:
        self.place = describe_place(caller for caller, _ in walk_stack(frame))
        self._callers[1].wait(self._switch_s)
