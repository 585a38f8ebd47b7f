"""A follower's estimate of the leader's clock, extrapolated from the leader's pings.

Invariant: the estimate is never ahead of the leader's clock. It lags by the network delay, plus a
thousandth of the time since the last ping.
"""

from typing import Final

from leto.raft.types import Micros, Term

_SLEW_DIVISOR: Final = 1000  # a leader slows its clock by at most one part in this many


class LeaderClockEstimate:
    """A lower bound on the leader's clock, based on the last time that it reported."""

    __slots__ = ("_received_at", "_stamp_us", "term")

    def __init__(self) -> None:
        self.term: Term = 0  # the term of the last leader that reported its time; 0 if none has
        self._stamp_us = 0
        self._received_at: Micros = 0

    def update(self, term: Term, stamp_us: int, now: Micros) -> None:
        """Record a time reported by the leader of `term`, if it is later than the estimate.

        A report from a newer term always replaces the estimate.
        """
        if term > self.term or (term == self.term and stamp_us > self.stamp_us(now)):
            self.term, self._stamp_us, self._received_at = term, stamp_us, now

    def lag_max_us(self, now: Micros) -> int:
        """Return how far the estimate may have fallen behind since the last report, if any."""
        return (now - self._received_at) // _SLEW_DIVISOR if self.term else 0

    def stamp_us(self, now: Micros) -> int:
        """Return the estimated reading of the leader's clock at the local monotonic time `now`.

        A leader may slow its clock by one part in `_SLEW_DIVISOR` to correct it. That share of the
        elapsed time is subtracted, so that the estimate is never ahead.
        """
        elapsed = now - self._received_at
        return self._stamp_us + elapsed - elapsed // _SLEW_DIVISOR
