"""Slots: the places for replies that this node owes to its clients.

Responsible for one thing: a slot is filled once, with the encoded replies to all its requests. The first of these counts:
the result, a refusal, or the deadline of four seconds. Later ones are dropped. A slot holds a *run*: requests of one
kind that came together, so a pipeline costs one slot. Each request of each client needs a slot, so the classes
have `__slots__` and plain attributes.

Invariants:
    1. A filled slot holds as many replies as it has requests, in their order.
    2. A slot calls `transform` only for its first result, even if an error replaces that result later.
       Callbacks resume the connection, and by then a later request may have stopped it again.
"""

from __future__ import annotations

import typing
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeAlias

from leto.resp import (
    RESP2,
    ErrorReply,
    Protocol,
    Reply,
    Request,
    encode_in_steps,
    encode_parts,
    encode_reply,
)
from leto.server.log import errors

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from leto.raft.types import Micros
    from leto.steps import Steps

REPLY_CHUNK_BYTES: Final = 512 * 1024
"""How much of a long reply is sent in one turn."""

ReplyTransform: TypeAlias = Callable[[Reply], Reply]
"""Turns the state machine's reply into the client's."""


def unchanged(reply: Reply) -> Reply:
    """A `ReplyTransform` that gives the client the state machine's reply."""
    return reply


class Requester(typing.Protocol):
    """Has sent the requests of a slot: a client's connection, or the program around the node."""

    protocol: Protocol
    unbatched_reads: deque[PendingRead]  # since the last open write; see `leto.server.keys.routing`
    # Its last answered write and read: see `leto.server.log.batch_linger`.
    reply_rounds: list[int]
    is_closed_loop: list[bool]

    def schedule_flush(self) -> None:
        """A slot may have been filled."""
        ...

    def translate_error(self, error: ErrorReply, request: Request) -> ErrorReply:
        """Translate an error into words that the client understands."""
        ...

    def restore_unbatched_reads(self, reads: Sequence[PendingRead]) -> None:
        """Add these reads to `unbatched_reads` again: the write that had taken them along was refused."""
        ...

    def on_request_failed(self, request: Request, error: ErrorReply) -> None:
        """A request was answered with an error."""
        ...

    def try_proxy(self, slot: PendingReply, replies: Sequence[Reply]) -> bool:
        """Whether another group will answer requests that this one has refused; the slot is filled then."""
        ...

    def track_reads(self, requests: Sequence[Request]) -> None:
        """Tell the client when a key changes that these requests have read."""
        ...

    def check_permissions(self, slot: PendingReply) -> ErrorReply | None:
        """Why the client may not send these requests any more, or None."""
        ...

    def check_read_permission(self, slot: PendingRead, request: Request) -> ErrorReply | None:
        """Why the client may not do this one read of the slot any more, or None."""
        ...


class InternalRequester(Requester):
    """Takes the place of a client's connection: for requests of the node itself, and of a program."""

    protocol: Protocol = RESP2

    def __init__(self, unbatched_reads: deque[PendingRead] | None = None) -> None:
        self.unbatched_reads = deque[PendingRead]() if unbatched_reads is None else unbatched_reads
        self.reply_rounds, self.is_closed_loop = [0, 0], [False, False]

    def schedule_flush(self) -> None:
        """There is no connection on which to send the replies."""

    def translate_error(self, error: ErrorReply, _request: Request) -> ErrorReply:
        """A program understands the log's words."""
        return error

    def restore_unbatched_reads(self, reads: Sequence[PendingRead]) -> None:
        """No read of a program is in a write's batch."""

    def on_request_failed(self, request: Request, error: ErrorReply) -> None:
        """Only errors of clients are counted."""

    def try_proxy(self, _slot: PendingReply, _replies: Sequence[Reply]) -> bool:
        """Only requests of clients are passed on to other groups."""
        return False

    def track_reads(self, requests: Sequence[Request]) -> None:
        """Only clients cache what they have read."""

    def check_permissions(self, _slot: PendingReply) -> None:
        """A node may do everything."""

    def check_read_permission(self, _slot: PendingRead, _request: Request) -> None:
        """A node may read everything."""


class ChunkedReply:
    """A long reply in pieces. To join them, or to send all in one turn, would keep other clients waiting.

    Only replies of more than `REPLY_CHUNK_BYTES` are kept like this.
    """

    __slots__ = ("_chunks", "_size_bytes")

    def __init__(self, pieces: list[bytes]) -> None:
        self._chunks = deque(_split_large_chunks(pieces))
        self._size_bytes = sum(map(len, pieces))

    def __len__(self) -> int:
        """How many bytes are left."""
        return self._size_bytes

    def take(self, bytes_max: int) -> bytes:
        """Remove and return about so many bytes; all of them, if little would be left."""
        taken: list[bytes | memoryview] = []
        taken_bytes = 0
        while self._chunks and (taken_bytes < bytes_max or self._size_bytes <= REPLY_CHUNK_BYTES):
            piece = self._chunks.popleft()
            taken.append(piece)
            taken_bytes += len(piece)
            self._size_bytes -= len(piece)
        return b"".join(taken)


def _split_large_chunks(pieces: list[bytes]) -> Iterator[bytes | memoryview]:
    """Cut long pieces into parts, without copying."""
    for piece in pieces:
        if len(piece) <= REPLY_CHUNK_BYTES:
            yield piece
        else:
            for at in range(0, len(piece), REPLY_CHUNK_BYTES):
                yield memoryview(piece)[at : at + REPLY_CHUNK_BYTES]


class PendingReply:
    """Replies owed to `connection` for `requests`, which came at `received_at`.

    `encoded_reply`: the replies as bytes; None until the slot is filled.
    `transform`: turns each answer, or error, into the client's reply; for requests that the server has made from the client's.
    `is_tracked`: the client caches what it reads, and wants to know when that changes.
    `null_count`: the number of null replies.
    `timeout_error`: the answer if there is no other one by the deadline.
    """

    timeout_error = errors.UNKNOWN

    __slots__ = (
        "connection",
        "encoded_reply",
        "is_tracked",
        "null_count",
        "protocol",
        "received_at",
        "requests",
        "transform",
    )

    @property
    def may_block(self) -> bool:
        """Whether the answer has no deadline."""
        return False

    def is_abandoned(self, cutoff: Micros) -> bool:
        """Whether the requests must not be sent to the log again.

        True once the client has an answer; or if the client has left, and its requests came by `asked_by`.
        """
        return self.encoded_reply is not None and (
            bool(self.encoded_reply) or self.received_at <= cutoff
        )

    def __init__(self, connection: Requester, requests: list[Request], received_at: Micros) -> None:
        self.connection = connection
        self.requests = requests
        self.received_at = received_at
        self.protocol: Protocol = connection.protocol  # HELLO may change it behind us
        self.encoded_reply: bytes | ChunkedReply | None = None
        self.transform: ReplyTransform | None = None
        self.is_tracked = False
        self.null_count = 0

    def is_unresolved(self) -> bool:
        """Whether the slot has not been filled."""
        return self.encoded_reply is None

    def resolve(self, replies: Sequence[Reply]) -> None:
        """Answer the requests, unless the slot has been filled."""
        if self.encoded_reply is None:
            assert len(replies) == len(self.requests), "one reply a request (invariant 1)"
            if self.transform is not None:
                replies = [self.transform(reply) for reply in replies]
            protocol, has_failed, encoded = self.protocol, False, list[bytes]()
            for reply in replies:
                encoded.append(encode_reply(reply, protocol))
                if reply is None:
                    self.null_count += 1
                elif isinstance(reply, ErrorReply):
                    has_failed = True
            if has_failed:
                if self.connection.try_proxy(self, replies):
                    return
                for request, reply in zip(self.requests, replies, strict=True):
                    if isinstance(reply, ErrorReply):
                        self.connection.on_request_failed(request, reply)
            self.encoded_reply = encoded[0] if len(encoded) == 1 else b"".join(encoded)
            self.transform = None  # invariant 2
            if self.is_tracked:
                self._track()
            self.connection.schedule_flush()

    def resolve_in_steps(self, replies: Sequence[Reply]) -> Steps[None]:
        """Answer the requests with long replies, a piece at a time."""
        if self.is_tracked:
            self._track()
        then, self.transform = (
            self.transform,
            None,
        )  # invariant 2: the deadline may come between two steps
        if then is not None and self.encoded_reply is None:
            replies = [then(reply) for reply in replies]
        written: list[bytes] = []
        for reply in replies:
            for piece in encode_in_steps(reply, self.protocol):
                written.append(piece)
                yield
        self._store_chunks(written)

    def resolve_with_parts(self, parts: Iterable[Reply]) -> Steps[None]:
        """Answer the only request with an array that comes in parts."""
        self._store_chunks((yield from encode_parts(parts, self.protocol)))

    def _track(self) -> None:
        """Remember the keys that were read; only once, because later scripts may be another client's."""
        self.is_tracked = False
        self.connection.track_reads(self.requests)

    def _store_chunks(self, written: list[bytes]) -> None:
        """Fill the slot with these pieces, unless it has been filled."""
        if self.encoded_reply is None:
            pieces = ChunkedReply(written)
            self.encoded_reply = pieces if len(pieces) > REPLY_CHUNK_BYTES else b"".join(written)
            self.connection.schedule_flush()

    def reject(self, error: ErrorReply) -> None:
        """Answer every request with this error, unless the slot has been filled."""
        if self.encoded_reply is None:
            translate_error, protocol = self.connection.translate_error, self.protocol
            replies = [translate_error(error, request) for request in self.requests]
            if self.transform is not None:
                self.is_tracked = False  # the client gets nothing to cache
                self.resolve(replies)
                return
            self.encoded_reply = b"".join([encode_reply(one, protocol) for one in replies])
            self.connection.schedule_flush()

    def drop(self) -> None:
        """The client does not wait for the answer any more."""
        self.encoded_reply = b""


class PendingWrite(PendingReply):
    """Requests for the log.

    `may_grow`: one of them may make the data larger.
    `has_scripts`: one of them is, or contains, a script.
    """

    __slots__ = ("has_scripts", "may_grow")

    def __init__(self, connection: Requester, requests: list[Request], received_at: Micros) -> None:
        super().__init__(connection, requests, received_at)
        self.may_grow = True
        self.has_scripts = False


class PendingRead(PendingReply):
    """Requests that read the state machine.

    `is_ready`: the state machine is recent enough. The reads are done when all earlier requests of the client are answered.
    `first_ready_ms`: when that was first so, by the log's time. Keys that had expired by then have to be deleted first.
    `lease_valid_until`: the end of the lease, if the core has allowed the reads by a lease.
    `is_result_fixed`: the answer is certain, but is still being written.
    `needs_acl_recheck`: users have changed since the reads came, so permissions are checked again.
    `allows_stale`: if there is no leader, the reads are done with the data that this node has.
    `remainder`: the requests that were cut off, for which replies are owed next.
    """

    timeout_error = errors.READ_TIMED_OUT

    __slots__ = (
        "allows_stale",
        "first_ready_ms",
        "is_local",
        "is_ready",
        "is_result_fixed",
        "lease_valid_until",
        "needs_acl_recheck",
        "remainder",
    )

    def __init__(
        self,
        connection: Requester,
        requests: list[Request],
        received_at: Micros,
        *,
        is_local: bool,
    ) -> None:
        super().__init__(connection, requests, received_at)
        self.is_local = is_local
        self.is_ready = is_local
        self.is_result_fixed = False
        self.needs_acl_recheck = False
        self.allows_stale = False
        self.first_ready_ms = 0
        self.lease_valid_until: Micros | None = None
        self.remainder: PendingRead | None = None

    def is_abandoned(self, _asked_by: Micros) -> bool:
        """Whether the slot has been filled or dropped: nothing depends on a read without a client."""
        return self.encoded_reply is not None

    def fix_result(self) -> None:
        """The answer is certain from now on, though its bytes are not written yet."""
        self.is_result_fixed, self.is_ready = True, False
        if self.is_tracked:
            self._track()

    def split_off(self, count: int, now: Micros) -> None:
        """Keep the first requests, which are being done, and leave the rest for later.

        The core has allowed all of them, and later data is only newer. So the end of a lease does not concern the rest
        (§6.4). The deadline of the rest counts from now.
        """
        rest = type(self)(self.connection, self.requests[count:], now, is_local=self.is_local)
        rest.protocol = self.protocol
        rest.is_ready, rest.is_tracked = True, self.is_tracked
        rest.needs_acl_recheck = self.needs_acl_recheck
        self.requests = self.requests[:count]
        self.remainder = rest


class PendingBlocked(PendingReply):
    """A command that waits for an element, with the client's own timeout."""

    __slots__ = ()

    def on_head_of_queue(self) -> None:
        """All earlier requests of the client are answered: the timeout begins."""
        raise NotImplementedError

    def unblock(self, verdict: Reply) -> None:
        """Answer with this, unless the command may have taken an element: then its result is the answer."""
        raise NotImplementedError


class PendingAdminReply(PendingReply):
    """A command to the node itself, such as JOIN, LEAVE or SNAPSHOT."""

    __slots__ = ("timeout_error",)

    def __init__(
        self,
        connection: Requester,
        request: Request,
        received_at: Micros,
        timeout_error: ErrorReply,
    ) -> None:
        super().__init__(connection, [request], received_at)
        self.timeout_error = timeout_error

    def reply(self, reply: Reply) -> None:
        """Answer the request."""
        self.resolve((reply,))

    def reply_raw(self, encoded: bytes) -> None:
        """Answer with these bytes, which are not a reply of RESP: for SYNC."""
        if self.encoded_reply is None:
            self.encoded_reply = encoded
            self.connection.schedule_flush()


class DeferredSlot(PendingAdminReply):
    """A request that `start` begins only when all earlier requests of the client are answered."""

    __slots__ = ("_start",)

    def __init__(
        self,
        connection: Requester,
        request: Request,
        received_at: Micros,
        timeout_error: ErrorReply,
        start: Callable[[], None],
    ) -> None:
        super().__init__(connection, request, received_at, timeout_error)
        self._start: Callable[[], None] | None = start

    def have_turn(self) -> None:
        """Begin the request, unless it has begun."""
        start, self._start = self._start, None
        if start is not None:
            start()
