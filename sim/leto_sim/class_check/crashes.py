"""After a crash during a call, a new process must find the state from before or after the call.

The state *after* is read from the object that has made the call. Reading it from the files would
accept a call that leaves its change in a buffer.
"""

import asyncio
import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final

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
    finish_async,
    is_async,
    outcome_or_failure,
    run_process,
)
from leto_sim.hosts import Host
from leto_sim.hosts.current import outside
from leto_sim.hosts.points import Interruption, Point
from leto_sim.hosts.storage.power_loss import Loss, PowerLoss

# At each point, the power is cut once for each of these. True loses all that was not synced, or
# returns to an earlier state; False loses a random part. A kill, which loses nothing, comes first.
_LOSES_EVERYTHING: Final = (True, True, True, False, False, False)


def find_crash_bug(case: Case, *, cuts_power: bool) -> Violation | None:
    """Crash before each effect of the case's call, and after its return."""
    (call,), subject = case.calls, case.subject
    whole = _Run(case)
    before, after = _Run(case).state_before(), whole.state_after()
    subject.on_uninterrupted(call.name, whole.call_result)
    if whole.call_result == NEVER_RETURNS:
        return None
    for ((_, result),) in (before, after):
        subject.on_uninterrupted(STATE, result)
    check_repeatable(after, _Run(case).state_after(seed=1), has_workers=whole.has_workers)
    crashes_per_point = 1 + len(_LOSES_EVERYTHING) * cuts_power
    for trial in case.select(range((whole.point_count + 1) * crashes_per_point)):
        point, variant = divmod(trial, crashes_per_point)
        has_returned = point == whole.point_count
        subject.trial_count += bool(whole.point_count)
        run = _Run(case, point, _loss_seed(trial, variant) if variant else None)
        outcome = outcome_or_failure(run.state_after_crash)
        allowed = [(before, "before the call"), (after, "after the call")]
        allowed = allowed[1:] if has_returned and subject.is_durable else allowed
        if all(outcome != state for state, _ in allowed):
            details = [
                ("lost", f"{loss.path}: {loss.description}\n{loss.remedy}") for loss in run.losses
            ]
            crash = (
                f"{'a power cut' if variant else 'a kill'} {'after' if has_returned else 'during'}"
            )
            if outcome == before:
                details.append(("note", "if a crash may undo a finished call, pass durable=False"))
            return Violation(
                headline=f"{crash} {call.title} "
                + ("undoes it" if outcome == before else "leaves a wrong state"),
                trial=trial,
                place=run.place,
                outcome=outcome,
                allowed=allowed,
                details=details,
            )
    return None


def _loss_seed(trial: int, variant: int) -> int:
    """Return a seed for `Host.cut_power` that loses as much as the variant asks for."""
    return next(
        seed
        for seed in count(trial << 16)
        if (probability := PowerLoss(seed, ()).loss_probability)
        and (probability == 1) == _LOSES_EVERYTHING[variant - 1]
    )


class _Process:
    """The object in one process, with an event loop for the calls that are async."""

    def __init__(self, case: Case) -> None:
        self.functions, self._runner = case.load(), asyncio.Runner()
        self._subject = self.functions.create()
        if inspect.isawaitable(self._subject):
            self._subject = self._runner.get_loop().run_until_complete(self._subject)

    def call(self, function: Callable[[Any], object]) -> object:
        if is_async(value := function(self._subject)):
            return self._runner.get_loop().run_until_complete(finish_async(value))
        return finish(value)


class _Run:
    """One run: a process prepares the files, a second makes the call, and a third reads them."""

    def __init__(self, case: Case, point: int | None = None, loss_seed: int | None = None) -> None:
        self.point_count = 0
        self.place = ["after the call has returned"]
        self.call_result = self._state = NEVER_RETURNS
        self.losses: list[Loss] = []
        self._is_prepared = self.has_workers = False
        self._case, self._point, self._loss_seed = case, point, loss_seed

    def state_before(self) -> Outcome:
        return self._simulate(self._reopen)

    def state_after(self, seed: int = 0) -> Outcome:
        def main(host: Host) -> None:
            process = self._make_call(host)
            self._read(lambda: process)

        return self._simulate(main, seed=seed)

    def state_after_crash(self) -> Outcome:
        def main(host: Host) -> None:
            _alive = self._make_call(host)  # finalizing it would flush its files
            self._crash(host)

        return self._simulate(main, self._reopen)

    def _simulate(self, *mains: Callable[[Host], object], seed: int = 0) -> Outcome:
        case = self._case

        def test(host: Host) -> None:
            assert host.disk is not None, "the world has hosts"
            if case.subject.prepare or case.earlier_calls:
                run_process(host, self._prepare, case.subject.timeout_s)
                if not self._is_prepared:
                    raise ValueError("create and prepare have not returned within timeout_s")
                with outside():
                    host.disk.restore(host.disk.read_tree())  # as if that was long ago
            for main in mains:
                run_process(host, partial(main, host), case.subject.timeout_s)

        world = case.simulate(test, seed)
        self.losses = [loss for entry in world.journal.entries for loss in entry.losses]
        self.has_workers = world.kernel.thread_count > len(world.kernel.processes)
        return ((STATE, self._state),)

    def _prepare(self) -> None:
        process = _Process(self._case)
        process.call(process.functions.prepare)
        self._is_prepared = True
        for earlier in process.functions.earlier_calls:
            with suppress(Exception):
                process.call(earlier)

    def _make_call(self, host: Host) -> _Process:
        def is_due(_point: Point) -> bool:
            self.point_count += 1
            return self.point_count - 1 == self._point

        def crash(point: Point) -> None:
            self.place = [f"before the system call {point.name}", *describe_place(point.callers())]
            self._crash(host)

        process, interruption = _Process(self._case), Interruption(is_due, crash)
        host.points.pending.append(interruption)
        try:
            process.call(process.functions.calls[0])
            self.call_result = Result("returns")
        except Exception as error:  # noqa: BLE001 - a call that raises must leave a valid state too
            self.call_result = Result.raised(error)
        interruption.is_pending = False
        return process

    def _crash(self, host: Host) -> None:
        if self._loss_seed is None:
            host.kill()
        else:
            host.cut_power(seed=self._loss_seed)

    def _reopen(self, _host: Host) -> None:
        self._read(lambda: _Process(self._case))

    def _read(self, find_process: Callable[[], _Process]) -> None:
        try:
            process = find_process()
            self._state = Result.of(process.call(process.functions.state))
        except Exception as error:  # noqa: BLE001 - it is the result
            self._state = Result.raised(error)
