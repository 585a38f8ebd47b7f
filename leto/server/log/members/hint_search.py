"""The search for members whose host names do not lead to them.

A pod gets a new IP address at each start, and DNS may keep the old one for a while. Two members
that have both restarted then cannot reach each other, although each has a link to a third one. So a
node that lacks a link to a member with a host name asks its peers where they see that member
(`seen_at` in INFO), and dials that address. The question itself needs no lookup.
"""

from typing import Final

from leto.raft.status import Status
from leto.raft.types import NodeId
from leto.server.host.address_hints import depends_on_dns
from leto.server.host.host import Host
from leto.server.host.identity import NodeIdentity
from leto.server.host.links import Links
from leto.server.host.tasks import Task, start_task
from leto.server.host.timers import Timer
from leto.server.log.errors import is_login_required
from leto.server.log.members.probe import Probe, parse_probe_result

_INTERVAL_US: Final = 3_000_000
_PROBE_TIMEOUT_US: Final = 2_000_000


class HintSearch:
    """The task that asks each new peer for hints at once, and then all peers in turn."""

    def __init__(self, host: Host, identity: NodeIdentity, status: Status, links: Links) -> None:
        self._host = host
        self._identity = identity
        self._status = status
        self._links = links
        self._pending_peers: set[NodeId] = set()
        self._locked_peers: set[NodeId] = set()  # they need a password, and there is no secret
        self._round_count = 0
        self._has_searched = False
        self._timer = Timer(host.timers, self._query_next_peer)

    @property
    def is_first_query_pending(self) -> bool:
        """True if this node has just started, and may still need its first peer to find others."""
        return not self._has_searched and bool(self._pending_peers) and bool(self._missing_ids())

    def on_link_up(self, peer: NodeId) -> None:
        """Ask a peer that has just connected."""
        self._locked_peers.discard(peer)
        start_task(self._query(peer))

    def schedule(self) -> None:
        """Check the links periodically from now on, if any member has a host name."""
        if any(depends_on_dns(member.address) for member in self._status.configuration.members):
            self._timer.set_if_earlier(self._host.turn.now + _INTERVAL_US)

    def _missing_ids(self) -> list[NodeId]:
        return [
            member.node_id
            for member in self._status.configuration.members
            if member.node_id != self._identity.node_id
            and not self._links.is_up(member.node_id)
            and depends_on_dns(member.address)
        ]

    def _query_next_peer(self) -> None:
        members = self._status.configuration.members
        if peers := [member.node_id for member in members if self._links.is_up(member.node_id)]:
            self._round_count += 1
            start_task(self._query(peers[self._round_count % len(peers)]))
        self.schedule()

    def _query(self, peer: NodeId) -> Task[None]:
        if peer in self._pending_peers or peer in self._locked_peers:
            return
        address = self._links.client_addresses.internal_address(peer)
        if address is not None and self._missing_ids():
            self._pending_peers.add(peer)
            yield from self._dial_hints_of(peer, self._host.address_hints.find(address) or address)
            self._pending_peers.discard(peer)
        self._has_searched = True

    def _dial_hints_of(self, peer: NodeId, address: str) -> Task[None]:
        probe = Probe(self._host, address, _PROBE_TIMEOUT_US)
        reply = yield from probe.next_reply()
        probe.close()
        if is_login_required(reply):
            self._locked_peers.add(peer)  # more probes would only add to its count of errors
        info, hints = parse_probe_result(reply), self._host.address_hints
        if info is None or info.node_id != peer:
            return
        for node_id in self._missing_ids():
            listed = info.member_with_id(node_id)
            if listed is not None and hints.record(listed.peer_address, listed.seen_at):
                self._links.dial_hint(listed.seen_at)
