"""When this node dials each member.

Of two members, the one with the smaller id dials at once; the other dials only if there is no link after a while.
A member that cannot be reached is dialled again, with growing intervals.

When a member has closed its link, this node dials it again at short intervals. If the dial is refused, the process
there is dead, and the core need not wait for an election timeout. (When a process is killed, the system closes its
sockets one after the other. Until the listening socket is closed, dials are reset, not refused.)
"""

from collections.abc import Callable, Iterable

import attrs

from leto.raft.configuration import Member
from leto.raft.types import Micros, NodeId, Rng
from leto.server.host.randomness import with_jitter
from leto.server.host.timers import Timers
from leto.server.host.turn import Turn
from leto.server.settings import Limits
from leto.server.world import DialFailed

_SUSPICION_US = 500_000  # how long a peer that has closed its link is dialled at short intervals
_SUSPECT_RETRY_US = 5_000
_WARNING_DELAY_US = 3_000_000


@attrs.define(eq=False)
class Route:
    """The address of a member, and the attempts to reach it. Written by `PeerDialer`."""

    node_id: NodeId
    name: str
    address: str
    backoff_us: Micros
    incarnation: int = 0  # the highest one that the member has named
    retry_at: Micros = 0
    is_dialing: bool = False  # a dial or a handshake is under way
    unreachable_since: Micros | None = None  # the first failed dial since the last link
    logged_error: str = ""  # the last one in the log: a repetition is not logged
    suspect_until: Micros | None = None  # the member has closed its link: is its process dead?


@attrs.define(eq=False)
class PeerDialer:
    """The routes to all members but this node.

    Args:
        is_up: whether there is a link to that peer.
        dial: called with a route when its member is to be dialled.
    """

    _turn: Turn
    _timers: Timers
    _limits: Limits
    _rng: Rng
    _is_up: Callable[[NodeId], bool]
    _dial: Callable[[Route], None]
    _routes: dict[NodeId, Route] = attrs.field(factory=dict)

    def set_members(self, members: Iterable[Member], ourselves: NodeId) -> None:
        """Keep routes to these members from now on, and to no other node."""
        routes: dict[NodeId, Route] = {}
        for member in members:
            if member.node_id == ourselves or not member.address:
                continue
            route = self._routes.get(member.node_id)
            if route is None or route.address != member.address:
                route = self._create_route(member, ourselves)
            routes[member.node_id] = route
        self._routes = routes

    @property
    def members(self) -> Iterable[NodeId]:
        """The members that have an address."""
        return self._routes

    def route_to(self, node_id: NodeId) -> Route | None:
        """The route to that node, if it is a member."""
        return self._routes.get(node_id)

    def accept_incarnation(self, node_id: NodeId, incarnation: int) -> bool:
        """Take in the incarnation of a peer; False if a later one of the same node is known."""
        route = self._routes.get(node_id)
        if route is None or incarnation < route.incarnation:
            return route is None
        route.incarnation = incarnation
        return True

    def on_connected(self, node_id: NodeId) -> None:
        """A link to that node is up."""
        route = self._routes.get(node_id)
        if route is not None:
            route.is_dialing = False
            route.suspect_until = None
            route.unreachable_since = None
            route.logged_error = ""
            route.backoff_us = self._limits.dial_backoff_min_us

    def on_rejected(self, node_id: NodeId) -> None:
        """A member refuses links with this node: dial it at long intervals."""
        route = self._routes.get(node_id)
        if route is not None:
            route.backoff_us = self._limits.dial_backoff_max_us

    def mark_suspect(self, route: Route) -> None:
        """A link has ended, and not by this node: dial at once to see whether the process there lives."""
        route.suspect_until = self._turn.now + _SUSPICION_US
        self._schedule_dial(route, 0)

    def dial_all(self) -> None:
        """This node has moved to a new group: dial its members at once, and at short intervals until they have, too."""
        for route in self._routes.values():
            route.is_dialing = False
            self.mark_suspect(route)

    def on_dial_failed(self, route: Route, fact: DialFailed) -> bool:
        """Try again later; return whether the process there is known to be dead now."""
        is_dead = self._is_suspect(route) and fact.refused
        if is_dead:
            route.suspect_until = None
        self.postpone(route, fact.reason)
        return is_dead

    def on_wrong_peer(self, route: Route, name: str) -> None:
        """Another member is at the address of this route: the member that was there will dial this node."""
        route.suspect_until = None
        self.postpone(route, f"{name} is there now")

    def postpone(self, route: Route, complaint: str) -> None:
        """Try again later, after a longer interval each time; log each new complaint once."""
        route.is_dialing = False
        if self._is_suspect(route):
            self._schedule_dial(route, _SUSPECT_RETRY_US)
            return
        if route.unreachable_since is None:
            route.unreachable_since = self._turn.now
        is_missed = (
            self._turn.now - route.unreachable_since >= _WARNING_DELAY_US
        )  # a restart takes less
        if (
            is_missed
            and complaint not in {"", route.logged_error}
            and not self._is_up(route.node_id)
        ):
            route.logged_error = complaint
            self._turn.warn(
                "peer unreachable", peer=route.name, address=route.address, reason=complaint
            )
        self._schedule_dial(route, with_jitter(self._rng, route.backoff_us))
        route.backoff_us = min(route.backoff_us * 2, self._limits.dial_backoff_max_us)

    def _create_route(self, member: Member, ourselves: NodeId) -> Route:
        route = Route(member.node_id, member.name, member.address, self._limits.dial_backoff_min_us)
        head_start_us = self._limits.dial_backoff_max_us // 2
        self._schedule_dial(route, 0 if ourselves < member.node_id else head_start_us)
        return route

    def _schedule_dial(self, route: Route, delay_us: Micros) -> None:
        """Dial the member after a delay, unless there is a link by then."""
        route.retry_at = self._turn.now + delay_us
        self._timers.call_in(delay_us, lambda: self._dial_if_due(route))

    def _dial_if_due(self, route: Route) -> None:
        is_member = self._routes.get(route.node_id) is route
        is_due = route.retry_at <= self._turn.now and not route.is_dialing
        if is_member and is_due and not self._is_up(route.node_id):
            route.is_dialing = True
            self._dial(route)

    def _is_suspect(self, route: Route) -> bool:
        until = route.suspect_until
        return until is not None and self._turn.now < until and not self._is_up(route.node_id)
