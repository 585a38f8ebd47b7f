"""A connection to the client port of a node in another group.

Responsible for the handshake, and for giving each question its answer. This node proves the cluster's secret, and the other
node confirms that it serves the expected group (`RAFT GROUP id`). From then on the other node treats the connection as a client
of Redis Cluster: it answers `MOVED`, and never passes a request on. So requests cannot travel in a circle.

Invariant: each question gets its replies, or one `Broken` that says whether the question has left this node.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

import attrs

from leto.resp import ErrorReply, Reply, ReplyCutter, ReplyParser, Request, encode_requests
from leto.server.host.host import Host
from leto.server.host.secret import Introduction
from leto.server.host.switchboard import Endpoint
from leto.server.host.timers import Alarm
from leto.server.world import ConnectionDialled, ConnectionId

ANY_GROUP: Final = 0
"""In place of a group's id: an operator has given the address."""

_READY_WITHIN_US: Final = 2_000_000


@attrs.frozen
class Broken:
    """There is no answer."""

    reason: str
    was_sent: bool  # the other node may have executed the requests


Answered: TypeAlias = Callable[[list[bytes] | Broken], None]
"""Called with the bytes of each reply, in order."""


@attrs.define
class _Question:
    requests: Sequence[Request]
    answered: Answered
    replies: list[bytes]


def parsed(reply: bytes) -> Reply:
    """Read the bytes of one reply. Any program may listen at an address, so they may be wrong."""
    parser = ReplyParser()
    parser.feed(reply)
    return next(iter(parser.take(1)), ErrorReply("ERR that is not a Leto"))


class GroupConnection(Endpoint):
    """Dials at once. `settings` are requests that belong to the handshake, such as SELECT."""

    def __init__(
        self, host: Host, address: str, group_id: int, settings: Sequence[Request] = ()
    ) -> None:
        self.address = address
        self.is_ready = False
        self.is_over = False
        self._host = host
        self._handshake: list[Request] = [(b"RAFT", b"GROUP", b"%x" % group_id), *settings]
        self._connection: ConnectionId | None = None
        self._cutter = ReplyCutter()
        self._sent: deque[_Question] = deque()
        self._unsent: list[_Question] = []  # until the handshake has ended
        self._alarm = Alarm(host.timers, lambda: self.fail("no answer in time"))
        self._alarm.set_in(_READY_WITHIN_US)
        self._dial = host.switchboard.dial(
            address, self._begin, lambda fact: self.fail(fact.reason)
        )

    @property
    def open_count(self) -> int:
        """The number of questions without an answer."""
        return len(self._sent) + len(self._unsent)

    def ask(self, requests: Sequence[Request], answered: Answered) -> None:
        """Send requests in one piece, as soon as the handshake has ended."""
        assert not self.is_over, "a connection that has ended takes no questions"
        if self.is_ready:
            self._send(requests, answered)
        else:
            self._unsent.append(_Question(requests, answered, []))

    def fail(self, reason: str) -> None:
        """End the connection. Bytes that have not left are dropped, so a write cannot arrive minutes later."""
        if self.is_over:
            return
        self.is_over = True
        self._alarm.set(None)
        self._host.switchboard.give_up(self._dial)
        if self._connection is not None:
            self._host.switchboard.close(self._connection, abort=True)
        for question in self._sent if self.is_ready else ():
            question.answered(Broken(reason, was_sent=True))
        for question in self._unsent:
            question.answered(Broken(reason, was_sent=False))

    # --- the handshake -----------------------------------------------------------------

    def _begin(self, fact: ConnectionDialled) -> Endpoint:
        self._connection = fact.connection
        if self._host.secret.is_set:
            proving = self._host.secret.introduce()
            self._prove(proving, next(proving))
        else:
            self._send(self._handshake, self._greeted)
        return self

    def _prove(self, proving: Introduction, request: Request) -> None:
        def answered(replies: list[bytes] | Broken) -> None:
            assert not isinstance(replies, Broken), "`fail` tells only the questions of callers"
            try:
                self._prove(proving, proving.send(parsed(replies[0])))
            except StopIteration as end:
                if end.value is None:
                    self._send(self._handshake, self._greeted)
                else:
                    self.fail(end.value)

        self._send([request], answered)

    def _greeted(self, replies: list[bytes] | Broken) -> None:
        assert not isinstance(replies, Broken), "`fail` tells only the questions of callers"
        for reply in map(parsed, replies):
            if isinstance(reply, ErrorReply):
                self.fail(reply.message)
                return
        self.is_ready = True
        self._alarm.set(None)
        unsent, self._unsent = self._unsent, []
        for question in unsent:
            self._send(question.requests, question.answered)

    def _send(self, requests: Sequence[Request], answered: Answered) -> None:
        assert self._connection is not None, "the dial has succeeded"
        self._sent.append(_Question(requests, answered, []))
        self._host.switchboard.transmit(self._connection, encode_requests(list(requests)))

    # --- calls of the switchboard: see `Endpoint` -----------------------------------------

    def received(self, data: bytes) -> None:
        self._cutter.feed(data)
        for reply in self._cutter.take():
            if self.is_over:
                return
            if not self._sent:
                self.fail("the node has sent a reply without a request")
                return
            question = self._sent[0]
            question.replies.append(reply)
            if len(question.replies) == len(question.requests):
                self._sent.popleft()
                question.answered(question.replies)
        if self._cutter.error is not None:
            self.fail("that is not the client port of a Leto")

    def backlog(self, unsent_bytes: int) -> None:
        """The callers limit their open questions, so output needs no limit of its own."""

    def closed(self, reason: str) -> None:
        self.fail(reason)
