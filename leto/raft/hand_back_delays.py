"""The exponential back-off of hand-backs to a preferred node that cannot keep the leadership.

Each hand-back pauses the writes. A node whose disk is slow or full may look healthy as a follower,
and give the leadership away again soon after it gets it. So this record outlives the term.
"""

from typing import Final

import attrs

from leto.raft.types import Micros, NodeId

DOUBLINGS_MAX: Final = 6
REMEMBERED_NODES_MAX: Final = 8  # members come and go


@attrs.define
class HandBackDelays:
    """The recent failures of other nodes. `base_us` is always `Config.hand_back_after_us`."""

    # The number of each node's failures, and the time at which they are forgotten.
    _failures: dict[NodeId, tuple[int, Micros]] = attrs.field(
        factory=dict[NodeId, tuple[int, Micros]]
    )

    def record_failure(self, node_id: NodeId, base_us: Micros, now: Micros) -> None:
        """Double a node's delay, until it has not failed for twice the longest delay."""
        count = min(self._count_failures(node_id, now) + 1, DOUBLINGS_MAX)
        self._failures[node_id] = count, now + 2 * (base_us << DOUBLINGS_MAX)
        if len(self._failures) > REMEMBERED_NODES_MAX:
            del self._failures[min(self._failures, key=lambda each: self._failures[each][1])]

    def delay_us(self, node_id: NodeId, base_us: Micros, now: Micros) -> Micros:
        """Return how long a node must keep up before it gets the leadership."""
        return base_us << self._count_failures(node_id, now)

    def _count_failures(self, node_id: NodeId, now: Micros) -> int:
        count, forgotten_at = self._failures.get(node_id, (0, now))
        return count if now < forgotten_at else 0
