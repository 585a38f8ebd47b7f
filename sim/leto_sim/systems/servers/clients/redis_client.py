"""A simulated Redis client with one connection at a time.

It is a sans-IO program: it receives network and timer events and returns I/O actions. A request
source supplies its pipelines.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from random import Random
from re import DOTALL
from re import compile as pattern
from typing import Final

import attrs

from leto.raft.types import Micros
from leto.resp import (
    OK,
    ErrorReply,
    MapReply,
    Push,
    Reply,
    ReplyParser,
    SetReply,
    Simple,
    encode_request,
)
from leto.server import world
from leto_sim.systems.servers.checks.reply_checker import RequestOutcome
from leto_sim.systems.servers.checks.server_log import UNLIMITED
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import SECOND

ONE_REPLY: Final = "exactly one reply to each command, in order"
REDIRECTED_TO_MEMBER: Final = "clients are redirected only to members"
NO_MOVED_WHEN_PROXYING: Final = "a forwarding node never sends MOVED to a non-cluster client"
CONNECTION_LOST: Final = ErrorReply("UNKNOWN the connection was lost")

_REDIRECT_PATTERN: Final = pattern("not leader (.*)|MOVED [0-9]+ (.*)")
_READ_ONLY: Final = "READONLY "
_PUSH_KINDS: Final = frozenset({b"message", b"pmessage", b"smessage", b"invalidate"})
_MONITOR_LINE: Final = pattern(r"[0-9.]+ \[.*", DOTALL)
_REJECTION_PREFIXES: Final = (
    *("not leader ", "MOVED ", _READ_ONLY, "MISCONF ", "CLUSTERDOWN ", "LOADING ", "BUSY "),
    *("EXECABORT ", "OOM "),
)


@attrs.frozen(eq=False)
class ClientRequest:
    """A command to send, and the callback for its reply."""

    arguments: tuple[bytes, ...]
    # Called once, possibly with `CONNECTION_LOST`.
    on_reply: Callable[[Reply], None] = lambda _: None
    is_last: bool = False  # the client disconnects after sending it


type RequestSupplier = Callable[
    [], Sequence[ClientRequest]
]  # returns the next pipeline, which is empty if there is nothing to send now


@attrs.define(eq=False)
class RequestSource:
    """The base class of a `RequestSupplier` that supplies requests until the run stops it."""

    is_over: bool = attrs.field(default=False, init=False)  # set by the run: start nothing new

    def __call__(self) -> Sequence[ClientRequest]:
        """Return the next pipeline of requests, which is empty if there is nothing to send now."""
        raise NotImplementedError


@attrs.frozen(kw_only=True)
class ClientBehaviour:
    """The timing of a simulated client, and the probabilities of its less usual actions."""

    think_us: Micros = 2_000  # the mean delay before the next pipeline
    idle_us: Micros = 0  # the mean delay if there was nothing to send; 0: use `think_us`
    patience_us: Micros = 6_000_000  # the reply timeout; longer than any server may take
    retry_us: Micros = 100_000  # the mean delay before reconnecting
    hurry_chance: float = 0.1  # send another pipeline before the last one is answered
    leave_chance: float = 0.01  # switch to another node after a pipeline
    abandon_chance: float = 0.0  # disconnect without waiting for the replies
    doze_chance: float = 0.0  # stop reading for a while
    farewell_chance: float = 0.0  # append QUIT to a pipeline
    outstanding_max: int = 32  # 1: wait for all replies to each pipeline
    sends_singly: bool = False  # use a separate write for each command of a pipeline
    avoids_rejecting_node: bool = False  # always switch to a different node after a rejection
    follows: bool = True  # follow redirects to the leader
    is_plain: bool = False  # not cluster-aware, so it must never receive MOVED


def request_outcome_of(reply: Reply) -> RequestOutcome:
    """Classify a reply as executed, rejected or unknown. Ordinary errors count as executed."""
    if not isinstance(reply, ErrorReply):
        return RequestOutcome.ACKNOWLEDGED
    if reply.message.startswith(_REJECTION_PREFIXES):
        return RequestOutcome.REJECTED
    return (
        RequestOutcome.UNKNOWN
        if reply.message.startswith("UNKNOWN ")
        else RequestOutcome.ACKNOWLEDGED
    )


def is_moved(reply: Reply) -> bool:
    return isinstance(reply, ErrorReply) and reply.message.startswith("MOVED ")


def is_push(reply: Reply) -> bool:
    """Return whether this is a Pub/Sub message, an invalidation or a MONITOR line, not a reply."""
    if isinstance(reply, Simple):
        return _MONITOR_LINE.fullmatch(reply.text) is not None
    members = reply.members if isinstance(reply, Push) else reply
    return isinstance(members, tuple) and bool(members) and members[0] in _PUSH_KINDS


def flatten_reply(reply: Reply) -> Iterator[Reply]:
    """Yield the scalar values of a reply, so that RESP2 and RESP3 forms can be compared."""
    match reply:
        case tuple(members) | SetReply(members=members) | MapReply(pairs=members):
            for member in members:
                yield from flatten_reply(member)
        case _:
            yield reply


def strings_in(reply: Reply) -> list[bytes]:
    """Return all bulk strings in a reply, including nested ones."""
    return [value for value in flatten_reply(reply) if isinstance(value, bytes)]


class RedisClient:
    """A Redis client that sends the pipelines of `source`, follows redirects and reconnects.

    If `source` has these methods, `connected` is called with the address of each new connection,
    and `on_push` with each push message.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        source: RequestSupplier,
        rng: Random,
        behaviour: ClientBehaviour,
    ) -> None:
        """Create a client that first connects to a random one of `addresses`."""
        self._addresses = addresses
        self.member_addresses = addresses  # where a redirect may lead
        self._source = source
        self._on_connected: Callable[[str], None] = getattr(source, "connected", lambda _: None)
        self._on_push: Callable[[Reply], None] = getattr(source, "on_push", lambda _: None)
        self._rng = rng
        self._behaviour = behaviour
        self._target_address = rng.choice(addresses)
        self._last_dial_id = 0
        self._connection: world.ConnectionId | None = None
        self._is_dialling = False
        self._parser = ReplyParser()
        self._outstanding: deque[tuple[ClientRequest, Micros]] = deque()
        self._next_action_at: Micros | None = 0
        self._is_reading_paused = False
        self._master_address: str | None = None  # the master's address from a Sentinel's last reply
        self._has_sent_quit = False  # the server should now close the connection
        self._actions: list[world.ServerAction] = []
        self._now: Micros = 0

    @property
    def is_idle(self) -> bool:
        """True if no request is waiting for its reply."""
        return not self._outstanding

    @property
    def deadline(self) -> Micros | None:
        """The time of the next action, or of the oldest request's timeout if that is earlier.

        `_outstanding` has each request with its send time, and `patience_us` is the reply timeout.
        """
        action_at = self._next_action_at
        if not self._outstanding:
            return action_at
        timeout_at = self._outstanding[0][1] + self._behaviour.patience_us
        return timeout_at if action_at is None else min(action_at, timeout_at)

    def handle(
        self, event: world.ServerEvent, now: Micros, _unix_ms: int
    ) -> Sequence[world.ServerAction]:
        """Process a network or timer event, and return the resulting actions.

        Reconnect if the oldest outstanding request has waited for the reply timeout, `patience_us`.
        """
        self._now = now
        match event:
            case world.ConnectionDialled(dial=dial, connection=connection):
                self._on_dialled(dial, connection)
            case world.DialFailed(dial=dial) if dial == self._last_dial_id and self._is_dialling:
                self._is_dialling = False
                self._retry_random_node()
            case world.BytesReceived() if event.connection == self._connection:
                self._on_data(event.data)
            case world.ConnectionClosed() if event.connection == self._connection:
                self._connection = None
                self._retry_random_node()
            case _:
                pass  # usually `ClockTicked`; deadlines are checked below for every event
        if self._outstanding and self._outstanding[0][1] + self._behaviour.patience_us <= now:
            self._abort_and_reconnect()
        if self._next_action_at is not None and self._next_action_at <= now:
            self._next_action_at = None
            self._take_next_action()
        actions, self._actions = self._actions, []
        return actions

    def _take_next_action(self) -> None:
        """Connect, resume reading or send the next pipeline, depending on the state."""
        if self._connection is None:
            if not self._is_dialling:
                self._is_dialling = True
                self._last_dial_id += 1
                self._actions.append(
                    world.Dial(world.DialId(self._last_dial_id), self._target_address)
                )
        elif self._is_reading_paused:
            self._is_reading_paused = False
            self._actions.append(world.ResumeReading(self._connection))
            self._schedule_next_action(self._behaviour.think_us)
        elif self._has_sent_quit:
            self._abort_and_reconnect()  # the server's close has not arrived in time
        else:
            self._send(self._connection)

    def _send(self, connection: world.ConnectionId) -> None:
        """Send the source's next pipeline, then randomly disconnect, stop reading or send more.

        `abandon_chance`, `doze_chance` and `hurry_chance` are the probabilities of these three, and
        `farewell_chance` that of appending QUIT. A source that `is_over` sends nothing.
        """
        behaviour, source = self._behaviour, self._source
        has_capacity = len(self._outstanding) < behaviour.outstanding_max
        is_stopping = getattr(source, "is_over", False)
        requests = source() if has_capacity and not is_stopping else ()
        if not requests:
            self._schedule_next_action(
                SECOND if is_stopping else behaviour.idle_us or behaviour.think_us
            )
            return
        self._outstanding.extend((request, self._now) for request in requests)
        chunks = [encode_request(request.arguments) for request in requests]
        if self._rng.random() < behaviour.farewell_chance:
            chunks.append(self._queue_quit())
        if not behaviour.sends_singly:
            chunks = [b"".join(chunks)]
        self._actions += [world.Transmit(connection, chunk) for chunk in chunks]
        if self._rng.random() < behaviour.abandon_chance or requests[-1].is_last:
            self._next_action_at = None
            self._abort_and_reconnect()
        elif self._rng.random() < behaviour.doze_chance:
            self._is_reading_paused = True
            self._actions.append(world.PauseReading(connection))
            self._schedule_next_action(behaviour.retry_us)
        elif self._rng.random() < behaviour.hurry_chance and not self._has_sent_quit:
            self._schedule_next_action(behaviour.think_us)

    def _queue_quit(self) -> bytes:
        """Register a pending QUIT, and return the bytes to send for it."""

        def on_reply(reply: Reply) -> None:
            """Check that QUIT is answered with OK, unless the connection was lost."""
            if reply not in (OK, CONNECTION_LOST):
                raise PropertyViolated(ONE_REPLY, f"QUIT returns {reply!r}")

        self._has_sent_quit = True
        self._outstanding.append((ClientRequest((b"QUIT",), on_reply), self._now))
        return b"QUIT\r\nPING\r\n"  # the server must answer QUIT and ignore the PING

    def _on_dialled(self, dial: world.DialId, connection: world.ConnectionId) -> None:
        """Start using a new connection, or close it if it belongs to an abandoned attempt."""
        if dial != self._last_dial_id or not self._is_dialling:
            self._actions.append(world.Close(connection, abort=True))
            return
        self._is_dialling = self._has_sent_quit = False
        self._connection = connection
        self._parser = ReplyParser()
        self._on_connected(self._target_address)
        self._next_action_at = self._now

    def _on_data(self, data: bytes) -> None:
        """Pass each received reply to its request's callback, then follow any redirect.

        The leader's address comes from a redirect error, or from the callback of a Sentinel query,
        which leaves it in `_master_address`. A plain client is not cluster-aware, and `follows`
        enables redirects.
        """
        self._parser.feed(data)
        leader_address: str | None = None
        is_refused = is_read_only = False
        for reply in self._parser.take(UNLIMITED):
            if is_push(reply):
                self._on_push(reply)
                continue
            if not self._outstanding:
                raise PropertyViolated(ONE_REPLY, f"the reply {reply!r} arrives without a request")
            request, _ = self._outstanding.popleft()
            if self._behaviour.is_plain and is_moved(reply):
                message = f"{b' '.join(request.arguments)!r} returns {reply!r}"
                raise PropertyViolated(NO_MOVED_WHEN_PROXYING, message)
            request.on_reply(reply)
            leader_address, self._master_address = self._master_address or leader_address, None
            if isinstance(reply, ErrorReply) and not reply.message.startswith("ERR"):
                is_refused = True
                if redirect := _REDIRECT_PATTERN.fullmatch(reply.message):
                    leader_address = redirect[1] or redirect[2]
                is_read_only |= reply.message.startswith(_READ_ONLY)
        if self._parser.error is not None:
            raise PropertyViolated(ONE_REPLY, f"a reply cannot be parsed: {self._parser.error}")
        if leader_address is not None and self._behaviour.follows:
            self._follow_redirect(leader_address)
        elif is_read_only and self._behaviour.follows and not self._has_sent_quit:
            self._query_sentinel()
        elif not self._outstanding:
            self._end_pipeline(is_refused=is_refused)

    def _end_pipeline(self, *, is_refused: bool) -> None:
        """Schedule the next pipeline. After a rejection, wait longer and often switch nodes.

        `leave_chance` is the probability of switching. After QUIT, only wait for the server to
        close the connection, for up to the reply timeout `patience_us`.
        """
        behaviour = self._behaviour
        if self._is_reading_paused:
            return
        if self._has_sent_quit:
            self._next_action_at = self._now + behaviour.patience_us
            return
        addresses, leave_chance = self._addresses, 0.5 if is_refused else behaviour.leave_chance
        if is_refused and behaviour.avoids_rejecting_node:
            others = [address for address in addresses if address != self._target_address]
            addresses, leave_chance = others or addresses, 1
        if self._rng.random() < leave_chance:
            self._target_address = self._rng.choice(addresses)
            self._close_connection()
        self._schedule_next_action(behaviour.retry_us if is_refused else behaviour.think_us)

    def _query_sentinel(self) -> None:
        """Request the master's address from this node, which also acts as a Sentinel.

        If it knows no master, the client moves to a random node.
        """

        def on_reply(reply: Reply) -> None:
            """Store the master's address, or a random node's if the Sentinel knows no master."""
            address = b":".join(strings_in(reply)).decode()
            self._master_address = address or self._rng.choice(self._addresses)

        assert self._connection is not None, "a reply has just arrived on this connection"
        args = (b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", b"mymaster")
        self._outstanding.append((ClientRequest(args, on_reply), self._now))
        self._actions.append(world.Transmit(self._connection, encode_request(args)))

    def _follow_redirect(self, address: str) -> None:
        """Check a redirect's address, and reconnect there once no replies are outstanding."""
        if address not in self.member_addresses:
            message = f"a client is redirected to {address!r}, which is not a member's address"
            raise PropertyViolated(REDIRECTED_TO_MEMBER, message)
        if address != self._target_address and not self._outstanding:
            self._target_address = address
            self._close_connection()
            self._next_action_at = self._now
        elif not self._outstanding:
            self._schedule_next_action(self._behaviour.retry_us)

    def _abort_and_reconnect(self) -> None:
        """Abort the connection, and schedule a new one to a random node."""
        self._close_connection(abort=True)
        self._retry_random_node()

    def _close_connection(self, *, abort: bool = False) -> None:
        """Close the connection, if there is one, and fail the outstanding requests."""
        if self._connection is not None:
            self._actions.append(world.Close(self._connection, abort))
            self._connection = None
        self._fail_outstanding()

    def _retry_random_node(self) -> None:
        """Fail the outstanding requests, and schedule a connection to a random node."""
        self._fail_outstanding()
        self._target_address = self._rng.choice(self._addresses)
        self._schedule_next_action(self._behaviour.retry_us)

    def _fail_outstanding(self) -> None:
        """Complete all outstanding requests with `CONNECTION_LOST`."""
        self._is_reading_paused = False
        while self._outstanding:
            self._outstanding.popleft()[0].on_reply(CONNECTION_LOST)

    def _schedule_next_action(self, mean_us: Micros) -> None:
        """Schedule the next action after an exponentially distributed delay with the given mean."""
        self._next_action_at = self._now + 1 + int(self._rng.expovariate(1.0) * mean_us)
