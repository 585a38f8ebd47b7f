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

from leto.kv.groups.slots import SLOT_COUNT
from leto.raft.types import Micros, NodeId
from leto.server.addresses import Address, parse_address
from leto.server.admin.status import ServerStatus
from leto.server.clients.personas import Persona
from leto.server.host.timers import Timers
from leto.server.settings import is_name

_NAMES_MAX: Final = 16  # of the master, that clients have asked for; the latest are kept


@attrs.frozen(kw_only=True)
class Seen:
    """A node of the cluster, as clients see it."""

    node_id: NodeId
    address: Address  # for clients
    is_here: bool
    is_up: bool
    leads: bool
    last_index: int  # of the log, as far as this node knows


@attrs.frozen
class Shard:
    """A group of nodes, as clients of Redis Cluster see it."""

    slots: range
    nodes: list[Seen]  # the leader first


def id_of(node_id: NodeId | None) -> bytes:
    """A node's id with 40 digits, as in Redis."""
    return b"%040x" % (node_id or 0)


class Leadership:
    """Knows the leader, and the requests that wait for one."""

    def __init__(self, status: ServerStatus, timers: Timers) -> None:
        self.status = status
        self._timers = timers
        self._waiting: list[Callable[[], None]] = []  # called when a leader is known
        self._published: NodeId | None = None
        self._leads = False
        self.has_news = False  # call `look`
        self._names: dict[bytes, None] = {}  # the master's names in clients' requests
        # Given by the door to keys and values: see `leto.server.groups`.
        self.own_slots: Callable[[], range] = lambda: range(SLOT_COUNT)
        self.other_shards: Callable[[], list[Shard]] = list

    @property
    def is_here(self) -> bool:
        """Whether this node leads, and is not handing leadership over."""
        consensus = self.status.consensus
        return (
            consensus is not None
            and consensus.raft.leader == consensus.identity.node_id
            and consensus.raft.transfer_target is None
        )

    @property
    def address(self) -> Address | None:
        """The leader's client address; None while no leader is known that takes writes."""
        consensus = self.status.consensus
        leader = consensus.raft.leader if consensus is not None else None
        if consensus is None or leader is None:
            return None
        is_known = self.is_here or (
            leader != consensus.identity.node_id and consensus.links.is_up(leader)
        )
        return parse_address(consensus.leader_address or "") if is_known else None

    def nodes(self, local: str) -> list[Seen]:
        """The members that clients can find, the leader first.

        Args:
            local: the address at which the client has reached this node. Its host is used if this node does not know
                its own.
        """
        consensus = self.status.consensus
        if consensus is None:
            return []
        raft, us = consensus.raft, consensus.identity.node_id
        indexes = {follower.node_id: follower.match_index for follower in raft.followers}
        nodes: list[Seen] = []
        for member in raft.configuration.members:
            is_here = member.node_id == us
            text = consensus.links.client_addresses.of(member.node_id)
            address = parse_address(text or "")
            if is_here:
                address = consensus.identity.announced
                reached = parse_address(local)
                if not address.names_a_host and reached is not None:
                    address = Address(reached.host, address.port)
            if address is not None and member.node_id not in raft.configuration.dividing:
                is_up = is_here or consensus.links.is_up(member.node_id)
                nodes.append(
                    Seen(
                        node_id=member.node_id,
                        address=address,
                        is_here=is_here,
                        is_up=is_up,
                        leads=is_up and member.node_id == raft.leader,
                        last_index=indexes.get(member.node_id, raft.commit_index),
                    )
                )
        return sorted(nodes, key=lambda node: not node.leads)

    # --- the master's names --------------------------------------------------------------

    @property
    def names(self) -> tuple[bytes, ...]:
        """The names that clients of Sentinel use for the leader; the first is the operator's."""
        return self.status.settings.master_name.encode(), *self._names

    def asked_for(self, name: bytes) -> None:
        """A client has asked for the master by this name, and listens for news of it."""
        if name not in self.names and is_name(name.decode("latin-1")):
            self._names[name] = None
            if len(self._names) > _NAMES_MAX:
                del self._names[next(iter(self._names))]

    # --- waiting -----------------------------------------------------------------------

    def await_leader(
        self, local: str, then: Callable[[list[Seen]], None], wait_max_us: Micros = 1 << 62
    ) -> None:
        """Call `then` with the `nodes` as soon as a leader is known, or when the client has waited long enough."""

        def tell() -> None:
            then(self.nodes(local))

        if self.address is not None:
            tell()
            return

        def give_up() -> None:
            if tell in self._waiting:
                self._waiting.remove(tell)
                tell()

        wait_us = min(self.status.settings.limits.leader_wait_us, wait_max_us)
        self._waiting.append(tell)
        self._timers.call_in(wait_us, give_up)

    def role_changed(self) -> None:
        """The core's role, term or leader has changed."""
        self.has_news = True

    def look(self) -> None:
        """Answer the requests that wait, and tell subscribers, if the leader has changed."""
        leader = self.address
        self._part_with_sentinel_clients()
        # The client address of a new leader is known when there is a link to that leader.
        self.has_news = leader is None
        if leader is not None:
            self._publish(leader)
            waiting, self._waiting = self._waiting, []
            for then in waiting:
                then()

    def _publish(self, leader: Address) -> None:
        """Publish the change as a Sentinel does: for each name of the master, with the old and the new address."""
        consensus, before = self.status.consensus, self._published
        assert consensus is not None, "a leader is known"
        self._published = consensus.raft.leader
        if before in {None, self._published}:
            return
        for node in self.nodes(""):
            if node.node_id == before:
                old = node.address
                text = f" {old.host} {old.port} {leader.host} {leader.port}".encode()
                publish = self.status.clients.channels.publish
                for name in self.names:
                    publish(b"+switch-master", name + text, False)  # noqa: FBT003 - see `Publish`

    def _part_with_sentinel_clients(self) -> None:
        """If this node does not lead any more, close the connections of Sentinel's clients: they will look for the master.

        These clients notice a new master only when they dial. Requests that have arrived are answered first; later ones are
        not done, and may be repeated.
        """
        led, self._leads = self._leads, self.is_here
        if led and not self._leads:
            for connection in list(self.status.clients.connected.values()):
                if connection.persona is Persona.SENTINEL and not connection.subscriptions:
                    connection.part()
