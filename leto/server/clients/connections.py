"""One client's connection: it reads requests, and sends the replies in order.

Responsible for the parser, for the queue of owed replies, and for how much is read from a client and kept for it. The owner
of the connection serves the requests, and fills the slots with replies.

Invariants:
    1. Replies leave in the order of the requests.
    2. A connection is not closed in place of an answer, because clients would repeat an INCR. It is closed when the client
       asks for that, violates the protocol or disconnects, and when too many replies are unread.
    3. The memory for a client has limits: the number and size of unanswered commands, and the size of unread replies.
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
    DeferredSlot,
    PendingBlocked,
    PendingRead,
    PendingReply,
    Requester,
)
from leto.server.settings import Limits
from leto.server.world import ConnectionAccepted

UNREAD_MESSAGES_BYTES_MAX: Final = 32 * 1024 * 1024  # Redis's, for clients that subscribe

_ACCOUNTING_THRESHOLD_BYTES: Final = 16 * 1024  # clients for which less is held are not counted
_LARGE_REQUEST_BYTES: Final = 1024 * 1024  # larger requests take long to parse
_UNLIMITED_BYTES: Final = 1 << 62  # bytes: more than any reply has
# The least that is counted for an argument: small ones take memory, too.
_ARGUMENT_BYTES: Final = 16


class ConnectionOwner(Protocol):
    """Serves the connections of a node."""

    timers: Timers
    connection_table: ConnectionTable
    statistics: Statistics
    flush_queue: list["ClientConnection"]  # these are flushed before the end of the turn

    def serve(self, connection: "ClientConnection", requests: list[Request]) -> None:
        """Serve requests."""
        ...

    def execute_read(self, slot: PendingRead, bytes_max: int) -> bool:
        """Fill the slot of reads whose turn has come; False if they must wait for the state machine.

        When the replies have more than `bytes_max`, the slot is cut, and its rest waits.
        """
        ...

    def track_reads(self, connection: "ClientConnection", requests: Sequence[Request]) -> None:
        """Tell the client when a key changes that these requests have read."""
        ...

    def try_proxy(
        self, connection: "ClientConnection", slot: PendingReply, replies: Sequence[Reply]
    ) -> bool:
        """Whether another group will answer requests of the slot that this group has refused."""
        ...

    def set_buffered_bytes(self, connection: "ClientConnection", size_bytes: int) -> None:
        """Note how many bytes of requests and replies are held for the client."""
        ...

    def claim_large_parse(self) -> bool:
        """Whether a large request may be parsed in this turn."""
        ...

    def reserve_reply_memory(self, reply_bytes: int) -> bool:
        """Whether there is memory for a large reply."""
        ...

    def remove(self, connection: "ClientConnection") -> None:
        """The client has disconnected."""
        ...

    def log_protocol_error(self, connection: "ClientConnection", violation: str) -> None:
        """The client has violated the protocol."""
        ...

    def disconnect(self, connection: "ClientConnection", reason: str | None) -> None:
        """Close the connection: after its last reply, or at once for a `reason`."""
        ...


class ClientConnection(Requester, Endpoint):
    """The connection of a client."""

    identity: ClientIdentity  # `access` writes this and the guard
    guard: Guard | None = None  # checks the commands of a user who may not do everything
    has_passed_barrier = (
        True  # the users' rules are the newest, so a refusal is final: see `routing`
    )
    barrier_request: Request | None = None  # refused by rules that may be old, and served again
    # Set while a node proves the secret; see `leto.server.host.secret`.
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
        self.is_ahead_of_node = False  # of this node's data, since the leader has served the client
        self.client_mode = ClientMode.PLAIN
        self.transaction: TransactionQueue | None = None  # since MULTI; see `transactions`
        self.watched_keys: dict[tuple[int, bytes], bytes] = {}  # tokens, by database and key
        self.ticket: bytes | None = None  # of the EXEC that is being served; see `routing`
        self.blocked: PendingBlocked | None = None  # while a blocking command waits; see `waiting`
        self.subscriptions: dict[SubscriptionKind, dict[bytes, None]] = {}  # see `channels`
        self.is_monitoring = False  # see `gate`
        # Set while the client gets a backup; see `leto.server.admin.backups`.
        self.backup: BackupStream | None = None
        self.tracking: TrackingState | None = None  # CLIENT TRACKING; see `tracking`
        self.pending: deque[PendingReply | bytes] = deque()
        self.unbatched_reads: deque[PendingRead] = (
            deque()
        )  # since the last open write; see `routing`
        self.reply_rounds, self.is_closed_loop = (
            [0, 0],
            [False, False],
        )  # see `leto.server.log.batch_linger`
        self.pending_count = 0  # commands
        self.last_command: Request = ()  # the first two words of the last request
        self._connected_at = self._last_seen_at = turn.now
        self._owner = owner
        self._connection_table = owner.connection_table
        self._turn = turn
        self._limits = limits
        self._command_stats = owner.statistics.command_stats
        self._parser = _new_parser(limits)
        self._is_flush_scheduled = False
        self._has_more_requests = False  # the parser may hold further requests
        self.is_serving = True  # False while an answer decides what the next requests mean
        self._deferred_requests: list[Request] = []  # requests that wait for that answer
        self._current_requests: list[Request] | None = (
            None  # the requests that are being served, as parsed
        )
        self._is_reading_paused = False
        self.close_after_reply = False  # ignores input, and closes when all requests are answered
        self._has_input_ended = False  # the client will send nothing more, but still reads
        # A parting connection ignores new input, and closes when all earlier requests are served.
        self._is_draining = False
        self.unsent_bytes = 0  # of replies that the client has not read
        self._accounted_bytes = 0  # of unanswered requests and unread replies, if these are large
        self._pending_input_bytes = 0  # of input that had no answer when all earlier input had one
        # Bytes of the turn `_sent_in_turn`: the world has not said yet how many of them wait.
        self._just_sent_bytes = 0
        self._sent_in_turn = 0
        self._has_yielded_turn = False
        self._partly_sent_reply: PendingReply | None = None  # a part of its long reply has left
        self._reply_filter: ReplyFilter | None = None

    @property
    def can_use_fast_path(self) -> bool:
        """Whether no user's rules, transaction or channels change what its requests mean."""
        return self.guard is None and self.transaction is None and not self.subscriptions

    @property
    def is_receiving_large_request(self) -> bool:
        """Whether a large part of a request has come, and not all of it."""
        return (
            self._parser.buffered_bytes >= _ACCOUNTING_THRESHOLD_BYTES
            and not self.close_after_reply
        )

    @property
    def has_partial_reply(self) -> bool:
        """Whether a large reply has begun to leave, and has not ended."""
        return self._partly_sent_reply is not None and bool(self.pending)

    @property
    def input_buffer_bytes(self) -> int:
        """What has come of requests that are not taken yet."""
        return self._parser.buffered_bytes

    @property
    def age_us(self) -> Micros:
        """How long it has been there."""
        return self._turn.now - self._connected_at

    @property
    def idle_us(self) -> Micros:
        """How long it has said nothing."""
        return self._turn.now - self._last_seen_at

    # --- what the world tells ----------------------------------------------------

    def on_data(self, data: bytes) -> None:
        self._last_seen_at = self._turn.now
        figures = self._command_stats
        figures.received_count += 1
        figures.received_bytes += len(data)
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
        self.unsent_bytes = unsent_bytes
        if self._accounted_bytes or unsent_bytes >= _ACCOUNTING_THRESHOLD_BYTES:
            self._update_memory_use()
        self.schedule_flush()

    def on_input_ended(self) -> None:
        """The client has sent all that it will: it is closed once that is answered."""
        self._has_input_ended = True
        self.schedule_flush()

    def on_closed(self, reason: str) -> None:  # noqa: ARG002 - clients come and go: no log line
        self.drop_pending()
        self._owner.remove(self)

    # --- what the node tells -----------------------------------------------------

    def schedule_flush(self) -> None:
        """Something has changed: have `flush` called before the turn ends."""
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._owner.flush_queue.append(self)

    def resume(self) -> None:
        """Another turn: by now the world has said what of the output had to wait."""
        self._has_yielded_turn = False
        if self.pending or self._has_more_requests:
            self.schedule_flush()

    def reply(self, reply: Reply) -> None:
        """Answer the request that is being served, behind everything owed before."""
        self.pending.append(encode_reply(reply, self.protocol))
        self.pending_count += 1
        if isinstance(reply, ErrorReply):
            self._owner.statistics.count_error(reply)

    def on_request_failed(self, request: Request, error: ErrorReply) -> None:
        self._owner.statistics.count_error(error, request)

    def try_proxy(self, slot: PendingReply, replies: Sequence[Reply]) -> bool:
        return self._owner.try_proxy(self, slot, replies)

    def translate_error(self, error: ErrorReply, request: Request) -> ErrorReply:
        return error_for_client(self.client_mode, error, request)

    def reject(self, request: Request, rejection: ErrorReply) -> None:
        """Answer that a command is not done, in words that this client understands."""
        self.reply(self.translate_error(rejection, request))

    def push(self, message: bytes) -> None:
        """Send what no request has asked for, before the replies that are still to be made.

        These may show what it tells of, and one that waits for an element may take for ever.
        """
        place = len(self.pending)
        while place and _is_unresolved(self.pending[place - 1]):
            place -= 1
        self._send_unfiltered(message, place)

    def reply_unfiltered(self, message: bytes) -> None:
        """Answer the request that is being served, even if the client wants no replies."""
        self._send_unfiltered(message, len(self.pending))

    def _send_unfiltered(self, message: bytes, place: int) -> None:
        self.pending.insert(place, message if self._reply_filter is None else PushMessage(message))
        self.pending_count += 1
        self.schedule_flush()

    def set_reply_mode(self, mode: ReplyMode) -> None:
        """CLIENT REPLY: send the replies to the following commands, or drop them."""
        if self._reply_filter is None:
            if mode is ReplyMode.ON:
                return
            self._reply_filter = ReplyFilter()
        self.pending.append(mode)
        self.pending_count += 1

    def add_pending(self, slot: PendingReply) -> None:
        """Promise the replies of a slot."""
        self.pending.append(slot)
        self.pending_count += len(slot.requests)

    def restore_unbatched_reads(self, reads: Sequence[PendingRead]) -> None:
        """Let the next write take these reads along, in their order among the other open reads."""
        opened = {*reads, *self.unbatched_reads}
        self.unbatched_reads.clear()
        for slot in self.pending:
            if isinstance(slot, PendingRead) and slot in opened and not slot.is_result_fixed:
                self.unbatched_reads.append(slot)

    def encode_for_log(self, requests: list[Request]) -> Body:
        """The requests as bytes for the log: usually the bytes that the client has sent."""
        taken = self._parser.last_raw_requests
        return (
            taken
            if taken and requests is self._current_requests
            else encode_long_requests(requests)
        )

    def track_reads(self, requests: Sequence[Request]) -> None:
        self._owner.track_reads(self, requests)

    def check_permissions(self, slot: PendingReply) -> ErrorReply | None:
        """Why the client may not send these requests any more, after a change of users; or None."""
        if self.guard is None:
            return errors.USERS_CHANGED if self.close_after_reply else None
        if slot.transform is not None:
            # A transaction, or a change of users: the client may repeat it.
            return errors.USERS_CHANGED
        for request in slot.requests:
            rejection = self._check_permission(self.guard, request)
            if rejection is not None:
                return rejection
        return None

    def check_read_permission(self, slot: PendingRead, request: Request) -> ErrorReply | None:
        """Why the client may not do this one read of the slot any more, or None."""
        if self.guard is None or slot.transform is not None:
            return self.check_permissions(slot)
        return self._check_permission(self.guard, request)

    def _check_permission(self, guard: Guard, request: Request) -> ErrorReply | None:
        asked = unwrap_envelope(request)
        command, _ = guard(command_for(asked), asked)
        return command if isinstance(command, ErrorReply) else None

    def on_users_changed(self) -> None:
        """Check the open reads again before they are done. `WriteBatcher` does so with writes."""
        for slot in self.pending:
            if isinstance(slot, PendingRead):
                slot.needs_acl_recheck = True
        waiter = self.blocked
        if waiter is not None and (rejection := self.check_permissions(waiter)) is not None:
            waiter.unblock(rejection)

    def set_guard(self, guard: Guard | None, *, needs_auth: bool) -> None:
        """Check the client's requests with this guard from now on."""
        self.guard = guard
        self._parser.is_unauthenticated = needs_auth

    def reset_transaction(self) -> None:
        """Forget the queued commands and the watched keys."""
        self.transaction = None
        self.watched_keys = {}

    def suspend_requests(self) -> None:
        """Serve no more requests until `resume_requests` is called."""
        self.is_serving = False

    def defer(self, requests: list[Request]) -> None:
        """Keep requests until `resume_requests` is called."""
        self._deferred_requests += requests
        self._has_more_requests = self._has_more_requests or bool(requests)

    def resume_requests(self) -> None:
        """Serve the next requests."""
        self.is_serving = True
        self.schedule_flush()

    def close_after_replies(self) -> None:
        """Serve no more requests, and close when all earlier ones are answered."""
        self.close_after_reply = True
        self._has_more_requests = False
        self.schedule_flush()

    def reject_large_request(self) -> None:
        """Refuse an incomplete large request, because all clients together take too much memory."""
        self._parser = _new_parser(self._limits)
        self.reply(errors.CLIENT_MEMORY_EXCEEDED)
        self.close_after_replies()
        self._accounted_bytes = 0
        self._update_memory_use()

    def drain_and_close(self) -> None:
        """Serve the requests that have come, then close; later ones are not done."""
        self._is_draining = True
        self.schedule_flush()

    def drop_pending(self) -> None:
        """Drop all owed replies."""
        for slot in self.pending:
            if isinstance(slot, PendingReply):
                slot.drop()
        self.pending.clear()
        self.unbatched_reads.clear()
        self.backup = None
        self.close_after_reply = True

    def close_now(self) -> None:
        """Drop all replies, and close."""
        self._owner.disconnect(self, None)

    def flush(self) -> None:
        """Send the replies that are ready, and serve more requests if there is room again."""
        self._send_ready()
        if self._has_more_requests and self._can_accept_requests():
            self._process_requests()
            self._send_ready()
        self._is_flush_scheduled = (
            False  # only now: slots that were filled meanwhile have been sent, too
        )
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

    # --- inside ------------------------------------------------------------------

    def _process_requests(self) -> None:
        if not self._can_accept_requests():
            return
        if self._accounted_bytes >= _LARGE_REQUEST_BYTES and not self._claim_large_parse():
            return
        room = self._limits.pipeline_commands_max - self.pending_count
        if self._parser.is_unauthenticated:
            room = 1  # after AUTH, the parser accepts larger requests
        put_off, self._deferred_requests = self._deferred_requests, []
        requests = put_off or self._parser.take(room)
        self._has_more_requests = bool(put_off) or len(requests) == room
        if requests:
            self.last_command = requests[-1][:2]
            self._current_requests = None if put_off else requests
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
        """Whether to parse a large request in this turn; if not, a later turn does."""
        if self._parser.is_inside_bulk or self._owner.claim_large_parse():
            return True
        self._has_more_requests = True
        self._yield_turn()
        return False

    def _update_memory_use(self) -> None:
        held_bytes = self._parser.buffered_bytes + self.unsent_bytes
        if self._partly_sent_reply is not None:
            held_bytes += len(self._partly_sent_reply.encoded_reply or b"")
        if self.pending:  # requests that have left the parser are still in a batch
            held_bytes = max(held_bytes, self._accounted_bytes)
        self._accounted_bytes = held_bytes if held_bytes >= _ACCOUNTING_THRESHOLD_BYTES else 0
        self._owner.set_buffered_bytes(self, self._accounted_bytes)

    def _close_if_drained(self) -> None:
        head = self.pending[0] if self.pending else None
        if isinstance(head, PendingReply) and head.may_block:
            self.drop_pending()  # like Redis: the client may have disconnected
        elif self.is_serving and not self._has_more_requests:
            self.close_after_reply = True

    def _has_ready_reply(self) -> bool:
        """Whether the first reply is ready, or is a read whose turn has come."""
        if not self.pending:
            return False
        head = self.pending[0]
        return (
            isinstance(head, bytes)
            or head.encoded_reply is not None
            or (isinstance(head, PendingRead) and head.is_ready)
        )

    def _send_ready(self) -> None:
        if self._sent_in_turn != self._turn.number:
            self._just_sent_bytes, self._sent_in_turn = 0, self._turn.number
        owed = self.pending
        due: list[bytes] = []
        due_bytes = 0
        while owed:
            head = owed[0]
            if isinstance(head, bytes):
                self.pending_count -= 1
                due.append(head)
                due_bytes += len(head)
            else:
                if head.encoded_reply is None and not self._try_resolve(head, due_bytes):
                    break
                assert head.encoded_reply is not None, "a read that was done has filled its slot"
                if len(head.encoded_reply) >= _ACCOUNTING_THRESHOLD_BYTES and self._send_next_chunk(
                    head, due
                ):
                    due_bytes = sum(map(len, due))
                    break
                assert isinstance(head.encoded_reply, bytes), "it is the last part"
                self.pending_count -= len(head.requests)
                self._command_stats.completed.append(head)
                if self.unbatched_reads and self.unbatched_reads[0] is head:
                    self.unbatched_reads.popleft()
                due.append(head.encoded_reply)
                due_bytes += len(head.encoded_reply)
                if isinstance(head, PendingRead) and head.remainder is not None:
                    owed[0] = head.remainder
                    self.unbatched_reads.appendleft(head.remainder)
                    continue
            owed.popleft()
        if not owed:
            self._pending_input_bytes = self._parser.buffered_bytes
            if self._accounted_bytes:
                self._update_memory_use()
        if self._reply_filter is not None:
            due = self._reply_filter.filter_replies(due)
            due_bytes = sum(map(len, due))
        if due_bytes:
            if self.unsent_bytes:
                self.unsent_bytes += due_bytes
            self._just_sent_bytes += due_bytes
            self._command_stats.sent_count += 1
            self._command_stats.sent_bytes += due_bytes
            is_last = self.close_after_reply and not owed
            self._connection_table.transmit(self.id, b"".join(due), is_last=is_last)

    def _try_resolve(self, slot: PendingReply, due_bytes: int) -> bool:
        """Do reads whose turn has come, as far as there is room for their replies."""
        if not isinstance(slot, PendingRead) or not slot.is_ready:
            if slot is self.blocked and self.blocked is not None:
                self.blocked.on_head_of_queue()
            elif isinstance(slot, DeferredSlot):
                slot.have_turn()
            return slot.encoded_reply is not None
        room_bytes = self._limits.output_soft_bytes - self.unsent_bytes
        room_bytes -= self._just_sent_bytes + due_bytes
        if not self.unbatched_reads or self.unbatched_reads[0] is not slot:
            # The reads are in the batch of a later write, so all of them come before that write.
            return self._owner.execute_read(slot, _UNLIMITED_BYTES)
        if room_bytes >= 0:
            is_done = self._owner.execute_read(slot, room_bytes)
            if slot.is_result_fixed:
                self._unblock_later_writes(slot)
            return is_done
        if self.unsent_bytes <= self._limits.output_soft_bytes:
            self._yield_turn()  # there may be room in the next turn
        return False

    def _yield_turn(self) -> None:
        """Continue in the next turn, after other clients."""
        if not self._has_yielded_turn:
            self._has_yielded_turn = True
            self._owner.timers.call_in(0, self.resume)

    def _send_next_chunk(self, slot: PendingReply, due: list[bytes]) -> bool:
        """Send the next part of a long reply; return whether there is more for later turns."""
        reply = slot.encoded_reply
        assert reply is not None, "it was written"
        if slot is self._partly_sent_reply:
            self._update_memory_use()
        elif isinstance(slot, PendingRead) and not self._owner.reserve_reply_memory(len(reply)):
            slot.encoded_reply = None  # the client can repeat a read, but not a write
            slot.reject(errors.CLIENT_MEMORY_EXCEEDED)
            return False
        if isinstance(reply, bytes):
            return False
        self._partly_sent_reply = slot
        if self._has_yielded_turn or self.unsent_bytes > self._limits.output_soft_bytes:
            return True  # the world will say when the output has left
        if self._reply_filter is not None:  # the filter needs whole replies
            slot.encoded_reply = reply.take(len(reply))
        else:
            part = reply.take(REPLY_CHUNK_BYTES)
            if reply:
                due.append(part)
                self._yield_turn()
                return True
            slot.encoded_reply = part
        self._partly_sent_reply = None
        return False

    def _unblock_later_writes(self, slot: PendingRead) -> None:
        """Let later writes be done while the reply to a settled read is still being written."""
        self.unbatched_reads.popleft()
        if slot.remainder is not None:
            self.pending.insert(1, slot.remainder)
            self.unbatched_reads.appendleft(slot.remainder)
            slot.remainder = None

    def _can_accept_requests(self) -> bool:
        return self.is_serving and not self.close_after_reply and not self._is_backlogged()

    def _is_backlogged(self) -> bool:
        return (
            self.pending_count >= self._limits.pipeline_commands_max
            or (bool(self.pending) and self._pending_input_bytes > self._limits.pipeline_bytes_max)
            or self.unsent_bytes > self._limits.output_soft_bytes
        )

    def _apply_backpressure(self) -> None:
        limits = self._limits
        hears_others = self.subscriptions or self.is_monitoring
        unsent_max = UNREAD_MESSAGES_BYTES_MAX if hears_others else limits.output_hard_bytes
        if self.unsent_bytes > unsent_max:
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
"""Answers a command at once."""

CommandHandler: TypeAlias = Callable[[ClientConnection, Request], None]
"""Serves a command: replies, or promises to."""


def _new_parser(limits: Limits) -> RequestParser:
    return RequestParser(
        RequestLimits(
            arguments_max=limits.request_bytes_max // _ARGUMENT_BYTES,
            bulk_bytes_max=limits.bulk_bytes_max,
            request_bytes_max=limits.request_bytes_max,
        )
    )


def _is_unresolved(owed: PendingReply | bytes) -> bool:
    is_open = isinstance(owed, PendingReply) and owed.encoded_reply is None
    return is_open and not (isinstance(owed, PendingRead) and owed.is_result_fixed)
