"""BLPOP and similar commands: clients that wait for an element.

Responsible for the queue of clients at each key, and for their timeouts. Elements are taken through the log, like all writes. When
a key has an element, the first client in its queue makes an attempt: a command that does not wait. If another client's
command was faster, the client continues to wait.

Each node serves its own clients, so no node knows which client of all nodes came first, and the leader's attempt is always the
fastest. To be fair, a node counts the attempts of other nodes that came too late. It then leaves as many of the next elements to
them, by waiting for a moment before its own attempt.

Invariants:
    1. Every waiting client gets one answer: an element; null when its time is up; or an error when this node stops, does not
       take writes any more, or has given the key to another group. If an attempt stays undecided, the answer is UNKNOWN.
    2. If a client has disconnected when its attempt takes an element, the element is put back at its end of the list, and
       the next client gets it. The key keeps its expiry. (BLMOVE has moved the element: it stays there.)
"""

from collections.abc import Callable
from functools import partial
from typing import Final, TypeAlias

import attrs

from leto.kv import Blocking, KeyValueMachine, in_database, undo_with_expiry
from leto.kv.errors import BUSY_KEY
from leto.kv.groups.slots import slot_in
from leto.kv.groups.table import is_moved
from leto.log_words import DATABASE
from leto.raft.types import Micros
from leto.resp import NULL_ARRAY, ErrorReply, Reply, Request, Simple, encode_requests
from leto.server.clients.connections import ClientConnection
from leto.server.groups.groups import Groups
from leto.server.host.timers import Alarm, Timers
from leto.server.log.batches import FOR_EVER, Batches
from leto.server.log.errors import (
    DISK_FULL,
    DISK_FULL_HERE,
    DISKS_FULL,
    NO_READ,
    UNKNOWN,
    may_be_asked_again,
)
from leto.server.log.slots import BlockedSlot, NoClient, WriteSlot

UNBLOCKED: Final = ErrorReply("UNBLOCKED client unblocked via CLIENT UNBLOCK")
LEADS_NO_MORE: Final = ErrorReply(
    "UNBLOCKED force unblock from blocking operation, this node does not lead any more"
)
_NO_KEY: Final = Simple("none")
_COURTESY_US: Final = 20_000  # followers may apply a push 10 ms later
_COURTESIES_MAX: Final = 8
_TAKEN_MAX: Final = 1_000

WhenRecent: TypeAlias = Callable[[Callable[[], None]], None]
"""Calls a function once this node has applied all writes that are acknowledged by now, or knows no leader."""


class Waiter(BlockedSlot):
    """The slot of a waiting client; `number`: its database."""

    __slots__ = (
        "alarm",
        "blocking",
        "client",
        "due_ms",
        "is_trying",
        "last_ids",
        "missed",
        "number",
        "offered",
        "retry",
        "timeout_ms",
        "verdict",
        "waiting",
    )

    def __init__(
        self, waiting: "Waiting", connection: ClientConnection, request: Request, blocking: Blocking
    ) -> None:
        super().__init__(connection, [request], waiting.timers.now)
        self.waiting = waiting
        self.client = connection
        self.blocking = blocking
        self.number = connection.database
        self.timeout_ms = 0  # if the timeout has not begun yet
        self.alarm = Alarm(waiting.timers, lambda: self.waiting.end_in_vain(self))
        self.retry = Alarm(waiting.timers, lambda: self.waiting.try_again(self))
        self.is_trying = False  # an attempt is under way
        self.offered: Request = ()  # the keys of the attempt
        self.due_ms: dict[bytes, int] = {}  # the expiry of these keys when the attempt began
        self.last_ids: dict[bytes, bytes | None] = {}  # of streams, after the last attempt
        self.missed: dict[bytes, None] = {}  # keys that have changed since the attempt was proposed
        # The answer if the attempt finds nothing; None: continue to wait.
        self.verdict: Reply = None

    @property
    def may_block(self) -> bool:
        """Whether the client waits without an attempt under way."""
        return not self.is_trying

    def have_turn(self) -> None:
        """All earlier requests of the client are answered: the timeout begins."""
        if self.timeout_ms:
            self.alarm.set_in(self.timeout_ms * 1000)
            self.timeout_ms = 0

    def drop(self) -> None:
        """The client has disconnected."""
        super().drop()
        self.waiting.forget(self)

    def end(self, verdict: Reply) -> None:
        """Answer, but first wait for an attempt that is under way: it may have taken an element."""
        if not self.is_trying:
            self.waiting.answer(self, verdict)
        elif self.verdict is None:
            self.verdict = verdict
            self.alarm.set_in(self.waiting.patience_us)
        else:
            # Null would promise that nothing was taken, but this node may die before it has put the element back.
            self.waiting.answer(self, self.verdict if self.blocking.only_reads else self.late)


class Attempt(WriteSlot):
    """A command that takes an element for a waiting client."""

    __slots__ = ("_waiter",)

    def __init__(self, waiter: Waiter, request: Request) -> None:
        # The command must not overtake the client's earlier reads.
        asker = NoClient(waiter.client.open_reads)
        super().__init__(asker, [request], FOR_EVER)  # the client's own timeout counts
        self._waiter = waiter

    def is_given_up(self, asked_by: Micros) -> bool:
        """Whether the client has an answer, or has disconnected."""
        return self._waiter.encoded is not None or super().is_given_up(asked_by)


@attrs.define(eq=False)
class Waiting:
    """The waiting clients of this node."""

    timers: Timers
    _machine: KeyValueMachine
    _batches: Batches
    _when_recent: WhenRecent
    patience_us: Micros  # how long to wait for an attempt after the client's timeout
    _groups: Groups
    # By key, the first client first.
    _waiters: dict[tuple[int, bytes], dict[Waiter, None]] = attrs.field(factory=dict, init=False)
    # The keys that are being offered.
    _changed: list[tuple[int, bytes]] = attrs.field(factory=list, init=False)
    # Keys from which clients of this node have taken elements, with the number of other nodes' late attempts.
    _taken: dict[tuple[int, bytes], int] = attrs.field(factory=dict, init=False)

    def begin(self, connection: ClientConnection, request: Request) -> None:
        """Let a client wait for an element."""
        taken_apart = self._machine.take_apart(connection.database, request)
        if isinstance(taken_apart, ErrorReply):
            connection.reply(taken_apart)
            return
        blocking, timeout_ms = taken_apart
        connection.stop_serving()
        waiter = connection.waiter = Waiter(self, connection, request, blocking)
        connection.owe(waiter)
        self._batches.expect_none_of(connection)
        for key in blocking.keys:
            self._waiters.setdefault((waiter.number, key), {})[waiter] = None
            self._machine.await_key(waiter.number, key)
        waiter.timeout_ms = timeout_ms
        if connection.owed[0] is waiter:
            waiter.have_turn()
        if blocking.takes_nothing:
            self._try(waiter, blocking.keys)
            return
        for key in blocking.keys:
            type_name = self._machine.type_of(waiter.number, key)
            if type_name == blocking.type_name:
                self._let_take(waiter.number, key)  # the first client in the queue takes it
                return
            if type_name != _NO_KEY:
                # The attempt returns the error about the wrong type.
                self._try(waiter, blocking.keys)
                return

    def keys_changed(self) -> None:
        """Entries were applied: offer new elements to the clients that wait for them."""
        if self._waiters:
            self._changed = self._machine.take_changed()
            for number, key in self._changed:
                for waiter in self._waiters.get((number, key), ()):
                    if waiter.is_trying:
                        waiter.missed[key] = None
                self._offer(number, key)
            self._changed = []

    def others_came_in_vain(self, request: Request) -> None:
        """An attempt of another node's client has found nothing."""
        if self._taken:
            number = int(request[1]) if request[0] == DATABASE else 0
            for word in request:
                others = self._taken.get((number, word))
                if others is not None and others < _COURTESIES_MAX:
                    self._taken[number, word] = others + 1

    def end_in_vain(self, waiter: Waiter) -> None:
        """A client's time is up: answer null, unless there is an element for the client.

        Another node may have acknowledged a push that this node has not applied yet, so this node catches up first.
        """
        if waiter.is_trying or waiter.verdict is not None:
            waiter.end(NULL_ARRAY)
            return
        waiter.verdict = NULL_ARRAY
        waiter.alarm.set_in(self.patience_us)
        self._when_recent(partial(self._end_if_vain, waiter))

    def _end_if_vain(self, waiter: Waiter) -> None:
        if waiter.is_trying or waiter.encoded is not None:
            return
        ready = [key for key in waiter.blocking.keys if self._has_something(waiter, key)]
        if ready:
            self._try(waiter, tuple(ready))
        else:
            self.answer(waiter, NULL_ARRAY)

    def end_all(self, error: ErrorReply) -> None:
        """Answer all waiting clients with this error."""
        for waiter in self._all():
            waiter.end(error)

    def end_foreign(self) -> None:
        """The slots of this group have changed: answer the clients that wait for keys of another group."""
        for waiter in self._all():
            objection = self._groups.directing.objection_to_slot(slot_in(waiter.requests[0]))
            if objection is not None:
                waiter.end(objection)

    def _all(self) -> list[Waiter]:
        return list({waiter: None for queue in self._waiters.values() for waiter in queue})

    def answer(self, waiter: Waiter, reply: Reply) -> None:
        """Answer a client, which then does not wait any more."""
        self.forget(waiter)
        waiter.fill([reply])
        if waiter.encoded is not None:  # or the client waits at another group now
            waiter.client.go_on_serving()

    def forget(self, waiter: Waiter) -> None:
        """Remove a client from all queues."""
        waiter.client.waiter = None
        waiter.alarm.set(None)
        for key in waiter.blocking.keys:
            queue = self._waiters.get((waiter.number, key), {})
            queue.pop(waiter, None)
            if not queue and self._waiters.pop((waiter.number, key), None) is not None:
                self._machine.forget_key(waiter.number, key)

    def _offer(self, number: int, key: bytes) -> None:
        """Offer the elements of a key to clients of this node, perhaps after those of other nodes."""
        if self._taken.get((number, key)):
            self._taken[number, key] -= 1
            self.timers.call_in(_COURTESY_US, lambda: self._let_take(number, key))
        else:
            self._let_take(number, key)

    def _let_take(self, number: int, key: bytes) -> None:
        """Start the attempt of the first client that waits for this key without one.

        If the attempts take nothing, start those of all clients.
        """
        for waiter in self._waiters.get((number, key), ()):
            if waiter.is_trying or not self._has_something(waiter, key):
                continue
            if not waiter.blocking.takes_nothing:
                self._try(waiter, self._ready(waiter, key))
                return
            self._try(waiter, (key,))

    def _ready(self, waiter: Waiter, key: bytes) -> Request:
        """The keys that may have an element for a client; the key that changed first comes first."""
        awaited = waiter.blocking.keys
        if len(awaited) == 1:
            return awaited
        changed = [one for number, one in self._changed if number == waiter.number]
        candidates = dict.fromkeys([*changed, key, *awaited])
        return tuple(
            [one for one in candidates if one in awaited and self._has_something(waiter, one)]
        )

    def _has_something(self, waiter: Waiter, key: bytes) -> bool:
        """Whether an attempt may succeed.

        For a stream, only a new last id shows that there is a new entry: the attempts of consumers change the stream, too.
        """
        if waiter.blocking.takes_nothing:
            last_id = self._last_id_of(waiter, key)
            if last_id is None and waiter.blocking.group is None:
                return False  # the key does not exist: it may become a stream again
            return key not in waiter.last_ids or last_id != waiter.last_ids[key]
        return self._machine.type_of(waiter.number, key) == waiter.blocking.type_name

    def _last_id_of(self, waiter: Waiter, key: bytes) -> bytes | None:
        return self._machine.last_id_of(waiter.number, key, waiter.blocking.group)

    def _try(self, waiter: Waiter, keys: Request) -> None:
        waiter.is_trying, waiter.offered = True, keys
        due_ms = [(key, self._machine.due_ms_of(waiter.number, key)) for key in keys]
        waiter.due_ms = {key: due for key, due in due_ms if due is not None}
        slot = Attempt(waiter, in_database(waiter.number, waiter.blocking.attempt(keys)))
        slot.then = partial(self._attempted, waiter, slot.requests[0])
        self._propose(slot)

    def _attempted(self, waiter: Waiter, request: Request, found: Reply) -> Reply:
        """A full disk refuses no read: such an attempt is made again, without the log."""
        if waiter.blocking.only_reads and found in (DISK_FULL, DISKS_FULL, DISK_FULL_HERE):
            self._when_recent(partial(self._read, waiter, request))
            return found
        return self._tried(waiter, found)

    def _read(self, waiter: Waiter, request: Request) -> None:
        machine = self._machine
        self._tried(waiter, NO_READ if machine.is_restoring else machine.read(request, 0))

    def _tried(self, waiter: Waiter, found: Reply) -> Reply:
        """An attempt has taken an element, found nothing, or failed."""
        waiter.is_trying = False
        if isinstance(found, ErrorReply) and (
            may_be_asked_again(found) or (found == UNKNOWN and waiter.blocking.only_reads)
        ):
            if waiter.verdict not in (None, NULL_ARRAY) and waiter.encoded is None:
                self.answer(waiter, waiter.verdict)
            # One alarm for all refusals: `try_again` may start two attempts.
            waiter.retry.set_earlier(self.timers.now + _COURTESY_US)
            return found
        if found is None or found is NULL_ARRAY:
            for key in waiter.offered:
                self._taken.pop((waiter.number, key), None)  # another node was faster
        if waiter.blocking.takes_nothing:
            waiter.last_ids = {key: self._last_id_of(waiter, key) for key in waiter.blocking.keys}
        ready = [key for key in waiter.missed if self._has_something(waiter, key)]
        waiter.missed = {}
        if waiter.encoded is not None:  # the client has disconnected
            self._give_back(waiter, found)
        elif found is not None and found != NULL_ARRAY:
            if not waiter.blocking.takes_nothing:
                self._remember_taken(waiter.number, waiter.offered[0])
            self.answer(waiter, waiter.blocking.reply(found))
            # The attempt took from one key only, so the other keys may still have elements.
            left = waiter.blocking.keys if isinstance(found, ErrorReply) else waiter.offered
            for key in left if len(left) > 1 or isinstance(found, ErrorReply) else ():
                self._offer(waiter.number, key)
        elif waiter.verdict is not None:
            self.answer(waiter, waiter.verdict)
        elif ready:
            self._try(waiter, tuple(ready))
        else:
            waiter.client.touch()  # the client may have ended its input
        return found

    def try_again(self, waiter: Waiter) -> None:
        """Offer the keys of a failed attempt again, to this client or the next one."""
        if waiter.verdict is NULL_ARRAY:  # the client's time is up, but the element may be there
            self._when_recent(partial(self._end_if_vain, waiter))
        for key in waiter.offered:
            self._let_take(waiter.number, key)
        if waiter.encoded is None:
            waiter.client.touch()  # the client may have ended its input

    def _give_back(self, waiter: Waiter, found: Reply) -> None:
        undo = waiter.blocking.undo(found)
        if undo is None:
            return
        due_ms = waiter.due_ms.get(undo[1])
        if due_ms is None:
            self._put_back(waiter.number, undo, undo)
        else:
            restore = undo_with_expiry(undo, due_ms, self._machine.command_level)
            self._put_back(waiter.number, restore, undo)

    def _put_back(self, number: int, request: Request, plain: Request) -> None:
        """Put an element back, with the expiry of its key if that is possible; repeat this until a leader has done it."""

        def decided(reply: Reply, *, is_passed_on: bool = False) -> Reply:
            if reply == BUSY_KEY:  # the key exists, and has its own expiry
                self._put_back(number, plain, plain)
            elif is_moved(reply) and not is_passed_on:  # the group has divided since the attempt
                self._groups.passing.write_own(
                    slot.requests[0], partial(decided, is_passed_on=True)
                )
            elif isinstance(reply, ErrorReply) and (may_be_asked_again(reply) or is_moved(reply)):
                again = partial(self._put_back, number, request, plain)
                self.timers.call_in(_COURTESY_US, again)
            return reply

        slot = WriteSlot(NoClient(), [in_database(number, request)], FOR_EVER)
        slot.then = decided
        self._propose(slot)

    def _remember_taken(self, number: int, key: bytes) -> None:
        if len(self._taken) >= _TAKEN_MAX:
            self._taken.clear()
        self._taken[number, key] = 0

    def _propose(self, slot: WriteSlot) -> None:
        self._batches.add(slot, encode_requests(slot.requests), may_grow=False)
