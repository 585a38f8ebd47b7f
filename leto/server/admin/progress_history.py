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
        """Add a sample of the counter, whose current value is `requested`.

        An unchanged value adds no sample. If the counter has decreased, the higher samples are
        dropped.
        """
        samples = self._samples
        while samples and samples[-1][1] > requested:
            samples.pop()
        if not samples or samples[-1][1] < requested:
            samples.append((now, requested))

    def lag_us(self, now: Micros, reached: int) -> Micros:
        """Return how long a consumer whose progress is `reached` has been behind the counter.

        That is the age of the oldest sample above `reached`, or 0 if there is none.
        """
        return next(
            (
                now - sampled_at
                for sampled_at, sampled_value in self._samples
                if sampled_value > reached
            ),
            0,
        )
