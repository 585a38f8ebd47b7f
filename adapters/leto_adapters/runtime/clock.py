"""The monotonic clock and the wall clock that the core is given."""

import time
from typing import Final

from leto.raft.types import Micros

# On Linux, only CLOCK_BOOTTIME advances during a suspend. On macOS, CLOCK_MONOTONIC does.
_CLOCK: Final[int] = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
_READING_MAX_US: Final = 100_000


def monotonic_us() -> Micros:
    """Return the monotonic time in microseconds, including time spent in a system suspend."""
    return time.clock_gettime_ns(_CLOCK) // 1000


def unix_ms() -> int:
    """Return the wall-clock time in milliseconds since the Unix epoch."""
    return time.time_ns() // 1_000_000


def read_both() -> tuple[Micros, int]:
    """Return `monotonic_us` and `unix_ms` as of the same moment.

    A pause of the process between the two readings would look like a jump of the wall clock.
    """
    now, wall_ms = monotonic_us(), unix_ms()
    if (later := monotonic_us()) - now > _READING_MAX_US:
        return later, unix_ms()
    return now, wall_ms
