"""How a member finds the others again when their addresses have changed.

A member without a leader, or without a link to some member, asks at the client ports that `-join` names, and at those of
the peers that it reaches: which node is there, at which address do peers reach it, and which node leads?
`leto.server.host.links` then opens links, and the leader records the addresses (`leto.server.log.members.relocation`).

A node at an address of `-join` may also belong to another cluster: see `leto.server.log.members.other_cluster`.
"""

from typing import Final

from leto.raft.status import Status
from leto.raft.types import Micros
from leto.resp import Reply
from leto.server.addresses import Address, parse_address
from leto.server.host.host import Host
from leto.server.host.identity import Identity
from leto.server.host.links import Links
from leto.server.host.timers import Alarm
from leto.server.log.members.inquiry import Inquiry, Sighting, is_other_group, sighting_in
from leto.server.log.members.other_cluster import OtherCluster
from leto.server.log.members.own_membership import OwnMembership
from leto.wire import Hello

_PATIENCE_US: Final = 3_000_000  # an election takes less
_SELDOM_US: Final = 10_000_000
_REPLY_WITHIN_US: Final = 2_000_000


class Hints:
    """Asks one address after another."""

    def __init__(
        self,
        host: Host,
        identity: Identity,
        status: Status,
        links: Links,
        own_membership: OwnMembership,
        other_cluster: OtherCluster,
    ) -> None:
        self._host = host
        self._identity = identity
        self._join_addresses = host.settings.join_addresses
        self._status = status
        self._links = links
        self._own_membership = own_membership
        self._other_cluster = other_cluster
        self._strange = self._join_addresses  # the ones at which no peer has answered yet
        # The addresses of this round, and whether each was asked.
        self._to_ask: dict[str, bool] = {}
        self._inquiry: Inquiry | None = None
        self._alarm = Alarm(host.timers, self._ask)

    def follow(self) -> None:
        """The leader or the configuration has changed."""
        self._strange = self._join_addresses
        if not self._is_needed:
            self._rest()
        elif self._inquiry is None:
            pause_us = 0 if self._own_membership.is_alone else self._pause_us
            self._alarm.set_earlier(self._host.turn.now + pause_us)

    def _ask(self) -> None:
        """Ask at the next address."""
        if not self._is_needed:
            self._rest()
            return
        if all(self._to_ask.values()):
            addresses = self._strange
            if self._is_lost:
                addresses = (*self._join_addresses, *self._links.client_addresses_of_peers())
            self._to_ask = dict.fromkeys(addresses, False)
        address = next((address for address, asked in self._to_ask.items() if not asked), None)
        if address is None:
            self._alarm.set_in(self._pause_us)
            return
        self._to_ask[address] = True
        self._inquiry = Inquiry(
            self._host, address, self._answered, lambda _: self._go_on(), _REPLY_WITHIN_US
        )

    def _answered(self, reply: Reply) -> None:
        """A node has answered."""
        seen = sighting_in(reply)
        if seen is not None and not seen.is_blank:
            self._consider(seen)
        self._go_on()

    def _go_on(self) -> None:
        """Continue with the next address."""
        self._hang_up()
        self._alarm.set_in(self._pause_us if all(self._to_ask.values()) else 0)

    @property
    def _is_needed(self) -> bool:
        if self._own_membership.is_blank:
            return False
        return self._is_lost or bool(self._strange)

    @property
    def _is_lost(self) -> bool:
        """Whether this node has lost members, whose addresses may have changed."""
        if self._status.leader is None:
            return True
        return bool(self._join_addresses) and self._links.misses_a_member

    @property
    def _pause_us(self) -> Micros:
        is_urgent = self._status.leader is None or self._own_membership.is_alone
        return _PATIENCE_US if is_urgent else _SELDOM_US

    def _consider(self, seen: Sighting) -> None:
        assert self._inquiry is not None, "it has answered"
        if is_other_group(seen, self._identity):
            self._forget(self._inquiry.address)  # a node keeps its -join when its group divides
            return
        if self._own_membership.is_of_other_cluster(seen.cluster_id):
            self._other_cluster.met(seen.cluster_id, self._inquiry.address, "-join leads there")
            return
        member = self._status.configuration.member(seen.node_id) if seen.node_id else None
        if member is not None and not self._links.is_up(member.node_id):
            self._meet(seen.peer_address)
        elif member is not None:
            self._forget(self._inquiry.address)
        if seen.leader_address:
            self._to_ask.setdefault(seen.leader_address, False)

    def _forget(self, address: str) -> None:
        """The node at this address of -join is not a stranger."""
        self._strange = tuple([one for one in self._strange if one != address])

    def _meet(self, said: str) -> None:
        """Dial a member at the host at which it has answered: the member may still name its old host."""
        assert self._inquiry is not None, "it has answered"
        there, peer = parse_address(self._inquiry.address), parse_address(said)
        if there is None or peer is None:
            return  # version 0.1 did not say it
        here = str(Address(there.host, peer.port))

        def introduced(found: Hello | str) -> None:
            if isinstance(found, str) and said != here:
                self._links.introduce(said, lambda _: None)

        self._links.introduce(here, introduced)

    def _rest(self) -> None:
        self._alarm.set(self._host.turn.now + _SELDOM_US if self._join_addresses else None)
        self._to_ask.clear()
        self._hang_up()

    def _hang_up(self) -> None:
        if self._inquiry is not None:
            self._inquiry.end()
            self._inquiry = None
