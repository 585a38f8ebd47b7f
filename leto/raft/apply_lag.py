"""A measurement of how long committed entries wait for the state machine.

A count of unapplied entries does not show a machine that is slow or stuck, so the node also times
its *backlog*: the entries that were ready to be applied at some moment. When they have all been
applied, the next `Apply` starts the next measurement.
"""

import attrs

from leto.raft.types import Index, Micros


@attrs.define
class ApplyLag:
    """The backlog that is being timed, and the duration of the one before it."""

    _last_index: Index = 0  # the last entry of the backlog; 0 if none is being timed
    _started_at: Micros = 0
    _previous_us: Micros = 0  # 0 if the machine has been idle since the previous backlog

    def on_apply(self, ready_index: Index, now: Micros) -> None:
        """Start timing the entries up to `ready_index`, unless a backlog is being timed."""
        if not self._last_index:
            self._last_index, self._started_at = ready_index, now

    def on_applied(self, index: Index, commit_index: Index, now: Micros) -> None:
        """End the measurement if the state machine, which is now at `index`, has done its part."""
        if index >= self._last_index:
            is_behind = self._last_index and index < commit_index
            self._previous_us = now - self._started_at if is_behind else 0
            self._last_index = 0

    def estimate_us(self, now: Micros) -> Micros:
        """Return how long an entry currently waits to be applied; 0 for an idle machine."""
        return max(self._previous_us, now - self._started_at) if self._last_index else 0
