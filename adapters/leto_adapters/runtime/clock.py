"""The monotonic clock and the wall clock that the core is given."""

import time
from typing import Final

from leto.raft.types import Micros

# On Linux, only CLOCK_BOOTTIME advances during a suspend. On macOS, CLOCK_MONOTONIC does.
_CLOCK: Final[int] = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def monotonic_us() -> Micros:
    """Return the monotonic time in microseconds, including time spent in a system suspend."""
    return time.clock_gettime_ns(_CLOCK) // 1000


def unix_ms() -> int:
    """Return the wall-clock time in milliseconds since the Unix epoch."""
    return time.time_ns() // 1_000_000
