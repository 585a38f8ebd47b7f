"""A client connection, which parses requests and sends their replies in order.

The connection keeps a queue, `pending`, of encoded replies and of `PendingReply` placeholders that
are resolved later. Its owner serves the requests and resolves the placeholders. A read executes
when it reaches the head of the queue. The connection applies backpressure: it stops reading from a
client that has too many pending requests or unread replies. A *turn* is one call into the server by
the I/O layer; long work is spread over several turns.

Invariants:
    1. Replies are sent in the order of the requests.
    2. The connection is never closed instead of replying, because a client would then retry a
       command such as INCR. It is closed only on request, on a protocol violation, when the client
       disconnects, or when too many replies are unread.
    3. The memory per client is bounded: there are limits on the number and size of pending
       commands, and on the size of unread replies.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Protocol, TypeAlias

from leto.kv import command_for, unwrap_envelope
from leto.raft.types import Micros
from leto.resp import (
    RESP2,
    ErrorReply,
    Reply,
    Request,
    RequestLimits,
    RequestParser,
    encode_long_requests,
    encode_reply,
)
from leto.resp import Protocol as RespProtocol
from leto.ropes import Body
from leto.server.clients.client_modes import ClientMode, error_for_client
from leto.server.clients.connection_state import (
    BackupStream,
    ClientIdentity,
    Guard,
    SubscriptionKind,
    TrackingState,
    TransactionQueue,
)
from leto.server.clients.reply_filter import PushMessage, ReplyFilter, ReplyMode
from leto.server.clients.statistics import Statistics
from leto.server.host.connection_table import ConnectionTable, Endpoint
from leto.server.host.secret import Challenge
from leto.server.host.timers import Timers
from leto.server.host.turn import Turn
from leto.server.log import errors
from leto.server.log.pending import (
    REPLY_CHUNK_BYTES,
    DeferredReply,
    PendingBlocked,
    PendingRead,
    PendingReply,
    Requester,
)
from leto.server.settings import Limits
from leto.server.world import ConnectionAccepted

UNREAD_MESSAGES_BYTES_MAX: Final = 32 * 1024 * 1024  # Redis's limit for subscribers

_ACCOUNTING_THRESHOLD_BYTES: Final = 16 * 1024  # smaller buffers are not counted
_LARGE_REQUEST_BYTES: Final = 1024 * 1024  # larger requests take long to parse
_UNLIMITED_BYTES: Final = 1 << 62  # larger than any reply
# The minimum size that is counted for an argument, because small arguments use memory too.
_ARGUMENT_BYTES: Final = 16


class ConnectionOwner(Protocol):
    """The interface through which a connection uses the rest of the node; see `ClientTable`."""

    timers: Timers
    connection_table: ConnectionTable
    statistics: Statistics
    flush_queue: list["ClientConnection"]  # connections to flush before the turn ends

    def serve(self, connection: "ClientConnection", requests: list[Request]) -> None:
        """Serve a connection's parsed requests, in order."""
        ...

    def execute_read(self, read: PendingRead, bytes_max: int) -> bool:
        """Execute a pending read at the head of the queue; return False if it must still wait.

        If the replies exceed `bytes_max`, the remaining requests are split off for later.
        """
        ...

    def track_reads(self, connection: "ClientConnection", requests: Sequence[Request]) -> None:
        """Record the keys that these requests have read, for CLIENT TRACKING."""
        ...

    def try_proxy(
        self, connection: "ClientConnection", pending: PendingReply, replies: Sequence[Reply]
    ) -> bool:
        """Proxy the requests that were rejected as belonging to another shard.

        Return True if any was proxied; `pending` is then resolved later.
        """
        ...

    def set_buffered_bytes(self, connection: "ClientConnection", size_bytes: int) -> None:
        """Report how many bytes of requests and replies are buffered for the client."""
        ...

    def claim_large_parse(self) -> bool:
        """Claim this turn's permit to parse a large request; return whether it was available."""
        ...

    def reserve_reply_memory(self, reply_bytes: int) -> bool:
        """Reserve memory for a large reply, and return whether there was enough."""
        ...

    def remove(self, connection: "ClientConnection") -> None:
        """Forget a connection that has been closed."""
        ...

    def log_protocol_error(self, connection: "ClientConnection", violation: str) -> None:
        """Log that the client has violated the protocol."""
        ...

    def disconnect(self, connection: "ClientConnection", reason: str | None) -> None:
        """Close the connection: gracefully, or by aborting it if a `reason` is given."""
        ...


class ClientConnection(Requester, Endpoint):
    """One client's connection: its parser, its queue of pending replies, and its session state."""

    identity: ClientIdentity  # `AccessControl` sets this and the guard
    guard: Guard | None = None  # checks each request of a restricted connection
    # Whether a read barrier has made the ACL current, so that a denial is final; see `routing`.
    has_passed_barrier = True
    barrier_request: Request | None = None  # the request to retry after a read barrier
    # Set while another node is authenticating; see `leto.server.host.secret`.
    challenge: Challenge | None = None

    def __init__(
        self, accepted: ConnectionAccepted, owner: ConnectionOwner, turn: Turn, limits: Limits
    ) -> None:
        self.id = accepted.connection
        self.local_address = accepted.local
        self.remote_address = accepted.remote
        self.protocol: RespProtocol = RESP2
        self.client_name = b""
        self.library_info: dict[str, bytes] = {}  # CLIENT SETINFO: lib-name, lib-ver
        self.db_index = 0
        self.reads_locally = False
        # The leader has served this client, so local data may be stale.
        self.is_ahead_of_node = False
        self.client_mode = ClientMode.PLAIN
        self.transaction: TransactionQueue | None = None  # set between MULTI and EXEC
        self.watched_keys: dict[tuple[int, bytes], bytes] = {}  # WATCH tokens, by database and key
        self.ticket: bytes | None = None  # the ticket of a forwarded EXEC; see `routing`
        self.blocked: PendingBlocked | None = None  # the blocking or proxied command in progress
        self.subscriptions: dict[SubscriptionKind, dict[bytes, None]] = {}  # see `pubsub`
        self.is_monitoring = False  # see `interceptors`
        # Set while the client is receiving a backup; see `leto.server.admin.backups`.
        self.backup: BackupStream | None = None
        self.tracking: TrackingState | None = None  # CLIENT TRACKING; see `tracking`
        self.pending: deque[PendingReply | bytes] = deque()
        # Reads that no write batch has taken yet; see `routing`.
        self.unbatched_reads: deque[PendingRead] = deque()
        # Used to decide whether a batch should linger; see `leto.server.log.batch_linger`.
        self.reply_rounds, self.is_closed_loop = (
            [0, 0],
            [False, False],
        )
        self.pending_count = 0  # the number of commands in `pending`
        self.last_command: Request = ()  # the first two arguments of the last request
        self._connected_at = self._last_seen_at = turn.now
        self._owner = owner
        self._connection_table = owner.connection_table
        self._turn = turn
        self._limits = limits
        self._command_stats = owner.statistics.command_stats
        self._parser = _new_parser(limits)
        self._is_flush_scheduled = False
        self._has_more_requests = False  # the parser or `_deferred_requests` may have more
        self.is_serving = True  # False while later requests must wait for a reply
        self._deferred_requests: list[Request] = []  # parsed, but waiting for `resume_requests`
        # The requests being served, if the parser still has their raw bytes.
        self._current_requests: list[Request] | None = None
        self._is_reading_paused = False
        self.close_after_reply = False  # ignore input, and close after the last reply
        self._has_input_ended = False  # the client has half-closed, but still reads
        # A draining connection ignores new input, and closes once the buffered requests are served.
        self._is_draining = False
        self.unsent_bytes = 0  # the size of the replies that the client has not read
        self._accounted_bytes = 0  # buffered bytes reported to the owner; 0 below the threshold
        self._pending_input_bytes = 0  # input received since `pending` was last empty
        # Bytes sent in turn `_sent_in_turn`. The I/O layer has not yet reported how many of them
        # are still buffered.
        self._just_sent_bytes = 0
        self._sent_in_turn = 0
        self._has_yielded_turn = False
        # A large reply that is being sent in chunks.
        self._partly_sent_reply: PendingReply | None = None
        self._reply_filter: ReplyFilter | None = None

    @property
    def can_use_fast_path(self) -> bool:
        """True if no guard, transaction or subscription requires per-request checks."""
        return self.guard is None and self.transaction is None and not self.subscriptions

    @property
    def is_receiving_large_request(self) -> bool:
        """True if a large, incomplete request is in the input buffer."""
        return (
            self._parser.buffered_bytes >= _ACCOUNTING_THRESHOLD_BYTES
            and not self.close_after_reply
        )

    @property
    def has_partial_reply(self) -> bool:
        """True if a large reply has been sent only in part."""
        return self._partly_sent_reply is not None and bool(self.pending)

    @property
    def input_buffer_bytes(self) -> int:
        """The number of received bytes that have not been parsed into requests yet."""
        return self._parser.buffered_bytes

    @property
    def age_us(self) -> Micros:
        """The time since the client connected."""
        return self._turn.now - self._connected_at

    @property
    def idle_us(self) -> Micros:
        """The time since the client last sent data."""
        return self._turn.now - self._last_seen_at

    # --- events from the I/O layer ---

    def on_data(self, data: bytes) -> None:
        """Parse bytes from the client, and serve the requests that are complete."""
        self._last_seen_at = self._turn.now
        stats = self._command_stats
        stats.received_count += 1
        stats.received_bytes += len(data)
        if not self.close_after_reply and not self._is_draining:
            self._parser.feed(data)
            self._has_more_requests = True
            if self.pending:
                self._pending_input_bytes += len(data)
            self._process_requests()
            if self._accounted_bytes or self._parser.buffered_bytes >= _ACCOUNTING_THRESHOLD_BYTES:
                self._update_memory_use()
            if self._has_ready_reply() or self._has_more_requests or self.close_after_reply:
                self.schedule_flush()

    def on_backlog(self, unsent_bytes: int) -> None:
        """Record how many bytes are still in the output buffer, and schedule a flush."""
        self.unsent_bytes = unsent_bytes
        if self._accounted_bytes or unsent_bytes >= _ACCOUNTING_THRESHOLD_BYTES:
            self._update_memory_use()
        self.schedule_flush()

    def on_input_ended(self) -> None:
        """Handle a half-close: close once the received requests have their replies."""
        self._has_input_ended = True
        self.schedule_flush()

    def on_closed(self, reason: str) -> None:  # noqa: ARG002 - disconnects are not logged
        """Drop the pending replies, and remove the connection from its owner."""
        self.drop_pending()
        self._owner.remove(self)

    # --- calls from the rest of the node ---

    def schedule_flush(self) -> None:
        """Request a call of `flush` before the turn ends."""
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._owner.flush_queue.append(self)

    def resume(self) -> None:
        """Continue after `_yield_turn`. By now the I/O layer has reported the output backlog."""
        self._has_yielded_turn = False
        if self.pending or self._has_more_requests:
            self.schedule_flush()

    def reply(self, reply: Reply) -> None:
        """Queue the reply to the current request, after all earlier replies."""
        self.pending.append(encode_reply(reply, self.protocol))
        self.pending_count += 1
        if isinstance(reply, ErrorReply):
            self._owner.statistics.count_error(reply)

    def on_request_failed(self, request: Request, error: ErrorReply) -> None:
        """Count an error reply to a request in the statistics."""
        self._owner.statistics.count_error(error, request)

    def try_proxy(self, pending: PendingReply, replies: Sequence[Reply]) -> bool:
        """Proxy the rejected requests that belong to another shard; return whether any was."""
        return self._owner.try_proxy(self, pending, replies)

    def translate_error(self, error: ErrorReply, request: Request) -> ErrorReply:
        """Translate a "not leader" error into the form that this kind of client understands."""
        return error_for_client(self.client_mode, error, request)

    def reject(self, request: Request, rejection: ErrorReply) -> None:
        """Reply to a request with an error, translated for this kind of client."""
        self.reply(self.translate_error(rejection, request))

    def push(self, message: bytes) -> None:
        """Queue a push message ahead of the unresolved replies at the end of the queue.

        Those replies may already reflect the event that the message announces, and the reply to a
        blocking command may never come.
        """
        position = len(self.pending)
        while position and _is_unresolved(self.pending[position - 1]):
            position -= 1
        self._send_unfiltered(message, position)

    def reply_unfiltered(self, message: bytes) -> None:
        """Queue an encoded reply to the current request, bypassing CLIENT REPLY OFF and SKIP."""
        self._send_unfiltered(message, len(self.pending))

    def _send_unfiltered(self, message: bytes, position: int) -> None:
        """Insert a message into the reply queue so that the CLIENT REPLY filter cannot drop it."""
        self.pending.insert(
            position, message if self._reply_filter is None else PushMessage(message)
        )
        self.pending_count += 1
        self.schedule_flush()

    def set_reply_mode(self, mode: ReplyMode) -> None:
        """Queue a CLIENT REPLY marker, which takes effect for the replies that follow it."""
        if self._reply_filter is None:
            if mode is ReplyMode.ON:
                return
            self._reply_filter = ReplyFilter()
        self.pending.append(mode)
        self.pending_count += 1

    def add_pending(self, pending: PendingReply) -> None:
        """Queue a placeholder for replies that will be resolved later."""
        self.pending.append(pending)
        self.pending_count += len(pending.requests)

    def restore_unbatched_reads(self, reads: Sequence[PendingRead]) -> None:
        """Put reads back into `unbatched_reads` in request order, for the next write's batch."""
        unbatched = {*reads, *self.unbatched_reads}
        self.unbatched_reads.clear()
        for pending in self.pending:
            if (
                isinstance(pending, PendingRead)
                and pending in unbatched
                and not pending.is_result_fixed
            ):
                self.unbatched_reads.append(pending)

    def encode_for_log(self, requests: list[Request]) -> Body:
        """Encode requests for a log entry, reusing the client's original bytes if possible."""
        raw_requests = self._parser.last_raw_requests
        return (
            raw_requests
            if raw_requests and requests is self._current_requests
            else encode_long_requests(requests)
        )

    def track_reads(self, requests: Sequence[Request]) -> None:
        """Record the keys that these requests have read, for CLIENT TRACKING."""
        self._owner.track_reads(self, requests)

    def check_permissions(self, pending: PendingReply) -> ErrorReply | None:
        """Recheck pending requests after an ACL change; return the denial, or None if allowed."""
        if self.guard is None:
            return errors.USERS_CHANGED if self.close_after_reply else None
        if pending.transform is not None:
            # A transaction or an ACL change is not rechecked; the client can retry it.
            return errors.USERS_CHANGED
        for request in pending.requests:
            rejection = self._check_permission(self.guard, request)
            if rejection is not None:
                return rejection
        return None

    def check_read_permission(self, pending: PendingRead, request: Request) -> ErrorReply | None:
        """Recheck one request of a pending read after an ACL change; return the denial, or None."""
        if self.guard is None or pending.transform is not None:
            return self.check_permissions(pending)
        return self._check_permission(self.guard, request)

    def _check_permission(self, guard: Guard, request: Request) -> ErrorReply | None:
        """Run a request through the guard, and return the error if it is denied."""
        inner_request = unwrap_envelope(request)
        command, _ = guard(command_for(inner_request), inner_request)
        return command if isinstance(command, ErrorReply) else None

    def on_users_changed(self) -> None:
        """Mark pending reads for an ACL recheck, and unblock a blocked command that is now denied.

        `WriteBatcher` rechecks pending writes.
        """
        for pending in self.pending:
            if isinstance(pending, PendingRead):
                pending.needs_acl_recheck = True
        blocked = self.blocked
        if blocked is not None and (rejection := self.check_permissions(blocked)) is not None:
            blocked.unblock(rejection)

    def set_guard(self, guard: Guard | None, *, needs_auth: bool) -> None:
        """Install the guard that checks requests. `needs_auth` tightens the parser's limits."""
        self.guard = guard
        self._parser.is_unauthenticated = needs_auth

    def reset_transaction(self) -> None:
        """Discard the queued commands and the watched keys."""
        self.transaction = None
        self.watched_keys = {}

    def suspend_requests(self) -> None:
        """Stop serving requests until `resume_requests` is called."""
        self.is_serving = False

    def defer(self, requests: list[Request]) -> None:
        """Keep already parsed requests, to serve them after `resume_requests`."""
        self._deferred_requests += requests
        self._has_more_requests = self._has_more_requests or bool(requests)

    def resume_requests(self) -> None:
        """Continue serving requests after `suspend_requests`."""
        self.is_serving = True
        self.schedule_flush()

    def close_after_replies(self) -> None:
        """Stop serving requests, and close the connection once the pending replies are sent."""
        self.close_after_reply = True
        self._has_more_requests = False
        self.schedule_flush()

    def reject_large_request(self) -> None:
        """Discard an incomplete large request and close, because clients use too much memory."""
        self._parser = _new_parser(self._limits)
        self.reply(errors.CLIENT_MEMORY_EXCEEDED)
        self.close_after_replies()
        self._accounted_bytes = 0
        self._update_memory_use()

    def drain_and_close(self) -> None:
        """Serve the requests that have arrived, ignore further input, and then close."""
        self._is_draining = True
        self.schedule_flush()

    def drop_pending(self) -> None:
        """Drop all pending replies and any backup, and mark the connection for closing."""
        for pending in self.pending:
            if isinstance(pending, PendingReply):
                pending.drop()
        self.pending.clear()
        self.unbatched_reads.clear()
        self.backup = None
        self.close_after_reply = True

    def close_now(self) -> None:
        """Close the connection without sending the pending replies."""
        self._owner.disconnect(self, None)

    def flush(self) -> None:
        """Send the replies that are ready, and serve more requests if the limits allow it.

        Then close the connection if it is finished, or else update the backpressure.
        """
        self._send_ready()
        if self._has_more_requests and self._can_accept_requests():
            self._process_requests()
            self._send_ready()
        # Cleared only now, because replies that were resolved above have already been sent.
        self._is_flush_scheduled = False
        if self._has_more_requests and self._can_accept_requests() and not self._has_yielded_turn:
            self.schedule_flush()
        if self._has_input_ended and not self.close_after_reply:
            self._close_if_drained()
        if self._is_draining and not self._has_more_requests:
            self.close_after_reply = True
        if self.close_after_reply and not self.pending:
            self._owner.disconnect(self, None)
        elif self.pending or self.unsent_bytes or self._is_reading_paused:
            self._apply_backpressure()

    # --- internals ---

    def _process_requests(self) -> None:
        """Serve the deferred requests, or else as many new ones as the pipeline limit allows.

        After the last valid request, a protocol error is reported and the connection is closed.
        """
        if not self._can_accept_requests():
            return
        if self._accounted_bytes >= _LARGE_REQUEST_BYTES and not self._claim_large_parse():
            return
        capacity = self._limits.pipeline_commands_max - self.pending_count
        if self._parser.is_unauthenticated:
            capacity = 1  # AUTH raises the parser's limits for the next request
        deferred, self._deferred_requests = self._deferred_requests, []
        requests = deferred or self._parser.take(capacity)
        self._has_more_requests = bool(deferred) or len(requests) == capacity
        if requests:
            self.last_command = requests[-1][:2]
            self._current_requests = None if deferred else requests
            self._owner.serve(self, requests)
            self._current_requests = None
        if (
            not self._has_more_requests
            and self._parser.error is not None
            and not self.close_after_reply
        ):
            self._owner.log_protocol_error(self, self._parser.error)
            self.reply(ErrorReply(f"ERR {self._parser.error}"))
            self.close_after_replies()

    def _claim_large_parse(self) -> bool:
        """Return whether a large request may be parsed now; if not, schedule a retry next turn."""
        if self._parser.is_inside_bulk or self._owner.claim_large_parse():
            return True
        self._has_more_requests = True
        self._yield_turn()
        return False

    def _update_memory_use(self) -> None:
        """Report this connection's buffered bytes to the owner; small amounts count as zero."""
        buffered_bytes = self._parser.buffered_bytes + self.unsent_bytes
        if self._partly_sent_reply is not None:
            buffered_bytes += len(self._partly_sent_reply.encoded_reply or b"")
        if self.pending:  # parsed requests still use memory in a write batch
            buffered_bytes = max(buffered_bytes, self._accounted_bytes)
        self._accounted_bytes = (
            buffered_bytes if buffered_bytes >= _ACCOUNTING_THRESHOLD_BYTES else 0
        )
        self._owner.set_buffered_bytes(self, self._accounted_bytes)

    def _close_if_drained(self) -> None:
        """Start closing a half-closed connection if it is blocked or has no more requests."""
        head = self.pending[0] if self.pending else None
        if isinstance(head, PendingReply) and head.may_block:
            self.drop_pending()  # as Redis does: the client has probably disconnected
        elif self.is_serving and not self._has_more_requests:
            self.close_after_reply = True

    def _has_ready_reply(self) -> bool:
        """Return whether the head of the queue is an encoded reply, or a read that can execute."""
        if not self.pending:
            return False
        head = self.pending[0]
        return (
            isinstance(head, bytes)
            or head.encoded_reply is not None
            or (isinstance(head, PendingRead) and head.is_ready)
        )

    def _send_ready(self) -> None:
        """Send the ready replies at the head of the queue in one write.

        Reads are executed as they reach the head. Sending stops at the first unresolved reply, or
        after one chunk of a large reply.
        """
        if self._sent_in_turn != self._turn.number:
            self._just_sent_bytes, self._sent_in_turn = 0, self._turn.number
        queue = self.pending
        ready: list[bytes] = []
        ready_bytes = 0
        while queue:
            head = queue[0]
            if isinstance(head, bytes):
                self.pending_count -= 1
                ready.append(head)
                ready_bytes += len(head)
            else:
                if head.encoded_reply is None and not self._try_resolve(head, ready_bytes):
                    break
                assert head.encoded_reply is not None, "a read that was done has filled its slot"
                if len(head.encoded_reply) >= _ACCOUNTING_THRESHOLD_BYTES and self._send_next_chunk(
                    head, ready
                ):
                    ready_bytes = sum(map(len, ready))
                    break
                assert isinstance(head.encoded_reply, bytes), "it is the last part"
                self.pending_count -= len(head.requests)
                self._command_stats.completed.append(head)
                if self.unbatched_reads and self.unbatched_reads[0] is head:
                    self.unbatched_reads.popleft()
                ready.append(head.encoded_reply)
                ready_bytes += len(head.encoded_reply)
                if isinstance(head, PendingRead) and head.remainder is not None:
                    queue[0] = head.remainder
                    self.unbatched_reads.appendleft(head.remainder)
                    continue
            queue.popleft()
        if not queue:
            self._pending_input_bytes = self._parser.buffered_bytes
            if self._accounted_bytes:
                self._update_memory_use()
        if self._reply_filter is not None:
            ready = self._reply_filter.filter_replies(ready)
            ready_bytes = sum(map(len, ready))
        if ready_bytes:
            if self.unsent_bytes:
                self.unsent_bytes += ready_bytes
            self._just_sent_bytes += ready_bytes
            self._command_stats.sent_count += 1
            self._command_stats.sent_bytes += ready_bytes
            is_last = self.close_after_reply and not queue
            self._connection_table.transmit(self.id, b"".join(ready), is_last=is_last)

    def _try_resolve(self, head: PendingReply, ready_bytes: int) -> bool:
        """Try to resolve the reply at the head of the queue, and return whether it is resolved.

        A ready read executes as far as the output buffer has capacity; `ready_bytes` are about to
        be added to that buffer. A blocking or deferred command is notified that it has reached the
        head.
        """
        if not isinstance(head, PendingRead) or not head.is_ready:
            if head is self.blocked and self.blocked is not None:
                self.blocked.on_head_of_queue()
            elif isinstance(head, DeferredReply):
                head.on_head_of_queue()
            return head.encoded_reply is not None
        capacity_bytes = self._limits.output_soft_bytes - self.unsent_bytes
        capacity_bytes -= self._just_sent_bytes + ready_bytes
        if not self.unbatched_reads or self.unbatched_reads[0] is not head:
            # A later write has taken these reads into its batch, so all must execute before it.
            return self._owner.execute_read(head, _UNLIMITED_BYTES)
        if capacity_bytes >= 0:
            is_done = self._owner.execute_read(head, capacity_bytes)
            if head.is_result_fixed:
                self._unblock_later_writes(head)
            return is_done
        if self.unsent_bytes <= self._limits.output_soft_bytes:
            self._yield_turn()  # the buffer may have drained by the next turn
        return False

    def _yield_turn(self) -> None:
        """Continue in the next turn, so that other clients are served first."""
        if not self._has_yielded_turn:
            self._has_yielded_turn = True
            self._owner.timers.call_in(0, self.resume)

    def _send_next_chunk(self, pending: PendingReply, ready: list[bytes]) -> bool:
        """Append the next chunk of a large reply to `ready`; return whether more chunks remain.

        The last chunk is left in `pending.encoded_reply` for the caller to send. A read's reply is
        replaced by an error if there is no memory for it.
        """
        reply = pending.encoded_reply
        assert reply is not None, "it was written"
        if pending is self._partly_sent_reply:
            self._update_memory_use()
        elif isinstance(pending, PendingRead) and not self._owner.reserve_reply_memory(len(reply)):
            pending.encoded_reply = None  # a read is safe to retry, but a write is not
            pending.reject(errors.CLIENT_MEMORY_EXCEEDED)
            return False
        if isinstance(reply, bytes):
            return False
        self._partly_sent_reply = pending
        if self._has_yielded_turn or self.unsent_bytes > self._limits.output_soft_bytes:
            return True  # `resume` or `on_backlog` schedules the next flush
        if self._reply_filter is not None:  # the filter needs complete replies
            pending.encoded_reply = reply.take(len(reply))
        else:
            chunk = reply.take(REPLY_CHUNK_BYTES)
            if reply:
                ready.append(chunk)
                self._yield_turn()
                return True
            pending.encoded_reply = chunk
        self._partly_sent_reply = None
        return False

    def _unblock_later_writes(self, read: PendingRead) -> None:
        """Remove a read with a fixed result from `unbatched_reads`, so later writes proceed.

        Its reply is still being encoded. Requests that were split off take its place.
        """
        self.unbatched_reads.popleft()
        if read.remainder is not None:
            self.pending.insert(1, read.remainder)
            self.unbatched_reads.appendleft(read.remainder)
            read.remainder = None

    def _can_accept_requests(self) -> bool:
        """Return whether the connection is neither suspended, closing nor backlogged."""
        return self.is_serving and not self.close_after_reply and not self._is_backlogged()

    def _is_backlogged(self) -> bool:
        """Return whether pending requests or unread replies exceed their soft limits."""
        return (
            self.pending_count >= self._limits.pipeline_commands_max
            or (bool(self.pending) and self._pending_input_bytes > self._limits.pipeline_bytes_max)
            or self.unsent_bytes > self._limits.output_soft_bytes
        )

    def _apply_backpressure(self) -> None:
        """Pause or resume reading from the client, or disconnect it at the hard output limit.

        Reading resumes only at half of each limit, to avoid flapping.
        """
        limits = self._limits
        receives_pushes = self.subscriptions or self.is_monitoring
        unsent_bytes_max = (
            UNREAD_MESSAGES_BYTES_MAX if receives_pushes else limits.output_hard_bytes
        )
        if self.unsent_bytes > unsent_bytes_max:
            self._owner.disconnect(self, "too many bytes of its replies are unread")
        elif self._is_backlogged():
            if not self._is_reading_paused:
                self._is_reading_paused = True
                self._connection_table.pause_reading(self.id)
        elif self._is_reading_paused and (
            self.unsent_bytes * 2 <= self._limits.output_soft_bytes
            and self.pending_count * 2 <= self._limits.pipeline_commands_max
            and (
                not self.pending or self._pending_input_bytes * 2 <= self._limits.pipeline_bytes_max
            )
        ):
            self._is_reading_paused = False
            self._connection_table.resume_reading(self.id)


ImmediateHandler: TypeAlias = Callable[[ClientConnection, Request], Reply]
"""A command handler that returns its reply."""

CommandHandler: TypeAlias = Callable[[ClientConnection, Request], None]
"""A command handler that queues its reply, or a placeholder for it, on the connection."""


def _new_parser(limits: Limits) -> RequestParser:
    return RequestParser(
        RequestLimits(
            arguments_max=limits.request_bytes_max // _ARGUMENT_BYTES,
            bulk_bytes_max=limits.bulk_bytes_max,
            request_bytes_max=limits.request_bytes_max,
        )
    )


def _is_unresolved(pending: PendingReply | bytes) -> bool:
    """Return whether an item of the reply queue is a placeholder whose result is still open."""
    has_no_reply = isinstance(pending, PendingReply) and pending.encoded_reply is None
    return has_no_reply and not (isinstance(pending, PendingRead) and pending.is_result_fixed)
