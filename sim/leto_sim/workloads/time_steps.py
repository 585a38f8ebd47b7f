"""The steps by which `now_ms` advances between the calls of a test.

Most steps are small, so that a lease is still held at the next call. Some are large, so that leases
and deadlines of any usual length expire.
"""

from typing import Final

START_MS: Final = 1_700_000_000_000
SECOND_MS, MINUTE_MS, HOUR_MS, DAY_MS = 1_000, 60_000, 3_600_000, 86_400_000
# Round numbers, so that a call sometimes arrives exactly at a deadline.
STEPS_MS: Final = (
    *(0, 0, 0, 1, 1, 10, 100, 500),
    *(SECOND_MS, SECOND_MS, 5 * SECOND_MS, 10 * SECOND_MS, 30 * SECOND_MS),
    *(MINUTE_MS, 5 * MINUTE_MS, HOUR_MS, DAY_MS, 31 * DAY_MS),
)
