"""The queue of one client's replies, which owns the order of its pipeline.

The queue holds encoded replies, and `PendingReply` placeholders that are resolved later. A read
executes when it reaches the head of the queue, and only while the output buffer has capacity for
its reply. A large reply is sent in chunks, one per turn.

Most requests are served while earlier ones are still pending, because the log keeps their order. An
*exclusive* pending reply is for a request that needs more than that, such as WATCH or BLPOP. It can
wait until it is at the head of the queue before it starts, and it holds back all later requests
until it is resolved. Resolving it is the only way to release them, so no part of the server can end
a wait that another part has begun.

Invariants:
    1. Replies leave the queue in the order of the requests.
    2. No request is served while an exclusive reply of its connection is unresolved.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from leto.resp import RESP2, ErrorReply, encode_reply
from leto.server.clients.command_stats import CommandStats
from leto.server.clients.reply_filter import PushMessage, ReplyFilter, ReplyMode
from leto.server.host.turn import Turn
from leto.server.log import errors
from leto.server.log.pending import (
    REPLY_CHUNK_BYTES,
    PendingRead,
    PendingReply,
    PendingTransaction,
)

_LARGE_REPLY_BYTES: Final = 16 * 1024  # smaller replies need no memory reservation
_SEARCHED_ITEMS_MAX: Final = 64  # searching more for each request would take quadratic time
_UNLIMITED_BYTES: Final = 1 << 62  # larger than any reply


class ReplySource(Protocol):
    """The interface through which a reply queue has reads executed; see `ClientTable`."""

    def execute_read(self, read: PendingRead, bytes_max: int) -> bool:
        """Execute a pending read at the head of the queue; return False if it must still wait.

        If the replies exceed `bytes_max`, the remaining requests are split off for later.
        """
        ...

    def reserve_reply_memory(self, reply_bytes: int) -> bool:
        """Reserve memory for a large reply, and return whether there was enough."""
        ...


class ReplyQueue:
    """The replies that a client has yet to receive.

    Attributes:
        items: The encoded replies and the placeholders, oldest first.
        command_count: The number of commands that `items` answer.
        exclusive: The exclusive replies among `items`; some may be resolved already.
        unbatched_reads: The reads among `items` that no later write has taken into its batch. A
            batched read runs when that batch is applied.
        unsent_bytes: The size of the replies that have left the queue, but that the client has not
            read. The I/O layer reports it.
        partly_sent: The large reply at the head, while it is being sent in chunks.
        awaits_next_turn: True if the reply at the head can continue only in a later turn. The
            connection clears this when that turn has come.
    """

    def __init__(
        self, source: ReplySource, stats: CommandStats, turn: Turn, output_soft_bytes: int
    ) -> None:
        self.items: deque[PendingReply | bytes] = deque()
        self.command_count = 0
        self.exclusive: deque[PendingReply] = deque()
        self.unbatched_reads: deque[PendingRead] = deque()
        self.unsent_bytes = 0
        self.partly_sent: PendingReply | None = None
        self.awaits_next_turn = False
        self._source = source
        self._stats = stats
        self._turn = turn
        self._output_soft_bytes = output_soft_bytes
        # Bytes sent in turn `_sent_in_turn`. The I/O layer has not yet reported how many of them
        # are still buffered.
        self._just_sent_bytes = 0
        self._sent_in_turn = 0
        self._filter: ReplyFilter | None = None
        self._head_callbacks: dict[PendingReply, Callable[[], None]] = {}  # see `call_at_head`

    @property
    def buffered_bytes(self) -> int:
        """The size of the unread output, including the rest of a partly sent reply."""
        rest = None if self.partly_sent is None else self.partly_sent.encoded_reply
        return self.unsent_bytes + len(rest or b"")

    @property
    def is_head_blocked(self) -> bool:
        """True if the next reply is that of a command that may block indefinitely."""
        head = self.items[0] if self.items else None
        return isinstance(head, PendingReply) and head.may_block

    @property
    def is_stalled(self) -> bool:
        """True if the queue waits for the client to read, for an element, or for a pause to end."""
        if self.unsent_bytes > self._output_soft_bytes:
            return True
        head = self.items[0] if self.exclusive and self.items else None
        return isinstance(head, PendingReply) and (head.may_block or not head.requests)

    def has_ready_reply(self) -> bool:
        """Return whether the head of the queue is an encoded reply, or a read that can execute.

        Replies that directly precede an unresolved EXEC, such as its QUEUED, do not count. They are
        sent together with its reply, which saves a system call and a wake-up of the client.
        """
        if not self.items:
            return False
        head = self.items[0]
        if isinstance(head, bytes):
            return not self._is_waiting_for_exec()
        return head.encoded_reply is not None or (isinstance(head, PendingRead) and head.is_ready)

    def holds_back_requests(self) -> bool:
        """Return whether an exclusive reply is unresolved, so that later requests must wait."""
        self._forget_resolved()
        return bool(self.exclusive)

    def _forget_resolved(self) -> None:
        exclusive = self.exclusive
        while exclusive and not exclusive[0].is_unresolved():
            self._head_callbacks.pop(exclusive.popleft(), None)  # it may have timed out unstarted

    def may_have_unresolved(self) -> bool:
        """Return whether a request may still lack its result. A long queue is not searched."""
        return len(self.items) > _SEARCHED_ITEMS_MAX or any(map(_is_unresolved, self.items))

    def _is_waiting_for_exec(self) -> bool:
        """Return whether the first placeholder is that of a transaction, and is unresolved."""
        for item in self.items:
            if not isinstance(item, bytes):
                return isinstance(item, PendingTransaction) and item.is_unresolved()
        return False

    def add(self, reply: bytes) -> None:
        """Queue an encoded reply after all earlier replies."""
        self.items.append(reply)
        self.command_count += 1

    def add_unfiltered(self, message: bytes) -> None:
        """Queue an encoded reply that CLIENT REPLY OFF and SKIP do not drop."""
        self.add(message if self._filter is None else PushMessage(message))

    def resolve_unfiltered(self, pending: PendingReply, message: bytes) -> None:
        """Give a placeholder an encoded reply that CLIENT REPLY OFF and SKIP do not drop."""
        pending.encoded_reply = message if self._filter is None else PushMessage(message)

    def add_pending(self, pending: PendingReply) -> None:
        """Queue a placeholder for replies that will be resolved later."""
        self.items.append(pending)
        self.command_count += len(pending.requests)

    def add_exclusive(self, pending: PendingReply, start: Callable[[], None] | None) -> None:
        """Queue a placeholder that holds back later requests until it is resolved.

        `start`, if given, is called once all earlier replies have left the queue.
        """
        self.add_pending(pending)
        self.make_exclusive(pending)
        if start is not None:
            self.call_at_head(pending, start)

    def make_exclusive(self, pending: PendingReply) -> None:
        """Let the placeholder that has just been queued hold back later requests."""
        self.exclusive.append(pending)

    def insert_pending(self, pending: PendingReply, successor: PendingReply) -> None:
        """Queue `pending` just before `successor`, from which it has taken its requests."""
        self.items.insert(self.items.index(successor), pending)

    def call_at_head(self, pending: PendingReply, callback: Callable[[], None]) -> None:
        """Call `callback` once all replies before the unresolved `pending` have left the queue."""
        if self.items[0] is pending:
            callback()
        else:
            self._head_callbacks[pending] = callback

    def push(self, message: bytes) -> None:
        """Queue a push message ahead of the unresolved replies at the end of the queue.

        Those replies may already reflect the event that the message announces, and the reply to a
        blocking command may never come.
        """
        position = len(self.items)
        while position and _is_unresolved(self.items[position - 1]):
            position -= 1
        self.items.insert(position, message if self._filter is None else PushMessage(message))
        self.command_count += 1

    def set_mode(self, mode: ReplyMode) -> None:
        """Queue a CLIENT REPLY marker, which takes effect for the replies that follow it."""
        if self._filter is None:
            if mode is ReplyMode.ON:
                return
            self._filter = ReplyFilter()
        self.add(mode)

    def restore_unbatched_reads(self, reads: Sequence[PendingRead]) -> None:
        """Put reads back into `unbatched_reads` in request order, for the next write's batch.

        Reads that have already executed (`is_result_fixed`) are left out.
        """
        unbatched = {*reads, *self.unbatched_reads}
        self.unbatched_reads.clear()
        for item in self.items:
            if isinstance(item, PendingRead) and item in unbatched and not item.is_result_fixed:
                self.unbatched_reads.append(item)

    def require_acl_recheck(self) -> None:
        """Mark the pending reads, so that their permissions are checked again when they execute."""
        for item in self.items:
            if isinstance(item, PendingRead):
                item.needs_acl_recheck = True

    def drop_all(self) -> None:
        """Discard all replies, because the client will not read them."""
        for item in self.items:
            if isinstance(item, PendingReply):
                item.drop()
        self.items.clear()
        self.exclusive.clear()
        self._head_callbacks.clear()
        self.unbatched_reads.clear()
        self.partly_sent = None

    def cancel_unresolved(self) -> None:
        """Cancel the requests that have no reply yet. Unlike `drop_all`, this removes no item."""
        for item in self.items:
            if isinstance(item, PendingReply) and item.is_unresolved():
                item.cancel()

    def drop_from_error(self, error: ErrorReply) -> bool:
        """Discard the replies from the first one that is `error`; return whether there was one."""
        encoded_error, kept_count = encode_reply(error, RESP2), 0
        for item in self.items:
            reply = item if isinstance(item, bytes) else item.encoded_reply
            if isinstance(reply, bytes) and reply.startswith(encoded_error):
                break
            kept_count += 1
        has_error = kept_count < len(self.items)
        while len(self.items) > kept_count:
            if isinstance(last := self.items.pop(), PendingReply):
                last.drop()
        return has_error

    def take_ready(self) -> bytes:
        """Remove the ready replies from the head of the queue, and return them for sending.

        Reads are executed as they reach the head. This stops at the first unresolved reply, or
        after one chunk of a large reply.

        If only some requests of a pipelined read fitted into the output buffer, the others (its
        *remainder*) go back to the head of the queue, at index 0. `_filter` implements CLIENT
        REPLY.
        """
        if self._sent_in_turn != self._turn.number:
            self._just_sent_bytes = 0
            self._sent_in_turn = self._turn.number
        queue = self.items
        ready: list[bytes] = []
        ready_bytes = 0
        while queue:
            head = queue[0]
            if isinstance(head, bytes):
                self.command_count -= 1
                ready.append(head)
                ready_bytes += len(head)
                queue.popleft()
                continue
            if head.encoded_reply is None and not self._try_resolve(head, ready_bytes):
                break
            reply = head.encoded_reply
            if not isinstance(reply, bytes) or len(reply) >= _LARGE_REPLY_BYTES:
                reply = self._advance_large_reply(head, ready)
                if reply is None:
                    break
            self.command_count -= len(head.requests)
            self._stats.completed.append(head)
            ready.append(reply)
            ready_bytes += len(reply)
            queue.popleft()
            if isinstance(head, PendingRead):
                self._replace_by_remainder(head, 0)
        if self.exclusive and not queue:
            self._forget_resolved()  # an idle client would keep its last reply in memory
        if self._filter is not None:
            ready = self._filter.filter_replies(ready)
        output = b"".join(ready)
        if self.unsent_bytes:
            self.unsent_bytes += len(output)
        self._just_sent_bytes += len(output)
        return output

    def _try_resolve(self, head: PendingReply, ready_bytes: int) -> bool:
        """Try to resolve the reply at the head of the queue, and return whether it is resolved.

        A ready read executes as far as the output buffer has capacity; `ready_bytes` are about to
        be added to that buffer. Its requests that do not fit (the *remainder*) are queued right
        behind it, at index 1, once its own result is known (`is_result_fixed`). A request that has
        waited to reach the head is started.
        """
        if not isinstance(head, PendingRead) or not head.is_ready:
            if head in self._head_callbacks:
                self._head_callbacks.pop(head)()
            return not head.is_unresolved()
        if not self.unbatched_reads or self.unbatched_reads[0] is not head:
            # A later write has taken these reads into its batch, so all must execute before it.
            return not head.is_result_fixed and self._source.execute_read(head, _UNLIMITED_BYTES)
        capacity_bytes = (
            self._output_soft_bytes - self.unsent_bytes - self._just_sent_bytes - ready_bytes
        )
        if capacity_bytes >= 0:
            is_done = self._source.execute_read(head, capacity_bytes)
            if head.is_result_fixed:  # later writes need not wait while its reply is encoded
                self._replace_by_remainder(head, 1)
            return is_done
        if self.unsent_bytes <= self._output_soft_bytes:
            self.awaits_next_turn = True  # the buffer may have drained by then
        return False

    def _replace_by_remainder(self, read: PendingRead, position: int) -> None:
        """Remove an executed read from `unbatched_reads`, and queue its remainder.

        The *remainder* is a new read with the requests whose replies did not fit into the output
        buffer. It is inserted into `items` at the index `position`.
        """
        unbatched_reads = self.unbatched_reads
        if unbatched_reads and unbatched_reads[0] is read:
            unbatched_reads.popleft()
        if read.remainder is not None:
            self.items.insert(position, read.remainder)
            unbatched_reads.appendleft(read.remainder)
            read.remainder = None

    def _advance_large_reply(self, pending: PendingReply, ready: list[bytes]) -> bytes | None:
        """Return the last part of a large reply, or None if more of it remains for a later turn.

        In that case the next chunk, if the client can take one, is appended to `ready`. A read's
        reply is replaced by an error if there is no memory for it.
        """
        if pending is not self.partly_sent and isinstance(pending, PendingRead):
            self._reserve_or_reject(pending)  # a read is safe to retry, but a write is not
        reply = pending.encoded_reply
        assert reply is not None, "only a resolved reply can be sent"
        if isinstance(reply, bytes):
            return reply
        self.partly_sent = pending
        if self.awaits_next_turn or self.unsent_bytes > self._output_soft_bytes:
            return None  # the next turn, or the next report of the backlog, continues
        # The filter needs complete replies.
        chunk = reply.take(REPLY_CHUNK_BYTES if self._filter is None else len(reply))
        if reply:
            ready.append(chunk)
            self.awaits_next_turn = True
            return None
        pending.encoded_reply = chunk
        self.partly_sent = None
        return chunk

    def _reserve_or_reject(self, read: PendingRead) -> None:
        """Reserve memory for the reply to a read, or else replace the reply by an error."""
        if not self._source.reserve_reply_memory(len(read.encoded_reply or b"")):
            read.replace_with_error(errors.CLIENT_MEMORY_EXCEEDED)

    def check_invariants(self) -> None:
        """Assert that everything that holds back a client is still in its queue."""
        if not self.items:
            assert not self.unbatched_reads, "an answered read joins no batch"
            assert not any(map(_is_unresolved, self.exclusive)), "nothing holds back an idle client"
        if self.partly_sent is not None:
            assert self.items[0] is self.partly_sent, "nothing overtakes a partly sent reply"


def _is_unresolved(item: PendingReply | bytes) -> bool:
    """Return whether an item of the reply queue is a placeholder whose result is still open.

    A read that has executed (`is_result_fixed`) counts as resolved, even while its reply is still
    being encoded.
    """
    has_no_reply = isinstance(item, PendingReply) and item.is_unresolved()
    return has_no_reply and not (isinstance(item, PendingRead) and item.is_result_fixed)
