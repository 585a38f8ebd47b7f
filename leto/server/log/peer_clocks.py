"""The members' wall clocks, and the time on which a majority of them agrees.

Responsible for the times in the peers' pings. Each is kept as its distance from this node's monotonic clock, so a step of
this node's wall clock does not change it. A delayed ping makes a clock look a little slow, never fast.

Invariants:
    1. The clocks of a minority change nothing, however wrong they are.
"""

from collections.abc import Iterator
from typing import Final

from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration
from leto.raft.types import NodeId
from leto.server.host.turn import Turn

_UNKNOWN: Final = -(1 << 62)


class PeerClocks:
    """The clocks of the members, this node's among them."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._configuration = EMPTY_CONFIGURATION
        self._own_id = NodeId(0)
        self._offsets_ms: dict[NodeId, int] = {}  # the distance from this node's monotonic clock

    def set_configuration(self, configuration: Configuration, ourselves: NodeId) -> None:
        """Count the clocks of these members from now on."""
        self._configuration, self._own_id = configuration, ourselves

    def record(self, node_id: NodeId, unix_ms: int) -> None:
        """Take in the time of a peer's clock."""
        self._offsets_ms[node_id] = unix_ms - self._turn.now // 1000

    def time_of(self, node_id: NodeId) -> int | None:
        """The time of a member's clock now; None if the member has never told it."""
        if node_id == self._own_id:
            return self._turn.unix_ms
        ahead_ms = self._offsets_ms.get(node_id)
        return None if ahead_ms is None else self._turn.now // 1000 + ahead_ms

    def clamp_to_majority(self, unix_ms: int) -> int | None:
        """The time nearest to this one that no majority of clocks contradicts.

        None if this node knows the clocks of fewer than a majority.
        """
        quorum_value = self._configuration.quorum_value
        least = quorum_value(lambda voter: _signed_or_unknown(self.time_of(voter)))
        most = -quorum_value(lambda voter: _signed_or_unknown(self.time_of(voter), -1))
        if not self._configuration.voters or _UNKNOWN in {least, -most}:
            return None
        return min(max(unix_ms, least), most)

    def member_times(self) -> Iterator[tuple[str, int]]:
        """The names of the members whose clocks are known, each with its time."""
        for member in self._configuration.members:
            unix_ms = self.time_of(member.node_id)
            if unix_ms is not None:
                yield member.name, unix_ms


def _signed_or_unknown(unix_ms: int | None, sign: int = 1) -> int:
    return _UNKNOWN if unix_ms is None else sign * unix_ms
