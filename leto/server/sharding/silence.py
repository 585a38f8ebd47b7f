"""The evidence that another shard is lost, without which RAFT MEET does not replace it.

The time since the shard's last answer is no evidence, because this node may have been down or
paused meanwhile. Only requests that have failed count.
"""

from typing import Final

from leto.kv.sharding.shard_map import Shard
from leto.raft.types import Micros
from leto.server.node_info import NodeInfo

SILENCE_TIMEOUT_US: Final = 10_000_000
_GAP_MAX_US: Final = 4_000_000  # gossip fails at least every three seconds, unless it is paused


class Silence:
    """The latest series of failed requests to one shard, without an answer or a gap."""

    def __init__(self) -> None:
        self._began_at: Micros | None = None
        self._last_failure_at: Micros = 0

    def on_failure(self, now: Micros) -> None:
        """Note a failed request. After a gap, in which the shard may have served, begin again."""
        if self._began_at is None or self._has_gap(now):
            self._began_at = now
        self._last_failure_at = now

    def on_answer(self) -> None:
        """End the series, because a node of the shard has answered."""
        self._began_at = None

    def is_proven(self, now: Micros) -> bool:
        """Return whether all requests have failed for `SILENCE_TIMEOUT_US`, and still do."""
        if self._began_at is None or self._has_gap(now):
            return False
        return now - self._began_at >= SILENCE_TIMEOUT_US

    def _has_gap(self, now: Micros) -> bool:
        return now - self._last_failure_at > _GAP_MAX_US


def has_data_of(info: NodeInfo, shard: Shard) -> bool:
    """Return whether a node has a shard's log. While it loads, it answers INFO, but no gossip."""
    return info.cluster_id == shard.shard_id and not info.is_blank


def is_starting_node_of(info: NodeInfo, shard: Shard) -> bool:
    """Return whether a node with a member's name cannot tell yet if it has the shard's log.

    A full disk keeps a node in that state for any length of time.
    """
    is_booting = info.node_id is None and info.damaged_node_id is None
    return is_booting and any(node.name == info.name for node in shard.nodes)
