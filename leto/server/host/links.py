"""Links: the connections between this node and its peers.

Responsible for the handshake, for noticing dead links, and for dropping messages that cannot leave: Raft repeats
whatever it needs. `leto.server.host.dialer` decides when a member is dialled, and `leto.server.host.link` decodes
the bytes.

A link carries messages in both directions once both sides have accepted the other's `Hello`. Two nodes may have dialled
each other: each sends on the newest link.

Invariants:
    1. Only a peer that has passed the handshake, with its proof of the cluster's secret, gets messages or is heard.
    2. There is at most one link to a peer for each side that dials: a newer link replaces an older one.
    3. This node dials members only, and for a JOIN the node that wants to join.
"""

from collections import Counter
from collections.abc import Callable
from typing import Protocol

import attrs

from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration
from leto.raft.events import Event, MessageReceived, PeerGone
from leto.raft.messages import AppendEntries, InstallSnapshot, Message
from leto.raft.types import Micros, NodeId
from leto.ropes import Body, join_short
from leto.server.addresses import Address, parse_address
from leto.server.host.client_addresses import ClientAddresses
from leto.server.host.connection_table import DialFailureCallback, Endpoint
from leto.server.host.dialer import PeerDialer, Route
from leto.server.host.host import Host
from leto.server.host.identity import NodeIdentity
from leto.server.host.link import HandshakeCallback, Link, LinkOwner
from leto.server.host.peer_versions import PeerVersions
from leto.server.host.timers import Timer
from leto.server.world import (
    ConnectionAccepted,
    ConnectionDialled,
    ConnectionId,
    DialFailed,
)
from leto.wire import (
    NO_NODE,
    AdminCommandResponse,
    BatchRejected,
    CheckMessage,
    ForwardedAdminCommand,
    ForwardedBatch,
    Goodbye,
    GoodbyeCode,
    Hello,
    PeerMessage,
    Ping,
    Proof,
    ServerMessage,
    check_hello,
    encode,
    encode_as_body,
)

_NON_RAFT_MESSAGES = (
    *(Hello, Ping, Goodbye, Proof),
    *(ForwardedBatch, BatchRejected, ForwardedAdminCommand, AdminCommandResponse, CheckMessage),
)

_REJECTION_REASONS_MAX = 1_000  # for refusals, of which each is counted
_RECENTLY_MOVED_US = 10_000_000  # several times the longest interval between two dials


class LinkListener(Protocol):
    """The log that the links serve, as a member of its cluster."""

    @property
    def command_level(self) -> int:
        """The command level that a peer has to know."""
        ...

    @property
    def is_blank(self) -> bool:
        """Whether this node knows no configuration."""
        ...

    def is_removed(self, node_id: NodeId) -> bool:
        """Whether the log says that a node was removed."""
        ...

    def is_of_other_cluster(self, theirs: Hello) -> bool:
        """Whether a peer belongs to another cluster than this node."""
        ...

    def build_ping(self) -> Ping:
        """The times that this node's clocks show, and whether clients read from this node."""
        ...

    def on_ping(self, sender: NodeId, ping: Ping) -> None:
        """A peer tells its times, and whether clients read from it."""
        ...

    def on_removal_notice(self, by: Hello, text: str) -> None:
        """A peer says that this node is not a member any more."""
        ...

    def on_cluster_mismatch(self, theirs: Hello, address: str, how: str) -> None:
        """A node of another cluster has the address of a member."""
        ...

    def on_link_up(self) -> None:
        """A link is up, so the peer's address is known."""
        ...

    def on_peer_message(self, sender: NodeId, word: ServerMessage) -> None:
        """A peer sends a word that is not one of Raft's messages."""
        ...


class Links(LinkOwner):
    """All links of this node. `open` makes them serve a log, once the node has booted."""

    _identity: NodeIdentity  # these three are given by `open`
    _listener: LinkListener
    _emit_event: Callable[[Event], None]

    def __init__(self, host: Host) -> None:
        self._cluster_secret = host.cluster_secret
        self.turn = host.turn
        self._timers = host.timers
        self._connection_table = host.connection_table
        self._limits = limits = host.settings.limits
        self.peers_with_readers: dict[NodeId, None] = {}  # peers from which clients read
        self._links: dict[ConnectionId, Link] = {}  # oldest first
        self._dialer = PeerDialer(
            self.turn, self._timers, limits, host.rng, self.is_up, self._dial_member
        )
        self.client_addresses = ClientAddresses()
        self.peer_versions = PeerVersions(self.client_addresses.hellos)
        self._newest_links: dict[NodeId, Link] = {}
        self.rejection_reasons: dict[NodeId, str] = {}  # why members got no link the last time
        self._rejection_counts = Counter[str]()  # by reason
        self._ever_members: set[NodeId] = set()  # tested for members, never iterated
        self._configuration = EMPTY_CONFIGURATION
        self.own_host = ""  # the local address of the latest dial
        self.outgoing: list[Link] = []  # these have bytes for `flush`
        # The latest message of this turn, encoded: a leader often sends one message to every follower.
        self._last_encoded: tuple[PeerMessage | None, Body] = (None, b"")
        self._ping_timer = Timer(host.timers, self._on_ping_timer)
        self._is_open = False
        # When dividing members last answered for their new group.
        self._moved_at: dict[NodeId, Micros] = {}

    def open(
        self, identity: NodeIdentity, listener: LinkListener, emit_event: Callable[[Event], None]
    ) -> None:
        """Serve a log from now on, under this identity; `tell` takes events for its core."""
        self._identity, self._listener, self._emit_event = identity, listener, emit_event
        self._is_open = True
        self._dialer.dial_all()

    # --- calls of the node --------------------------------------------------------

    def set_configuration(self, configuration: Configuration) -> None:
        """Keep links to these members from now on."""
        for member in self._configuration.members:
            link, now = self._newest_links.get(member.node_id), configuration.member(member.node_id)
            if link and link.hello and now and link.hello.peer_address == member.address:
                # The member has moved, and did not know its new address yet when it said hello.
                link.hello = attrs.evolve(link.hello, peer_address=now.address)
        self._configuration = configuration
        refusals = self.rejection_reasons.items()
        self.rejection_reasons = {one: why for one, why in refusals if configuration.member(one)}
        if not configuration.splitting:
            self._moved_at.clear()
        self._ever_members.update(member.node_id for member in configuration.members)
        self._dialer.set_members(configuration.members, self._identity.node_id)
        self.client_addresses.set_configuration(configuration)

    def connection_to(self, node_id: NodeId) -> ConnectionId | None:
        """The newest link to that peer, on which `send` sends."""
        link = self._newest_links.get(node_id)
        return None if link is None else link.connection

    def send(self, to: NodeId, message: Message | ServerMessage) -> None:
        """Send on the newest link to a peer; drop the message if there is no link, or too much output waits."""
        link = self._newest_links.get(to)
        if link is None:
            return
        if link.unsent_bytes > self._limits.link_backlog_bytes_max and _is_bulky(message):
            return
        latest, data = self._last_encoded
        if message is not latest:
            data = encode_as_body(message)
            self._last_encoded = message, data
        self._enqueue(link, data)

    def handshake_with(self, address: str, on_handshake: HandshakeCallback) -> None:
        """Dial an address and shake hands with the node that answers."""
        self._dial(address, lambda fact: on_handshake(fact.reason), on_handshake=on_handshake)

    def is_reached_by_peers(self, ourselves: NodeId) -> bool:
        """Whether a member has reached this node at the address that the configuration has for it."""
        return any(
            link.hello and link.hello.sought == ourselves for link in self._newest_links.values()
        )

    def accept(self, fact: ConnectionAccepted) -> Endpoint:
        """A peer has dialled this node."""
        return self._start_handshake(Link(self, fact.connection, fact.remote, is_outbound=False))

    def hello_of(self, node_id: NodeId) -> Hello | None:
        """The Hello of a peer; None if there is no link to the peer."""
        link = self._newest_links.get(node_id)
        return None if link is None else link.hello

    def observed_address(self, node_id: NodeId) -> str:
        """The address of a peer by the other end of its link; empty if there is no link."""
        link = self._newest_links.get(node_id)
        if link is None or link.hello is None or link.is_outbound:
            return "" if link is None else link.resolved_address
        remote, said = parse_address(link.resolved_address), parse_address(link.hello.peer_address)
        return "" if remote is None or said is None else str(Address(remote.host, said.port))

    def client_addresses_of_peers(self) -> list[str]:
        """The client addresses of the peers to which there are links."""
        found = [self.client_addresses.public_address(node_id) for node_id in self._newest_links]
        return [address for address in found if address is not None]

    def is_up(self, node_id: NodeId) -> bool:
        """Whether there is a link to that peer."""
        return node_id in self._newest_links

    def is_alive(self, node_id: NodeId) -> bool:
        """Whether a member has a link, or has said lately that it has moved to a new group."""
        moved_at = self._moved_at.get(node_id)
        has_moved = moved_at is not None and self.turn.now - moved_at < _RECENTLY_MOVED_US
        return has_moved or self.is_up(node_id)

    @property
    def has_unlinked_member(self) -> bool:
        """Whether there is no link to some member."""
        return any(not self.is_up(node_id) for node_id in self._dialer.members)

    def broadcast_ping(self) -> None:
        """Tell every peer this node's times, and whether clients read from this node."""
        self._broadcast(encode(self._listener.build_ping()))

    def flush(self) -> None:
        """Transmit the words of this turn: one order for each link, and more for long words."""
        for link in self.outgoing:
            for data in join_short(link.outgoing):
                if link.unsent_bytes:
                    link.unsent_bytes += len(data)
                self._connection_table.transmit(link.connection, data)
            link.outgoing.clear()
        self.outgoing.clear()
        self._last_encoded = None, b""

    def close(self, text: str) -> None:
        """Say goodbye to every peer, and end all links. No peer is heard until `open` is called again, for another cluster."""
        self._broadcast(encode(Goodbye(GoodbyeCode.STOPPING, text)))
        self._is_open = False
        for link in list(self._links.values()):
            self._close_link(link)
            self._remove_link(link)

    # --- calls of the links: see `LinkOwner` ---------------------------------------

    def on_message(self, link: Link, word: PeerMessage) -> None:
        """Act on a word of a peer."""
        if link.hello is not None and not isinstance(
            word, _NON_RAFT_MESSAGES
        ):  # like almost all words
            self._emit_event(MessageReceived(link.hello.node_id, word))
            return
        match word:
            case Goodbye():
                self._on_goodbye(link, word)
            case _ if link.hello is None:
                self._continue_handshake(link, word)
            case Ping():
                self._listener.on_ping(link.hello.node_id, word)
                if word.has_readers:
                    self.peers_with_readers[link.hello.node_id] = None
                else:
                    self.peers_with_readers.pop(link.hello.node_id, None)
            case (
                ForwardedBatch()
                | BatchRejected()
                | ForwardedAdminCommand()
                | AdminCommandResponse()
                | CheckMessage()
            ):
                self._listener.on_peer_message(link.hello.node_id, word)
            case _:
                self.drop(link, "it has said hello before")

    def drop(self, link: Link, reason: str) -> None:
        """Close a link, for this reason."""
        self._close_link(link)
        self._on_link_lost(link, reason)

    def on_link_closed(self, link: Link, reason: str) -> None:
        """The peer has closed the link, or it broke: dial at once, to see whether the peer lives."""
        self._on_link_lost(link, reason)
        route = self._route_of(link)
        if route is not None and link.hello is not None:
            self._dialer.mark_suspect(route)

    def _on_link_lost(self, link: Link, reason: str) -> None:
        self._remove_link(link)
        link.report_handshake(reason)
        if link.hello is not None:
            self.turn.info(
                "link down", peer=link.hello.name, address=link.remote_address, reason=reason
            )
        route = self._route_of(link)
        if route is not None:
            self._dialer.postpone(route, reason if link.hello is None else "")

    # --- dialling ----------------------------------------------------------------

    def _dial_member(self, route: Route) -> None:
        """Dial a member, unless another one has its address now: a second link would only end the first."""
        for link in self._newest_links.values():
            if link.hello is not None and link.hello.peer_address == route.address:
                self._dialer.on_wrong_peer(route, link.hello.name)
                return

        def failed(fact: DialFailed) -> None:
            if self._dialer.on_dial_failed(route, fact):
                self._emit_event(PeerGone(route.node_id))

        self._dial(route.address, failed, expected_node_id=route.node_id)

    def _dial(
        self,
        address: str,
        failed: DialFailureCallback,
        *,
        expected_node_id: NodeId | None = None,
        on_handshake: HandshakeCallback | None = None,
    ) -> None:
        def dialled(fact: ConnectionDialled) -> Endpoint:
            local = parse_address(fact.local)
            self.own_host = "" if local is None else local.host
            link = Link(self, fact.connection, address, is_outbound=True)
            link.resolved_address, link.expected_node_id, link.on_handshake = (
                fact.remote,
                expected_node_id,
                on_handshake,
            )
            return self._start_handshake(link)

        self._connection_table.dial(address, dialled, failed)

    # --- the handshake -----------------------------------------------------------

    def _our_hello(self) -> Hello:
        return self._identity.build_hello(blank=self._listener.is_blank)

    def _start_handshake(self, link: Link) -> Link:
        """A connection is open: say hello."""
        self._links[link.connection] = link
        if self._is_open:  # or the old group would take the hello, lose the link, and dial at once
            ours = attrs.evolve(self._our_hello(), sought=link.expected_node_id or NO_NODE)
            link.handshake = self._cluster_secret.link_handshake(ours, is_outbound=link.is_outbound)
            self._enqueue(link, encode(next(link.handshake)))
        self._timers.call_in(self._limits.handshake_within_us, lambda: self._check_liveness(link))
        return link

    def _continue_handshake(self, link: Link, word: PeerMessage) -> None:
        """Continue the handshake: until its end, no other word of the peer counts."""
        if link.handshake is None:
            self.drop(link, "this node is moving to a new group")
            return
        try:
            self._enqueue(link, encode(link.handshake.send(word)))
        except StopIteration as end:
            if isinstance(end.value, Hello):
                self._accept_or_reject_peer(link, end.value)
            else:
                self._reject(link, GoodbyeCode.REFUSED, end.value)

    def _accept_or_reject_peer(self, link: Link, theirs: Hello) -> None:
        ours = self._our_hello()
        if (ours.node_id, ours.incarnation) == (theirs.node_id, theirs.incarnation):
            # This node itself has the address at which another node was expected.
            link.report_handshake(ours)
            self.drop(link, "this node itself is there")
            return
        # A node that this one has dialled for a JOIN wants to be admitted, perhaps for the second time.
        is_to_be_admitted = theirs.blank or link.on_handshake is not None
        rejection = self._check_peer(link, ours, theirs, is_to_be_admitted=is_to_be_admitted)
        if rejection is not None:
            if self._configuration.member(theirs.node_id) is not None:
                self.rejection_reasons[theirs.node_id] = rejection
            if self._is_split_from(link, ours, theirs):
                if theirs.node_id in self._configuration.splitting:
                    self._moved_at[theirs.node_id] = self.turn.now
                self.drop(link, f"{theirs.name} belongs to another group")
                return
            self._detect_cluster_mismatch(link, theirs)
            self._reject(link, GoodbyeCode.REFUSED, f"{ours} refuses {theirs}: {rejection}")
        elif not is_to_be_admitted and self._listener.is_removed(theirs.node_id):
            self._reject(link, GoodbyeCode.REMOVED, _removed_text(theirs))
        else:
            self._establish(link, theirs)

    def _is_split_from(self, link: Link, ours: Hello, theirs: Hello) -> bool:
        """Whether a division has put the two nodes into different groups: one has dialled the other as a member."""
        is_the_member = link.expected_node_id == theirs.node_id or theirs.sought == ours.node_id
        are_members = not (ours.blank or theirs.blank)
        return is_the_member and are_members and ours.cluster_id != theirs.cluster_id

    def _detect_cluster_mismatch(self, link: Link, theirs: Hello) -> None:
        """Notice a node of another cluster at a member's address, or this node at such an address."""
        user = self._listener
        is_sought = theirs.sought != NO_NODE or link.expected_node_id is not None
        if is_sought and not (theirs.blank or user.is_blank) and user.is_of_other_cluster(theirs):
            what = (
                "has taken the place of a member"
                if link.expected_node_id
                else "looks for a member here"
            )
            remote, said = (
                parse_address(link.resolved_address),
                parse_address(theirs.client_address),
            )
            there = said and remote and Address(said.host or remote.host, said.port)
            address = str(there) if there else ""
            user.on_cluster_mismatch(theirs, address, f"{theirs} {what}")

    def _check_peer(
        self, link: Link, ours: Hello, theirs: Hello, *, is_to_be_admitted: bool
    ) -> str | None:
        """Why the peer is refused, or None."""
        # The configuration has a member's last known address: another member may be there now.
        is_known = self._configuration.member(theirs.node_id) is not None
        judged = check_hello(
            ours,
            theirs,
            expected_cluster=self._identity.cluster_id,
            expected_node=None if is_known else link.expected_node_id,
            we_dialled=link.is_outbound,
        )
        if judged is not None:
            return judged.removeprefix(f"{ours} refuses {theirs}: ")
        if theirs.blank and not link.is_outbound:
            rejection = "it is not a member yet, and we did not dial it"
        elif not self._dialer.accept_incarnation(theirs.node_id, theirs.incarnation):
            # Both copies would vote as one node, and each would end the other's links.
            rejection = (
                "a copy of its data was started after it; stop one of them, and restart the other"
            )
        elif (is_known or not is_to_be_admitted) and (
            theirs.command_level < self._listener.command_level
        ):
            # The peer would pass over commands that it does not know, and then hold other data.
            rejection = "its Leto is too old for this log; upgrade it"
        else:
            return None
        return rejection

    def _establish(self, link: Link, theirs: Hello) -> None:
        self.rejection_reasons.pop(theirs.node_id, None)
        for other in list(self._links.values()):
            if other is link or other.hello is None or other.hello.node_id != theirs.node_id:
                continue
            if (
                other.is_outbound is link.is_outbound
                or other.hello.incarnation < theirs.incarnation
            ):
                self._abort(other)  # invariant 2; or the process at the other end is dead
                self._remove_link(other)
        sought = self._route_of(link)
        if sought is not None and sought.node_id != theirs.node_id:
            self._dialer.on_wrong_peer(sought, theirs.name)
        link.hello = theirs
        self._newest_links[theirs.node_id] = link
        self.client_addresses.on_hello(theirs)
        self._dialer.on_connected(theirs.node_id)
        self._enqueue(link, encode(self._listener.build_ping()))  # before the next election
        if self._ping_timer.deadline is None:
            self._ping_timer.set_in(self._limits.link_ping_interval_us)
        self.turn.info("link up", peer=theirs.name, address=link.remote_address)
        link.report_handshake(theirs)
        self._listener.on_link_up()

    def _reject(self, link: Link, code: GoodbyeCode, text: str) -> None:
        if len(self._rejection_counts) >= _REJECTION_REASONS_MAX:
            self._rejection_counts.clear()
        self._rejection_counts[text] += 1
        count = self._rejection_counts[text]
        if count.bit_count() == 1:  # the peer may try again every second, for days
            self.turn.warn("peer refused", address=link.remote_address, reason=text, count=count)
        self._enqueue(link, encode(Goodbye(code, text)))
        self.drop(link, text)

    def _on_goodbye(self, link: Link, goodbye: Goodbye) -> None:
        if link.hello is not None:
            match goodbye.code:
                case GoodbyeCode.REMOVED:
                    self._listener.on_removal_notice(link.hello, goodbye.text)
                case GoodbyeCode.STOPPING:
                    self._emit_event(PeerGone(link.hello.node_id))
                case GoodbyeCode.REFUSED:
                    self._dialer.on_rejected(link.hello.node_id)
        self.drop(link, f"it said: {goodbye.text}")

    # --- staying alive -----------------------------------------------------------

    def _check_liveness(self, link: Link) -> None:
        """End a link if its peer has been silent for too long; otherwise look again later."""
        silence_us = self.turn.now - link.last_seen_at
        if link.connection not in self._links:
            return
        if link.hello is None:
            self.drop(link, "it did not answer our greeting in time")
        elif silence_us >= self._limits.link_silence_max_us:
            self._abort(link)
            self._on_link_lost(link, "it has been silent for too long")
        else:
            wait_us = self._limits.link_silence_max_us - silence_us
            self._timers.call_in(wait_us, lambda: self._check_liveness(link))

    def _on_ping_timer(self) -> None:
        self._disconnect_removed_peers()
        self.broadcast_ping()
        if self._newest_links:
            self._ping_timer.set_in(self._limits.link_ping_interval_us)

    def _disconnect_removed_peers(self) -> None:
        for link in list(self._links.values()):
            if (
                link.hello is not None
                and (not link.hello.blank or link.hello.node_id in self._ever_members)
                and self._listener.is_removed(link.hello.node_id)
            ):
                self._reject(link, GoodbyeCode.REMOVED, _removed_text(link.hello))

    # --- inside ------------------------------------------------------------------

    def _route_of(self, link: Link) -> Route | None:
        node_id = link.hello.node_id if link.hello is not None else link.expected_node_id
        return self._dialer.route_to(node_id) if node_id is not None else None

    def _broadcast(self, data: bytes) -> None:
        for link in self._links.values():
            if link.hello is not None:
                self._enqueue(link, data)

    def _enqueue(self, link: Link, data: Body) -> None:
        if not link.outgoing:
            self.outgoing.append(link)
        link.outgoing.append(data)

    def _close_link(self, link: Link) -> None:
        link.is_closed = True
        self.flush()  # the last words leave before the end
        self._connection_table.close(link.connection)

    def _abort(self, link: Link) -> None:
        """End a link, and drop the bytes that have not left: late messages would only delay newer ones."""
        link.is_closed = True
        link.outgoing.clear()
        self._connection_table.close(link.connection, abort=True)

    def _remove_link(self, link: Link) -> None:
        self._links.pop(link.connection, None)
        if link.hello is None or self._newest_links.get(link.hello.node_id) is not link:
            return
        node_id = link.hello.node_id
        del self._newest_links[node_id]
        self.peers_with_readers.pop(node_id, None)
        for other in self._links.values():
            if other.hello is not None and other.hello.node_id == node_id:
                self._newest_links[node_id] = other  # the last one is the newest


def _is_bulky(message: Message | ServerMessage) -> bool:
    if isinstance(message, AppendEntries):
        return bool(message.entries)  # heartbeats have to arrive
    return isinstance(message, InstallSnapshot)


def _removed_text(theirs: Hello) -> str:
    return f"{theirs} is not a member of this cluster any more"
