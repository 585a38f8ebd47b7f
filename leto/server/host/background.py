"""Long jobs, cut into steps: a node takes one step in each turn, and serves other clients in between.

Responsible for the order of the steps. Between two steps everything may change, so a job reads frozen views,
and looks at the state of the node only in its last step.
"""

from collections import deque
from collections.abc import Callable

from leto.server.host.timers import Timer, Timers
from leto.steps import Steps


def _always() -> bool:
    return True


class BackgroundJobs:
    """The jobs that are under way: each takes a step in turn."""

    def __init__(self, timers: Timers) -> None:
        self._jobs: deque[tuple[Steps[None], Callable[[], bool]]] = deque()
        self._step_timer = Timer(timers, self._run_next_step)

    def add(self, steps: Steps[None], is_needed: Callable[[], bool] = _always) -> None:
        """Begin a job in the next turn, and continue as long as `is_needed` says so."""
        self._jobs.append((steps, is_needed))
        self._step_timer.set_in(0)

    def _run_next_step(self) -> None:
        """Take the next step."""
        steps, is_needed = self._jobs.popleft()
        if is_needed():
            for _ in steps:
                self._jobs.append((steps, is_needed))
                break
        if self._jobs:
            self._step_timer.set_in(0)
