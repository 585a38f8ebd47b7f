"""The time by which an archive's files expire. It follows a forward jump only after a delay.

A deletion cannot be undone, and the clocks of a whole cluster can be wrong together for a while.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

_DELAY_MAX_MS: Final = 86_400_000


class RetentionClock:
    """The monotonic time, plus the smallest offset to Unix time that was recently observed."""

    def __init__(self, retention_ms: int) -> None:
        self._delay_ms = min(retention_ms, _DELAY_MAX_MS)
        self._samples: deque[tuple[int, int]] = deque()  # monotonic times and offsets, both rising

    def resume(self, last_seen_ms: int, backup_times_ms: Sequence[int], monotonic_ms: int) -> None:
        """Continue from the last time that an earlier process has archived.

        That time may follow a recent jump. Backups are due once per delay, so their times show it.
        """
        settled_ms = [each for each in backup_times_ms if each <= last_seen_ms - self._delay_ms]
        limit_ms = max(settled_ms, default=last_seen_ms) + 2 * self._delay_ms
        self.observe(min(last_seen_ms, limit_ms), monotonic_ms)

    def observe(self, unix_ms: int, monotonic_ms: int) -> int:
        """Record a reading of both clocks, and return the Unix time that has certainly come."""
        samples, offset_ms = self._samples, unix_ms - monotonic_ms
        while samples and samples[-1][1] >= offset_ms:
            samples.pop()
        samples.append((monotonic_ms, offset_ms))
        while samples[0][0] < monotonic_ms - self._delay_ms:
            samples.popleft()
        return monotonic_ms + samples[0][1]
