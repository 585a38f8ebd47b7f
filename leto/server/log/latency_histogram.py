"""A histogram of latencies, for monitoring.

A node has one for the time from proposing an entry to committing it, and one for its disk's syncs.
Each entry or sync is counted once, so there is no cost per command.
"""

from bisect import bisect_left
from typing import Final

from leto.raft.types import Micros

BUCKET_BOUNDS_US: Final = (
    *(250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000),
    *(100_000, 250_000, 500_000, 1_000_000, 2_500_000),
)
"""The upper bounds of the histogram's buckets. One more bucket counts all longer latencies."""


class LatencyHistogram:
    """The number of operations in each range of latency, and their total time, since startup."""

    def __init__(self) -> None:
        self.bucket_counts = [0] * (len(BUCKET_BOUNDS_US) + 1)
        self.count = 0
        self.total_us: Micros = 0

    def record(self, latency_us: Micros) -> None:
        """Add the latency of one operation."""
        self.bucket_counts[bisect_left(BUCKET_BOUNDS_US, latency_us)] += 1
        self.count += 1
        self.total_us += latency_us
