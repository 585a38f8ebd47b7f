"""Cooperative scheduling of long jobs, so that they do not block other clients.

A job is a generator (`leto.steps`). The node runs one step of one job per turn, in round-robin
order. Any state may change between two steps, so a job reads frozen views, and uses the node's live
state only in its last step.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from leto.server.host.timers import Timer, Timers
from leto.steps import Steps

_STEP_PAUSE_US: Final = 0  # simulations raise it, so that more happens while a short job runs


def _always() -> bool:
    """Return True; this is the default `is_needed` of a job that is never cancelled."""
    return True


class BackgroundJobs:
    """A round-robin scheduler for long jobs."""

    def __init__(self, timers: Timers) -> None:
        self._jobs: deque[tuple[Steps[None], Callable[[], bool]]] = deque()
        self._step_timer = Timer(timers, self._run_next_step)

    def add(self, steps: Steps[None], is_needed: Callable[[], bool] = _always) -> None:
        """Queue a job to start in a later turn. It is cancelled once `is_needed` returns false."""
        self._jobs.append((steps, is_needed))
        self._step_timer.set_in(_STEP_PAUSE_US)

    def _run_next_step(self) -> None:
        """Run one step of the first job, and move the job to the back unless it has finished.

        The job is dropped instead if its `is_needed` callback returns false. The `for` loop only
        advances the generator once: its body runs unless the generator is exhausted.
        """
        steps, is_needed = self._jobs.popleft()
        if is_needed():
            for _ in steps:
                self._jobs.append((steps, is_needed))
                break
        if self._jobs:
            self._step_timer.set_in(_STEP_PAUSE_US)

    def check_invariants(self) -> None:
        """Assert that no job has been forgotten."""
        assert bool(self._jobs) == (self._step_timer.deadline is not None), "jobs will continue"
