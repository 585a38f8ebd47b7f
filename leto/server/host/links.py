"""Links: the connections between this node and its peers.

Responsible for the handshake, for noticing dead links, and for dropping messages that cannot leave: Raft repeats
whatever it needs. `leto.server.host.routes` decides when a member is dialled, and `leto.server.host.link` decodes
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
from leto.server.host.host import Host
from leto.server.host.identity import Identity
from leto.server.host.link import Introduced, Link, LinkOwner
from leto.server.host.releases import Releases
from leto.server.host.routes import Route, Routes
from leto.server.host.switchboard import Endpoint, Undialled
from leto.server.host.timers import Alarm
from leto.server.world import (
    ConnectionAccepted,
    ConnectionDialled,
    ConnectionId,
    DialFailed,
)
from leto.wire import (
    NO_NODE,
    BatchRefused,
    ComparisonWord,
    ForServers,
    ForwardedBatch,
    ForwardedOrder,
    Goodbye,
    GoodbyeCode,
    Hello,
    OrderAnswered,
    Ping,
    Proof,
    Word,
    encode,
    frame_for,
    judge_hello,
)

_NOT_RAFT = (
    *(Hello, Ping, Goodbye, Proof),
    *(ForwardedBatch, BatchRefused, ForwardedOrder, OrderAnswered, ComparisonWord),
)

_REASONS_MAX = 1_000  # for refusals, of which each is counted
_LATELY_US = 10_000_000  # several times the longest interval between two dials


class LinkUser(Protocol):
    """The log that the links serve, as a member of its cluster."""

    @property
    def command_level(self) -> int:
        """The command level that a peer has to know."""
        ...

    @property
    def is_blank(self) -> bool:
        """Whether this node knows no configuration."""
        ...

    def has_seen_leave(self, node_id: NodeId) -> bool:
        """Whether the log says that a node was removed."""
        ...

    def is_of_other_cluster(self, theirs: Hello) -> bool:
        """Whether a peer belongs to another cluster than this node."""
        ...

    def ping(self) -> Ping:
        """The times that this node's clocks show, and whether clients read from this node."""
        ...

    def heard_ping(self, sender: NodeId, ping: Ping) -> None:
        """A peer tells its times, and whether clients read from it."""
        ...

    def told_removed(self, by: Hello, text: str) -> None:
        """A peer says that this node is not a member any more."""
        ...

    def met_other_cluster(self, theirs: Hello, address: str, how: str) -> None:
        """A node of another cluster has the address of a member."""
        ...

    def met(self) -> None:
        """A link is up, so the peer's address is known."""
        ...

    def received(self, sender: NodeId, word: ForServers) -> None:
        """A peer sends a word that is not one of Raft's messages."""
        ...


class Links(LinkOwner):
    """All links of this node. `open` makes them serve a log, once the node has booted."""

    _identity: Identity  # these three are given by `open`
    _user: LinkUser
    _tell: Callable[[Event], None]

    def __init__(self, host: Host) -> None:
        self._secret = host.secret
        self.turn = host.turn
        self._timers = host.timers
        self._switchboard = host.switchboard
        self._limits = limits = host.settings.limits
        self.with_readers: dict[NodeId, None] = {}  # peers from which clients read
        self._links: dict[ConnectionId, Link] = {}  # oldest first
        self._routes = Routes(self.turn, self._timers, limits, host.dice, self.is_up, self._visit)
        self.client_addresses = ClientAddresses()
        self.releases = Releases(self.client_addresses.hellos)
        self._newest: dict[NodeId, Link] = {}
        self.refused_for: dict[NodeId, str] = {}  # why members got no link the last time
        self._refusals = Counter[str]()  # by reason
        self._once_members: set[NodeId] = set()  # tested for members, never iterated
        self._configuration = EMPTY_CONFIGURATION
        self.own_host = ""  # the local address of the latest dial
        self.outgoing: list[Link] = []  # these have bytes for `flush`
        # The latest message of this turn, encoded: a leader often sends one message to every follower.
        self._encoded: tuple[Word | None, Body] = (None, b"")
        self._ping = Alarm(host.timers, self._ping_all)
        self._is_open = False
        # When dividing members last answered for their new group.
        self._moved_at: dict[NodeId, Micros] = {}

    def open(self, identity: Identity, user: LinkUser, tell: Callable[[Event], None]) -> None:
        """Serve a log from now on, under this identity; `tell` takes events for its core."""
        self._identity, self._user, self._tell = identity, user, tell
        self._is_open = True
        self._routes.dial_all()

    # --- calls of the node --------------------------------------------------------

    def follow(self, configuration: Configuration) -> None:
        """Keep links to these members from now on."""
        for member in self._configuration.members:
            link, now = self._newest.get(member.node_id), configuration.member(member.node_id)
            if link and link.hello and now and link.hello.peer_address == member.address:
                # The member has moved, and did not know its new address yet when it said hello.
                link.hello = attrs.evolve(link.hello, peer_address=now.address)
        self._configuration = configuration
        refusals = self.refused_for.items()
        self.refused_for = {one: why for one, why in refusals if configuration.member(one)}
        if not configuration.dividing:
            self._moved_at.clear()
        self._once_members.update(member.node_id for member in configuration.members)
        self._routes.follow(configuration.members, self._identity.node_id)
        self.client_addresses.follow(configuration)

    def link_to(self, node_id: NodeId) -> ConnectionId | None:
        """The newest link to that peer, on which `send` sends."""
        link = self._newest.get(node_id)
        return None if link is None else link.connection

    def send(self, to: NodeId, message: Message | ForServers) -> None:
        """Send on the newest link to a peer; drop the message if there is no link, or too much output waits."""
        link = self._newest.get(to)
        if link is None:
            return
        if link.unsent_bytes > self._limits.link_backlog_bytes_max and _is_bulky(message):
            return
        latest, data = self._encoded
        if message is not latest:
            data = frame_for(message)
            self._encoded = message, data
        self._say(link, data)

    def introduce(self, address: str, introduced: Introduced) -> None:
        """Dial an address and shake hands with the node that answers."""
        self._dial(address, lambda fact: introduced(fact.reason), introduced=introduced)

    def is_found(self, ourselves: NodeId) -> bool:
        """Whether a member has reached this node at the address that the configuration has for it."""
        return any(link.hello and link.hello.sought == ourselves for link in self._newest.values())

    def accept(self, fact: ConnectionAccepted) -> Endpoint:
        """A peer has dialled this node."""
        return self._open(Link(self, fact.connection, fact.remote, dialled=False))

    def hello_of(self, node_id: NodeId) -> Hello | None:
        """The Hello of a peer; None if there is no link to the peer."""
        link = self._newest.get(node_id)
        return None if link is None else link.hello

    def seen_address(self, node_id: NodeId) -> str:
        """The address of a peer by the other end of its link; empty if there is no link."""
        link = self._newest.get(node_id)
        if link is None or link.hello is None or link.dialled:
            return "" if link is None else link.seen_at
        remote, said = parse_address(link.seen_at), parse_address(link.hello.peer_address)
        return "" if remote is None or said is None else str(Address(remote.host, said.port))

    def client_addresses_of_peers(self) -> list[str]:
        """The client addresses of the peers to which there are links."""
        found = [self.client_addresses.of(node_id) for node_id in self._newest]
        return [address for address in found if address is not None]

    def is_up(self, node_id: NodeId) -> bool:
        """Whether there is a link to that peer."""
        return node_id in self._newest

    def has_answered(self, node_id: NodeId) -> bool:
        """Whether a member has a link, or has said lately that it has moved to a new group."""
        moved_at = self._moved_at.get(node_id)
        has_moved = moved_at is not None and self.turn.now - moved_at < _LATELY_US
        return has_moved or self.is_up(node_id)

    @property
    def misses_a_member(self) -> bool:
        """Whether there is no link to some member."""
        return any(not self.is_up(node_id) for node_id in self._routes.members)

    def tell_time(self) -> None:
        """Tell every peer this node's times, and whether clients read from this node."""
        self._say_to_all(encode(self._user.ping()))

    def flush(self) -> None:
        """Transmit the words of this turn: one order for each link, and more for long words."""
        for link in self.outgoing:
            for data in join_short(link.outgoing):
                if link.unsent_bytes:
                    link.unsent_bytes += len(data)
                self._switchboard.transmit(link.connection, data)
            link.outgoing.clear()
        self.outgoing.clear()
        self._encoded = None, b""

    def close(self, text: str) -> None:
        """Say goodbye to every peer, and end all links. No peer is heard until `open` is called again, for another cluster."""
        self._say_to_all(encode(Goodbye(GoodbyeCode.STOPPING, text)))
        self._is_open = False
        for link in list(self._links.values()):
            self._end(link)
            self._forget(link)

    # --- calls of the links: see `LinkOwner` ---------------------------------------

    def take_in(self, link: Link, word: Word) -> None:
        """Act on a word of a peer."""
        if link.hello is not None and not isinstance(word, _NOT_RAFT):  # like almost all words
            self._tell(MessageReceived(link.hello.node_id, word))
            return
        match word:
            case Goodbye():
                self._part(link, word)
            case _ if link.hello is None:
                self._greet(link, word)
            case Ping():
                self._user.heard_ping(link.hello.node_id, word)
                if word.has_readers:
                    self.with_readers[link.hello.node_id] = None
                else:
                    self.with_readers.pop(link.hello.node_id, None)
            case (
                ForwardedBatch()
                | BatchRefused()
                | ForwardedOrder()
                | OrderAnswered()
                | ComparisonWord()
            ):
                self._user.received(link.hello.node_id, word)
            case _:
                self.drop(link, "it has said hello before")

    def drop(self, link: Link, reason: str) -> None:
        """Close a link, for this reason."""
        self._end(link)
        self._lost(link, reason)

    def hung_up(self, link: Link, reason: str) -> None:
        """The peer has closed the link, or it broke: dial at once, to see whether the peer lives."""
        self._lost(link, reason)
        route = self._route_of(link)
        if route is not None and link.hello is not None:
            self._routes.suspect(route)

    def _lost(self, link: Link, reason: str) -> None:
        self._forget(link)
        link.introduce(reason)
        if link.hello is not None:
            self.turn.info("link down", peer=link.hello.name, address=link.remote, reason=reason)
        route = self._route_of(link)
        if route is not None:
            self._routes.put_off(route, reason if link.hello is None else "")

    # --- dialling ----------------------------------------------------------------

    def _visit(self, route: Route) -> None:
        """Dial a member, unless another one has its address now: a second link would only end the first."""
        for link in self._newest.values():
            if link.hello is not None and link.hello.peer_address == route.address:
                self._routes.found_another(route, link.hello.name)
                return

        def failed(fact: DialFailed) -> None:
            if self._routes.dial_failed(route, fact):
                self._tell(PeerGone(route.node_id))

        self._dial(route.address, failed, expected=route.node_id)

    def _dial(
        self,
        address: str,
        failed: Undialled,
        *,
        expected: NodeId | None = None,
        introduced: Introduced | None = None,
    ) -> None:
        def dialled(fact: ConnectionDialled) -> Endpoint:
            local = parse_address(fact.local)
            self.own_host = "" if local is None else local.host
            link = Link(self, fact.connection, address, dialled=True)
            link.seen_at, link.expected, link.introduced = fact.remote, expected, introduced
            return self._open(link)

        self._switchboard.dial(address, dialled, failed)

    # --- the handshake -----------------------------------------------------------

    def _our_hello(self) -> Hello:
        return self._identity.hello(blank=self._user.is_blank)

    def _open(self, link: Link) -> Link:
        """A connection is open: say hello."""
        self._links[link.connection] = link
        if self._is_open:  # or the old group would take the hello, lose the link, and dial at once
            ours = attrs.evolve(self._our_hello(), sought=link.expected or NO_NODE)
            link.greeting = self._secret.greet(ours, dialled=link.dialled)
            self._say(link, encode(next(link.greeting)))
        self._timers.call_in(self._limits.handshake_within_us, lambda: self._check(link))
        return link

    def _greet(self, link: Link, word: Word) -> None:
        """Continue the handshake: until its end, no other word of the peer counts."""
        if link.greeting is None:
            self.drop(link, "this node is moving to a new group")
            return
        try:
            self._say(link, encode(link.greeting.send(word)))
        except StopIteration as end:
            if isinstance(end.value, Hello):
                self._meet(link, end.value)
            else:
                self._refuse(link, GoodbyeCode.REFUSED, end.value)

    def _meet(self, link: Link, theirs: Hello) -> None:
        ours = self._our_hello()
        if (ours.node_id, ours.incarnation) == (theirs.node_id, theirs.incarnation):
            # This node itself has the address at which another node was expected.
            link.introduce(ours)
            self.drop(link, "this node itself is there")
            return
        # A node that this one has dialled for a JOIN wants to be admitted, perhaps for the second time.
        is_to_be_admitted = theirs.blank or link.introduced is not None
        objection = self._objection_to(link, ours, theirs, is_to_be_admitted=is_to_be_admitted)
        if objection is not None:
            if self._configuration.member(theirs.node_id) is not None:
                self.refused_for[theirs.node_id] = objection
            if self._is_divided_from(link, ours, theirs):
                if theirs.node_id in self._configuration.dividing:
                    self._moved_at[theirs.node_id] = self.turn.now
                self.drop(link, f"{theirs.name} belongs to another group")
                return
            self._look_for_other_cluster(link, theirs)
            self._refuse(link, GoodbyeCode.REFUSED, f"{ours} refuses {theirs}: {objection}")
        elif not is_to_be_admitted and self._user.has_seen_leave(theirs.node_id):
            self._refuse(link, GoodbyeCode.REMOVED, _removed_text(theirs))
        else:
            self._establish(link, theirs)

    def _is_divided_from(self, link: Link, ours: Hello, theirs: Hello) -> bool:
        """Whether a division has put the two nodes into different groups: one has dialled the other as a member."""
        is_the_member = link.expected == theirs.node_id or theirs.sought == ours.node_id
        are_members = not (ours.blank or theirs.blank)
        return is_the_member and are_members and ours.cluster_id != theirs.cluster_id

    def _look_for_other_cluster(self, link: Link, theirs: Hello) -> None:
        """Notice a node of another cluster at a member's address, or this node at such an address."""
        user = self._user
        is_sought = theirs.sought != NO_NODE or link.expected is not None
        if is_sought and not (theirs.blank or user.is_blank) and user.is_of_other_cluster(theirs):
            what = "has taken the place of a member" if link.expected else "looks for a member here"
            remote, said = parse_address(link.seen_at), parse_address(theirs.client_address)
            there = said and remote and Address(said.host or remote.host, said.port)
            address = str(there) if there else ""
            user.met_other_cluster(theirs, address, f"{theirs} {what}")

    def _objection_to(
        self, link: Link, ours: Hello, theirs: Hello, *, is_to_be_admitted: bool
    ) -> str | None:
        """Why the peer is refused, or None."""
        # The configuration has a member's last known address: another member may be there now.
        is_known = self._configuration.member(theirs.node_id) is not None
        judged = judge_hello(
            ours,
            theirs,
            expected_cluster=self._identity.cluster_id,
            expected_node=None if is_known else link.expected,
            we_dialled=link.dialled,
        )
        if judged is not None:
            return judged.removeprefix(f"{ours} refuses {theirs}: ")
        if theirs.blank and not link.dialled:
            objection = "it is not a member yet, and we did not dial it"
        elif not self._routes.meet(theirs.node_id, theirs.incarnation):
            # Both copies would vote as one node, and each would end the other's links.
            objection = (
                "a copy of its data was started after it; stop one of them, and restart the other"
            )
        elif (is_known or not is_to_be_admitted) and (
            theirs.command_level < self._user.command_level
        ):
            # The peer would pass over commands that it does not know, and then hold other data.
            objection = "its Leto is too old for this log; upgrade it"
        else:
            return None
        return objection

    def _establish(self, link: Link, theirs: Hello) -> None:
        self.refused_for.pop(theirs.node_id, None)
        for other in list(self._links.values()):
            if other is link or other.hello is None or other.hello.node_id != theirs.node_id:
                continue
            if other.dialled is link.dialled or other.hello.incarnation < theirs.incarnation:
                self._abort(other)  # invariant 2; or the process at the other end is dead
                self._forget(other)
        sought = self._route_of(link)
        if sought is not None and sought.node_id != theirs.node_id:
            self._routes.found_another(sought, theirs.name)
        link.hello = theirs
        self._newest[theirs.node_id] = link
        self.client_addresses.told(theirs)
        self._routes.reached(theirs.node_id)
        self._say(link, encode(self._user.ping()))  # before the next election
        if self._ping.at is None:
            self._ping.set_in(self._limits.link_ping_interval_us)
        self.turn.info("link up", peer=theirs.name, address=link.remote)
        link.introduce(theirs)
        self._user.met()

    def _refuse(self, link: Link, code: GoodbyeCode, text: str) -> None:
        if len(self._refusals) >= _REASONS_MAX:
            self._refusals.clear()
        self._refusals[text] += 1
        count = self._refusals[text]
        if count.bit_count() == 1:  # the peer may try again every second, for days
            self.turn.warn("peer refused", address=link.remote, reason=text, count=count)
        self._say(link, encode(Goodbye(code, text)))
        self.drop(link, text)

    def _part(self, link: Link, goodbye: Goodbye) -> None:
        if link.hello is not None:
            match goodbye.code:
                case GoodbyeCode.REMOVED:
                    self._user.told_removed(link.hello, goodbye.text)
                case GoodbyeCode.STOPPING:
                    self._tell(PeerGone(link.hello.node_id))
                case GoodbyeCode.REFUSED:
                    self._routes.turned_away(link.hello.node_id)
        self.drop(link, f"it said: {goodbye.text}")

    # --- staying alive -----------------------------------------------------------

    def _check(self, link: Link) -> None:
        """End a link if its peer has been silent for too long; otherwise look again later."""
        silence_us = self.turn.now - link.heard_at
        if link.connection not in self._links:
            return
        if link.hello is None:
            self.drop(link, "it did not answer our greeting in time")
        elif silence_us >= self._limits.link_silence_max_us:
            self._abort(link)
            self._lost(link, "it has been silent for too long")
        else:
            wait_us = self._limits.link_silence_max_us - silence_us
            self._timers.call_in(wait_us, lambda: self._check(link))

    def _ping_all(self) -> None:
        self._say_goodbye_to_departed()
        self.tell_time()
        if self._newest:
            self._ping.set_in(self._limits.link_ping_interval_us)

    def _say_goodbye_to_departed(self) -> None:
        for link in list(self._links.values()):
            if (
                link.hello is not None
                and (not link.hello.blank or link.hello.node_id in self._once_members)
                and self._user.has_seen_leave(link.hello.node_id)
            ):
                self._refuse(link, GoodbyeCode.REMOVED, _removed_text(link.hello))

    # --- inside ------------------------------------------------------------------

    def _route_of(self, link: Link) -> Route | None:
        node_id = link.hello.node_id if link.hello is not None else link.expected
        return self._routes.to(node_id) if node_id is not None else None

    def _say_to_all(self, data: bytes) -> None:
        for link in self._links.values():
            if link.hello is not None:
                self._say(link, data)

    def _say(self, link: Link, data: Body) -> None:
        if not link.outgoing:
            self.outgoing.append(link)
        link.outgoing.append(data)

    def _end(self, link: Link) -> None:
        link.is_over = True
        self.flush()  # the last words leave before the end
        self._switchboard.close(link.connection)

    def _abort(self, link: Link) -> None:
        """End a link, and drop the bytes that have not left: late messages would only delay newer ones."""
        link.is_over = True
        link.outgoing.clear()
        self._switchboard.close(link.connection, abort=True)

    def _forget(self, link: Link) -> None:
        self._links.pop(link.connection, None)
        if link.hello is None or self._newest.get(link.hello.node_id) is not link:
            return
        node_id = link.hello.node_id
        del self._newest[node_id]
        self.with_readers.pop(node_id, None)
        for other in self._links.values():
            if other.hello is not None and other.hello.node_id == node_id:
                self._newest[node_id] = other  # the last one is the newest


def _is_bulky(message: Message | ForServers) -> bool:
    if isinstance(message, AppendEntries):
        return bool(message.entries)  # heartbeats have to arrive
    return isinstance(message, InstallSnapshot)


def _removed_text(theirs: Hello) -> str:
    return f"{theirs} is not a member of this cluster any more"
