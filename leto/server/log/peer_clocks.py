"""The members' wall clocks, and the range of times on which a majority agrees.

Peers report their clocks in pings. Each reading is stored as an offset from this node's monotonic
clock, so a jump of the local wall clock does not affect it. Network delay makes a clock appear
slightly slow, never fast.

A ping can also wait for long, for example while this process is paused. Its sender's clock then
seems to have been set back. So such a reading counts only once a round trip has confirmed it.

Invariants:
    1. A minority of wrong clocks has no effect, however wrong they are.
    2. Delayed pings lower a known clock by at most `_USUAL_DELAY_MAX_MS`.
"""

from collections.abc import Iterator
from typing import Final

from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration
from leto.raft.types import Micros, NodeId
from leto.server.host.turn import Turn

_UNKNOWN: Final = -(1 << 62)
_USUAL_DELAY_MAX_MS: Final = 250  # half of the error from which the log's time is corrected


class PeerClocks:
    """The estimated wall clocks of all members, including this node."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._configuration = EMPTY_CONFIGURATION
        self._own_id = NodeId(0)
        self._offsets_ms: dict[NodeId, int] = {}  # each peer's wall clock minus our monotonic clock
        self._highest_offsets_ms: dict[NodeId, int] = {}  # since the clock was last set back

    def set_configuration(self, configuration: Configuration, own_id: NodeId) -> None:
        """Set the members whose clocks are taken into account."""
        self._configuration, self._own_id = configuration, own_id

    def record(self, node_id: NodeId, unix_ms: int, requested_at: Micros | None) -> bool:
        """Record the wall-clock time that a peer has reported, unless it needs a confirmation.

        `requested_at` is a time before the peer has read its clock, if one is known. Return False
        if the peer must be asked for a reading with such a time.
        """
        offset_ms = unix_ms - self._turn.now // 1000
        highest_ms = max(offset_ms, self._highest_offsets_ms.get(node_id, offset_ms))
        if requested_at is not None:
            highest_ms = min(highest_ms, unix_ms - requested_at // 1000)
        if offset_ms < highest_ms - _USUAL_DELAY_MAX_MS:
            if requested_at is None:
                return False
            offset_ms = highest_ms  # the answer was slow too, and proves only this much
        self._offsets_ms[node_id], self._highest_offsets_ms[node_id] = offset_ms, highest_ms
        return True

    def wall_clock_ms_of(self, node_id: NodeId) -> int | None:
        """Estimate a member's current wall-clock time; return None if it has never reported one."""
        if node_id == self._own_id:
            return self._turn.unix_ms
        offset_ms = self._offsets_ms.get(node_id)
        return None if offset_ms is None else self._turn.now // 1000 + offset_ms

    def clamp_to_majority(self, unix_ms: int) -> int | None:
        """Return the time closest to `unix_ms` that is neither ahead of nor behind a majority.

        Return None if fewer than a majority of the clocks are known.

        `quorum_value` returns the highest value that a majority of the voters has reached. Applied
        to the clocks, it gives the lower bound. Applied to the negated clocks, it gives the negated
        upper bound.
        """
        quorum_value = self._configuration.quorum_value
        lower_bound = quorum_value(lambda voter: _signed_or_unknown(self.wall_clock_ms_of(voter)))
        upper_bound = -quorum_value(
            lambda voter: _signed_or_unknown(self.wall_clock_ms_of(voter), sign=-1)
        )
        if not self._configuration.voters or _UNKNOWN in {lower_bound, -upper_bound}:
            return None
        return min(max(unix_ms, lower_bound), upper_bound)

    def voter_times(self) -> list[int]:
        """Return the current wall-clock times of the voters whose clocks are known."""
        times = [self.wall_clock_ms_of(voter) for voter in self._configuration.voters]
        return [unix_ms for unix_ms in times if unix_ms is not None]

    def member_times(self) -> Iterator[tuple[str, int]]:
        """Yield the name and current wall-clock time of each member whose clock is known."""
        for member in self._configuration.members:
            unix_ms = self.wall_clock_ms_of(member.node_id)
            if unix_ms is not None:
                yield member.name, unix_ms


def _signed_or_unknown(unix_ms: int | None, sign: int = 1) -> int:
    """Return `sign * unix_ms`, or a sentinel that sorts below all times if it is None."""
    return _UNKNOWN if unix_ms is None else sign * unix_ms
