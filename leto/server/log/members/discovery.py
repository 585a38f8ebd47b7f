"""How a member finds the others again when their addresses have changed.

A member without a leader, or without a link to some member, asks at the client ports that `-join` names, and at those of
the peers that it reaches: which node is there, at which address do peers reach it, and which node leads?
`leto.server.host.links` then opens links, and the leader records the addresses (`leto.server.log.members.address_changes`).

A node at an address of `-join` may also belong to another cluster: see `leto.server.log.members.cluster_mismatch`.
"""

from typing import Final

from leto.raft.status import Status
from leto.raft.types import Micros
from leto.resp import Reply
from leto.server.addresses import Address, parse_address
from leto.server.host.host import Host
from leto.server.host.identity import NodeIdentity
from leto.server.host.links import Links
from leto.server.host.timers import Timer
from leto.server.log.members.cluster_mismatch import ClusterMismatch
from leto.server.log.members.own_membership import OwnMembership
from leto.server.log.members.probe import Probe, ProbeResult, is_other_shard, parse_probe_result
from leto.wire import Hello

_URGENT_INTERVAL_US: Final = 3_000_000  # an election takes less
_IDLE_INTERVAL_US: Final = 10_000_000
_PROBE_TIMEOUT_US: Final = 2_000_000


class PeerDiscovery:
    """Asks one address after another."""

    def __init__(
        self,
        host: Host,
        identity: NodeIdentity,
        status: Status,
        links: Links,
        own_membership: OwnMembership,
        cluster_mismatch: ClusterMismatch,
    ) -> None:
        self._host = host
        self._identity = identity
        self._join_addresses = host.settings.join_addresses
        self._status = status
        self._links = links
        self._own_membership = own_membership
        self._cluster_mismatch = cluster_mismatch
        self._unconfirmed_addresses = (
            self._join_addresses
        )  # the ones at which no peer has answered yet
        # The addresses of this round, and whether each was asked.
        self._probed: dict[str, bool] = {}
        self._probe: Probe | None = None
        self._timer = Timer(host.timers, self._probe_next)

    def on_cluster_change(self) -> None:
        """The leader or the configuration has changed."""
        self._unconfirmed_addresses = self._join_addresses
        if not self._is_needed:
            self._go_idle()
        elif self._probe is None:
            pause_us = 0 if self._own_membership.is_alone else self._interval_us
            self._timer.set_earlier(self._host.turn.now + pause_us)

    def _probe_next(self) -> None:
        """Ask at the next address."""
        if not self._is_needed:
            self._go_idle()
            return
        if all(self._probed.values()):
            addresses = self._unconfirmed_addresses
            if self._has_lost_members:
                addresses = (*self._join_addresses, *self._links.client_addresses_of_peers())
            self._probed = dict.fromkeys(addresses, False)
        address = next((address for address, asked in self._probed.items() if not asked), None)
        if address is None:
            self._timer.set_in(self._interval_us)
            return
        self._probed[address] = True
        self._probe = Probe(
            self._host,
            address,
            self._on_response,
            lambda _: self._schedule_next_probe(),
            _PROBE_TIMEOUT_US,
        )

    def _on_response(self, reply: Reply) -> None:
        """A node has answered."""
        seen = parse_probe_result(reply)
        if seen is not None and not seen.is_blank:
            self._handle_probe_result(seen)
        self._schedule_next_probe()

    def _schedule_next_probe(self) -> None:
        """Continue with the next address."""
        self._close_probe()
        self._timer.set_in(self._interval_us if all(self._probed.values()) else 0)

    @property
    def _is_needed(self) -> bool:
        if self._own_membership.is_blank:
            return False
        return self._has_lost_members or bool(self._unconfirmed_addresses)

    @property
    def _has_lost_members(self) -> bool:
        """Whether this node has lost members, whose addresses may have changed."""
        if self._status.leader is None:
            return True
        return bool(self._join_addresses) and self._links.has_unlinked_member

    @property
    def _interval_us(self) -> Micros:
        is_urgent = self._status.leader is None or self._own_membership.is_alone
        return _URGENT_INTERVAL_US if is_urgent else _IDLE_INTERVAL_US

    def _handle_probe_result(self, seen: ProbeResult) -> None:
        assert self._probe is not None, "it has answered"
        if is_other_shard(seen, self._identity):
            self._mark_confirmed(
                self._probe.address
            )  # a node keeps its -join when its group divides
            return
        if self._own_membership.is_of_other_cluster(seen.cluster_id):
            self._cluster_mismatch.on_detected(
                seen.cluster_id, self._probe.address, "-join leads there"
            )
            return
        member = self._status.configuration.member(seen.node_id) if seen.node_id else None
        if member is not None and not self._links.is_up(member.node_id):
            self._dial_member(seen.peer_address)
        elif member is not None:
            self._mark_confirmed(self._probe.address)
        if seen.leader_address:
            self._probed.setdefault(seen.leader_address, False)

    def _mark_confirmed(self, address: str) -> None:
        """The node at this address of -join is not a stranger."""
        self._unconfirmed_addresses = tuple(
            [one for one in self._unconfirmed_addresses if one != address]
        )

    def _dial_member(self, said: str) -> None:
        """Dial a member at the host at which it has answered: the member may still name its old host."""
        assert self._probe is not None, "it has answered"
        there, peer = parse_address(self._probe.address), parse_address(said)
        if there is None or peer is None:
            return  # version 0.1 did not say it
        here = str(Address(there.host, peer.port))

        def introduced(found: Hello | str) -> None:
            if isinstance(found, str) and said != here:
                self._links.handshake_with(said, lambda _: None)

        self._links.handshake_with(here, introduced)

    def _go_idle(self) -> None:
        self._timer.set(self._host.turn.now + _IDLE_INTERVAL_US if self._join_addresses else None)
        self._probed.clear()
        self._close_probe()

    def _close_probe(self) -> None:
        if self._probe is not None:
            self._probe.close()
            self._probe = None
