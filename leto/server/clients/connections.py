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

from leto.kv import command_for, command_in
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
from leto.server.clients.personas import Persona, in_its_words
from leto.server.clients.reply_filter import ReplyFilter, ReplyMode, Unasked
from leto.server.clients.session import Backup, Guard, Identity, Kind, Queue, Tracked
from leto.server.clients.statistics import Statistics
from leto.server.host.secret import Challenge
from leto.server.host.switchboard import Endpoint, Switchboard
from leto.server.host.timers import Timers
from leto.server.host.turn import Turn
from leto.server.log import errors
from leto.server.log.slots import PART_BYTES, BlockedSlot, DeferredSlot, ReadSlot, Requester, Slot
from leto.server.settings import Limits
from leto.server.world import ConnectionAccepted

UNREAD_MESSAGES_BYTES_MAX: Final = 32 * 1024 * 1024  # Redis's, for clients that subscribe

_COUNTED_BYTES: Final = 16 * 1024  # clients for which less is held are not counted
_MUCH_BYTES: Final = 1024 * 1024  # larger requests take long to parse
_WHOLE: Final = 1 << 62  # bytes: more than any reply has
# The least that is counted for an argument: small ones take memory, too.
_ARGUMENT_BYTES: Final = 16


class ConnectionOwner(Protocol):
    """Serves the connections of a node."""

    timers: Timers
    switchboard: Switchboard
    statistics: Statistics
    touched: list["ClientConnection"]  # these are flushed before the end of the turn

    def serve(self, connection: "ClientConnection", requests: list[Request]) -> None:
        """Serve requests."""
        ...

    def read(self, slot: ReadSlot, bytes_max: int) -> bool:
        """Fill the slot of reads whose turn has come; False if they must wait for the state machine.

        When the replies have more than `bytes_max`, the slot is cut, and its rest waits.
        """
        ...

    def remember(self, connection: "ClientConnection", requests: Sequence[Request]) -> None:
        """Tell the client when a key changes that these requests have read."""
        ...

    def passes_on(
        self, connection: "ClientConnection", slot: Slot, replies: Sequence[Reply]
    ) -> bool:
        """Whether another group will answer requests of the slot that this group has refused."""
        ...

    def holds(self, connection: "ClientConnection", size_bytes: int) -> None:
        """Note how many bytes of requests and replies are held for the client."""
        ...

    def may_take_much(self) -> bool:
        """Whether a large request may be parsed in this turn."""
        ...

    def has_room_for(self, reply_bytes: int) -> bool:
        """Whether there is memory for a large reply."""
        ...

    def forget(self, connection: "ClientConnection") -> None:
        """The client has disconnected."""
        ...

    def warn_of(self, connection: "ClientConnection", violation: str) -> None:
        """The client has violated the protocol."""
        ...

    def hang_up(self, connection: "ClientConnection", reason: str | None) -> None:
        """Close the connection: after its last reply, or at once for a `reason`."""
        ...


class ClientConnection(Requester, Endpoint):
    """The connection of a client."""

    identity: Identity  # `access` writes this and the guard
    guard: Guard | None = None  # checks the commands of a user who may not do everything
    is_sure = True  # the users' rules are the newest, so a refusal is final: see `routing`
    doubted: Request | None = None  # refused by rules that may be old, and served again
    # Set while a node proves the secret; see `leto.server.host.secret`.
    challenge: Challenge | None = None

    def __init__(
        self, accepted: ConnectionAccepted, owner: ConnectionOwner, turn: Turn, limits: Limits
    ) -> None:
        self.id = accepted.connection
        self.local = accepted.local
        self.remote = accepted.remote
        self.protocol: RespProtocol = RESP2
        self.client_name = b""
        self.library: dict[str, bytes] = {}  # CLIENT SETINFO: lib-name, lib-ver
        self.database = 0
        self.reads_locally = False
        self.is_ahead = False  # of this node's data, since the leader has served the client
        self.persona = Persona.PLAIN
        self.queue: Queue | None = None  # since MULTI; see `transactions`
        self.watched: dict[tuple[int, bytes], bytes] = {}  # tokens, by database and key
        self.ticket: bytes | None = None  # of the EXEC that is being served; see `routing`
        self.waiter: BlockedSlot | None = None  # while a blocking command waits; see `waiting`
        self.subscriptions: dict[Kind, dict[bytes, None]] = {}  # see `channels`
        self.is_monitoring = False  # see `gate`
        # Set while the client gets a backup; see `leto.server.admin.backups`.
        self.backup: Backup | None = None
        self.tracked: Tracked | None = None  # CLIENT TRACKING; see `tracking`
        self.owed: deque[Slot | bytes] = deque()
        self.open_reads: deque[ReadSlot] = deque()  # since the last open write; see `routing`
        self.answers, self.is_quick = [0, 0], [False, False]  # see `leto.server.log.returning`
        self.unanswered = 0  # commands
        self.last_words: Request = ()  # the first two words of the last request
        self._since = self._heard_at = turn.now
        self._owner = owner
        self._switchboard = owner.switchboard
        self._turn = turn
        self._limits = limits
        self._figures = owner.statistics.figures
        self._parser = _new_parser(limits)
        self._touched = False
        self._has_more = False  # the parser may hold further requests
        self.is_serving = True  # False while an answer decides what the next requests mean
        self._put_off: list[Request] = []  # requests that wait for that answer
        self._served: list[Request] | None = None  # the requests that are being served, as parsed
        self._is_paused = False
        self.is_leaving = False  # ignores input, and closes when all requests are answered
        self._has_input_ended = False  # the client will send nothing more, but still reads
        # A parting connection ignores new input, and closes when all earlier requests are served.
        self._is_parting = False
        self.unsent_bytes = 0  # of replies that the client has not read
        self._held_bytes = 0  # of unanswered requests and unread replies, if these are large
        self._owed_bytes = 0  # of input that had no answer when all earlier input had one
        # Bytes of the turn `_sent_in`: the world has not said yet how many of them wait.
        self._just_sent_bytes = 0
        self._sent_in = 0
        self._is_held_back = False
        self._half_sent: Slot | None = None  # a part of its long reply has left
        self._reply_filter: ReplyFilter | None = None

    @property
    def is_plain(self) -> bool:
        """Whether no user's rules, transaction or channels change what its requests mean."""
        return self.guard is None and self.queue is None and not self.subscriptions

    @property
    def is_receiving_much(self) -> bool:
        """Whether a large part of a request has come, and not all of it."""
        return self._parser.buffered_bytes >= _COUNTED_BYTES and not self.is_leaving

    @property
    def is_amid_reply(self) -> bool:
        """Whether a large reply has begun to leave, and has not ended."""
        return self._half_sent is not None and bool(self.owed)

    @property
    def buffered_bytes(self) -> int:
        """What has come of requests that are not taken yet."""
        return self._parser.buffered_bytes

    @property
    def age_us(self) -> Micros:
        """How long it has been there."""
        return self._turn.now - self._since

    @property
    def idle_us(self) -> Micros:
        """How long it has said nothing."""
        return self._turn.now - self._heard_at

    # --- what the world tells ----------------------------------------------------

    def received(self, data: bytes) -> None:
        self._heard_at = self._turn.now
        figures = self._figures
        figures.received_count += 1
        figures.received_bytes += len(data)
        if not self.is_leaving and not self._is_parting:
            self._parser.feed(data)
            self._has_more = True
            if self.owed:
                self._owed_bytes += len(data)
            self._take_requests()
            if self._held_bytes or self._parser.buffered_bytes >= _COUNTED_BYTES:
                self._count_held()
            if self._has_due() or self._has_more or self.is_leaving:
                self.touch()

    def backlog(self, unsent_bytes: int) -> None:
        self.unsent_bytes = unsent_bytes
        if self._held_bytes or unsent_bytes >= _COUNTED_BYTES:
            self._count_held()
        self.touch()

    def input_ended(self) -> None:
        """The client has sent all that it will: it is closed once that is answered."""
        self._has_input_ended = True
        self.touch()

    def closed(self, reason: str) -> None:  # noqa: ARG002 - clients come and go: no log line
        self.abandon()
        self._owner.forget(self)

    # --- what the node tells -----------------------------------------------------

    def touch(self) -> None:
        """Something has changed: have `flush` called before the turn ends."""
        if not self._touched:
            self._touched = True
            self._owner.touched.append(self)

    def go_on(self) -> None:
        """Another turn: by now the world has said what of the output had to wait."""
        self._is_held_back = False
        if self.owed or self._has_more:
            self.touch()

    def reply(self, reply: Reply) -> None:
        """Answer the request that is being served, behind everything owed before."""
        self.owed.append(encode_reply(reply, self.protocol))
        self.unanswered += 1
        if isinstance(reply, ErrorReply):
            self._owner.statistics.count_error(reply)

    def has_failed(self, request: Request, error: ErrorReply) -> None:
        self._owner.statistics.count_error(error, request)

    def passes_on(self, slot: Slot, replies: Sequence[Reply]) -> bool:
        return self._owner.passes_on(self, slot, replies)

    def worded(self, error: ErrorReply, request: Request) -> ErrorReply:
        return in_its_words(self.persona, error, request)

    def refuse(self, request: Request, objection: ErrorReply) -> None:
        """Answer that a command is not done, in words that this client understands."""
        self.reply(self.worded(objection, request))

    def push(self, message: bytes) -> None:
        """Send what no request has asked for, before the replies that are still to be made.

        These may show what it tells of, and one that waits for an element may take for ever.
        """
        place = len(self.owed)
        while place and _is_to_be_made(self.owed[place - 1]):
            place -= 1
        self._send_unfiltered(message, place)

    def confirm(self, message: bytes) -> None:
        """Answer the request that is being served, even if the client wants no replies."""
        self._send_unfiltered(message, len(self.owed))

    def _send_unfiltered(self, message: bytes, place: int) -> None:
        self.owed.insert(place, message if self._reply_filter is None else Unasked(message))
        self.unanswered += 1
        self.touch()

    def choose_replies(self, mode: ReplyMode) -> None:
        """CLIENT REPLY: send the replies to the following commands, or drop them."""
        if self._reply_filter is None:
            if mode is ReplyMode.ON:
                return
            self._reply_filter = ReplyFilter()
        self.owed.append(mode)
        self.unanswered += 1

    def owe(self, slot: Slot) -> None:
        """Promise the replies of a slot."""
        self.owed.append(slot)
        self.unanswered += len(slot.requests)

    def reopen_reads(self, reads: Sequence[ReadSlot]) -> None:
        """Let the next write take these reads along, in their order among the other open reads."""
        opened = {*reads, *self.open_reads}
        self.open_reads.clear()
        for slot in self.owed:
            if isinstance(slot, ReadSlot) and slot in opened and not slot.is_settled:
                self.open_reads.append(slot)

    def encoded(self, requests: list[Request]) -> Body:
        """The requests as bytes for the log: usually the bytes that the client has sent."""
        taken = self._parser.taken
        return taken if taken and requests is self._served else encode_long_requests(requests)

    def remember(self, requests: Sequence[Request]) -> None:
        self._owner.remember(self, requests)

    def objection_to(self, slot: Slot) -> ErrorReply | None:
        """Why the client may not send these requests any more, after a change of users; or None."""
        if self.guard is None:
            return errors.USERS_CHANGED if self.is_leaving else None
        if slot.then is not None:
            # A transaction, or a change of users: the client may repeat it.
            return errors.USERS_CHANGED
        for request in slot.requests:
            objection = self._judge(self.guard, request)
            if objection is not None:
                return objection
        return None

    def objection_to_read(self, slot: ReadSlot, request: Request) -> ErrorReply | None:
        """Why the client may not do this one read of the slot any more, or None."""
        if self.guard is None or slot.then is not None:
            return self.objection_to(slot)
        return self._judge(self.guard, request)

    def _judge(self, guard: Guard, request: Request) -> ErrorReply | None:
        asked = command_in(request)
        command, _ = guard(command_for(asked), asked)
        return command if isinstance(command, ErrorReply) else None

    def users_have_changed(self) -> None:
        """Check the open reads again before they are done. `Batches` does so with writes."""
        for slot in self.owed:
            if isinstance(slot, ReadSlot):
                slot.is_in_doubt = True
        waiter = self.waiter
        if waiter is not None and (objection := self.objection_to(waiter)) is not None:
            waiter.end(objection)

    def set_guard(self, guard: Guard | None, *, is_stranger: bool) -> None:
        """Check the client's requests with this guard from now on."""
        self.guard = guard
        self._parser.is_of_stranger = is_stranger

    def forget_transaction(self) -> None:
        """Forget the queued commands and the watched keys."""
        self.queue = None
        self.watched = {}

    def stop_serving(self) -> None:
        """Serve no more requests until `go_on_serving` is called."""
        self.is_serving = False

    def put_off(self, requests: list[Request]) -> None:
        """Keep requests until `go_on_serving` is called."""
        self._put_off += requests
        self._has_more = self._has_more or bool(requests)

    def go_on_serving(self) -> None:
        """Serve the next requests."""
        self.is_serving = True
        self.touch()

    def leave(self) -> None:
        """Serve no more requests, and close when all earlier ones are answered."""
        self.is_leaving = True
        self._has_more = False
        self.touch()

    def give_up_request(self) -> None:
        """Refuse an incomplete large request, because all clients together take too much memory."""
        self._parser = _new_parser(self._limits)
        self.reply(errors.CLIENTS_TOO_LARGE)
        self.leave()
        self._held_bytes = 0
        self._count_held()

    def part(self) -> None:
        """Serve the requests that have come, then close; later ones are not done."""
        self._is_parting = True
        self.touch()

    def abandon(self) -> None:
        """Drop all owed replies."""
        for slot in self.owed:
            if isinstance(slot, Slot):
                slot.drop()
        self.owed.clear()
        self.open_reads.clear()
        self.backup = None
        self.is_leaving = True

    def end(self) -> None:
        """Drop all replies, and close."""
        self._owner.hang_up(self, None)

    def flush(self) -> None:
        """Send the replies that are ready, and serve more requests if there is room again."""
        self._send_due()
        if self._has_more and self._can_take():
            self._take_requests()
            self._send_due()
        self._touched = False  # only now: slots that were filled meanwhile have been sent, too
        if self._has_more and self._can_take() and not self._is_held_back:
            self.touch()
        if self._has_input_ended and not self.is_leaving:
            self._leave_if_served()
        if self._is_parting and not self._has_more:
            self.is_leaving = True
        if self.is_leaving and not self.owed:
            self._owner.hang_up(self, None)
        elif self.owed or self.unsent_bytes or self._is_paused:
            self._mind_the_output()

    # --- inside ------------------------------------------------------------------

    def _take_requests(self) -> None:
        if not self._can_take():
            return
        if self._held_bytes >= _MUCH_BYTES and not self._may_take_much():
            return
        room = self._limits.pipeline_commands_max - self.unanswered
        if self._parser.is_of_stranger:
            room = 1  # after AUTH, the parser accepts larger requests
        put_off, self._put_off = self._put_off, []
        requests = put_off or self._parser.take(room)
        self._has_more = bool(put_off) or len(requests) == room
        if requests:
            self.last_words = requests[-1][:2]
            self._served = None if put_off else requests
            self._owner.serve(self, requests)
            self._served = None
        if not self._has_more and self._parser.error is not None and not self.is_leaving:
            self._owner.warn_of(self, self._parser.error)
            self.reply(ErrorReply(f"ERR {self._parser.error}"))
            self.leave()

    def _may_take_much(self) -> bool:
        """Whether to parse a large request in this turn; if not, a later turn does."""
        if self._parser.is_amid_bulk or self._owner.may_take_much():
            return True
        self._has_more = True
        self._hold_back()
        return False

    def _count_held(self) -> None:
        held_bytes = self._parser.buffered_bytes + self.unsent_bytes
        if self._half_sent is not None:
            held_bytes += len(self._half_sent.encoded or b"")
        if self.owed:  # requests that have left the parser are still in a batch
            held_bytes = max(held_bytes, self._held_bytes)
        self._held_bytes = held_bytes if held_bytes >= _COUNTED_BYTES else 0
        self._owner.holds(self, self._held_bytes)

    def _leave_if_served(self) -> None:
        head = self.owed[0] if self.owed else None
        if isinstance(head, Slot) and head.may_block:
            self.abandon()  # like Redis: the client may have disconnected
        elif self.is_serving and not self._has_more:
            self.is_leaving = True

    def _has_due(self) -> bool:
        """Whether the first reply is ready, or is a read whose turn has come."""
        if not self.owed:
            return False
        head = self.owed[0]
        return (
            isinstance(head, bytes)
            or head.encoded is not None
            or (isinstance(head, ReadSlot) and head.is_ready)
        )

    def _send_due(self) -> None:
        if self._sent_in != self._turn.number:
            self._just_sent_bytes, self._sent_in = 0, self._turn.number
        owed = self.owed
        due: list[bytes] = []
        due_bytes = 0
        while owed:
            head = owed[0]
            if isinstance(head, bytes):
                self.unanswered -= 1
                due.append(head)
                due_bytes += len(head)
            else:
                if head.encoded is None and not self._do(head, due_bytes):
                    break
                assert head.encoded is not None, "a read that was done has filled its slot"
                if len(head.encoded) >= _COUNTED_BYTES and self._send_part(head, due):
                    due_bytes = sum(map(len, due))
                    break
                assert isinstance(head.encoded, bytes), "it is the last part"
                self.unanswered -= len(head.requests)
                self._figures.answered.append(head)
                if self.open_reads and self.open_reads[0] is head:
                    self.open_reads.popleft()
                due.append(head.encoded)
                due_bytes += len(head.encoded)
                if isinstance(head, ReadSlot) and head.rest is not None:
                    owed[0] = head.rest
                    self.open_reads.appendleft(head.rest)
                    continue
            owed.popleft()
        if not owed:
            self._owed_bytes = self._parser.buffered_bytes
            if self._held_bytes:
                self._count_held()
        if self._reply_filter is not None:
            due = self._reply_filter.wanted(due)
            due_bytes = sum(map(len, due))
        if due_bytes:
            if self.unsent_bytes:
                self.unsent_bytes += due_bytes
            self._just_sent_bytes += due_bytes
            self._figures.sent_count += 1
            self._figures.sent_bytes += due_bytes
            is_last = self.is_leaving and not owed
            self._switchboard.transmit(self.id, b"".join(due), is_last=is_last)

    def _do(self, slot: Slot, due_bytes: int) -> bool:
        """Do reads whose turn has come, as far as there is room for their replies."""
        if not isinstance(slot, ReadSlot) or not slot.is_ready:
            if slot is self.waiter and self.waiter is not None:
                self.waiter.have_turn()
            elif isinstance(slot, DeferredSlot):
                slot.have_turn()
            return slot.encoded is not None
        room_bytes = self._limits.output_soft_bytes - self.unsent_bytes
        room_bytes -= self._just_sent_bytes + due_bytes
        if not self.open_reads or self.open_reads[0] is not slot:
            # The reads are in the batch of a later write, so all of them come before that write.
            return self._owner.read(slot, _WHOLE)
        if room_bytes >= 0:
            is_done = self._owner.read(slot, room_bytes)
            if slot.is_settled:
                self._let_overtake(slot)
            return is_done
        if self.unsent_bytes <= self._limits.output_soft_bytes:
            self._hold_back()  # there may be room in the next turn
        return False

    def _hold_back(self) -> None:
        """Continue in the next turn, after other clients."""
        if not self._is_held_back:
            self._is_held_back = True
            self._owner.timers.call_in(0, self.go_on)

    def _send_part(self, slot: Slot, due: list[bytes]) -> bool:
        """Send the next part of a long reply; return whether there is more for later turns."""
        reply = slot.encoded
        assert reply is not None, "it was written"
        if slot is self._half_sent:
            self._count_held()
        elif isinstance(slot, ReadSlot) and not self._owner.has_room_for(len(reply)):
            slot.encoded = None  # the client can repeat a read, but not a write
            slot.refuse(errors.CLIENTS_TOO_LARGE)
            return False
        if isinstance(reply, bytes):
            return False
        self._half_sent = slot
        if self._is_held_back or self.unsent_bytes > self._limits.output_soft_bytes:
            return True  # the world will say when the output has left
        if self._reply_filter is not None:  # the filter needs whole replies
            slot.encoded = reply.take(len(reply))
        else:
            part = reply.take(PART_BYTES)
            if reply:
                due.append(part)
                self._hold_back()
                return True
            slot.encoded = part
        self._half_sent = None
        return False

    def _let_overtake(self, slot: ReadSlot) -> None:
        """Let later writes be done while the reply to a settled read is still being written."""
        self.open_reads.popleft()
        if slot.rest is not None:
            self.owed.insert(1, slot.rest)
            self.open_reads.appendleft(slot.rest)
            slot.rest = None

    def _can_take(self) -> bool:
        return self.is_serving and not self.is_leaving and not self._is_full()

    def _is_full(self) -> bool:
        return (
            self.unanswered >= self._limits.pipeline_commands_max
            or (bool(self.owed) and self._owed_bytes > self._limits.pipeline_bytes_max)
            or self.unsent_bytes > self._limits.output_soft_bytes
        )

    def _mind_the_output(self) -> None:
        limits = self._limits
        hears_others = self.subscriptions or self.is_monitoring
        unsent_max = UNREAD_MESSAGES_BYTES_MAX if hears_others else limits.output_hard_bytes
        if self.unsent_bytes > unsent_max:
            self._owner.hang_up(self, "too many bytes of its replies are unread")
        elif self._is_full():
            if not self._is_paused:
                self._is_paused = True
                self._switchboard.pause_reading(self.id)
        elif self._is_paused and (
            self.unsent_bytes * 2 <= self._limits.output_soft_bytes
            and self.unanswered * 2 <= self._limits.pipeline_commands_max
            and (not self.owed or self._owed_bytes * 2 <= self._limits.pipeline_bytes_max)
        ):
            self._is_paused = False
            self._switchboard.resume_reading(self.id)


Answer: TypeAlias = Callable[[ClientConnection, Request], Reply]
"""Answers a command at once."""

Serve: TypeAlias = Callable[[ClientConnection, Request], None]
"""Serves a command: replies, or promises to."""


def _new_parser(limits: Limits) -> RequestParser:
    return RequestParser(
        RequestLimits(
            arguments_max=limits.request_bytes_max // _ARGUMENT_BYTES,
            bulk_bytes_max=limits.bulk_bytes_max,
            request_bytes_max=limits.request_bytes_max,
        )
    )


def _is_to_be_made(owed: Slot | bytes) -> bool:
    is_open = isinstance(owed, Slot) and owed.encoded is None
    return is_open and not (isinstance(owed, ReadSlot) and owed.is_settled)
