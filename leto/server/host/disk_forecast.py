"""A forecast of when the disk will be full, extrapolated from the last three hours.

The forecast ignores short-lived data. The log grows only until the next snapshot, so the caller
counts the log files as free space. The fill rate compares the minimum free space in the older half
of the window with the current free space, ignoring dips of a few minutes. A disk that was filled
and then emptied therefore does not count as filling up.
"""

from collections import deque
from typing import Final

from leto.raft.types import Micros

PERIOD_US: Final = 60_000_000
PERIODS_MAX: Final = 180
PERIODS_MIN: Final = 10  # the periods of history that a forecast needs
_DIP_PERIODS: Final = 3


class DiskForecast:
    """A sliding window of the minimum free disk space in each minute."""

    def __init__(self) -> None:
        self._min_free_bytes: deque[int] = deque(maxlen=PERIODS_MAX)
        self._latest_free_bytes = 0
        self._next_period_at: Micros | None = None  # the start of the next period

    def add_measurement(self, now: Micros, free_bytes: int) -> None:
        """Record a measurement, keeping the minimum for the current one-minute period."""
        self._latest_free_bytes = free_bytes
        if self._next_period_at is None or now >= self._next_period_at:
            self._min_free_bytes.append(free_bytes)
            self._next_period_at = now + PERIOD_US
        elif free_bytes < self._min_free_bytes[-1]:
            self._min_free_bytes[-1] = free_bytes

    def time_until_full_us(self, spare_bytes: int) -> Micros | None:
        """Estimate the time until `spare_bytes` are used up.

        Return None if the disk is not filling up, or if there is too little history.

        The fill rate is the drop in free space over half of the window: from the minimum of the
        older half to the present. The present value is the maximum of the last `_DIP_PERIODS`
        minutes, so that a brief dip in free space is ignored.
        """
        half_window = len(self._min_free_bytes) // 2
        if len(self._min_free_bytes) < PERIODS_MIN:
            return None
        minimums = list(self._min_free_bytes)
        filled_bytes = min(minimums[:half_window]) - max(
            self._latest_free_bytes, *minimums[-_DIP_PERIODS:]
        )
        if filled_bytes <= 0:
            return None
        return max(0, spare_bytes) * half_window * PERIOD_US // filled_bytes
