"""A client connection, which parses requests and sends their replies in order.

The connection's owner serves the requests. The connection itself ties together three parts: the
`ClientState` that commands read and change, the `ReplyQueue`, and the `Backpressure` that stops
reading from a client with too many pending requests or unread replies.

Invariants:
    1. Replies are sent in the order of the requests.
    2. The connection is never closed instead of replying, because a client would then retry a
       command such as INCR. It is closed only on request, on a protocol violation, when the client
       disconnects, when too many replies are unread, or when the node stops. A request that a
       stopping node leaves without a reply has not been executed. The exception is an outage of a
       node that is configured to close connections then: see `outages`.
    3. The memory per client is bounded: there are limits on the number and size of pending
       commands, and on the size of unread replies.
"""

from collections.abc import Callable, Sequence
from typing import Final, Protocol

from leto.kv.storage.meter import WORK_PER_STEP
from leto.raft.types import Micros
from leto.resp import (
    ErrorReply,
    Reply,
    Request,
    RequestLimits,
    RequestParser,
    encode_long_requests,
    encode_reply,
)
from leto.ropes import Body
from leto.server.clients import acl_recheck
from leto.server.clients.backpressure import Backpressure, RequestBudget
from leto.server.clients.client_memory import ClientMemory, MemoryAccount
from leto.server.clients.client_modes import error_for_client
from leto.server.clients.connection_state import ClientState, Closing, Guard
from leto.server.clients.held_requests import HeldRequests
from leto.server.clients.reply_queue import ReplyQueue, ReplySource
from leto.server.clients.statistics import Statistics
from leto.server.host.connection_table import ConnectionTable, Endpoint
from leto.server.host.timers import Timers
from leto.server.host.turn import Turn
from leto.server.log import errors
from leto.server.log.pending import Client, PendingRead, PendingReply, Requester
from leto.server.settings import Limits
from leto.server.world import ConnectionAccepted

UNREAD_MESSAGES_BYTES_MAX: Final = 32 * 1024 * 1024  # Redis's limit for subscribers

_ACCOUNTING_THRESHOLD_BYTES: Final = 16 * 1024  # smaller buffers are not counted
_COMMAND_NAME_BYTES_MAX: Final = 64  # longer than the name of any command or subcommand
_LARGE_REQUEST_BYTES: Final = 1024 * 1024  # larger requests take long to parse
# The minimum size that is counted for an argument, because small arguments use memory too.
_ARGUMENT_BYTES: Final = 16
_UNREAD_POLL_US: Final = 250_000


class ConnectionOwner(ReplySource, Protocol):
    """The interface through which a connection uses the rest of the node; see `ClientTable`."""

    timers: Timers
    connection_table: ConnectionTable
    statistics: Statistics
    memory: ClientMemory
    budget: RequestBudget
    held_requests: HeldRequests
    flush_queue: list[ClientConnection]  # connections to flush before the turn ends

    def serve(self, connection: ClientConnection, requests: list[Request]) -> None:
        """Serve a connection's parsed requests, in order."""
        ...

    def track_reads(self, connection: ClientConnection, requests: Sequence[Request]) -> None:
        """Record the keys that these requests have read, for CLIENT TRACKING."""
        ...

    def try_proxy(
        self, connection: ClientConnection, pending: PendingReply, replies: Sequence[Reply]
    ) -> bool:
        """Proxy the requests that were rejected as belonging to another shard.

        Return True if any was proxied; `pending` is then resolved later.
        """
        ...

    def limit_late_writes(self, connection: ClientConnection, input_since: Micros) -> None:
        """Give a deadline to the writes that were just served, but may have waited to be read."""
        ...

    def set_buffered_bytes(self, connection: ClientConnection, size_bytes: int) -> None:
        """Report how many bytes of requests and replies are buffered for the client."""
        ...

    def must_evict(self, connection: ClientConnection) -> bool:
        """Return whether the client must be disconnected to free its unread output."""
        ...

    def claim_large_parse(self) -> bool:
        """Claim this turn's permit to parse a large request; return whether it was available."""
        ...

    def remove(self, connection: ClientConnection) -> None:
        """Forget a connection that has been closed."""
        ...

    def log_protocol_error(self, connection: ClientConnection, violation: str) -> None:
        """Log that the client has violated the protocol."""
        ...

    def disconnect(self, connection: ClientConnection, reason: str | None) -> None:
        """Close the connection: gracefully, or by aborting it if a `reason` is given."""
        ...


class ClientConnection(ClientState, Requester, Client, Endpoint):
    """One client's connection: it parses requests, has them served, and sends the replies."""

    def __init__(
        self, accepted: ConnectionAccepted, owner: ConnectionOwner, turn: Turn, limits: Limits
    ) -> None:
        """Create the request parser, reply queue and flow control for an accepted connection."""
        super().__init__(accepted, MemoryAccount(owner.memory, is_encrypted=accepted.is_encrypted))
        self._statistics = owner.statistics
        self._command_stats = owner.statistics.command_stats
        self.replies = ReplyQueue(owner, self._command_stats, turn, limits.output_soft_bytes)
        # Two parts of the reply queue that other modules inspect: the replies that are not sent
        # yet, and the reads that a later write must not overtake.
        self.pending = self.replies.items
        self.unbatched_reads = self.replies.unbatched_reads
        # State for `leto.server.log.batch_linger`, which delays a batch briefly for clients that
        # are about to send again. Each list has one item for writes and one for reads.
        # `reply_rounds` numbers the last group of replies that included this client.
        # `is_closed_loop` is True if the client sends its next request right after a reply.
        self.reply_rounds, self.is_closed_loop = [0, 0], [False, False]
        self._backpressure = Backpressure(
            self.id, self.replies, owner.connection_table, owner.budget, owner.memory, turn, limits
        )
        self._is_poll_scheduled = False  # see `_poll_unread_output`
        self._budget = owner.budget
        self._connected_at = self._last_seen_at = turn.now
        self._owner = owner
        self._connection_table = owner.connection_table
        self._turn = turn
        self._limits = limits
        self._commands_max = limits.pipeline_commands_max
        self._parser = _new_parser(limits)
        self._is_flush_scheduled = False
        self._has_more_requests = False  # the parser or `_deferred_requests` may have more
        self._deferred_requests: list[Request] = []  # parsed, but not served yet
        # The requests being served, if the parser still has their raw bytes.
        self._current_requests: list[Request] | None = None
        self._reported_buffer_bytes = 0  # 0 below `_ACCOUNTING_THRESHOLD_BYTES`
        self._is_closed_for_outage = False  # the next flush removes the connection
        self._has_yielded_turn = False
        self._work_since_yield = 0
        self.has_spent_cpu_allowance = False  # requests must wait for the next turn

    @property
    def is_receiving_large_request(self) -> bool:
        """True if a large, incomplete request is in the input buffer."""
        return (
            self._parser.buffered_bytes >= _ACCOUNTING_THRESHOLD_BYTES
            and not self.close_after_reply
        )

    @property
    def is_serving(self) -> bool:
        """False while an exclusive reply holds back later requests: see `reply_queue`."""
        return not (self.replies.exclusive and self.replies.holds_back_requests())

    @property
    def has_deferred_requests(self) -> bool:
        """True if parsed requests have been put back with `defer`, to be served later."""
        return bool(self._deferred_requests)

    @property
    def is_drained(self) -> bool:
        """True if every complete request that has arrived has its reply."""
        return not (self.pending or self._has_more_requests)

    @property
    def input_buffer_bytes(self) -> int:
        """The number of received bytes that have not been parsed into requests yet."""
        return self._parser.buffered_bytes + self._backpressure.read_ahead_bytes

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
        """Parse bytes from the client, and serve the requests that are complete.

        Input is ignored once the connection is closing. Large buffers are reported to the owner,
        which limits the memory of all clients.
        """
        self._last_seen_at = self._turn.now
        stats = self._command_stats
        stats.received_count += 1
        stats.received_bytes += len(data)
        if self.closing:
            return
        backpressure = self._backpressure
        if backpressure.read_ahead is not None:
            backpressure.read_ahead.append(data, self._turn.now)
            self._update_memory_use()
            self.schedule_flush()
            return
        self._parser.feed(data)
        self._has_more_requests = True
        if self.pending:
            backpressure.pending_input_bytes += len(data)
        if backpressure.input_since:
            backpressure.on_input()
        self._process_requests()
        if (
            self._reported_buffer_bytes
            or self._parser.buffered_bytes + len(data) >= _ACCOUNTING_THRESHOLD_BYTES
        ):
            self._update_memory_use()
        if (
            self.replies.has_ready_reply()
            or self._has_more_requests
            or self.closing
            or (self.replies.exclusive and backpressure.charged_count)
        ):
            self.schedule_flush()

    def on_backlog(self, unsent_bytes: int) -> None:
        """Record how many bytes are still in the output buffer, and schedule a flush.

        The memory use is reported to the owner if the buffers are large now, or were large at the
        last report.
        """
        self._backpressure.on_output_backlog(unsent_bytes)
        if not self._is_poll_scheduled:
            self._poll_unread_output()
        if self._reported_buffer_bytes or unsent_bytes >= _ACCOUNTING_THRESHOLD_BYTES:
            self._update_memory_use()
        self.schedule_flush()

    def on_input_ended(self) -> None:
        """Handle a half-close: close once the received requests have their replies."""
        self.has_input_ended = True
        self._start_closing(Closing.INPUT_ENDED)

    def on_closed(self, reason: str) -> None:  # noqa: ARG002 - disconnects are not logged
        """Drop the pending replies, and remove the connection from its owner.

        Requests that have only waited for the budget are served first, as they would have been.
        """
        capacity = self._commands_max - self.replies.command_count
        if (
            self._has_more_requests
            and self.is_serving
            and self._backpressure.allowance() <= 0 < capacity
        ):
            self._serve_requests(capacity)
        if self._owner.held_requests.is_holding:
            self._cancel_requests()
        self.drop_pending()
        self._owner.remove(self)

    # --- calls from the rest of the node ---

    def schedule_flush(self) -> None:
        """Request a call of `flush` before the turn ends."""
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._owner.flush_queue.append(self)

    def resume(self) -> None:
        """Continue in the turn after `_yield_turn` has let other clients go first.

        This renews the connection's CPU allowance, and lets a partly sent reply continue. By now
        the I/O layer has reported how much output is still buffered.
        """
        self._has_yielded_turn = self.has_spent_cpu_allowance = False
        self.replies.awaits_next_turn = False
        if self.pending or self._has_more_requests:
            self.schedule_flush()

    def charge_work(self, work: int) -> None:
        """Add a request's estimated CPU cost, and yield to other clients once the total is high.

        `work` is in abstract units, and `WORK_PER_STEP` is the allowance between two yields.
        Once that is spent, this connection serves no requests until the next turn.
        """
        self._work_since_yield += work
        if self._work_since_yield >= WORK_PER_STEP:
            self._work_since_yield, self.has_spent_cpu_allowance = 0, True
            self._yield_turn()

    def reply(self, reply: Reply) -> None:
        """Queue the reply to the current request, after all earlier replies."""
        self.replies.add(encode_reply(reply, self.protocol))
        if isinstance(reply, ErrorReply):
            self._statistics.count_error(reply)

    def as_client(self) -> Client | None:
        """Return this connection, which implements the hooks for clients."""
        return self

    def last_unread_at(self) -> Micros:
        """Return the last time at which unread replies have held up this client's requests."""
        return self._backpressure.last_unread_at

    def on_request_failed(self, request: Request, error: ErrorReply) -> None:
        """Count an error reply to a request in the statistics."""
        self._statistics.count_error(error, request)

    def try_proxy(self, pending: PendingReply, replies: Sequence[Reply]) -> bool:
        """Proxy the rejected requests that belong to another shard; return whether any was."""
        return self._owner.try_proxy(self, pending, replies)

    def translate_error(self, error: ErrorReply, request: Request) -> ErrorReply:
        """Translate an error for this kind of client, or close the connection in its place."""
        self.close_if_outage(request, error)
        return error_for_client(self.client_mode, error, request)

    def holds(self, request: Request) -> bool:
        """Return whether this request waits during an outage, and never gets its errors."""
        return self._owner.held_requests.holds(self, request)

    def unless_held(self, rejection: ErrorReply | None, request: Request) -> ErrorReply | None:
        """Return the rejection of a write, or None if the write waits for disk space instead."""
        if rejection is None or self._owner.held_requests.waits_instead_of(
            self, request, rejection
        ):
            return None
        return rejection

    @property
    def has_arrived_in_outage(self) -> bool:
        """True if the node holds requests, and has done so ever since this client connected."""
        return self._owner.held_requests.is_holding_since(self._connected_at)

    def watch_for_close(self) -> None:
        """Notice it if the client closes the connection, even if backpressure has paused it."""
        if not self.closing:
            self._backpressure.watch_for_close()

    def close_if_outage(self, request: Request, reply: Reply) -> None:
        """Close the connection if a node's reply to a held request says that it cannot serve."""
        if not (isinstance(reply, ErrorReply) and errors.is_outage(reply) and self.holds(request)):
            return
        # `close_instead_of_rejecting` lets a graceful stop send the earlier replies first.
        is_draining = self.closes_for_shutdown and len(self.pending) > 1
        if not (is_draining and reply == errors.STOPPING):
            self.close_for_outage(reply.message)

    def close_for_outage(self, reason: str) -> None:
        """Close the socket now, and cancel the unanswered requests.

        The caller may be in the middle of serving this client, so its state stays until the next
        flush. Replies can still be queued, but are not sent.
        """
        if not self._is_closed_for_outage:
            self._is_closed_for_outage = True
            self._owner.held_requests.log_closing(self, reason)
            self._connection_table.close(self.id)
            self.close_after_replies()
            self._cancel_requests()

    def reject(self, request: Request, rejection: ErrorReply) -> None:
        """Reply to a request with an error, translated for this kind of client."""
        self.end_caching_override()
        self.reply(self.translate_error(rejection, request))

    def push(self, message: bytes) -> None:
        """Send a push message, ahead of the replies that are still unresolved."""
        self.replies.push(message)
        self.schedule_flush()

    def reply_unfiltered(self, message: bytes) -> None:
        """Queue an encoded reply to the current request, bypassing CLIENT REPLY OFF and SKIP."""
        self.replies.add_unfiltered(message)
        self.schedule_flush()

    def resolve_unfiltered(self, pending: PendingReply, message: bytes) -> None:
        """Resolve a placeholder with an encoded reply, bypassing CLIENT REPLY OFF and SKIP."""
        self.replies.resolve_unfiltered(pending, message)
        self.schedule_flush()

    def add_pending(self, pending: PendingReply) -> None:
        """Queue a placeholder for replies that will be resolved later."""
        self.replies.add_pending(pending)

    def add_exclusive(self, pending: PendingReply, start: Callable[[], None] | None = None) -> None:
        """Queue a placeholder that holds back the later requests until it is resolved.

        `start`, if given, is called once all earlier requests have their replies, which may be now.
        """
        self.replies.add_exclusive(pending, start)

    def hold_back_requests(self) -> PendingReply:
        """Queue and return an exclusive placeholder for no request. Resolve it with `()`."""
        placeholder = PendingReply(self, [], self._turn.now)
        self.add_exclusive(placeholder)
        return placeholder

    def insert_pending(self, pending: PendingReply, successor: PendingReply) -> None:
        """Queue `pending` just before `successor`, from which it has taken its requests."""
        self.replies.insert_pending(pending, successor)

    def restore_unbatched_reads(self, reads: Sequence[PendingRead]) -> None:
        """Put reads back into `unbatched_reads` in request order, for the next write's batch.

        A read that precedes a pipelined write is attached to that write's batch, so that it
        executes just before the write.
        """
        self.replies.restore_unbatched_reads(reads)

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
        return acl_recheck.check_pending(self, pending)

    def check_read_permission(self, pending: PendingRead, request: Request) -> ErrorReply | None:
        """Recheck one request of a pending read after an ACL change; return the denial, or None."""
        return acl_recheck.check_read(self, pending, request)

    def on_users_changed(self) -> None:
        """Mark pending reads for an ACL recheck, and unblock a blocked command that is now denied.

        `WriteBatcher` rechecks pending writes.
        """
        self.replies.require_acl_recheck()
        blocked = self.blocked
        if blocked is not None and (rejection := self.check_permissions(blocked)) is not None:
            blocked.unblock(rejection)

    def set_guard(self, guard: Guard | None, *, needs_auth: bool) -> None:
        """Install the guard that checks requests. `needs_auth` tightens the parser's limits."""
        self.guard = guard
        self._parser.is_unauthenticated = needs_auth

    def wait_for_earlier_replies(self, on_answered: Callable[[Micros], None] | None) -> None:
        """Hold back later requests until all earlier ones have their replies.

        `on_answered` is then called with the time at which the wait began.
        """
        placeholder = PendingReply(self, [], self._turn.now)

        def release() -> None:
            placeholder.resolve(())
            if on_answered is not None:
                on_answered(placeholder.received_at)

        self.add_exclusive(placeholder, release)

    def defer(self, requests: list[Request]) -> None:
        """Keep already parsed requests, to serve them once nothing holds them back."""
        self._deferred_requests += requests
        self._has_more_requests = self._has_more_requests or bool(requests)

    def close_after_replies(self) -> None:
        """Stop serving requests, and close the connection once the pending replies are sent."""
        self._has_more_requests, self._backpressure.read_ahead = False, None
        self._start_closing(Closing.AFTER_REPLY)

    def reject_large_request(self) -> None:
        """Discard an incomplete large request and close, because clients use too much memory.

        Replacing the parser frees its buffer. The reported size is reset so that the next report
        can be lower.
        """
        self._parser = _new_parser(self._limits)
        self.reply(errors.CLIENT_MEMORY_EXCEEDED)
        self.close_after_replies()
        self._reported_buffer_bytes = 0
        self._update_memory_use()

    def drain_and_close(self) -> None:
        """Serve the requests that have arrived, ignore further input, and then close."""
        self._start_closing(Closing.DRAINING)

    def drain_for_shutdown(self) -> None:
        """Serve the requests that have arrived, and ignore further input, as the node is stopping.

        The connection stays open until the node exits, so that a subscriber still gets messages.
        """
        self.closes_for_shutdown = True
        self._start_closing(Closing.NODE_STOPPING)

    def close_instead_of_rejecting(self) -> None:
        """Close after the earlier replies if a request was rejected because the node stops."""
        if self.replies.drop_from_error(errors.STOPPING):
            self.close_after_replies()

    def drop_pending(self) -> None:
        """Drop all pending replies and any backup, and mark the connection for closing."""
        self.replies.drop_all()
        self._backpressure.release(0)
        self._backpressure.read_ahead = self._backpressure.unread_since = None
        self.backup = None
        self.closing = Closing.AFTER_REPLY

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
        if self.closing and self._advance_closing():
            self._owner.disconnect(self, None)
        elif self.pending or self.replies.unsent_bytes or self._backpressure.is_paused:
            self._apply_backpressure()

    # --- internals ---

    def _cancel_requests(self) -> None:
        """Keep the unanswered requests out of the log, unless they have been sent already."""
        if self.pending:
            self.replies.cancel_unresolved()
            self._owner.held_requests.on_requests_cancelled()

    def _process_requests(self) -> None:
        """Serve the next requests, as many as the pipeline limit and the budget allow.

        Only one client per turn may parse a large request.
        """
        if not self._can_accept_requests():
            return
        if self._reported_buffer_bytes >= _LARGE_REQUEST_BYTES and not self._claim_large_parse():
            return
        capacity = self._commands_max - self.replies.command_count
        if self._budget.command_count:
            capacity = min(capacity, max(1, self._backpressure.allowance()))
        self._serve_requests(capacity)

    def _serve_requests(self, capacity: int) -> None:
        """Serve the deferred requests, or else parse and serve up to `capacity` new ones.

        After the last valid request, a protocol error is reported and the connection is closed.
        """
        if self._parser.is_unauthenticated:
            capacity = 1  # AUTH raises the parser's limits for the next request
        requests = self._deferred_requests
        if requests:
            self._deferred_requests = []
            self._has_more_requests = True
        else:
            requests = self._current_requests = self._parser.take(capacity)
            self._has_more_requests = (request_count := len(requests)) == capacity
            self._statistics.request_count += request_count
            if request_count > 1 or (self.pending and request_count):
                self._backpressure.charge(requests)
        if requests:
            self.last_command = requests[-1][:2]
            self._owner.serve(self, requests)
            if self._is_closed_for_outage:
                self._cancel_requests()  # those that followed the rejected one
            elif self._backpressure.input_since:
                self._owner.limit_late_writes(self, self._backpressure.input_since)
        self._current_requests = None
        if (
            self._parser.error is not None
            and not self._has_more_requests
            and not self.close_after_reply
        ):
            self._owner.log_protocol_error(self, self._parser.error)
            self.reply(ErrorReply(f"ERR {self._parser.error}"))
            self.close_after_replies()

    def _claim_large_parse(self) -> bool:
        """Try to take this turn's single permit to parse a large request; return whether to parse.

        No permit is needed in the middle of a bulk string. Without a permit, a retry is scheduled
        for the next turn.
        """
        if self._parser.is_inside_bulk or self._owner.claim_large_parse():
            return True
        self._has_more_requests = True
        self._yield_turn()
        return False

    def _update_memory_use(self) -> None:
        """Report this connection's buffered bytes to the owner; small amounts count as zero.

        First free the parsed input and truncate `last_command`, because an idle client would
        otherwise keep a large request in memory for ever.
        """
        self._parser.release_parsed_bytes()
        self.last_command = tuple([arg[:_COMMAND_NAME_BYTES_MAX] for arg in self.last_command])
        buffered_bytes = self.input_buffer_bytes + self.replies.buffered_bytes
        buffered_bytes += self._backpressure.stalled_bytes
        if self.pending:  # parsed requests still use memory in a write batch
            buffered_bytes = max(buffered_bytes, self._reported_buffer_bytes)
        self._reported_buffer_bytes = (
            buffered_bytes if buffered_bytes >= _ACCOUNTING_THRESHOLD_BYTES else 0
        )
        self._owner.set_buffered_bytes(self, self._reported_buffer_bytes)

    def _start_closing(self, stage: Closing) -> None:
        """Move on to this stage of closing, unless the connection is already further."""
        self.closing = max(self.closing, stage)
        self.schedule_flush()

    def _advance_closing(self) -> bool:
        """Move on to the last stage of closing if possible; return whether to close now.

        In the last stage, AFTER_REPLY, the connection only waits for its pending replies. It gets
        there once all received requests are served. If the client has half-closed (INPUT_ENDED)
        while a command such as BLPOP blocks, the pending replies are dropped instead.
        """
        if self._is_closed_for_outage:
            return True
        if self.closing is Closing.NODE_STOPPING:
            if self.replies.is_head_blocked and self.blocked is not None:
                self.blocked.end_for_shutdown()
        elif self.closing is Closing.INPUT_ENDED and self.replies.is_head_blocked:
            self.drop_pending()  # as Redis does: the client has probably disconnected
        elif not (self._has_more_requests or self._backpressure.read_ahead_bytes) and (
            self.closing is not Closing.INPUT_ENDED or self.blocked is None
        ):
            self.closing = Closing.AFTER_REPLY
        return self.close_after_reply and not self.pending

    def _send_ready(self) -> None:
        """Send the ready replies at the head of the queue in one write.

        A large reply is sent one chunk per turn, and is `partly_sent` meanwhile. If large buffers
        were reported to the owner, the report is updated when the queue is empty.
        """
        replies = self.replies
        if replies.partly_sent is not None:
            self._update_memory_use()
        output = replies.take_ready()
        if self._backpressure.charged_count:
            self._release_budget()
        if not self.pending:
            self._backpressure.pending_input_bytes = self._parser.buffered_bytes
            if self._reported_buffer_bytes:
                self._update_memory_use()
        elif replies.awaits_next_turn:
            self._yield_turn()
        elif len(self.pending) == 1 and self.pending[0] is self.blocked:
            # The command may block indefinitely. The node detects a disconnect only by reading.
            self._backpressure.pending_input_bytes = self._parser.buffered_bytes
        if output:
            stats = self._command_stats
            stats.sent_count += 1
            stats.sent_bytes += len(output)
            is_last = (self.close_after_reply and not self.pending) if self.closing else False
            self._connection_table.transmit(self.id, output, is_last=is_last)

    def _release_budget(self) -> None:
        """Stop counting answered requests, and count those of a stalled client as its memory."""
        self._backpressure.release(self.replies.command_count + len(self._deferred_requests))
        if self._backpressure.stalled_bytes >= _ACCOUNTING_THRESHOLD_BYTES:
            self._update_memory_use()

    def _yield_turn(self) -> None:
        """Continue in the next turn, so that other clients are served first."""
        if not self._has_yielded_turn:
            self._has_yielded_turn = True
            self._owner.timers.call_in(0, self.resume)

    def _can_accept_requests(self) -> bool:
        """Return whether the connection is neither held back, closing nor backlogged.

        It must also have CPU allowance left in this turn.
        """
        if (
            (self.replies.exclusive and self.replies.holds_back_requests())
            or self.has_spent_cpu_allowance
            or (self.closing and self.close_after_reply)
        ):
            return False
        return (
            not (self.pending or self.replies.unsent_bytes)
            or not self._backpressure.is_backlogged()
        )

    def _apply_backpressure(self) -> None:
        """Pause or resume reading from the client, or disconnect it at the hard output limit.

        A client with large buffers is also disconnected if the node needs their memory.
        """
        receives_pushes = self.subscriptions or self.is_monitoring
        unsent_bytes_max = (
            UNREAD_MESSAGES_BYTES_MAX if receives_pushes else self._limits.output_hard_bytes
        )
        if self.replies.unsent_bytes > unsent_bytes_max:
            self._owner.disconnect(self, "its output buffer exceeds the limit")
        elif self._reported_buffer_bytes and self._owner.must_evict(self):
            self._owner.disconnect(self, "the node has no memory for its unread replies")
        else:
            if self._backpressure.read_ahead is not None:
                self._serve_read_ahead()
            self._backpressure.update(
                has_unserved_input=self._has_more_requests and self._parser.buffered_bytes > 0
            )

    def _serve_read_ahead(self) -> None:
        """Pass the next buffered chunk to the parser, if that needs more and the client reads."""
        needs_input = not self._has_more_requests and self._can_accept_requests()
        if needs_input and self._backpressure.read_ahead_bytes:
            self._parser.feed(self._backpressure.take_read_ahead())
            self._has_more_requests = True
            self._yield_turn()

    def _poll_unread_output(self) -> None:
        """Update the backpressure regularly while the client does not read its replies."""
        self._is_poll_scheduled = self._backpressure.unread_since is not None
        if self._backpressure.is_deadlocked:
            self._owner.disconnect(
                self, "it reads no replies, and the rest of its pipeline exceeds maxmemory-clients"
            )
        elif self._is_poll_scheduled:
            self.schedule_flush()
            self._owner.timers.call_in(_UNREAD_POLL_US, self._poll_unread_output)


type ImmediateHandler = Callable[[ClientConnection, Request], Reply]
"""A command handler that returns its reply."""

type CommandHandler = Callable[[ClientConnection, Request], None]
"""A command handler that queues its reply, or a placeholder for it, on the connection."""


def _new_parser(limits: Limits) -> RequestParser:
    """Create a request parser that enforces the node's limits on request size."""
    return RequestParser(
        RequestLimits(
            arguments_max=limits.request_bytes_max // _ARGUMENT_BYTES,
            bulk_bytes_max=limits.bulk_bytes_max,
            request_bytes_max=limits.request_bytes_max,
        )
    )
