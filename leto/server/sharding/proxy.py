"""With `-writes forward`, this node passes a request for another group's key on, and returns that group's reply.

So clients that know only one address keep working after a division. Each client gets connections of its own to the other groups,
with its database, protocol and user. This node sends what the client has sent, and returns the bytes of the reply as they come.

Responsible for these connections, and for repeating a request that was certainly not executed.

Invariants:
    1. A client's requests take effect in their order: a request is passed on when all earlier ones are answered, and later
       ones wait for its answer.
    2. A write that may have been executed is never sent again. Its client gets `UNKNOWN`.
    3. A transaction runs only if the connection that has watched its keys still exists. Otherwise EXEC answers null.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeAlias

import attrs

from leto.control_commands import DATABASE, SESSION_OWNERS_LEVEL
from leto.kv import (
    TRANSACTION,
    WATCH,
    Command,
    KeyValueMachine,
    Kind,
    command_for,
    decode_requests,
    in_database,
    may_block,
    unwrap_envelope,
)
from leto.kv.acl import DEFAULT_USER
from leto.kv.sharding.shard_map import SLOT_NOT_SERVED, ShardNode, is_moved, moved_error
from leto.kv.sharding.slots import slot_of_request, slot_of_transaction
from leto.kv.storage.databases import SCRIPTS_DB
from leto.raft.types import Micros
from leto.resp import NULL_ARRAY, RESP2, ErrorReply, Protocol, Reply, Request, encode_reply
from leto.server.clients.client_modes import ClientMode
from leto.server.clients.connections import ClientConnection
from leto.server.host.host import Host
from leto.server.host.timers import Timer
from leto.server.log import errors
from leto.server.log.log import ReplicatedLog
from leto.server.log.pending import PendingBlocked, PendingRead, PendingReply, unchanged
from leto.server.sharding.connection import ConnectionFailure, ShardConnection, parse_reply
from leto.server.sharding.gossip import RemoteShard, ShardGossip
from leto.steps import run_steps

RawReplyCallback: TypeAlias = Callable[[bytes], None]
"""Called with the bytes of the reply."""

_RETRY_US: Final = 10_000
_LEADER_CHECK_INTERVAL_US: Final = (
    2_000_000  # at the other group's leader, while a client waits there
)
_REDIRECT_PREFIXES: Final = (b"-MOVED ", b"-not leader ")
_NOT_EXECUTED_PREFIXES: Final = (*_REDIRECT_PREFIXES, b"-CLUSTERDOWN ", b"-LOADING ")
_SCRIPT_WAS_LOST: Final = encode_reply(errors.SCRIPT_LOST_WITH_LEADER, RESP2)
_EVALSHA_TO_EVAL: Final = {b"EVALSHA": b"EVAL", b"EVALSHA_RO": b"EVAL_RO"}
_REDIRECTABLE_MODES: Final = (ClientMode.CLUSTER, ClientMode.NODE)


@attrs.define(kw_only=True)
class _ProxyRequest:
    """A request on its way to another group."""

    slot: int
    db_index: int
    protocol: Protocol
    commands: list[Request]  # what is sent; the reply to the last one is the answer
    watch_tokens: list[bytes]  # the tokens of a transaction's watched keys
    is_read: bool
    is_blocking: bool
    is_wanted: Callable[[], bool]
    on_reply: RawReplyCallback
    deadline: Micros = 0


def _build_proxy_request(
    request: Request, protocol: Protocol, is_wanted: Callable[[], bool], done: RawReplyCallback
) -> _ProxyRequest:
    """Turn a request of the log back into the commands of a client."""
    inner, first = unwrap_envelope(request), request
    watched: list[bytes] = []
    if inner[0] == TRANSACTION:
        queued, tokens = list(decode_requests(inner[2])), list(decode_requests(inner[1]))
        slot, watched = (
            run_steps(slot_of_transaction(inner[1], inner[2])),
            [one[2] for one in tokens],
        )
        first = queued[0] if queued else (DATABASE, tokens[0][0])
        commands = [(b"MULTI",), *map(unwrap_envelope, queued), (b"EXEC",)]
    else:
        slot, commands = slot_of_request(request), [inner]
    command = command_for(inner)
    return _ProxyRequest(
        slot=slot,
        db_index=int(first[1]) if first[0] == DATABASE else 0,
        protocol=protocol,
        commands=commands,
        watch_tokens=watched,
        is_read=isinstance(command, Command) and command.kind_of(inner) is not Kind.WRITE,
        is_blocking=isinstance(command, Command) and command.is_blocking and may_block(inner),
        is_wanted=is_wanted,
        on_reply=done,
    )


def _encode_unreachable_error(request: _ProxyRequest, node: ShardNode, reason: str) -> bytes:
    text = f"CLUSTERDOWN the group of slot {request.slot} does not answer, not applied"
    return encode_reply(ErrorReply(f"{text} ({node.name}: {reason})"), request.protocol)


class _ProxySession:
    """The requests of one client, or of the node itself, one at a time."""

    def __init__(self, proxy: "ShardProxy", client: ClientConnection | None) -> None:
        self._proxy = proxy
        self._host = proxy.host
        self._client = client
        self._queue: deque[_ProxyRequest] = deque()
        self._connections: dict[int, tuple[list[Request], ShardConnection]] = {}  # by group
        self._in_flight: tuple[RemoteShard, ShardNode, ShardConnection] | None = None
        self._sent_at: Micros = 0
        self._check_count = 0  # since the request was sent
        self._other_leader_count = 0  # looks at which another node has led the group
        self._watch_connection: ShardConnection | None = None
        self._watch_count = 0
        self._timer = Timer(self._host.timers, self._advance)

    def add(self, request: _ProxyRequest) -> None:
        """Send a request after the earlier ones."""
        request.deadline = self._host.turn.now + self._proxy.retry_timeout_us
        self._queue.append(request)
        if len(self._queue) == 1:
            self._advance()

    def disconnect(self, reason: str) -> None:
        """End all connections."""
        connections, self._connections = self._connections, {}
        for _, connection in connections.values():
            connection.fail(reason)

    @property
    def _watch_token(self) -> bytes:
        return b"at another group, %d" % self._watch_count

    def _advance(self) -> None:
        """Send the first request, or look whether it has waited for too long."""
        if self._in_flight is not None:
            self._check_in_flight(*self._in_flight)
            return
        while self._queue and not self._queue[0].is_wanted():
            self._queue.popleft()
        if not self._queue:
            return
        request, neighbours = self._queue[0], self._proxy.gossip
        owner = neighbours.shard_map.owner_of(request.slot) if neighbours.shard_map else None
        neighbour = neighbours.remote_shards.get(owner.shard_id) if owner else None
        if neighbour is None:  # a node that has just moved waits for the first command of its group
            self._retry_or_fail(encode_reply(SLOT_NOT_SERVED, request.protocol))
            return
        if self._client is not None and self._proxy.loses_owner(self._client, request.commands):
            refusal = moved_error(request.slot, neighbour.likely_leader.address)
            self._finish(encode_reply(refusal, request.protocol))
            return
        node, connection = neighbour.likely_leader, self._connection_to(neighbour, request)
        is_watched = connection is self._watch_connection
        if any(token != self._watch_token or not is_watched for token in request.watch_tokens):
            self._finish(encode_reply(NULL_ARRAY, request.protocol))  # invariant 3
            return
        self._in_flight, self._check_count, self._other_leader_count = (
            (neighbour, node, connection),
            0,
            0,
        )
        self._sent_at = self._host.turn.now
        self._schedule_next_check(request)
        commands = self._commands_for(request, connection)
        connection.send_requests(commands, partial(self._on_response, neighbour, node))

    def _connection_to(self, neighbour: RemoteShard, request: _ProxyRequest) -> ShardConnection:
        settings: list[Request] = []
        if request.protocol != RESP2:
            settings.append((b"HELLO", b"3"))
        if request.db_index:
            settings.append((b"SELECT", b"%d" % request.db_index))
        if self._client is not None and self._proxy.names_user(self._client):
            settings.append((b"RAFT", b"AS", self._client.identity.name))
        group_id, address = neighbour.shard.shard_id, neighbour.likely_leader.inner_address
        found = self._connections.get(group_id)
        if found is not None:
            if found[0] == settings and found[1].address == address and not found[1].is_closed:
                return found[1]
            found[1].fail("the client needs another connection")
        connection = ShardConnection(self._host, address, group_id, settings)
        self._connections[group_id] = settings, connection
        return connection

    def _commands_for(self, request: _ProxyRequest, connection: ShardConnection) -> list[Request]:
        """The commands of a request, after an UNWATCH if the connection watches keys that the client has given up."""
        commands, client = request.commands, self._client
        if commands[0][0] == WATCH and client is not None:
            if client.watched_keys and connection is self._watch_connection:
                return commands
            self._watch_connection, self._watch_count = connection, self._watch_count + 1
            return [(b"UNWATCH",), *commands]
        if len(commands) == 1:
            return commands
        # A script that is unknown there would fail inside the transaction, which cannot be repeated.
        commands = [self._proxy.expand_evalsha(command) for command in commands]
        is_stale = connection is self._watch_connection and not request.watch_tokens
        return [(b"UNWATCH",), *commands] if is_stale else commands

    def _check_in_flight(
        self, neighbour: RemoteShard, node: ShardNode, connection: ShardConnection
    ) -> None:
        """A blocked client waits as long as the node that it waits at answers questions, and seems to lead."""
        self._check_count += connection.is_ready
        self._other_leader_count = (
            0 if neighbour.likely_leader == node else self._other_leader_count + 1
        )
        failure = neighbour.last_failure  # the node may have lost this connection, too
        has_failed = failure is not None and failure[0] == node and failure[1] > self._sent_at
        if (
            has_failed
            or self._other_leader_count > 1
            or not self._schedule_next_check(self._queue[0])
        ):
            connection.fail("no answer in time")

    def _schedule_next_check(self, request: _ProxyRequest) -> bool:
        """Set the alarm for a request that has been sent; False if its answer is overdue."""
        now = self._host.turn.now
        at = request.deadline
        if request.is_blocking:
            wait_us = self._proxy.block_timeout_us(request)
            at = (
                min(at + wait_us, now + _LEADER_CHECK_INTERVAL_US)
                if wait_us
                else now + _LEADER_CHECK_INTERVAL_US
            )
        self._timer.set(at)
        return at > now

    def _on_response(
        self, neighbour: RemoteShard, node: ShardNode, replies: list[bytes] | ConnectionFailure
    ) -> None:
        request, self._in_flight = self._queue[0], None
        if request.is_blocking and self._check_count:
            # The client has waited at that node for seconds: the search for another one begins only now.
            request.deadline = self._host.turn.now + self._proxy.retry_timeout_us
        if isinstance(replies, ConnectionFailure):
            neighbour.on_node_failure(node)
            if replies.was_sent and not request.is_read:
                self._finish(encode_reply(errors.UNKNOWN, request.protocol))  # invariant 2
                return
            self._retry_or_fail(_encode_unreachable_error(request, node, replies.reason))
            return
        refusal = next(
            (reply for reply in replies if reply.startswith(_NOT_EXECUTED_PREFIXES)), None
        )
        if refusal is not None and refusal != _SCRIPT_WAS_LOST:
            self._choose_next_node(neighbour, node, request.slot, parse_reply(refusal))
            is_sent_on = refusal.startswith(_REDIRECT_PREFIXES)  # the client could not follow
            self._retry_or_fail(
                _encode_unreachable_error(request, node, "it does not lead")
                if is_sent_on
                else refusal
            )
        elif replies[-1].startswith(b"-NOSCRIPT ") and self._proxy.has_script_source(
            request.commands[0]
        ):
            request.commands = [self._proxy.expand_evalsha(request.commands[0])]
            self._advance()
        else:
            if request.commands[0][0] == WATCH and not replies[-1].startswith(b"-"):
                self._record_watched_keys(request)
            self._finish(replies[-1])

    def _choose_next_node(
        self, neighbour: RemoteShard, node: ShardNode, slot: int, refusal: Reply
    ) -> None:
        """Choose the node for the next attempt. This node dials only addresses of its table, whatever a reply names."""
        named = [one for one in neighbour.shard.nodes if refusal == moved_error(slot, one.address)]
        if named:
            neighbour.on_redirect(named[0])
        else:
            neighbour.on_node_failure(node)

    def _record_watched_keys(self, request: _ProxyRequest) -> None:
        assert self._client is not None, "only clients watch keys"
        for key in request.commands[0][1:]:
            self._client.watched_keys[request.db_index, key] = self._watch_token

    def _retry_or_fail(self, refusal: bytes) -> None:
        """Try again in a moment; answer with this refusal if the time is up."""
        if self._host.turn.now + _RETRY_US < self._queue[0].deadline:
            self._timer.set_in(_RETRY_US)
        else:
            self._finish(refusal)

    def _finish(self, reply: bytes) -> None:
        request = self._queue.popleft()
        self._timer.set(self._host.turn.now if self._queue else None)
        request.on_reply(reply)


class _PendingProxied(PendingBlocked):
    """The slot of a request that is passed on when its turn comes."""

    __slots__ = ("_client", "_has_started", "_proxy", "_request")

    def __init__(self, proxy: "ShardProxy", client: ClientConnection, request: Request) -> None:
        super().__init__(client, [request], proxy.host.turn.now)
        self._proxy = proxy
        self._client = client
        self._request = _build_proxy_request(
            request, client.protocol, self.is_unresolved, self._set_encoded_reply
        )
        self._has_started = False

    @property
    def may_block(self) -> bool:
        """Whether the client waits for an element."""
        return self._request.is_blocking

    def on_head_of_queue(self) -> None:
        """All earlier requests of the client are answered: pass this one on."""
        passing = self._proxy
        if self._has_started:
            return
        self._has_started, self.received_at = True, passing.host.turn.now
        if passing.log.admission.is_stopping:
            self._set_encoded_reply(encode_reply(errors.STOPPING, self.protocol))
            return
        if not self._request.is_blocking:
            passing.log.deadlines.add_pending(self)  # a node that stops waits for the answer
        passing.session_for(self._client).add(self._request)

    def unblock(self, verdict: Reply) -> None:
        """End the wait for an element, as if the client had disconnected from the other group."""
        if self._request.is_blocking and self.encoded_reply is None:
            self._set_encoded_reply(encode_reply(verdict, self.protocol))
            self._proxy.close_session(self._client)

    def reject(self, error: ErrorReply) -> None:
        """The deadline has come."""
        is_read = self._request.is_read and error is errors.UNKNOWN
        self._set_encoded_reply(
            encode_reply(errors.READ_TIMED_OUT if is_read else error, self.protocol)
        )

    def _set_encoded_reply(self, reply: bytes) -> None:
        if self.encoded_reply is None:
            self.encoded_reply, self._client.blocked = reply, None
            self._client.resume_requests()


class ShardProxy:
    """Passes requests on to other groups."""

    def __init__(
        self, host: Host, log: ReplicatedLog, machine: KeyValueMachine, gossip: ShardGossip
    ) -> None:
        self.host = host
        self.log = log
        self.gossip = gossip
        # A little less than the deadline of a slot, which cannot say "not applied".
        self.retry_timeout_us = host.settings.limits.reply_within_us * 39 // 40
        self._machine = machine
        self._sessions: dict[ClientConnection, _ProxySession] = {}
        self._internal_session = _ProxySession(self, None)
        self._rerouted: dict[PendingReply, None] = {}  # by this group's log, and passed on since

    def should_proxy(self, client: ClientConnection, rejection: Reply) -> bool:
        """Whether a request that this group refuses with this error is passed on.

        A client with a cache would not hear of changes there. Without a secret, the other group cannot know the user.
        """
        return (
            self.log.admission.forwards_writes
            and is_moved(rejection)
            and client.client_mode not in _REDIRECTABLE_MODES
            and client.tracking is None
            and (client.guard is None or self.host.cluster_secret.is_set)
        )

    def names_user(self, client: ClientConnection) -> bool:
        """Return whether other groups are told the client's user, for its rules and its sessions."""
        is_named = client.identity.name != DEFAULT_USER
        return client.guard is not None or (is_named and self.host.cluster_secret.is_set)

    def loses_owner(self, client: ClientConnection, commands: Sequence[Request]) -> bool:
        """Return whether another group would take this client's session commands for the default user's."""
        return (
            client.identity.name != DEFAULT_USER
            and not self.names_user(client)
            and self._machine.command_level >= SESSION_OWNERS_LEVEL
            and any(command[0].upper() == b"SESSION" for command in commands)
        )

    def submit(self, client: ClientConnection, request: Request) -> None:
        """Pass a request on, in the form that it would have in the log."""
        slot = client.blocked = _PendingProxied(self, client, request)
        client.suspend_requests()
        client.add_pending(slot)
        if client.pending[0] is slot:
            slot.on_head_of_queue()

    def proxy_rejected(
        self, client: ClientConnection, slot: PendingReply, replies: Sequence[Reply]
    ) -> bool:
        """Pass on the requests of a slot that were under way when the group divided; False if there are none."""
        table = self.gossip.shard_map or self._machine.shard_map  # news may come before the entry
        if slot in self._rerouted:
            return True  # a read was done again with a later write
        if table is None or slot.transform not in {None, unchanged}:
            return False
        pieces: list[bytes] = []
        passed: list[_ProxyRequest] = []
        for number, (request, reply) in enumerate(zip(slot.requests, replies, strict=True)):
            pieces.append(encode_reply(reply, slot.protocol))
            if self.should_proxy(client, reply):
                done = partial(self._on_proxied_reply, client, slot, pieces, number)
                if isinstance(
                    slot, PendingBlocked
                ):  # the only slot with a request as the client has sent it
                    request = in_database(client.db_index, request)  # noqa: PLW2901 - its form in the log
                one = _build_proxy_request(request, slot.protocol, slot.is_unresolved, done)
                if not table.serves_slot(one.slot):  # a script of this group may say MOVED, too
                    pieces[number] = b""
                    passed.append(one)
        if not passed:
            return False
        self._rerouted = {other: None for other in self._rerouted if other.encoded_reply is None}
        self._rerouted[slot] = None
        if isinstance(slot, PendingRead):
            slot.fix_result()
        for one in passed:
            self.session_for(client).add(one)
        return True

    def _on_proxied_reply(
        self,
        client: ClientConnection,
        slot: PendingReply,
        pieces: list[bytes],
        number: int,
        reply: bytes,
    ) -> None:
        pieces[number] = reply
        if all(pieces) and slot.encoded_reply is None:
            self._rerouted.pop(slot, None)
            slot.encoded_reply = b"".join(pieces)
            if isinstance(slot, PendingBlocked):
                client.resume_requests()
            client.schedule_flush()

    def submit_internal_write(self, request: Request, then: Callable[[Reply], Reply]) -> None:
        """Pass a write of the node itself on."""

        def done(reply: bytes) -> None:
            then(parse_reply(reply))

        self._internal_session.add(_build_proxy_request(request, RESP2, lambda: True, done))

    def session_for(self, client: ClientConnection) -> _ProxySession:
        """The connections of a client to other groups."""
        passage = self._sessions.get(client)
        if passage is None:
            passage = self._sessions[client] = _ProxySession(self, client)
        return passage

    def close_session(self, client: ClientConnection) -> None:
        """Close the connections of a client."""
        passage = self._sessions.pop(client, None)
        if passage is not None:
            self._rerouted = {
                slot: None for slot in self._rerouted if slot.connection is not client
            }
            passage.disconnect("the client has left")

    def unblock_all(self, error: ErrorReply) -> None:
        """Answer the clients that wait for an element at another group."""
        for client in list(self._sessions):
            if isinstance(client.blocked, _PendingProxied):
                client.blocked.unblock(error)

    def block_timeout_us(self, request: _ProxyRequest) -> Micros:
        """How long a blocking command waits; 0: without a limit."""
        taken_apart = self._machine.parse_blocking(request.db_index, request.commands[0])
        return 0 if isinstance(taken_apart, ErrorReply) else taken_apart[1] * 1000

    def has_script_source(self, command: Request) -> bool:
        """Whether a command is an EVALSHA of a script that this group knows."""
        return self.expand_evalsha(command) is not command

    def expand_evalsha(self, command: Request) -> Request:
        """An EVAL in place of an EVALSHA: SCRIPT LOAD reaches only the group to which the client is connected."""
        name = _EVALSHA_TO_EVAL.get(command[0].upper())
        source = self._machine.keyspace(SCRIPTS_DB).get(command[1].lower()) if name else None
        return (name, source, *command[2:]) if name and isinstance(source, bytes) else command
