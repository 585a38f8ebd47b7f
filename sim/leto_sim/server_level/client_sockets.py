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
from leto_sim.checkers.observed_node import ObservedNode, node_violation
from leto_sim.checkers.state_machine import format_bytes
from leto_sim.server_level.redis_client import is_push
from leto_sim.server_level.server_log import UNLIMITED
from leto_sim.world.time import MS, SECOND, format_duration

REPLIES_IN_TIME: Final = "no answer is late"
NEVER_CLOSED_WITHOUT_REPLY: Final = "a connection is never closed in place of an answer"
ALL_OR_NOTHING: Final = "a transaction performs all of its commands, or none"
READS_WORK_WHEN_FULL: Final = "a full disk or memory refuses no read"
LEAVE_IS_COMMITTED: Final = "a node that is said to have left is in no committed configuration"
JOIN_IS_COMMITTED: Final = "a node that is said to have joined is in a committed configuration"

_SUBSCRIBE_COMMANDS: Final = frozenset({b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE"})
_CLOSING_COMMANDS: Final = frozenset({b"QUIT", b"SYNC"})  # what comes behind SYNC is not a reply
_TRANSACTION_END_COMMANDS: Final = frozenset({b"EXEC", b"DISCARD", b"RESET"})  # a transaction
_FULL_ERROR: Final = pattern("(^|: )(MISCONF|OOM command) ")
_RECOVERY_WAITS_US: Final = 10 * SECOND
_CHECK_INTERVAL_US: Final = SECOND // 4


@attrs.define(eq=False)
class _Client:
    pending: deque[Request] = attrs.field(factory=deque[Request])  # oldest first
    silent_since: Micros = 0  # it has been owed something, and told nothing, since then
    unsent_bytes: int = 0  # it does not read
    has_grace_period: bool = False  # once more than it wanted to wait
    last_command: str = "none"  # of its commands
    may_be_closed: bool = False  # after SENTINEL by a new leader; after AUTH by a new password
    has_subscribed: bool = False  # or has: it is closed when it may have missed something
    has_left: bool = False  # it has said QUIT, or left the protocol: nothing that follows counts
    queued: list[tuple[Request, Reply]] | None = None  # since MULTI
    requests: RequestParser = attrs.field(factory=RequestParser)
    replies: ReplyParser = attrs.field(factory=ReplyParser)

    def on_request_data(self, data: bytes, now: Micros) -> None:
        if self.has_left:
            return
        if not self.pending:
            self.silent_since = now
        self.requests.feed(data)
        for request in self.requests.take(UNLIMITED):
            self.pending.append(request)
            self.last_command = format_bytes(b" ".join(request))
            self.may_be_closed |= request[0] in {b"SENTINEL", b"AUTH"}
            self.has_subscribed |= request[0].upper() in _SUBSCRIBE_COMMANDS
            if request[0] in _CLOSING_COMMANDS:
                self.has_left = True
                return
        if self.requests.error is not None:
            self.pending.append(())  # it is told so
            self.has_left = True


def _kind_of(request: Request) -> Kind | None:
    """Whether the state machine reads or writes for this request; None if it does neither."""
    command = command_for(request) if request else None
    runs_in_machine = (
        isinstance(command, Command) and command.subcommand_of(request).runs_in_machine
    )
    return command.kind_of(request) if runs_in_machine and isinstance(command, Command) else None


@lru_cache(maxsize=64)
def blocking_timeout_us(request: Request) -> float:
    """How long its client wants to wait for something to take, or for news of a quorum."""
    if request[:2] == (b"RAFT", b"RECOVER"):
        return _RECOVERY_WAITS_US
    command = command_for(request) if request else None
    if not isinstance(command, Command) or not command.is_blocking:
        return 0
    taken_apart = KeyValueMachine().parse_blocking(0, request)
    return (taken_apart[1] * MS or inf) if isinstance(taken_apart, tuple) else 0


@attrs.define(eq=False)
class ClientConnectionChecker:
    _node: ObservedNode
    _limits: Limits
    checkers: Checkers
    _on_reply: Callable[[Request, Reply], None] = lambda _request, _reply: None
    _may_close_any: bool = False  # Sentinel's clients look for the master once they are closed
    _is_enabled: bool = True  # or clients may ask for anything, such as to wait for an hour
    key_command_timeout_us: float = (
        inf  # commands on keys take no longer than this, once all nodes are healthy
    )
    last_rejection: tuple[Request, str] | None = (
        None  # the last answer, if it was one; for messages
    )
    _clients: dict[world.ConnectionId, _Client] = attrs.Factory(dict)
    _next_check_at: Micros = 0
    _has_slept: bool = False  # the last check was skipped, because the server had slept
    _acknowledged_changes: list[Request] = attrs.Factory(list)  # in this event

    def has_pending(self, request: Request) -> bool:
        return any(request in client.pending for client in self._clients.values())

    def on_fact(self, fact: world.Fact, now: Micros) -> None:
        match fact:
            case world.BytesReceived(connection=connection, data=data):
                if client := self._clients.get(connection):
                    client.on_request_data(data, now)
            case world.OutputBacklog(connection=connection, unsent_bytes=unsent_bytes):
                if client := self._clients.get(connection):
                    client.unsent_bytes, client.silent_since = unsent_bytes, now
            case world.ConnectionAccepted(connection=connection, port=world.Port.CLIENT) if (
                self._is_enabled
            ):
                self._clients[connection] = _Client()
            case world.ConnectionClosed(connection=connection):
                self._clients.pop(connection, None)
            case _:
                pass

    def on_transmit(self, order: world.Transmit, now: Micros) -> None:
        client = self._clients.get(order.connection)
        if client is None:
            return
        client.silent_since, client.has_grace_period = now, False
        client.replies.feed(order.data)
        for reply in client.replies.take(UNLIMITED):
            if is_push(reply) or not client.pending:
                continue  # the client itself complains of a reply too many
            request = client.pending.popleft()
            self._on_reply(request, reply)
            self.last_rejection = (
                (request, reply.message) if isinstance(reply, ErrorReply) else None
            )
            if request:
                self._check_reply(client, request, reply)
            if reply == OK and request and request[0] in {b"JOIN", b"LEAVE"}:
                self._acknowledged_changes.append(request)

    def _check_reply(self, client: _Client, request: Request, reply: Reply) -> None:
        name, queued, asked = request[0].upper(), client.queued, [request]
        if name == b"MULTI" and reply == OK:
            client.queued = []
        elif queued is not None and name in _TRANSACTION_END_COMMANDS:
            client.queued, asked = None, [one for one, _ in queued]
            if name == b"EXEC" and isinstance(reply, tuple) and len(reply) != len(queued):
                refused = [(one[0], told) for one, told in queued if isinstance(told, ErrorReply)]
                what = f"answers EXEC of {len(queued)} commands with {len(reply)} replies"
                what += f", after it has refused {len(refused)} inside MULTI: {refused[:1]}"
                raise node_violation(ALL_OR_NOTHING, self._node, what)
        elif queued is not None:
            queued.append((request, reply))
        is_full = isinstance(reply, ErrorReply) and _FULL_ERROR.search(reply.message)
        if is_full and asked and all(_kind_of(one) is Kind.READ for one in asked):
            raise node_violation(
                READS_WORK_WHEN_FULL, self._node, f"answers {name!r} of {asked} with {reply!r}"
            )

    def on_close(self, connection: world.ConnectionId) -> None:
        client = self._clients.pop(connection, None)
        if client is None or self._may_close_any or client.may_be_closed:
            return
        if client.pending or not (client.has_left or client.has_subscribed):
            what = f"closes client connection {connection}, whose last command was {client.last_command}"
            raise node_violation(NEVER_CLOSED_WITHOUT_REPLY, self._node, what)

    def after_turn(self, now: Micros) -> None:
        for request in self._acknowledged_changes:
            self._check_members(request)
        self._acknowledged_changes.clear()
        if now < self._next_check_at:
            return
        self._has_slept = now > self._next_check_at + SECOND and not self._has_slept
        self._next_check_at = now + _CHECK_INTERVAL_US
        if self._has_slept:
            return  # some overdue requests get their answers in the server's second turn
        for client in self._clients.values():
            if not client.pending or client.unsent_bytes:
                continue
            silent_us = now - client.silent_since
            waits = blocking_timeout_us(client.pending[0])
            prompt_us = inf if _kind_of(client.pending[0]) is None else self.key_command_timeout_us
            if silent_us > min(prompt_us, self._limits.reply_within_us + SECOND) + waits:
                if waits and not client.has_grace_period:
                    # A server that has slept sees only now that its client's time is up.
                    client.has_grace_period, client.silent_since = True, now - int(waits)
                    continue
                asked = format_bytes(b" ".join(client.pending[0]))
                what = f"has owed a client the answer to {asked} for {format_duration(silent_us)}"
                raise node_violation(REPLIES_IN_TIME, self._node, what)

    def _check_members(self, request: Request) -> None:
        configurations = self.checkers.configurations
        match request:
            case (b"JOIN", address, name):
                members = [one.named(name.decode()) for one in configurations.all_committed()]
                if not any(one and one.address == address.decode() for one in members):
                    what = f"says that {name.decode()} has joined at {address.decode()}"
                    raise node_violation(JOIN_IS_COMMITTED, self._node, what)
            case (b"LEAVE", name):
                committed = configurations.last_committed()
                if committed is not None and committed.named(name.decode()) is not None:
                    raise node_violation(
                        LEAVE_IS_COMMITTED, self._node, f"says that {name.decode()} has left"
                    )
            case _:
                pass
