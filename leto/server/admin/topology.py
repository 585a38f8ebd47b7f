"""The nodes and the leader as clients should see them, for CLUSTER and SENTINEL.

This module finds the leader's client address, holds requests until a leader is known, and notifies
Sentinel clients when the leader changes.

Invariants:
    1. A node to which this node has no link is never reported as the leader.
    2. A request that waits for a leader gets one reply: when a leader is known, or on timeout.
"""

from collections.abc import Callable
from typing import Final

from leto.raft.types import Micros, NodeId
from leto.server.addresses import Address, parse_address
from leto.server.admin.shard_view import TopologyNode
from leto.server.admin.status import ServerStatus
from leto.server.clients.client_modes import ClientMode
from leto.server.host.timers import Timers
from leto.server.settings import is_valid_name

_MASTER_NAMES_MAX: Final = 16  # how many of the names that Sentinel clients use are remembered


def format_node_id(node_id: NodeId | None) -> bytes:
    """Format a node id as 40 hexadecimal digits, as Redis does."""
    return b"%040x" % (node_id or 0)


class Topology:
    """The client-facing list of nodes, and the requests that are waiting for a leader."""

    def __init__(self, status: ServerStatus, timers: Timers, leader_wait_us: Micros) -> None:
        self.status = status
        self._leader_wait_us = leader_wait_us
        self._timers = timers
        self._leader_callbacks: list[Callable[[], None]] = []  # called when a leader is known
        self._published_leader: NodeId | None = None
        self._was_leader = False
        self.needs_poll = False  # the frontend should call `poll`
        self._requested_names: dict[bytes, None] = {}  # master names that clients have used

    @property
    def is_self_leader(self) -> bool:
        """True if this node is the leader and is not transferring leadership."""
        cluster_view = self.status.cluster_view
        return (
            cluster_view is not None
            and cluster_view.raft.leader == cluster_view.identity.node_id
            and cluster_view.raft.transfer_target is None
        )

    @property
    def leader_address(self) -> Address | None:
        """The leader's client address, or None if no known leader can accept writes."""
        cluster_view = self.status.cluster_view
        leader = cluster_view.raft.leader if cluster_view is not None else None
        if cluster_view is None or leader is None:
            return None
        is_available = self.is_self_leader or (
            leader != cluster_view.identity.node_id and cluster_view.links.is_up(leader)
        )
        return parse_address(cluster_view.leader_address or "") if is_available else None

    def nodes(self, local_address: str) -> list[TopologyNode]:
        """Return the members that have a known client address, with the leader first.

        Members that are leaving for a new shard are omitted.

        Args:
            local_address: The address at which the client reached this node. Its host is reported
                if this node listens on a wildcard address.
        """
        cluster_view = self.status.cluster_view
        if cluster_view is None:
            return []
        raft, own_id = cluster_view.raft, cluster_view.identity.node_id
        match_indexes = {follower.node_id: follower.match_index for follower in raft.followers}
        nodes: list[TopologyNode] = []
        for member in raft.configuration.members:
            is_self = member.node_id == own_id
            address_text = cluster_view.links.client_addresses.public_address(member.node_id)
            address = parse_address(address_text or "")
            if is_self:
                address = cluster_view.identity.announced_address
                reached_address = parse_address(local_address)
                if not address.has_specific_host and reached_address is not None:
                    address = Address(reached_address.host, address.port)
            if address is not None and member.node_id not in raft.configuration.splitting:
                is_up = is_self or cluster_view.links.is_up(member.node_id)
                nodes.append(
                    TopologyNode(
                        node_id=member.node_id,
                        address=address,
                        is_self=is_self,
                        is_up=is_up,
                        is_leader=is_up and member.node_id == raft.leader,
                        last_index=match_indexes.get(member.node_id, raft.commit_index),
                    )
                )
        return sorted(nodes, key=lambda node: not node.is_leader)

    # --- master names ---

    @property
    def master_names(self) -> tuple[bytes, ...]:
        """The names by which Sentinel clients know the leader, starting with the configured one."""
        return self.status.settings.master_name.encode(), *self._requested_names

    def remember_master_name(self, name: bytes) -> None:
        """Remember a master name that a client has used, to publish `+switch-master` for it.

        The oldest name is evicted when there are more than `_MASTER_NAMES_MAX`.
        """
        if name not in self.master_names and is_valid_name(name.decode("latin-1")):
            self._requested_names[name] = None
            if len(self._requested_names) > _MASTER_NAMES_MAX:
                del self._requested_names[next(iter(self._requested_names))]

    # --- waiting for a leader ---

    def await_leader(
        self,
        local_address: str,
        callback: Callable[[list[TopologyNode]], None],
        wait_max_us: Micros = 1 << 62,
    ) -> None:
        """Call `callback` with the list of `nodes` once a leader is known, or after a timeout.

        The timeout is the `leader_wait_us` limit, but at most `wait_max_us`.
        """

        def notify() -> None:
            callback(self.nodes(local_address))

        if self.leader_address is not None:
            notify()
            return

        def on_timeout() -> None:
            if notify in self._leader_callbacks:
                self._leader_callbacks.remove(notify)
                notify()

        wait_us = min(self._leader_wait_us, wait_max_us)
        self._leader_callbacks.append(notify)
        self._timers.call_in(wait_us, on_timeout)

    def on_role_change(self) -> None:
        """Request a `poll`, because this node's Raft role, term or leader has changed."""
        self.needs_poll = True

    def poll(self) -> None:
        """React to a leader change: notify Sentinel clients, and run the waiting callbacks."""
        leader = self.leader_address
        self._close_sentinel_clients_if_demoted()
        # A new leader's client address is unknown until there is a link to it, so keep polling.
        self.needs_poll = leader is None
        if leader is not None:
            self._publish_switch_master(leader)
            callbacks, self._leader_callbacks = self._leader_callbacks, []
            for callback in callbacks:
                callback()

    def _publish_switch_master(self, leader: Address) -> None:
        """Publish `+switch-master` if the leader has changed, as Redis Sentinel does.

        There is one message for each master name, with the old and the new leader's address. It
        goes to an ordinary channel (`is_sharded` is False).
        """
        cluster_view, previous_leader_id = self.status.cluster_view, self._published_leader
        assert cluster_view is not None, "a leader can be known only after the node has booted"
        self._published_leader = cluster_view.raft.leader
        if previous_leader_id in {None, self._published_leader}:
            return
        for node in self.nodes(""):
            if node.node_id == previous_leader_id:
                old_address = node.address
                addresses = (
                    f" {old_address.host} {old_address.port} {leader.host} {leader.port}".encode()
                )
                publish = self.status.clients.pubsub.publish
                for name in self.master_names:
                    publish(b"+switch-master", name + addresses, False)  # noqa: FBT003 - see `Publish`

    def _close_sentinel_clients_if_demoted(self) -> None:
        """Close the connections of Sentinel clients if this node has just lost leadership.

        These clients look up the master only when they reconnect. Requests that have already
        arrived get their replies first. Later requests are not executed, so they are safe to retry.
        """
        was_leader, self._was_leader = self._was_leader, self.is_self_leader
        if was_leader and not self._was_leader:
            for connection in list(self.status.clients.connected.values()):
                if connection.client_mode is ClientMode.SENTINEL and not connection.subscriptions:
                    connection.drain_and_close()
