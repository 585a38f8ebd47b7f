"""Measurement of lag in time, from periodic samples of a growing counter.

A counter such as the commit index says how much work has been requested. Whoever does that work
lags by the age of the oldest sample that it has not reached yet. Sampling costs nothing per
request, and underestimates the lag by at most one sampling interval.
"""

from collections import deque
from typing import Final

from leto.raft.types import Micros

SAMPLES_MAX: Final = 60  # a lag of more than this many intervals may be underestimated


class ProgressHistory:
    """The recent values of a counter, each with the time at which it was first sampled."""

    def __init__(self) -> None:
        self._samples: deque[tuple[Micros, int]] = deque(maxlen=SAMPLES_MAX)

    def record(self, now: Micros, requested: int) -> None:
        """Record the counter's current value. If it has decreased, forget the higher values."""
        samples = self._samples
        while samples and samples[-1][1] > requested:
            samples.pop()
        if not samples or samples[-1][1] < requested:
            samples.append((now, requested))

    def lag_us(self, now: Micros, reached: int) -> Micros:
        """Return how long the counter has been known to be above `reached`, or 0 if it is not."""
        return next((now - at for at, requested in self._samples if requested > reached), 0)
