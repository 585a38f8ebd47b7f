"""Which nodes clients can use, and which one leads: for CLUSTER and SENTINEL.

Responsible for the leader's client address, for requests that wait for a leader, and for telling clients that the leader has
changed.

Invariants:
    1. A node without a link to this one is never named as the leader.
    2. A request that waits for a leader is answered once: when a leader is known, or when the request's time is up.
"""

from collections.abc import Callable
from typing import Final

import attrs

from leto.kv.sharding.slots import SLOT_COUNT
from leto.raft.types import Micros, NodeId
from leto.server.addresses import Address, parse_address
from leto.server.admin.status import ServerStatus
from leto.server.clients.client_modes import ClientMode
from leto.server.host.timers import Timers
from leto.server.settings import is_valid_name

_MASTER_NAMES_MAX: Final = 16  # of the master, that clients have asked for; the latest are kept


@attrs.frozen(kw_only=True)
class TopologyNode:
    """A node of the cluster, as clients see it."""

    node_id: NodeId
    address: Address  # for clients
    is_self: bool
    is_up: bool
    is_leader: bool
    last_index: int  # of the log, as far as this node knows


@attrs.frozen
class ShardView:
    """A group of nodes, as clients of Redis Cluster see it."""

    slots: range
    nodes: list[TopologyNode]  # the leader first


def format_node_id(node_id: NodeId | None) -> bytes:
    """A node's id with 40 digits, as in Redis."""
    return b"%040x" % (node_id or 0)


class Topology:
    """Knows the leader, and the requests that wait for one."""

    def __init__(self, status: ServerStatus, timers: Timers) -> None:
        self.status = status
        self._timers = timers
        self._leader_callbacks: list[Callable[[], None]] = []  # called when a leader is known
        self._published_leader: NodeId | None = None
        self._was_leader = False
        self.needs_poll = False  # call `poll`
        self._requested_names: dict[bytes, None] = {}  # the master's names in clients' requests
        # Given by the door to keys and values: see `leto.server.sharding`.
        self.own_slots: Callable[[], range] = lambda: range(SLOT_COUNT)
        self.other_shards: Callable[[], list[ShardView]] = list

    @property
    def is_self_leader(self) -> bool:
        """Whether this node leads, and is not handing leadership over."""
        consensus = self.status.cluster_view
        return (
            consensus is not None
            and consensus.raft.leader == consensus.identity.node_id
            and consensus.raft.transfer_target is None
        )

    @property
    def leader_address(self) -> Address | None:
        """The leader's client address; None while no leader is known that takes writes."""
        consensus = self.status.cluster_view
        leader = consensus.raft.leader if consensus is not None else None
        if consensus is None or leader is None:
            return None
        is_known = self.is_self_leader or (
            leader != consensus.identity.node_id and consensus.links.is_up(leader)
        )
        return parse_address(consensus.leader_address or "") if is_known else None

    def nodes(self, local: str) -> list[TopologyNode]:
        """The members that clients can find, the leader first.

        Args:
            local: the address at which the client has reached this node. Its host is used if this node does not know
                its own.
        """
        consensus = self.status.cluster_view
        if consensus is None:
            return []
        raft, us = consensus.raft, consensus.identity.node_id
        indexes = {follower.node_id: follower.match_index for follower in raft.followers}
        nodes: list[TopologyNode] = []
        for member in raft.configuration.members:
            is_here = member.node_id == us
            text = consensus.links.client_addresses.public_address(member.node_id)
            address = parse_address(text or "")
            if is_here:
                address = consensus.identity.announced_address
                reached = parse_address(local)
                if not address.has_specific_host and reached is not None:
                    address = Address(reached.host, address.port)
            if address is not None and member.node_id not in raft.configuration.splitting:
                is_up = is_here or consensus.links.is_up(member.node_id)
                nodes.append(
                    TopologyNode(
                        node_id=member.node_id,
                        address=address,
                        is_self=is_here,
                        is_up=is_up,
                        is_leader=is_up and member.node_id == raft.leader,
                        last_index=indexes.get(member.node_id, raft.commit_index),
                    )
                )
        return sorted(nodes, key=lambda node: not node.is_leader)

    # --- the master's names --------------------------------------------------------------

    @property
    def master_names(self) -> tuple[bytes, ...]:
        """The names that clients of Sentinel use for the leader; the first is the operator's."""
        return self.status.settings.master_name.encode(), *self._requested_names

    def remember_master_name(self, name: bytes) -> None:
        """A client has asked for the master by this name, and listens for news of it."""
        if name not in self.master_names and is_valid_name(name.decode("latin-1")):
            self._requested_names[name] = None
            if len(self._requested_names) > _MASTER_NAMES_MAX:
                del self._requested_names[next(iter(self._requested_names))]

    # --- waiting -----------------------------------------------------------------------

    def await_leader(
        self,
        local: str,
        callback: Callable[[list[TopologyNode]], None],
        wait_max_us: Micros = 1 << 62,
    ) -> None:
        """Call `then` with the `nodes` as soon as a leader is known, or when the client has waited long enough."""

        def tell() -> None:
            callback(self.nodes(local))

        if self.leader_address is not None:
            tell()
            return

        def give_up() -> None:
            if tell in self._leader_callbacks:
                self._leader_callbacks.remove(tell)
                tell()

        wait_us = min(self.status.settings.limits.leader_wait_us, wait_max_us)
        self._leader_callbacks.append(tell)
        self._timers.call_in(wait_us, give_up)

    def on_role_change(self) -> None:
        """The core's role, term or leader has changed."""
        self.needs_poll = True

    def poll(self) -> None:
        """Answer the requests that wait, and tell subscribers, if the leader has changed."""
        leader = self.leader_address
        self._close_sentinel_clients_if_demoted()
        # The client address of a new leader is known when there is a link to that leader.
        self.needs_poll = leader is None
        if leader is not None:
            self._publish_switch_master(leader)
            waiting, self._leader_callbacks = self._leader_callbacks, []
            for then in waiting:
                then()

    def _publish_switch_master(self, leader: Address) -> None:
        """Publish the change as a Sentinel does: for each name of the master, with the old and the new address."""
        consensus, before = self.status.cluster_view, self._published_leader
        assert consensus is not None, "a leader is known"
        self._published_leader = consensus.raft.leader
        if before in {None, self._published_leader}:
            return
        for node in self.nodes(""):
            if node.node_id == before:
                old = node.address
                text = f" {old.host} {old.port} {leader.host} {leader.port}".encode()
                publish = self.status.clients.pubsub.publish
                for name in self.master_names:
                    publish(b"+switch-master", name + text, False)  # noqa: FBT003 - see `Publish`

    def _close_sentinel_clients_if_demoted(self) -> None:
        """If this node does not lead any more, close the connections of Sentinel's clients: they will look for the master.

        These clients notice a new master only when they dial. Requests that have arrived are answered first; later ones are
        not done, and may be repeated.
        """
        led, self._was_leader = self._was_leader, self.is_self_leader
        if led and not self._was_leader:
            for connection in list(self.status.clients.connected.values()):
                if connection.client_mode is ClientMode.SENTINEL and not connection.subscriptions:
                    connection.drain_and_close()
