"""A measurement of lag in time: of a state machine behind its log, or a follower behind its leader.

A count of entries does not show a consumer that is slow or stuck. So the node also times a
*backlog*: the entries that were ready for the consumer at some moment. When it has processed them
all, the next measurement starts.
"""

import attrs

from leto.raft.types import Index, Micros


@attrs.define
class LagMeter:
    """The backlog that is being timed, and the duration of the one before it."""

    _last_index: Index = 0  # the last entry of the backlog; 0 if none is being timed
    _started_at: Micros = 0
    _previous_us: Micros = 0  # 0 if the consumer has caught up since the previous backlog

    def start(self, ready_index: Index, now: Micros) -> None:
        """Start timing the entries up to `ready_index`, unless a backlog is being timed."""
        if not self._last_index:
            self._last_index, self._started_at = ready_index, now

    def advance(self, index: Index, ready_index: Index, now: Micros) -> None:
        """End the measurement if the consumer, which is now at `index`, has done its backlog."""
        if index >= self._last_index:
            is_behind = self._last_index > 0 and index < ready_index
            self._previous_us = now - self._started_at if is_behind else 0
            self._last_index = 0

    def exceeds(self, limit_us: Micros, now: Micros) -> bool:
        """Return whether entries currently wait for the consumer for longer than `limit_us`."""
        return self._last_index > 0 and max(self._previous_us, now - self._started_at) > limit_us
