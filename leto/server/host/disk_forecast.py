"""A forecast: when the disk will be full if it continues to fill as in the last three hours.

Responsible for ignoring data that is soon deleted. The log grows until the next snapshot, so the caller counts the
log's files as free space. The forecast compares two numbers: the smallest free space in the older half of the three
hours, and today's free space, without dips of a few minutes. So a disk that was filled and emptied again does not
count as one that fills.
"""

from collections import deque
from typing import Final

from leto.raft.types import Micros

PERIOD_US: Final = 60_000_000
PERIODS_MAX: Final = 180
PERIODS_MIN: Final = 10  # before there is a forecast
_DIP_PERIODS: Final = 3


class DiskForecast:
    """The smallest free space in each of the last minutes."""

    def __init__(self) -> None:
        self._min_free_bytes: deque[int] = deque(maxlen=PERIODS_MAX)
        self._latest_free_bytes = 0
        self._next_period_at: Micros | None = None  # when the next period begins

    def add_measurement(self, now: Micros, free_bytes: int) -> None:
        """Take in a measurement."""
        self._latest_free_bytes = free_bytes
        if self._next_period_at is None or now >= self._next_period_at:
            self._min_free_bytes.append(free_bytes)
            self._next_period_at = now + PERIOD_US
        elif free_bytes < self._min_free_bytes[-1]:
            self._min_free_bytes[-1] = free_bytes

    def time_until_full_us(self, spare_bytes: int) -> Micros | None:
        """The time until so many bytes are used up; None if the disk does not fill, or too little is known."""
        half = len(self._min_free_bytes) // 2
        if len(self._min_free_bytes) < PERIODS_MIN:
            return None
        least = list(self._min_free_bytes)
        filled_bytes = min(least[:half]) - max(self._latest_free_bytes, *least[-_DIP_PERIODS:])
        if filled_bytes <= 0:
            return None
        return max(0, spare_bytes) * half * PERIOD_US // filled_bytes
