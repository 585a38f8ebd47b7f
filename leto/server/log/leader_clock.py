"""The log's time on a follower, from the leader's messages.

Responsible for estimating the leader's clock between two messages.

Invariant: the estimate is never ahead of the leader's clock. It is late by the delay of the message, and by a thousandth of
the time since then.
"""

from typing import Final

from leto.raft.types import Micros, Term

_SLEW_DIVISOR: Final = 1000  # by so much a leader may slow its clock down


class LeaderClockEstimate:
    """The last time that a leader has told this process."""

    __slots__ = ("_received_at", "_stamp_us", "term")

    def __init__(self) -> None:
        self.term: Term = 0  # of the last leader that has told its time; 0: none has
        self._stamp_us = 0
        self._received_at: Micros = 0

    def update(self, term: Term, stamp_us: int, now: Micros) -> None:
        """Take in the time of the leader of that term, unless an earlier message tells a later time."""
        if term > self.term or (term == self.term and stamp_us > self.stamp_us(now)):
            self.term, self._stamp_us, self._received_at = term, stamp_us, now

    def stamp_us(self, now: Micros) -> int:
        """The estimate of the leader's clock now."""
        elapsed = now - self._received_at
        return self._stamp_us + elapsed - elapsed // _SLEW_DIVISOR
