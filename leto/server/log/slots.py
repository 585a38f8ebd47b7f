"""Slots: the places for replies that this node owes to its clients.

Responsible for one thing: a slot is filled once, with the encoded replies to all its requests. The first of these counts:
the result, a refusal, or the deadline of four seconds. Later ones are dropped. A slot holds a *run*: requests of one
kind that came together, so a pipeline costs one slot. Each request of each client needs a slot, so the classes
have `__slots__` and plain attributes.

Invariants:
    1. A filled slot holds as many replies as it has requests, in their order.
    2. A slot calls `then` only for its first result, even if an error replaces that result later.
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

PART_BYTES: Final = 512 * 1024
"""How much of a long reply is sent in one turn."""

Then: TypeAlias = Callable[[Reply], Reply]
"""Turns the state machine's reply into the client's."""


def unchanged(reply: Reply) -> Reply:
    """A `Then` that gives the client the state machine's reply."""
    return reply


class Requester(typing.Protocol):
    """Has sent the requests of a slot: a client's connection, or the program around the node."""

    protocol: Protocol
    open_reads: deque[ReadSlot]  # since the last open write; see `leto.server.keys.routing`
    # Its last answered write and read: see `leto.server.log.returning`.
    answers: list[int]
    is_quick: list[bool]

    def touch(self) -> None:
        """A slot may have been filled."""
        ...

    def worded(self, error: ErrorReply, request: Request) -> ErrorReply:
        """Translate an error into words that the client understands."""
        ...

    def reopen_reads(self, reads: Sequence[ReadSlot]) -> None:
        """Add these reads to `open_reads` again: the write that had taken them along was refused."""
        ...

    def has_failed(self, request: Request, error: ErrorReply) -> None:
        """A request was answered with an error."""
        ...

    def passes_on(self, slot: Slot, replies: Sequence[Reply]) -> bool:
        """Whether another group will answer requests that this one has refused; the slot is filled then."""
        ...

    def remember(self, requests: Sequence[Request]) -> None:
        """Tell the client when a key changes that these requests have read."""
        ...

    def objection_to(self, slot: Slot) -> ErrorReply | None:
        """Why the client may not send these requests any more, or None."""
        ...

    def objection_to_read(self, slot: ReadSlot, request: Request) -> ErrorReply | None:
        """Why the client may not do this one read of the slot any more, or None."""
        ...


class NoClient(Requester):
    """Takes the place of a client's connection: for requests of the node itself, and of a program."""

    protocol: Protocol = RESP2

    def __init__(self, open_reads: deque[ReadSlot] | None = None) -> None:
        self.open_reads = deque[ReadSlot]() if open_reads is None else open_reads
        self.answers, self.is_quick = [0, 0], [False, False]

    def touch(self) -> None:
        """There is no connection on which to send the replies."""

    def worded(self, error: ErrorReply, _request: Request) -> ErrorReply:
        """A program understands the log's words."""
        return error

    def reopen_reads(self, reads: Sequence[ReadSlot]) -> None:
        """No read of a program is in a write's batch."""

    def has_failed(self, request: Request, error: ErrorReply) -> None:
        """Only errors of clients are counted."""

    def passes_on(self, _slot: Slot, _replies: Sequence[Reply]) -> bool:
        """Only requests of clients are passed on to other groups."""
        return False

    def remember(self, requests: Sequence[Request]) -> None:
        """Only clients cache what they have read."""

    def objection_to(self, _slot: Slot) -> None:
        """A node may do everything."""

    def objection_to_read(self, _slot: ReadSlot, _request: Request) -> None:
        """A node may read everything."""


class Pieces:
    """A long reply in pieces. To join them, or to send all in one turn, would keep other clients waiting.

    Only replies of more than `PART_BYTES` are kept like this.
    """

    __slots__ = ("_pieces", "_size_bytes")

    def __init__(self, pieces: list[bytes]) -> None:
        self._pieces = deque(_cut(pieces))
        self._size_bytes = sum(map(len, pieces))

    def __len__(self) -> int:
        """How many bytes are left."""
        return self._size_bytes

    def take(self, bytes_max: int) -> bytes:
        """Remove and return about so many bytes; all of them, if little would be left."""
        taken: list[bytes | memoryview] = []
        taken_bytes = 0
        while self._pieces and (taken_bytes < bytes_max or self._size_bytes <= PART_BYTES):
            piece = self._pieces.popleft()
            taken.append(piece)
            taken_bytes += len(piece)
            self._size_bytes -= len(piece)
        return b"".join(taken)


def _cut(pieces: list[bytes]) -> Iterator[bytes | memoryview]:
    """Cut long pieces into parts, without copying."""
    for piece in pieces:
        if len(piece) <= PART_BYTES:
            yield piece
        else:
            for at in range(0, len(piece), PART_BYTES):
                yield memoryview(piece)[at : at + PART_BYTES]


class Slot:
    """Replies owed to `connection` for `requests`, which came at `since`.

    `encoded`: the replies as bytes; None until the slot is filled.
    `then`: turns each answer, or error, into the client's reply; for requests that the server has made from the client's.
    `is_tracked`: the client caches what it reads, and wants to know when that changes.
    `null_count`: the number of null replies.
    `late`: the answer if there is no other one by the deadline.
    """

    late = errors.UNKNOWN

    __slots__ = (
        "connection",
        "encoded",
        "is_tracked",
        "null_count",
        "protocol",
        "requests",
        "since",
        "then",
    )

    @property
    def may_block(self) -> bool:
        """Whether the answer has no deadline."""
        return False

    def is_given_up(self, asked_by: Micros) -> bool:
        """Whether the requests must not be sent to the log again.

        True once the client has an answer; or if the client has left, and its requests came by `asked_by`.
        """
        return self.encoded is not None and (bool(self.encoded) or self.since <= asked_by)

    def __init__(self, connection: Requester, requests: list[Request], since: Micros) -> None:
        self.connection = connection
        self.requests = requests
        self.since = since
        self.protocol: Protocol = connection.protocol  # HELLO may change it behind us
        self.encoded: bytes | Pieces | None = None
        self.then: Then | None = None
        self.is_tracked = False
        self.null_count = 0

    def is_open(self) -> bool:
        """Whether the slot has not been filled."""
        return self.encoded is None

    def fill(self, replies: Sequence[Reply]) -> None:
        """Answer the requests, unless the slot has been filled."""
        if self.encoded is None:
            assert len(replies) == len(self.requests), "one reply a request (invariant 1)"
            if self.then is not None:
                replies = [self.then(reply) for reply in replies]
            protocol, has_failed, encoded = self.protocol, False, list[bytes]()
            for reply in replies:
                encoded.append(encode_reply(reply, protocol))
                if reply is None:
                    self.null_count += 1
                elif isinstance(reply, ErrorReply):
                    has_failed = True
            if has_failed:
                if self.connection.passes_on(self, replies):
                    return
                for request, reply in zip(self.requests, replies, strict=True):
                    if isinstance(reply, ErrorReply):
                        self.connection.has_failed(request, reply)
            self.encoded = encoded[0] if len(encoded) == 1 else b"".join(encoded)
            self.then = None  # invariant 2
            if self.is_tracked:
                self._track()
            self.connection.touch()

    def fill_in_steps(self, replies: Sequence[Reply]) -> Steps[None]:
        """Answer the requests with long replies, a piece at a time."""
        if self.is_tracked:
            self._track()
        then, self.then = self.then, None  # invariant 2: the deadline may come between two steps
        if then is not None and self.encoded is None:
            replies = [then(reply) for reply in replies]
        written: list[bytes] = []
        for reply in replies:
            for piece in encode_in_steps(reply, self.protocol):
                written.append(piece)
                yield
        self._keep(written)

    def fill_with_parts(self, parts: Iterable[Reply]) -> Steps[None]:
        """Answer the only request with an array that comes in parts."""
        self._keep((yield from encode_parts(parts, self.protocol)))

    def _track(self) -> None:
        """Remember the keys that were read; only once, because later scripts may be another client's."""
        self.is_tracked = False
        self.connection.remember(self.requests)

    def _keep(self, written: list[bytes]) -> None:
        """Fill the slot with these pieces, unless it has been filled."""
        if self.encoded is None:
            pieces = Pieces(written)
            self.encoded = pieces if len(pieces) > PART_BYTES else b"".join(written)
            self.connection.touch()

    def refuse(self, error: ErrorReply) -> None:
        """Answer every request with this error, unless the slot has been filled."""
        if self.encoded is None:
            worded, protocol = self.connection.worded, self.protocol
            replies = [worded(error, request) for request in self.requests]
            if self.then is not None:
                self.is_tracked = False  # the client gets nothing to cache
                self.fill(replies)
                return
            self.encoded = b"".join([encode_reply(one, protocol) for one in replies])
            self.connection.touch()

    def drop(self) -> None:
        """The client does not wait for the answer any more."""
        self.encoded = b""


class WriteSlot(Slot):
    """Requests for the log.

    `may_grow`: one of them may make the data larger.
    `has_scripts`: one of them is, or contains, a script.
    """

    __slots__ = ("has_scripts", "may_grow")

    def __init__(self, connection: Requester, requests: list[Request], since: Micros) -> None:
        super().__init__(connection, requests, since)
        self.may_grow = True
        self.has_scripts = False


class ReadSlot(Slot):
    """Requests that read the state machine.

    `is_ready`: the state machine is recent enough. The reads are done when all earlier requests of the client are answered.
    `turn_came_ms`: when that was first so, by the log's time. Keys that had expired by then have to be deleted first.
    `valid_until`: the end of the lease, if the core has allowed the reads by a lease.
    `is_settled`: the answer is certain, but is still being written.
    `is_in_doubt`: users have changed since the reads came, so permissions are checked again.
    `takes_old`: if there is no leader, the reads are done with the data that this node has.
    `rest`: the requests that were cut off, for which replies are owed next.
    """

    late = errors.NO_READ

    __slots__ = (
        "is_in_doubt",
        "is_local",
        "is_ready",
        "is_settled",
        "rest",
        "takes_old",
        "turn_came_ms",
        "valid_until",
    )

    def __init__(
        self,
        connection: Requester,
        requests: list[Request],
        since: Micros,
        *,
        is_local: bool,
    ) -> None:
        super().__init__(connection, requests, since)
        self.is_local = is_local
        self.is_ready = is_local
        self.is_settled = False
        self.is_in_doubt = False
        self.takes_old = False
        self.turn_came_ms = 0
        self.valid_until: Micros | None = None
        self.rest: ReadSlot | None = None

    def is_given_up(self, _asked_by: Micros) -> bool:
        """Whether the slot has been filled or dropped: nothing depends on a read without a client."""
        return self.encoded is not None

    def settle(self) -> None:
        """The answer is certain from now on, though its bytes are not written yet."""
        self.is_settled, self.is_ready = True, False
        if self.is_tracked:
            self._track()

    def cut(self, count: int, now: Micros) -> None:
        """Keep the first requests, which are being done, and leave the rest for later.

        The core has allowed all of them, and later data is only newer. So the end of a lease does not concern the rest
        (§6.4). The deadline of the rest counts from now.
        """
        rest = type(self)(self.connection, self.requests[count:], now, is_local=self.is_local)
        rest.protocol = self.protocol
        rest.is_ready, rest.is_tracked = True, self.is_tracked
        rest.is_in_doubt = self.is_in_doubt
        self.requests = self.requests[:count]
        self.rest = rest


class BlockedSlot(Slot):
    """A command that waits for an element, with the client's own timeout."""

    __slots__ = ()

    def have_turn(self) -> None:
        """All earlier requests of the client are answered: the timeout begins."""
        raise NotImplementedError

    def end(self, verdict: Reply) -> None:
        """Answer with this, unless the command may have taken an element: then its result is the answer."""
        raise NotImplementedError


class OrderSlot(Slot):
    """A command to the node itself, such as JOIN, LEAVE or SNAPSHOT."""

    __slots__ = ("late",)

    def __init__(
        self, connection: Requester, request: Request, since: Micros, late: ErrorReply
    ) -> None:
        super().__init__(connection, [request], since)
        self.late = late

    def answer(self, reply: Reply) -> None:
        """Answer the request."""
        self.fill((reply,))

    def answer_with(self, encoded: bytes) -> None:
        """Answer with these bytes, which are not a reply of RESP: for SYNC."""
        if self.encoded is None:
            self.encoded = encoded
            self.connection.touch()


class DeferredSlot(OrderSlot):
    """A request that `start` begins only when all earlier requests of the client are answered."""

    __slots__ = ("_start",)

    def __init__(
        self,
        connection: Requester,
        request: Request,
        since: Micros,
        late: ErrorReply,
        start: Callable[[], None],
    ) -> None:
        super().__init__(connection, request, since, late)
        self._start: Callable[[], None] | None = start

    def have_turn(self) -> None:
        """Begin the request, unless it has begun."""
        start, self._start = self._start, None
        if start is not None:
            start()
