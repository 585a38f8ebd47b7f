"""How long batches take from their proposal to their commitment.

Responsible for a histogram of these times, for monitoring. Each batch is counted once, so commands cost nothing here.
"""

from bisect import bisect_left
from typing import Final

from leto.raft.types import Micros

BUCKET_BOUNDS_US: Final = (
    *(250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000),
    *(100_000, 250_000, 500_000, 1_000_000, 2_500_000),
)
"""The upper limits of the histogram's classes; a last class has all longer times."""


class CommitLatency:
    """The counts since the node began."""

    def __init__(self) -> None:
        self.bucket_counts = [0] * (len(BUCKET_BOUNDS_US) + 1)
        self.count = 0
        self.total_us: Micros = 0

    def record(self, taken_us: Micros) -> None:
        """A batch has been committed."""
        self.bucket_counts[bisect_left(BUCKET_BOUNDS_US, taken_us)] += 1
        self.count += 1
        self.total_us += taken_us
