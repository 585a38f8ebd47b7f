"""A connection to the client port of a node in another group.

Responsible for the handshake, and for giving each question its answer. This node proves the cluster's secret, and the other
node confirms that it serves the expected group (`RAFT GROUP id`). From then on the other node treats the connection as a client
of Redis Cluster: it answers `MOVED`, and never passes a request on. So requests cannot travel in a circle.

Invariant: each question gets its replies, or one `ConnectionFailure` that says whether the question has left this node.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

import attrs

from leto.resp import ErrorReply, Reply, ReplyParser, ReplySplitter, Request, encode_requests
from leto.server.host.connection_table import Endpoint
from leto.server.host.host import Host
from leto.server.host.secret import AuthExchange
from leto.server.host.timers import Timer
from leto.server.world import ConnectionDialled, ConnectionId

ANY_SHARD: Final = 0
"""In place of a group's id: an operator has given the address."""

_HANDSHAKE_TIMEOUT_US: Final = 2_000_000


@attrs.frozen
class ConnectionFailure:
    """There is no answer."""

    reason: str
    was_sent: bool  # the other node may have executed the requests


ResponseCallback: TypeAlias = Callable[[list[bytes] | ConnectionFailure], None]
"""Called with the bytes of each reply, in order."""


@attrs.define
class _PendingRequest:
    requests: Sequence[Request]
    on_response: ResponseCallback
    replies: list[bytes]


def parse_reply(reply: bytes) -> Reply:
    """Read the bytes of one reply. Any program may listen at an address, so they may be wrong."""
    parser = ReplyParser()
    parser.feed(reply)
    return next(iter(parser.take(1)), ErrorReply("ERR that is not a Leto"))


class ShardConnection(Endpoint):
    """Dials at once. `settings` are requests that belong to the handshake, such as SELECT."""

    def __init__(
        self, host: Host, address: str, shard_id: int, setup_requests: Sequence[Request] = ()
    ) -> None:
        self.address = address
        self.is_ready = False
        self.is_closed = False
        self._host = host
        self._handshake: list[Request] = [(b"RAFT", b"GROUP", b"%x" % shard_id), *setup_requests]
        self._connection: ConnectionId | None = None
        self._splitter = ReplySplitter()
        self._sent: deque[_PendingRequest] = deque()
        self._unsent: list[_PendingRequest] = []  # until the handshake has ended
        self._timer = Timer(host.timers, lambda: self.fail("no answer in time"))
        self._timer.set_in(_HANDSHAKE_TIMEOUT_US)
        self._dial_id = host.connection_table.dial(
            address, self._on_connected, lambda fact: self.fail(fact.reason)
        )

    @property
    def pending_count(self) -> int:
        """The number of questions without an answer."""
        return len(self._sent) + len(self._unsent)

    def send_requests(self, requests: Sequence[Request], answered: ResponseCallback) -> None:
        """Send requests in one piece, as soon as the handshake has ended."""
        assert not self.is_closed, "a connection that has ended takes no questions"
        if self.is_ready:
            self._transmit(requests, answered)
        else:
            self._unsent.append(_PendingRequest(requests, answered, []))

    def fail(self, reason: str) -> None:
        """End the connection. Bytes that have not left are dropped, so a write cannot arrive minutes later."""
        if self.is_closed:
            return
        self.is_closed = True
        self._timer.set(None)
        self._host.connection_table.cancel_dial(self._dial_id)
        if self._connection is not None:
            self._host.connection_table.close(self._connection, abort=True)
        for question in self._sent if self.is_ready else ():
            question.on_response(ConnectionFailure(reason, was_sent=True))
        for question in self._unsent:
            question.on_response(ConnectionFailure(reason, was_sent=False))

    # --- the handshake -----------------------------------------------------------------

    def _on_connected(self, fact: ConnectionDialled) -> Endpoint:
        self._connection = fact.connection
        if self._host.cluster_secret.is_set:
            proving = self._host.cluster_secret.auth_exchange()
            self._send_auth_step(proving, next(proving))
        else:
            self._transmit(self._handshake, self._on_handshake_response)
        return self

    def _send_auth_step(self, proving: AuthExchange, request: Request) -> None:
        def answered(replies: list[bytes] | ConnectionFailure) -> None:
            assert not isinstance(replies, ConnectionFailure), (
                "`fail` tells only the questions of callers"
            )
            try:
                self._send_auth_step(proving, proving.send(parse_reply(replies[0])))
            except StopIteration as end:
                if end.value is None:
                    self._transmit(self._handshake, self._on_handshake_response)
                else:
                    self.fail(end.value)

        self._transmit([request], answered)

    def _on_handshake_response(self, replies: list[bytes] | ConnectionFailure) -> None:
        assert not isinstance(replies, ConnectionFailure), (
            "`fail` tells only the questions of callers"
        )
        for reply in map(parse_reply, replies):
            if isinstance(reply, ErrorReply):
                self.fail(reply.message)
                return
        self.is_ready = True
        self._timer.set(None)
        unsent, self._unsent = self._unsent, []
        for question in unsent:
            self._transmit(question.requests, question.on_response)

    def _transmit(self, requests: Sequence[Request], answered: ResponseCallback) -> None:
        assert self._connection is not None, "the dial has succeeded"
        self._sent.append(_PendingRequest(requests, answered, []))
        self._host.connection_table.transmit(self._connection, encode_requests(list(requests)))

    # --- calls of the switchboard: see `Endpoint` -----------------------------------------

    def on_data(self, data: bytes) -> None:
        self._splitter.feed(data)
        for reply in self._splitter.take():
            if self.is_closed:
                return
            if not self._sent:
                self.fail("the node has sent a reply without a request")
                return
            question = self._sent[0]
            question.replies.append(reply)
            if len(question.replies) == len(question.requests):
                self._sent.popleft()
                question.on_response(question.replies)
        if self._splitter.error is not None:
            self.fail("that is not the client port of a Leto")

    def on_backlog(self, unsent_bytes: int) -> None:
        """The callers limit their open questions, so output needs no limit of its own."""

    def on_closed(self, reason: str) -> None:
        self.fail(reason)
