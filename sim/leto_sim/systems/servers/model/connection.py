"""A simulated Redis client's connection, which queues requests until the test flushes them."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Protocol

import attrs

from leto.raft.types import Micros
from leto.resp import Push, Reply, ReplyParser, Request, encode_request
from leto.server import world
from leto_sim.reports.trace import Journal
from leto_sim.systems.servers.checks.server_log import UNLIMITED
from leto_sim.systems.servers.clients.redis_client import ONE_REPLY, is_push
from leto_sim.systems.servers.network import ConnectionEnd, Sockets, StreamNetwork
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import Scheduler

_HOST: Final = "10.0.2.1"
_TEXT_LENGTH_MAX: Final = 80


class ConnectionWorld(Protocol):
    """The parts of a simulation that a connection uses."""

    @property
    def network(self) -> StreamNetwork: ...
    @property
    def scheduler(self) -> Scheduler: ...
    @property
    def journal(self) -> Journal: ...


class ServerEndpoint(Protocol):
    """A machine to which a client can connect."""

    @property
    def name(self) -> str: ...
    @property
    def client_address(self) -> str: ...


@attrs.frozen
class Endpoint:
    """A `ServerEndpoint` of which only the name and the address are known."""

    name: str
    client_address: str


def describe_replies(replies: Sequence[Reply]) -> str:
    return "; ".join(map(repr, replies))[:_TEXT_LENGTH_MAX]


def words(text: str) -> Request:
    """Split a command line at its spaces, and return it as a request."""
    return tuple(text.encode().split())


@attrs.define(eq=False)
class ClientCall:
    """Consecutive requests whose replies are judged together, such as MULTI to EXEC."""

    requests: Sequence[Request]
    on_replies: Callable[[Sequence[Reply]], None] = lambda _: None
    on_sent: Callable[[], None] = lambda: None  # called when the last request is sent
    sent_count: int = 0
    show_replies: Callable[[str], None] | None = None  # set in a traced run, once it is sent
    replies: list[Reply] = attrs.field(factory=list[Reply])

    def followed_by(self, action: Callable[[], None]) -> ClientCall:
        """Return this call, changed so that it runs `action` after judging its replies."""
        judge = self.on_replies

        def judge_and_act(replies: Sequence[Reply]) -> None:
            judge(replies)
            action()

        self.on_replies = judge_and_act
        return self


class RawConnection:
    """One connection, which sends any bytes and parses what the server sends."""

    def __init__(
        self, cluster: ConnectionWorld, machine: ServerEndpoint, on_output: Callable[[Reply], None]
    ) -> None:
        """Start connecting to `machine`. `on_output` receives each reply and each push message.

        The connection has its own table of simulated sockets, and is the only dial (id 1) in it.
        Bytes may be written before it is established.
        """
        self.machine = machine
        self._network, self._scheduler = cluster.network, cluster.scheduler
        self._journal = cluster.journal
        self._on_output = on_output
        self._sockets = Sockets(_HOST, self._on_event)
        self._socket: ConnectionEnd | None = None  # this side's socket; None while connecting
        self._is_closed = False
        self._parser = ReplyParser()
        self._unwritten = b""  # what waits for the connection to be established
        self._network.dial(self._sockets, world.DialId(1), machine.client_address)

    @property
    def is_open(self) -> bool:
        """False once either side has ended the connection, even if the other has not noticed."""
        return not (self._is_closed or (self._socket is not None and self._socket.peer.is_gone))

    @property
    def is_closed(self) -> bool:
        """True once this side has closed the connection, or has noticed its end."""
        return self._is_closed

    @property
    def peer_sockets(self) -> Sockets | None:
        """The sockets of the server that has accepted the connection, once that is known."""
        return None if self._socket is None else self._socket.peer.sockets

    @property
    def has_unsent_bytes(self) -> bool:
        """True while a real client would be blocked in `send`."""
        return bool(self._unwritten if self._socket is None else self._socket.outgoing.unsent)

    def write(self, encoded: bytes) -> None:
        """Write to the socket, as soon as the connection is established."""
        self._unwritten += encoded
        if self._socket is not None:
            self._network.transmit(self._sockets, self._socket.connection, self._unwritten)
            self._unwritten = b""

    def show(self, requests: Sequence[Request]) -> Callable[[str | None], None]:
        """Record requests for the run's page. Return the function that takes the result."""
        text = repr(b"; ".join(map(b" ".join, requests))[:_TEXT_LENGTH_MAX])[2:-1]
        return self._journal.begin_operation(f"at {self.machine.name}", text)

    def pause_reading(self) -> None:
        """Stop reading from the socket, until a later `stop_reading` ends."""
        if self._socket is not None:
            self._network.pause(self._sockets, self._socket.connection)

    def stop_reading(self, for_us: Micros) -> None:
        """Stop reading from the socket for `for_us`, so that the server's output backs up."""
        if self._socket is not None:
            self._network.pause(self._sockets, self._socket.connection)
            self._scheduler.after(
                for_us, self._network.resume, self._sockets, self._socket.connection
            )

    def close(self, *, abort: bool = False) -> None:
        """Close the connection without waiting for replies; with `abort`, reset it (TCP RST)."""
        self._is_closed = True
        if self._socket is not None:
            self._network.close(self._sockets, self._socket.connection, abort=abort)

    def _on_event(self, event: world.ServerEvent) -> None:
        """Handle a network event: received bytes, or the connection's start or end.

        Fail the run if the server sends a malformed reply.
        """
        match event:
            case world.BytesReceived(data=data):
                self._parser.feed(data)
                for reply in self._parser.take(UNLIMITED):
                    if not self._is_closed:
                        self._on_output(reply)
                if self._parser.error is not None:
                    raise self._violation(f"sends a malformed reply: {self._parser.error}")
            case world.ConnectionDialled(connection=connection):
                self._socket = self._sockets.ends[connection]
                self.write(b"")
                if self._is_closed:
                    self.close()
            case world.DialFailed() | world.ConnectionClosed():
                self._is_closed = True
            case _:
                pass

    def _violation(self, explanation: str) -> PropertyViolated:
        """Return the error for a breach of the rule that each request gets exactly one reply."""
        name = self.machine.name
        return PropertyViolated(ONE_REPLY, f"{name} {explanation}", node=name)


class Connection(RawConnection):
    """A connection that matches replies with calls. If it is lost, they get no replies."""

    def __init__(
        self,
        cluster: ConnectionWorld,
        machine: ServerEndpoint,
        on_push: Callable[[Sequence[Reply]], None] = lambda _: None,
    ) -> None:
        """Start connecting to `machine`. `on_push` receives the RESP3 push messages."""
        super().__init__(cluster, machine, self._on_reply)
        self._on_push = on_push
        self.is_leaving = False  # set after QUIT or a half-close
        self._unsent: deque[ClientCall] = deque()
        self._unanswered: deque[ClientCall] = deque()  # includes the unsent calls

    @property
    def pending_count(self) -> int:
        """The number of calls that may still get their replies."""
        return len(self._unanswered) if self.is_open else 0

    def queue(self, call: ClientCall) -> None:
        """Add a call to those that `flush` will send."""
        self._unsent.append(call)
        self._unanswered.append(call)

    def flush(self, *, keep: int = 0) -> None:
        """Send the queued requests in one write, except for the last `keep`."""
        queued_count = sum(len(call.requests) - call.sent_count for call in self._unsent)
        encoded = b""
        for _ in range(queued_count - keep):
            call = self._unsent[0]
            encoded += encode_request(call.requests[call.sent_count])
            call.sent_count += 1
            if call.sent_count == len(call.requests):
                if self._journal.is_traced:
                    call.show_replies = self.show(call.requests)
                self._unsent.popleft().on_sent()
        self.write(encoded)

    def leave(self, *, quits: bool) -> None:
        """Send the queued requests and then QUIT or a half-close, and wait for the replies."""
        self.is_leaving = True
        if quits or self._socket is None:
            self.queue(ClientCall([words("QUIT")]))
        self.flush()
        if not quits and self._socket is not None:
            self._network.half_close(self._sockets, self._socket.connection)

    def _on_reply(self, reply: Reply) -> None:
        """Pass on a push message, or add a reply to the oldest call and finish it if complete.

        Fail the run if no request is waiting for a reply.
        """
        if isinstance(reply, Push) and is_push(reply):
            self._on_push(reply.members)
            return
        call = self._unanswered[0] if self._unanswered else None
        if call is None or len(call.replies) == call.sent_count:
            raise self._violation(f"sends {reply!r} without a request")
        call.replies.append(reply)
        if len(call.replies) == len(call.requests):
            if call.show_replies is not None:
                call.show_replies(describe_replies(call.replies))
            self._unanswered.popleft().on_replies(call.replies)
