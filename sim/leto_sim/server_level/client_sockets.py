"""What a server owes its clients, at its sockets; one that does not read is owed nothing."""

from collections import deque
from collections.abc import Callable
from functools import lru_cache
from math import inf
from re import compile as pattern
from typing import Final

import attrs

from leto.kv import Command, KeyValueMachine, Kind, command_for
from leto.raft.types import Micros
from leto.resp import OK, ErrorReply, Reply, ReplyParser, Request, RequestParser
from leto.server import Limits, world
from leto_sim.checkers import Checkers
from leto_sim.checkers.observed import Observed, violated
from leto_sim.checkers.state_machine import shown
from leto_sim.server_level.redis_client import is_news
from leto_sim.server_level.server_log import ALL
from leto_sim.world.time import MS, SECOND, duration

PUNCTUAL: Final = "no answer is late"
NOT_CLOSED: Final = "a connection is never closed in place of an answer"
ALL_OR_NOTHING: Final = "a transaction performs all of its commands, or none"
ROOM_TO_READ: Final = "a full disk or memory refuses no read"
LEFT_FOR_GOOD: Final = "a node that is said to have left is in no committed configuration"
JOINED_FOR_GOOD: Final = "a node that is said to have joined is in a committed configuration"

_LISTENING: Final = frozenset({b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE"})
_LEAVING: Final = frozenset({b"QUIT", b"SYNC"})  # what comes behind SYNC is not a reply
_ENDING: Final = frozenset({b"EXEC", b"DISCARD", b"RESET"})  # a transaction
_FULL: Final = pattern("(^|: )(MISCONF|OOM command) ")
_RECOVERY_WAITS_US: Final = 10 * SECOND
_BETWEEN_LOOKS_US: Final = SECOND // 4


@attrs.define(eq=False)
class _Client:
    owed: deque[Request] = attrs.field(factory=deque[Request])  # oldest first
    silent_since: Micros = 0  # it has been owed something, and told nothing, since then
    unsent_bytes: int = 0  # it does not read
    is_given_time: bool = False  # once more than it wanted to wait
    last: str = "none"  # of its commands
    may_be_closed: bool = False  # after SENTINEL by a new leader; after AUTH by a new password
    listens: bool = False  # or has: it is closed when it may have missed something
    has_left: bool = False  # it has said QUIT, or left the protocol: nothing that follows counts
    queued: list[tuple[Request, Reply]] | None = None  # since MULTI
    requests: RequestParser = attrs.field(factory=RequestParser)
    replies: ReplyParser = attrs.field(factory=ReplyParser)

    def asks(self, data: bytes, now: Micros) -> None:
        if self.has_left:
            return
        if not self.owed:
            self.silent_since = now
        self.requests.feed(data)
        for request in self.requests.take(ALL):
            self.owed.append(request)
            self.last = shown(b" ".join(request))
            self.may_be_closed |= request[0] in {b"SENTINEL", b"AUTH"}
            self.listens |= request[0].upper() in _LISTENING
            if request[0] in _LEAVING:
                self.has_left = True
                return
        if self.requests.error is not None:
            self.owed.append(())  # it is told so
            self.has_left = True


def _kind_of(request: Request) -> Kind | None:
    """Whether the state machine reads or writes for this request; None if it does neither."""
    command = command_for(request) if request else None
    is_executed = isinstance(command, Command) and command.asked(request).is_executed
    return command.kind_of(request) if is_executed and isinstance(command, Command) else None


@lru_cache(maxsize=64)
def waits_us(request: Request) -> float:
    """How long its client wants to wait for something to take, or for news of a quorum."""
    if request[:2] == (b"RAFT", b"RECOVER"):
        return _RECOVERY_WAITS_US
    command = command_for(request) if request else None
    if not isinstance(command, Command) or not command.is_blocking:
        return 0
    taken_apart = KeyValueMachine().take_apart(0, request)
    return (taken_apart[1] * MS or inf) if isinstance(taken_apart, tuple) else 0


@attrs.define(eq=False)
class ClientSockets:
    _node: Observed
    _limits: Limits
    checkers: Checkers
    _answered: Callable[[Request, Reply], None] = lambda _request, _reply: None
    _parts_with_all: bool = False  # Sentinel's clients look for the master once they are closed
    _is_judged: bool = True  # or clients may ask for anything, such as to wait for an hour
    prompt_us: float = inf  # commands on keys take no longer than this, once all nodes are healthy
    refusal: tuple[Request, str] | None = None  # the last answer, if it was one; for messages
    _clients: dict[world.ConnectionId, _Client] = attrs.Factory(dict)
    _look_at: Micros = 0
    _has_slept: bool = False  # the last check was skipped, because the server had slept
    _told_ok: list[Request] = attrs.Factory(list)  # in this event

    def owes(self, request: Request) -> bool:
        return any(request in client.owed for client in self._clients.values())

    def told(self, fact: world.Fact, now: Micros) -> None:
        match fact:
            case world.BytesReceived(connection=connection, data=data):
                if client := self._clients.get(connection):
                    client.asks(data, now)
            case world.OutputBacklog(connection=connection, unsent_bytes=unsent_bytes):
                if client := self._clients.get(connection):
                    client.unsent_bytes, client.silent_since = unsent_bytes, now
            case world.ConnectionAccepted(connection=connection, port=world.Port.CLIENT) if (
                self._is_judged
            ):
                self._clients[connection] = _Client()
            case world.ConnectionClosed(connection=connection):
                self._clients.pop(connection, None)
            case _:
                pass

    def transmitted(self, order: world.Transmit, now: Micros) -> None:
        client = self._clients.get(order.connection)
        if client is None:
            return
        client.silent_since, client.is_given_time = now, False
        client.replies.feed(order.data)
        for reply in client.replies.take(ALL):
            if is_news(reply) or not client.owed:
                continue  # the client itself complains of a reply too many
            request = client.owed.popleft()
            self._answered(request, reply)
            self.refusal = (request, reply.message) if isinstance(reply, ErrorReply) else None
            if request:
                self._check_reply(client, request, reply)
            if reply == OK and request and request[0] in {b"JOIN", b"LEAVE"}:
                self._told_ok.append(request)

    def _check_reply(self, client: _Client, request: Request, reply: Reply) -> None:
        name, queued, asked = request[0].upper(), client.queued, [request]
        if name == b"MULTI" and reply == OK:
            client.queued = []
        elif queued is not None and name in _ENDING:
            client.queued, asked = None, [one for one, _ in queued]
            if name == b"EXEC" and isinstance(reply, tuple) and len(reply) != len(queued):
                refused = [(one[0], told) for one, told in queued if isinstance(told, ErrorReply)]
                what = f"answers EXEC of {len(queued)} commands with {len(reply)} replies"
                what += f", after it has refused {len(refused)} inside MULTI: {refused[:1]}"
                raise violated(ALL_OR_NOTHING, self._node, what)
        elif queued is not None:
            queued.append((request, reply))
        is_full = isinstance(reply, ErrorReply) and _FULL.search(reply.message)
        if is_full and asked and all(_kind_of(one) is Kind.READ for one in asked):
            raise violated(ROOM_TO_READ, self._node, f"answers {name!r} of {asked} with {reply!r}")

    def closed(self, connection: world.ConnectionId) -> None:
        client = self._clients.pop(connection, None)
        if client is None or self._parts_with_all or client.may_be_closed:
            return
        if client.owed or not (client.has_left or client.listens):
            what = f"closes client connection {connection}, whose last command was {client.last}"
            raise violated(NOT_CLOSED, self._node, what)

    def handled(self, now: Micros) -> None:
        for request in self._told_ok:
            self._check_members(request)
        self._told_ok.clear()
        if now < self._look_at:
            return
        self._has_slept = now > self._look_at + SECOND and not self._has_slept
        self._look_at = now + _BETWEEN_LOOKS_US
        if self._has_slept:
            return  # some overdue requests get their answers in the server's second turn
        for client in self._clients.values():
            if not client.owed or client.unsent_bytes:
                continue
            silent_us = now - client.silent_since
            waits = waits_us(client.owed[0])
            prompt_us = inf if _kind_of(client.owed[0]) is None else self.prompt_us
            if silent_us > min(prompt_us, self._limits.reply_within_us + SECOND) + waits:
                if waits and not client.is_given_time:
                    # A server that has slept sees only now that its client's time is up.
                    client.is_given_time, client.silent_since = True, now - int(waits)
                    continue
                asked = shown(b" ".join(client.owed[0]))
                what = f"has owed a client the answer to {asked} for {duration(silent_us)}"
                raise violated(PUNCTUAL, self._node, what)

    def _check_members(self, request: Request) -> None:
        configurations = self.checkers.configurations
        match request:
            case (b"JOIN", address, name):
                members = [one.named(name.decode()) for one in configurations.ever_committed()]
                if not any(one and one.address == address.decode() for one in members):
                    what = f"says that {name.decode()} has joined at {address.decode()}"
                    raise violated(JOINED_FOR_GOOD, self._node, what)
            case (b"LEAVE", name):
                committed = configurations.committed()
                if committed is not None and committed.named(name.decode()) is not None:
                    raise violated(LEFT_FOR_GOOD, self._node, f"says that {name.decode()} has left")
            case _:
                pass
