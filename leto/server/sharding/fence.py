"""The fence that keeps a node from serving keys while another shard may own them.

There are two reasons for it:

- The node has just started. While its shard was down, a restored shard may have replaced it. So it
  first asks the other shards. If none answers, it waits for a notice from such a replacement
  (`leto.server.sharding.replaced_shards`). After a timeout it serves anyway, because a healthy
  shard must be able to restart while the others are down.
- Another shard has reported that this node's name and address belong to a shard of its cluster,
  but this node is in a cluster that has never split. Typically, all nodes of that shard have lost
  their disks, and have bootstrapped an empty cluster. This fence stays until the process ends.
"""

from collections.abc import Callable
from typing import Final

from leto.kv.sharding.slots import format_slot_range
from leto.raft.types import Micros
from leto.resp import ErrorReply
from leto.server.addresses import Address
from leto.server.host.host import Host
from leto.server.host.timers import Timer
from leto.server.log.cluster_view import ClusterView
from leto.server.sharding.gossip import ShardGossip

_CONFIRMATION_TIMEOUT_US: Final = 2_000_000
_CONFIRMATION_POLL_US: Final = 2_000
_UNCONFIRMED: Final = ErrorReply("LOADING this node is asking the other shards for its slots")
_LOST_SHARD: Final = ErrorReply(
    "CLUSTERDOWN this node serves no keys, because it reuses the name and address of a node whose"
    " shard was lost: run leto status"
)


class Fence:
    """The decision whether this node may serve the keys that it believes to own.

    Attributes:
        error: The reply to requests for those keys, or None if they are served.
        lost_shard_warning: What the operator must know if this node is at a lost shard's address.

    Args:
        on_change: Called when `error` may have changed.
    """

    def __init__(self, host: Host, gossip: ShardGossip, on_change: Callable[[], None]) -> None:
        self.error: ErrorReply | None = None
        self.lost_shard_warning = ""
        self._on_change = on_change
        self._host = host
        self._gossip = gossip
        self._timer = Timer(host.timers, self._poll_confirmation)
        self._confirm_by: Micros = 0
        self._cluster_view: ClusterView | None = None

    def await_confirmation(self, cluster_view: ClusterView) -> None:
        """Reject requests for keys after a restart, until gossip confirms this shard's slots.

        The wait ends when one other shard has answered and each of the rest has answered or failed,
        or after a timeout.
        """
        self._cluster_view = cluster_view
        self._confirm_by = self._host.turn.now + _CONFIRMATION_TIMEOUT_US
        self._poll_confirmation()

    def on_expected_by_shard(self, slots: range, sender: Address) -> None:
        """Stop serving keys, because a sharded cluster expects one of its shards at this address.

        The node at `sender` expects the owner of `slots` here. That is ignored if this node has a
        shard map; otherwise this node has probably replaced a shard that lost its disks.
        """
        if self._gossip.shard_map is not None or self.lost_shard_warning:
            return
        slots_text = format_slot_range(slots)
        self.lost_shard_warning = (
            f"the sharded cluster at {sender} expects this node to serve the slots {slots_text}."
            " But this node belongs to a different cluster, so it serves no keys. Stop all nodes"
            " of this node's cluster. Then start them with their old data, or run leto recover"
            f" --address {sender}"
        )
        self._host.turn.log_error("this node is at the address of a lost shard", slots=slots_text)
        self._set_error(_LOST_SHARD)

    def on_shard_map_change(self) -> None:
        """Lift the fence of a lost shard if this node turns out to belong to a sharded cluster."""
        if self.lost_shard_warning and self._gossip.shard_map is not None:
            self.lost_shard_warning = ""
            self._set_error(None)

    def _poll_confirmation(self) -> None:
        """Stop rejecting requests once gossip has confirmed the slots or time is up; else retry."""
        cluster_view, remotes = self._cluster_view, self._gossip.remote_shards.values()
        assert cluster_view is not None, "`await_confirmation` must be called before polling"
        has_report = any(remote.report is not None for remote in remotes)
        are_all_polled = all(remote.has_been_polled for remote in remotes)
        # Without any addresses so far, the rest of the log may still contain some.
        is_confirmed = (has_report and are_all_polled) if remotes else cluster_view.has_replayed_log
        is_wait_over = is_confirmed or self._host.turn.now >= self._confirm_by
        if not is_wait_over:
            self._timer.set_in(_CONFIRMATION_POLL_US)
        elif remotes and not has_report:
            self._host.turn.log_warning(
                "no other shard has answered, so this node serves its slots without confirming"
                " that it still owns them"
            )
        if not self.lost_shard_warning:
            self._set_error(None if is_wait_over else _UNCONFIRMED)

    def _set_error(self, error: ErrorReply | None) -> None:
        """Set the error for requests with keys (None to serve them), and notify the listener."""
        self.error = error
        self._on_change()

    def check_invariants(self) -> None:
        """Assert that keys are refused exactly while there is a reason."""
        if self.lost_shard_warning:
            assert self.error == _LOST_SHARD, "a node at a lost shard's address serves no keys"
            assert self._gossip.shard_map is None, "a shard map lifts that fence"
        elif self.error is not None:
            assert self._timer.deadline is not None, "the wait for a confirmation ends"
