"""The shard proxy: with `-writes forward`, this node relays requests for other shards' keys.
A request's *log form* is how the state machine receives it: behind a prefix (*envelope*) with its
database or user, and with a whole transaction as one request. `Turn` (the current iteration of the
event loop) provides the clock.

So clients that know only one address keep working after a split. Each client gets its own
connections to the other shards, set up with its database, protocol version and user. The proxy
sends the client's commands, and returns the reply bytes unchanged. It retries a request only if it
is a read, or was certainly not executed.

An unrestricted user who does not exist in the other shard is served there as the default user,
except for SESSION commands, because a session would get the wrong owner.

Invariants:
    1. A client's requests take effect in order: a request is proxied only after all earlier ones
       have their replies, and later ones wait for its reply. The exception is a pipeline that is in
       flight during the split: its requests for the new shard follow those for the old one.
    2. A write that may have been executed is never sent again. Its client gets `UNKNOWN`.
    3. A transaction runs only on the connection that watched its keys. If that connection is gone,
       EXEC replies null.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeAlias

import attrs

from leto.control_commands import DATABASE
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
from leto.levels import SESSION_OWNERS_LEVEL
from leto.raft.types import Micros
from leto.resp import NULL_ARRAY, RESP2, ErrorReply, Protocol, Reply, Request, encode_reply
from leto.resp.quoting import quote_arg
from leto.server.clients.auth import WRONG_PASSWORD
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
"""A callback that receives an encoded reply."""

_RETRY_US: Final = 10_000
# How often to check the other shard's leader while a client is blocked there.
_LEADER_CHECK_INTERVAL_US: Final = 2_000_000
_REDIRECT_PREFIXES: Final = (b"-MOVED ", b"-not leader ")
_NOT_EXECUTED_PREFIXES: Final = (*_REDIRECT_PREFIXES, b"-CLUSTERDOWN ", b"-LOADING ")
_SCRIPT_WAS_LOST: Final = encode_reply(errors.SCRIPT_LOST_WITH_LEADER, RESP2)
_EVALSHA_TO_EVAL: Final = {b"EVALSHA": b"EVAL", b"EVALSHA_RO": b"EVAL_RO"}
_UNKNOWN_USER: Final = ConnectionFailure(WRONG_PASSWORD.message, was_sent=False)  # from RAFT AS
_REDIRECTABLE_MODES: Final = (ClientMode.CLUSTER, ClientMode.NODE)


@attrs.define(kw_only=True)
class _ProxyRequest:
    """A request to be proxied to the shard that owns its hash slot."""

    slot: int
    db_index: int
    protocol: Protocol
    commands: list[Request]  # the commands to send; the client gets the last reply
    watch_tokens: list[bytes]  # the WATCH tokens of a transaction
    is_read: bool
    is_blocking: bool
    is_wanted: Callable[[], bool]
    on_reply: RawReplyCallback
    deadline: Micros = 0


def _build_proxy_request(
    request: Request, protocol: Protocol, is_wanted: Callable[[], bool], on_reply: RawReplyCallback
) -> _ProxyRequest:
    """Convert a request in its log form back into the commands that a client would send.

    In log form, a transaction is `TRANSACTION watched_keys commands`, where each watched key is
    `(database, key, token)` and the token represents the value that WATCH saw. It becomes MULTI,
    its commands and EXEC. `is_wanted` returns whether the reply is still needed.
    """
    inner_request, first_request = unwrap_envelope(request), request
    watch_tokens: list[bytes] = []
    if inner_request[0] == TRANSACTION:
        queued, watched_keys = (
            list(decode_requests(inner_request[2])),
            list(decode_requests(inner_request[1])),
        )
        slot, watch_tokens = (
            run_steps(slot_of_transaction(inner_request[1], inner_request[2])),
            [watched_key[2] for watched_key in watched_keys],
        )
        first_request = queued[0] if queued else (DATABASE, watched_keys[0][0])
        commands = [(b"MULTI",), *map(unwrap_envelope, queued), (b"EXEC",)]
    else:
        slot, commands = slot_of_request(request), [inner_request]
    command = command_for(inner_request)
    return _ProxyRequest(
        slot=slot,
        db_index=int(first_request[1]) if first_request[0] == DATABASE else 0,
        protocol=protocol,
        commands=commands,
        watch_tokens=watch_tokens,
        is_read=isinstance(command, Command) and command.kind_of(inner_request) is not Kind.WRITE,
        is_blocking=isinstance(command, Command)
        and command.is_blocking
        and may_block(inner_request),
        is_wanted=is_wanted,
        on_reply=on_reply,
    )


def _encode_unreachable_error(request: _ProxyRequest, node: ShardNode, reason: str) -> bytes:
    """Encode the error for a request that was not executed because its shard is unreachable."""
    text = f"CLUSTERDOWN the shard of slot {request.slot} does not answer, not applied"
    return encode_reply(ErrorReply(f"{text} ({node.name}: {reason})"), request.protocol)


def _encode_unknown_owner_error(request: _ProxyRequest, user: bytes) -> bytes:
    """Encode the error for a SESSION command of a user who does not exist in the other shard.

    SESSION is Leto's command for client sessions, each of which belongs to a user.
    """
    text = (
        f"NOPERM user {quote_arg(user)} does not exist in the shard of slot {request.slot}, and"
        " cannot own a session there: send ACL SETUSER to that shard"
    )
    return encode_reply(ErrorReply(text), request.protocol)


class _ProxySession:
    """The proxy's queue and connections for one client, or for the node itself.

    Requests are sent one at a time.
    """

    def __init__(self, proxy: "ShardProxy", client: ClientConnection | None) -> None:
        """Create an idle session for `client`, or for the node's own writes if that is None."""
        self._proxy = proxy
        self._host = proxy.host
        self._client = client
        self._queue: deque[_ProxyRequest] = deque()
        # By shard id: the setup requests, and the connection that was opened with them.
        self._connections: dict[int, tuple[list[Request], ShardConnection]] = {}
        # By shard id: the client's unrestricted user, if that shard does not know it.
        self._unknown_users: dict[int, bytes] = {}
        self._in_flight: tuple[RemoteShard, ShardNode, ShardConnection] | None = None
        self._sent_at: Micros = 0
        self._check_count = 0  # timer checks since the request was sent
        self._other_leader_count = 0  # consecutive checks at which another node was the leader
        self._watch_connection: ShardConnection | None = None
        self._watch_count = 0
        self._timer = Timer(self._host.timers, self._send_or_check_first_request)

    def add(self, request: _ProxyRequest) -> None:
        """Queue a request, and send it now if no other is ahead of it."""
        request.deadline = self._host.turn.now + self._proxy.retry_timeout_us
        self._queue.append(request)
        if len(self._queue) == 1:
            self._send_or_check_first_request()

    def disconnect(self, reason: str) -> None:
        """Close all connections of this session, failing any request in flight."""
        connections, self._connections = self._connections, {}
        for _, connection in connections.values():
            connection.fail(reason)

    @property
    def _watch_token(self) -> bytes:
        """The local stand-in for the tokens of keys that are watched on another shard.

        It changes with each new series of WATCH commands, which invalidates older tokens.
        """
        return b"at another group, %d" % self._watch_count

    def _send_or_check_first_request(self) -> None:
        """Send the first queued request to its shard's leader, or check on the one in flight.

        Requests whose replies are no longer wanted are dropped. A SESSION command is redirected if
        the other shard cannot be told its user, who must own the session. A transaction's
        `watch_tokens` must all come from the latest WATCH on the connection that will run it.
        """
        if self._in_flight is not None:
            self._check_in_flight(*self._in_flight)
            return
        while self._queue and not self._queue[0].is_wanted():
            self._queue.popleft()
        if not self._queue:
            return
        request, gossip = self._queue[0], self._proxy.gossip
        owner = gossip.shard_map.owner_of(request.slot) if gossip.shard_map else None
        remote = gossip.remote_shards.get(owner.shard_id) if owner else None
        if remote is None:  # for example, this node has just moved and has no shard map yet
            self._retry_or_fail(encode_reply(SLOT_NOT_SERVED, request.protocol))
            return
        if self._client is not None and self._proxy.would_lose_session_owner(
            self._client, request.commands
        ):
            redirect = moved_error(request.slot, remote.likely_leader.address)
            self._complete_first_request(encode_reply(redirect, request.protocol))
            return
        node, connection = remote.likely_leader, self._connection_to(remote, request)
        is_watch_connection = connection is self._watch_connection
        if any(
            token != self._watch_token or not is_watch_connection for token in request.watch_tokens
        ):
            # The keys were watched on a connection that is gone, so EXEC must fail.
            self._complete_first_request(encode_reply(NULL_ARRAY, request.protocol))
            return
        self._in_flight, self._check_count, self._other_leader_count = (
            (remote, node, connection),
            0,
            0,
        )
        self._sent_at = self._host.turn.now
        self._schedule_next_check(request)
        commands = self._prepare_commands(request, connection)
        connection.send_requests(commands, partial(self._on_response, remote, node))

    def _connection_to(self, remote: RemoteShard, request: _ProxyRequest) -> ShardConnection:
        """Return a connection to the shard's presumed leader, set up for this request.

        The existing connection is reused only if its address, protocol, database and user still
        match.
        """
        setup_requests: list[Request] = []
        if request.protocol != RESP2:
            setup_requests.append((b"HELLO", b"3"))
        if request.db_index:
            setup_requests.append((b"SELECT", b"%d" % request.db_index))
        shard_id, address = remote.shard.shard_id, remote.likely_leader.inner_address
        user = self._user_to_send(shard_id, request)
        if user is not None:
            setup_requests.append((b"RAFT", b"AS", user))
        existing = self._connections.get(shard_id)
        if existing is not None:
            if (
                existing[0] == setup_requests
                and existing[1].address == address
                and not existing[1].is_closed
            ):
                return existing[1]
            existing[1].fail("the client needs another connection")
        connection = ShardConnection(self._host, address, shard_id, setup_requests)
        self._connections[shard_id] = setup_requests, connection
        return connection

    def _user_to_send(self, shard_id: int, request: _ProxyRequest) -> bytes | None:
        """Return the user as whom the other shard should run a request; None for its default.

        A client with ACL restrictions (a `guard`) is always named. An unrestricted user is named
        only if there is a cluster secret, which naming requires, and if the other shard has not
        already rejected the name (`_unknown_users`). A SESSION command tries the name again,
        because its user owns the session.
        """
        client = self._client
        if client is None:
            return None
        name = client.identity.name
        if client.guard is not None:
            return name
        if name == DEFAULT_USER or not self._host.cluster_secret.is_set:
            return None
        if self._proxy.needs_session_owner(request.commands):
            self._unknown_users.pop(shard_id, None)  # the user may have been created since
        return None if self._unknown_users.get(shard_id) == name else name

    def _on_unknown_user(self, shard_id: int, name: bytes) -> None:
        """Handle the other shard's rejection of an unrestricted user that does not exist there.

        The first queued request is repeated as the default user. A SESSION command fails instead,
        because its session would get the wrong owner.
        """
        request = self._queue[0]
        self._unknown_users[shard_id] = name
        if self._proxy.needs_session_owner(request.commands):
            self._complete_first_request(_encode_unknown_owner_error(request, name))
        else:
            self._send_or_check_first_request()

    def _prepare_commands(
        self, request: _ProxyRequest, connection: ShardConnection
    ) -> list[Request]:
        """Return the commands to send, after an UNWATCH if there may be stale watches.

        Several commands are a transaction. For a client's first WATCH, or one on a new connection,
        also record that connection and increment `_watch_count`, which invalidates the earlier
        watches.
        """
        commands, client = request.commands, self._client
        if commands[0][0] == WATCH and client is not None:
            if client.watched_keys and connection is self._watch_connection:
                return commands
            self._watch_connection, self._watch_count = connection, self._watch_count + 1
            return [(b"UNWATCH",), *commands]
        if len(commands) == 1:
            return commands
        # An unknown EVALSHA would fail inside the transaction, which could not be retried.
        commands = [self._proxy.expand_evalsha(command) for command in commands]
        has_stale_watches = connection is self._watch_connection and not request.watch_tokens
        return [(b"UNWATCH",), *commands] if has_stale_watches else commands

    def _check_in_flight(
        self, remote: RemoteShard, node: ShardNode, connection: ShardConnection
    ) -> None:
        """Fail the connection if its request is overdue, or its node seems no longer to lead.

        Otherwise schedule the next check. So a blocked client keeps waiting as long as the node
        responds to gossip and remains the leader. `last_failure` is the node and time of the last
        failed gossip request. `_check_count` counts only the checks after the handshake.
        """
        self._check_count += connection.is_ready
        self._other_leader_count = (
            0 if remote.likely_leader == node else self._other_leader_count + 1
        )
        failure = remote.last_failure  # if gossip failed, this connection may be dead too
        has_failed = failure is not None and failure[0] == node and failure[1] > self._sent_at
        if (
            has_failed
            or self._other_leader_count > 1
            or not self._schedule_next_check(self._queue[0])
        ):
            connection.fail("no answer in time")

    def _schedule_next_check(self, request: _ProxyRequest) -> bool:
        """Set the timer for the next check of a sent request; return False if it is overdue.

        A blocking command is checked periodically, and its own timeout extends the deadline.
        """
        now = self._host.turn.now
        check_at = request.deadline
        if request.is_blocking:
            block_timeout_us = self._proxy.block_timeout_us(request)
            check_at = (
                min(check_at + block_timeout_us, now + _LEADER_CHECK_INTERVAL_US)
                if block_timeout_us
                else now + _LEADER_CHECK_INTERVAL_US
            )
        self._timer.set(check_at)
        return check_at > now

    def _on_response(
        self, remote: RemoteShard, node: ShardNode, replies: list[bytes] | ConnectionFailure
    ) -> None:
        """Handle the response to the request in flight: deliver it, or retry if that is safe.

        MOVED, CLUSTERDOWN and similar errors prove that nothing was executed, so another node is
        tried. The exception is the error for a script whose leader was lost, which goes to the
        client. After NOSCRIPT, an EVALSHA is repeated as EVAL. `_check_count` is the number of
        periodic checks since the request was sent.
        """
        request, self._in_flight = self._queue[0], None
        if request.is_blocking and self._check_count:
            # The client was blocked on that node for seconds, so the time for retries starts only
            # now.
            request.deadline = self._host.turn.now + self._proxy.retry_timeout_us
        if isinstance(replies, ConnectionFailure):
            self._on_failure(remote, node, replies)
            return
        rejection = next(
            (reply for reply in replies if reply.startswith(_NOT_EXECUTED_PREFIXES)), None
        )
        if rejection is not None and rejection != _SCRIPT_WAS_LOST:
            self._choose_next_node(remote, node, request.slot, parse_reply(rejection))
            is_redirect = rejection.startswith(_REDIRECT_PREFIXES)  # the client cannot follow it
            self._retry_or_fail(
                _encode_unreachable_error(request, node, "it does not lead")
                if is_redirect
                else rejection
            )
        elif replies[-1].startswith(b"-NOSCRIPT ") and self._proxy.has_script_source(
            request.commands[0]
        ):
            request.commands = [self._proxy.expand_evalsha(request.commands[0])]
            self._send_or_check_first_request()
        else:
            if request.commands[0][0] == WATCH and not replies[-1].startswith(b"-"):
                self._record_watched_keys(request)
            self._complete_first_request(replies[-1])

    def _on_failure(self, remote: RemoteShard, node: ShardNode, failure: ConnectionFailure) -> None:
        """Handle a failed connection: retry the request in flight if that is safe.

        If the handshake failed because the other shard does not know an unrestricted user (one
        without an ACL `guard`), the request is repeated without that user.
        """
        request, client, shard_id = self._queue[0], self._client, remote.shard.shard_id
        if (
            failure == _UNKNOWN_USER
            and client is not None
            and client.guard is None
            and self._unknown_users.get(shard_id) != client.identity.name
        ):
            self._on_unknown_user(shard_id, client.identity.name)
            return
        remote.on_node_failure(node)
        if failure.was_sent and not request.is_read:
            # A write must not run twice.
            self._complete_first_request(encode_reply(errors.UNKNOWN, request.protocol))
        else:
            self._retry_or_fail(_encode_unreachable_error(request, node, failure.reason))

    def _choose_next_node(
        self, remote: RemoteShard, node: ShardNode, slot: int, rejection: Reply
    ) -> None:
        """Choose the node for the next try: the target of a MOVED, or else the shard's next node.

        Only addresses in the shard map are ever dialled, whatever the reply names.
        """
        targets = [
            candidate
            for candidate in remote.shard.nodes
            if rejection == moved_error(slot, candidate.address)
        ]
        if targets:
            remote.on_redirect(targets[0])
        else:
            remote.on_node_failure(node)

    def _record_watched_keys(self, request: _ProxyRequest) -> None:
        """Mark the keys of a successful proxied WATCH as watched on the client's connection.

        The other shard tracks the keys' values, so they get only a placeholder token here.
        """
        assert self._client is not None, "only clients watch keys"
        for key in request.commands[0][1:]:
            self._client.watched_keys[request.db_index, key] = self._watch_token

    def _retry_or_fail(self, error: bytes) -> None:
        """Retry the first request shortly, or finish it with `error` if time has run out."""
        if self._host.turn.now + _RETRY_US < self._queue[0].deadline:
            self._timer.set_in(_RETRY_US)
        else:
            self._complete_first_request(error)

    def _complete_first_request(self, reply: bytes) -> None:
        """Complete the first request with an encoded reply, and schedule the next request."""
        request = self._queue.popleft()
        self._timer.set(self._host.turn.now if self._queue else None)
        request.on_reply(reply)


class _PendingProxied(PendingBlocked):
    """The pending reply of a request that is proxied when it reaches the head of the queue."""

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
        """True if the proxied request is a blocking command, which has no reply deadline."""
        return self._request.is_blocking

    def on_head_of_queue(self) -> None:
        """Start proxying, now that all earlier requests of the client have their replies."""
        proxy = self._proxy
        if self._has_started:
            return
        self._has_started, self.received_at = True, proxy.host.turn.now
        if proxy.log.admission.is_stopping:
            self._set_encoded_reply(encode_reply(errors.STOPPING, self.protocol))
            return
        if not self._request.is_blocking:
            proxy.log.deadlines.add_pending(self)  # so that a shutdown waits for the reply
        proxy.session_for(self._client).add(self._request)

    def unblock(self, reply: Reply) -> None:
        """Unblock a blocking command with `reply`, and close the client's proxy connections.

        To the other shard, this looks as if the client had disconnected.
        """
        if self._request.is_blocking and self.encoded_reply is None:
            self._set_encoded_reply(encode_reply(reply, self.protocol))
            self._proxy.close_session(self._client)

    def reject(self, error: ErrorReply) -> None:
        """Reply with an error, normally at the deadline. A read gets a timeout, not UNKNOWN."""
        is_read = self._request.is_read and error is errors.UNKNOWN
        self._set_encoded_reply(
            encode_reply(errors.READ_TIMED_OUT if is_read else error, self.protocol)
        )

    def _set_encoded_reply(self, reply: bytes) -> None:
        """Set the encoded reply and resume the client, unless there already is a reply."""
        if self.encoded_reply is None:
            self.encoded_reply, self._client.blocked = reply, None
            self._client.resume_requests()


class ShardProxy:
    """The proxy to other shards, with one session for each client that uses it."""

    def __init__(
        self, host: Host, log: ReplicatedLog, machine: KeyValueMachine, gossip: ShardGossip
    ) -> None:
        self.host = host
        self.log = log
        self.gossip = gossip
        # Slightly shorter than the reply deadline, whose error cannot promise "not applied".
        self.retry_timeout_us = host.settings.limits.reply_within_us * 39 // 40
        self._machine = machine
        self._sessions: dict[ClientConnection, _ProxySession] = {}
        self._internal_session = _ProxySession(self, None)
        # Rejected as MOVED when applied, now being proxied.
        self._rerouted: dict[PendingReply, None] = {}

    def should_proxy(self, client: ClientConnection, rejection: Reply) -> bool:
        """Return whether a request that this shard rejects with `rejection` should be proxied.

        Clients that follow MOVED are redirected instead. So are tracking clients, which would miss
        invalidations, and restricted users if there is no cluster secret with which to name them.
        """
        return (
            self.log.admission.forwards_writes
            and is_moved(rejection)
            and client.client_mode not in _REDIRECTABLE_MODES
            and client.tracking is None
            and (client.guard is None or self.host.cluster_secret.is_set)
        )

    def needs_session_owner(self, commands: Sequence[Request]) -> bool:
        """Return whether these commands use a session that belongs to their user.

        These are the sessions of Leto's SESSION command, not proxy sessions. They have owners once
        the log's feature level has reached `SESSION_OWNERS_LEVEL`.
        """
        return self._machine.command_level >= SESSION_OWNERS_LEVEL and any(
            command[0].upper() == b"SESSION" for command in commands
        )

    def would_lose_session_owner(
        self, client: ClientConnection, commands: Sequence[Request]
    ) -> bool:
        """Return whether proxying these commands would give a SESSION the wrong owner.

        A session of Leto's SESSION command belongs to its user. Without a cluster secret, the proxy
        cannot name the user to the other shard, which would run the commands as its default user.
        """
        return (
            client.identity.name != DEFAULT_USER
            and not self.host.cluster_secret.is_set
            and self.needs_session_owner(commands)
        )

    def submit(self, client: ClientConnection, request: Request) -> None:
        """Proxy a request in its log form, and suspend the client until the reply arrives."""
        pending = client.blocked = _PendingProxied(self, client, request)
        client.suspend_requests()
        client.add_pending(pending)
        if client.pending[0] is pending:
            pending.on_head_of_queue()

    def proxy_rejected(
        self, client: ClientConnection, pending: PendingReply, replies: Sequence[Reply]
    ) -> bool:
        """Proxy the requests that were in flight during a split, and so got MOVED when applied.

        `replies` are the local results of `pending.requests`. Return whether any request was
        proxied; if so, `pending` is resolved when all proxied replies have arrived. Until then it
        is listed in `_rerouted`, and empty bytes mark the missing replies. A reply that needs
        post-processing (a `transform`) is never proxied. `mark_result_final` keeps a read from
        being executed again here.
        """
        # Gossip may be ahead of the log.
        shard_map = self.gossip.shard_map or self._machine.shard_map
        if pending in self._rerouted:
            return True  # a read that was executed again with a later write's batch
        if shard_map is None or pending.transform not in {None, unchanged}:
            return False
        encoded_replies: list[bytes] = []
        proxy_requests: list[_ProxyRequest] = []
        for position, (request, reply) in enumerate(zip(pending.requests, replies, strict=True)):
            encoded_replies.append(encode_reply(reply, pending.protocol))
            if self.should_proxy(client, reply):
                on_reply = partial(
                    self._on_proxied_reply, client, pending, encoded_replies, position
                )
                if isinstance(
                    pending, PendingBlocked
                ):  # only this kind keeps the request without its database envelope
                    request = in_database(client.db_index, request)  # noqa: PLW2901 - its log form
                proxy_request = _build_proxy_request(
                    request, pending.protocol, pending.is_unresolved, on_reply
                )
                if not shard_map.serves_slot(
                    proxy_request.slot
                ):  # a local script can return MOVED too
                    encoded_replies[position] = b""
                    proxy_requests.append(proxy_request)
        if not proxy_requests:
            return False
        self._rerouted = {other: None for other in self._rerouted if other.encoded_reply is None}
        self._rerouted[pending] = None
        if isinstance(pending, PendingRead):
            pending.mark_result_final()
        for proxy_request in proxy_requests:
            self.session_for(client).add(proxy_request)
        return True

    def _on_proxied_reply(
        self,
        client: ClientConnection,
        pending: PendingReply,
        encoded_replies: list[bytes],
        position: int,
        reply: bytes,
    ) -> None:
        """Store one proxied reply at its position, and resolve `pending` once none is missing."""
        encoded_replies[position] = reply
        if all(encoded_replies) and pending.encoded_reply is None:
            self._rerouted.pop(pending, None)
            pending.encoded_reply = b"".join(encoded_replies)
            if isinstance(pending, PendingBlocked):
                client.resume_requests()
            client.schedule_flush()

    def submit_internal_write(self, request: Request, on_reply: Callable[[Reply], None]) -> None:
        """Proxy a write on the node's own behalf, and pass the parsed reply to `on_reply`."""

        def on_encoded_reply(reply: bytes) -> None:
            on_reply(parse_reply(reply))

        self._internal_session.add(
            _build_proxy_request(request, RESP2, lambda: True, on_encoded_reply)
        )

    def session_for(self, client: ClientConnection) -> _ProxySession:
        """Return the client's proxy session, creating it on first use."""
        session = self._sessions.get(client)
        if session is None:
            session = self._sessions[client] = _ProxySession(self, client)
        return session

    def close_session(self, client: ClientConnection) -> None:
        """Close the client's proxy session and its connections, if it has one."""
        session = self._sessions.pop(client, None)
        if session is not None:
            self._rerouted = {
                pending: None for pending in self._rerouted if pending.connection is not client
            }
            session.disconnect("the client has left")

    def unblock_all(self, error: ErrorReply) -> None:
        """Unblock, with this error, every client that is blocked on another shard."""
        for client in list(self._sessions):
            if isinstance(client.blocked, _PendingProxied):
                client.blocked.unblock(error)

    def block_timeout_us(self, request: _ProxyRequest) -> Micros:
        """Return the timeout of a blocking command, or 0 if it has none."""
        parsed = self._machine.parse_blocking(request.db_index, request.commands[0])
        return 0 if isinstance(parsed, ErrorReply) else parsed[1] * 1000

    def has_script_source(self, command: Request) -> bool:
        """Return whether the command is an EVALSHA whose script is cached on this shard."""
        return self.expand_evalsha(command) is not command

    def expand_evalsha(self, command: Request) -> Request:
        """Replace an EVALSHA with the equivalent EVAL if the script is cached here.

        SCRIPT LOAD reaches only the shard to which the client is connected, so others may lack the
        script. Any other command is returned unchanged.
        """
        eval_name = _EVALSHA_TO_EVAL.get(command[0].upper())
        source = self._machine.keyspace(SCRIPTS_DB).get(command[1].lower()) if eval_name else None
        return (
            (eval_name, source, *command[2:])
            if eval_name and isinstance(source, bytes)
            else command
        )
