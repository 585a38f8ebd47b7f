"""The members' wall clocks, and the range of times on which a majority agrees.

Peers report their clocks in pings. Each reading is stored as an offset from this node's monotonic
clock, so a jump of the local wall clock does not affect it. Network delay makes a clock appear
slightly slow, never fast.

Invariants:
    1. A minority of wrong clocks has no effect, however wrong they are.
"""

from collections.abc import Iterator
from typing import Final

from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration
from leto.raft.types import NodeId
from leto.server.host.turn import Turn

_UNKNOWN: Final = -(1 << 62)


class PeerClocks:
    """The estimated wall clocks of all members, including this node."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._configuration = EMPTY_CONFIGURATION
        self._own_id = NodeId(0)
        self._offsets_ms: dict[NodeId, int] = {}  # each peer's wall clock minus our monotonic clock

    def set_configuration(self, configuration: Configuration, own_id: NodeId) -> None:
        """Set the members whose clocks are taken into account."""
        self._configuration, self._own_id = configuration, own_id

    def record(self, node_id: NodeId, unix_ms: int) -> None:
        """Record the wall-clock time that a peer has just reported."""
        self._offsets_ms[node_id] = unix_ms - self._turn.now // 1000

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

    def member_times(self) -> Iterator[tuple[str, int]]:
        """Yield the name and current wall-clock time of each member whose clock is known."""
        for member in self._configuration.members:
            unix_ms = self.wall_clock_ms_of(member.node_id)
            if unix_ms is not None:
                yield member.name, unix_ms


def _signed_or_unknown(unix_ms: int | None, sign: int = 1) -> int:
    """Return `sign * unix_ms`, or a sentinel that sorts below all times if it is None."""
    return _UNKNOWN if unix_ms is None else sign * unix_ms
