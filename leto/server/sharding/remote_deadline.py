"""The deadline by which the writes on a proxy's connection must enter the other shard's log.

A write may be held up in the network or at the other node, long after the proxy has replied
`UNKNOWN`. The deadline keeps it from being applied then:

    RAFT DEADLINE         returns the other node's monotonic time in microseconds
    RAFT DEADLINE time    does the same, and sets the deadline of the connection's writes

The nodes' clocks are unrelated, so the deadline is a time on the other node's clock. The proxy
estimates that clock from the last reply, which took some time to arrive. The estimate is therefore
behind, and a deadline can only be earlier than intended.

Invariant: a write enters the log within `APPEND_TIMEOUT_MS` of its submission here, or never.
"""

from typing import Final

from leto.raft.types import Micros
from leto.resp import Request
from leto.server.log.batches import APPEND_TIMEOUT_MS

RAFT_DEADLINE: Final = (b"RAFT", b"DEADLINE")

_CLOCK_READING_AGE_MAX_US: Final = 60_000_000  # the clocks drift apart only little in this time
_RENEWALS_PER_TIMEOUT: Final = 4  # so most writes need no request of their own for the deadline


class RemoteDeadline:
    """The proxy's estimate of the other node's clock, and the deadline that it has last set."""

    def __init__(self, remote_now: Micros, now: Micros) -> None:
        self._clock_offset_us = remote_now - now
        self._clock_read_at = now
        self._renewed_at: Micros | None = None

    def record_clock(self, remote_now: Micros, now: Micros) -> None:
        """Update the estimate from a reply to RAFT DEADLINE that has just arrived."""
        self._clock_offset_us, self._clock_read_at = remote_now - now, now

    def must_read_clock(self, submitted_at: Micros) -> bool:
        """Return whether the estimate is too old for requests that were submitted at this time."""
        return submitted_at - self._clock_read_at > _CLOCK_READING_AGE_MAX_US

    def renew(self, submitted_at: Micros) -> Request | None:
        """Return the request that sets the deadline for requests submitted at this time.

        Return None if the current deadline still leaves them enough time.
        """
        timeout_us = APPEND_TIMEOUT_MS * 1000
        if (
            self._renewed_at is not None
            and submitted_at - self._renewed_at <= timeout_us // _RENEWALS_PER_TIMEOUT
        ):
            return None
        self._renewed_at = submitted_at
        return *RAFT_DEADLINE, b"%d" % (submitted_at + timeout_us + self._clock_offset_us)
