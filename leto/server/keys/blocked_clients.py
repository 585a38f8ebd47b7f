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

from leto.control_commands import DATABASE
from leto.kv import BlockingCommand, KeyValueMachine, in_database, undo_with_expiry
from leto.kv.errors import BUSY_KEY
from leto.kv.sharding.shard_map import is_moved
from leto.kv.sharding.slots import slot_of_request
from leto.raft.types import Micros
from leto.resp import NULL_ARRAY, ErrorReply, Reply, Request, Simple, encode_requests
from leto.server.clients.connections import ClientConnection
from leto.server.host.timers import Timer, Timers
from leto.server.log.batches import FAR_FUTURE_US, WriteBatcher
from leto.server.log.errors import (
    DISK_FULL,
    DISKS_FULL,
    LOCAL_DISK_FULL,
    READ_TIMED_OUT,
    UNKNOWN,
    is_retriable,
)
from leto.server.log.pending import InternalRequester, PendingBlocked, PendingWrite
from leto.server.sharding.manager import ShardManager

UNBLOCKED: Final = ErrorReply("UNBLOCKED client unblocked via CLIENT UNBLOCK")
UNBLOCKED_NOT_LEADER: Final = ErrorReply(
    "UNBLOCKED force unblock from blocking operation, this node does not lead any more"
)
_TYPE_NONE: Final = Simple("none")
_FAIRNESS_DELAY_US: Final = 20_000  # followers may apply a push 10 ms later
_FAIRNESS_DELAYS_MAX: Final = 8
_FAIRNESS_KEYS_MAX: Final = 1_000

ReadBarrier: TypeAlias = Callable[[Callable[[], None]], None]
"""Calls a function once this node has applied all writes that are acknowledged by now, or knows no leader."""


class BlockedClient(PendingBlocked):
    """The slot of a waiting client; `db_index`: its database."""

    __slots__ = (
        "attempted_keys",
        "blocked_clients",
        "changed_during_attempt",
        "client",
        "command",
        "db_index",
        "expires_at_ms",
        "fallback_reply",
        "is_attempt_pending",
        "last_ids",
        "retry_timer",
        "timeout_ms",
        "timeout_timer",
    )

    def __init__(
        self,
        blocked_clients: "BlockedClients",
        connection: ClientConnection,
        request: Request,
        command: BlockingCommand,
    ) -> None:
        super().__init__(connection, [request], blocked_clients.timers.now)
        self.blocked_clients = blocked_clients
        self.client = connection
        self.command = command
        self.db_index = connection.db_index
        self.timeout_ms = 0  # if the timeout has not begun yet
        self.timeout_timer = Timer(
            blocked_clients.timers, lambda: self.blocked_clients.on_block_timeout(self)
        )
        self.retry_timer = Timer(
            blocked_clients.timers, lambda: self.blocked_clients.retry_attempt(self)
        )
        self.is_attempt_pending = False  # an attempt is under way
        self.attempted_keys: Request = ()  # the keys of the attempt
        self.expires_at_ms: dict[bytes, int] = {}  # the expiry of these keys when the attempt began
        self.last_ids: dict[bytes, bytes | None] = {}  # of streams, after the last attempt
        self.changed_during_attempt: dict[
            bytes, None
        ] = {}  # keys that have changed since the attempt was proposed
        # The answer if the attempt finds nothing; None: continue to wait.
        self.fallback_reply: Reply = None

    @property
    def may_block(self) -> bool:
        """Whether the client waits without an attempt under way."""
        return not self.is_attempt_pending

    def on_head_of_queue(self) -> None:
        """All earlier requests of the client are answered: the timeout begins."""
        if self.timeout_ms:
            self.timeout_timer.set_in(self.timeout_ms * 1000)
            self.timeout_ms = 0

    def drop(self) -> None:
        """The client has disconnected."""
        super().drop()
        self.blocked_clients.remove(self)

    def unblock(self, verdict: Reply) -> None:
        """Answer, but first wait for an attempt that is under way: it may have taken an element."""
        if not self.is_attempt_pending:
            self.blocked_clients.reply_and_unblock(self, verdict)
        elif self.fallback_reply is None:
            self.fallback_reply = verdict
            self.timeout_timer.set_in(self.blocked_clients.attempt_timeout_us)
        else:
            # Null would promise that nothing was taken, but this node may die before it has put the element back.
            self.blocked_clients.reply_and_unblock(
                self, self.fallback_reply if self.command.is_read_only else self.timeout_error
            )


class PopAttempt(PendingWrite):
    """A command that takes an element for a waiting client."""

    __slots__ = ("_blocked",)

    def __init__(self, blocked: BlockedClient, request: Request) -> None:
        # The command must not overtake the client's earlier reads.
        asker = InternalRequester(blocked.client.unbatched_reads)
        super().__init__(asker, [request], FAR_FUTURE_US)  # the client's own timeout counts
        self._blocked = blocked

    def is_abandoned(self, cutoff: Micros) -> bool:
        """Whether the client has an answer, or has disconnected."""
        return self._blocked.encoded_reply is not None or super().is_abandoned(cutoff)


@attrs.define(eq=False)
class BlockedClients:
    """The waiting clients of this node."""

    timers: Timers
    _machine: KeyValueMachine
    _batches: WriteBatcher
    _after_read_barrier: ReadBarrier
    attempt_timeout_us: Micros  # how long to wait for an attempt after the client's timeout
    _shard_manager: ShardManager
    # By key, the first client first.
    _queues: dict[tuple[int, bytes], dict[BlockedClient, None]] = attrs.field(
        factory=dict, init=False
    )
    # The keys that are being offered.
    _ready_keys: list[tuple[int, bytes]] = attrs.field(factory=list, init=False)
    # Keys from which clients of this node have taken elements, with the number of other nodes' late attempts.
    _fairness_debts: dict[tuple[int, bytes], int] = attrs.field(factory=dict, init=False)

    def block(self, connection: ClientConnection, request: Request) -> None:
        """Let a client wait for an element."""
        taken_apart = self._machine.parse_blocking(connection.db_index, request)
        if isinstance(taken_apart, ErrorReply):
            connection.reply(taken_apart)
            return
        blocking, timeout_ms = taken_apart
        connection.suspend_requests()
        waiter = connection.blocked = BlockedClient(self, connection, request, blocking)
        connection.add_pending(waiter)
        self._batches.stop_expecting(connection)
        for key in blocking.keys:
            self._queues.setdefault((waiter.db_index, key), {})[waiter] = None
            self._machine.add_blocking_key(waiter.db_index, key)
        waiter.timeout_ms = timeout_ms
        if connection.pending[0] is waiter:
            waiter.on_head_of_queue()
        if blocking.is_stream_read:
            self._start_attempt(waiter, blocking.keys)
            return
        for key in blocking.keys:
            type_name = self._machine.type_of(waiter.db_index, key)
            if type_name == blocking.type_name:
                self._start_next_attempt(
                    waiter.db_index, key
                )  # the first client in the queue takes it
                return
            if type_name != _TYPE_NONE:
                # The attempt returns the error about the wrong type.
                self._start_attempt(waiter, blocking.keys)
                return

    def serve_ready_keys(self) -> None:
        """Entries were applied: offer new elements to the clients that wait for them."""
        if self._queues:
            self._ready_keys = self._machine.pop_ready_keys()
            for number, key in self._ready_keys:
                for waiter in self._queues.get((number, key), ()):
                    if waiter.is_attempt_pending:
                        waiter.changed_during_attempt[key] = None
                self._offer_key(number, key)
            self._ready_keys = []

    def on_remote_empty_pop(self, request: Request) -> None:
        """An attempt of another node's client has found nothing."""
        if self._fairness_debts:
            number = int(request[1]) if request[0] == DATABASE else 0
            for word in request:
                others = self._fairness_debts.get((number, word))
                if others is not None and others < _FAIRNESS_DELAYS_MAX:
                    self._fairness_debts[number, word] = others + 1

    def on_block_timeout(self, waiter: BlockedClient) -> None:
        """A client's time is up: answer null, unless there is an element for the client.

        Another node may have acknowledged a push that this node has not applied yet, so this node catches up first.
        """
        if waiter.is_attempt_pending or waiter.fallback_reply is not None:
            waiter.unblock(NULL_ARRAY)
            return
        waiter.fallback_reply = NULL_ARRAY
        waiter.timeout_timer.set_in(self.attempt_timeout_us)
        self._after_read_barrier(partial(self._time_out_unless_ready, waiter))

    def _time_out_unless_ready(self, waiter: BlockedClient) -> None:
        if waiter.is_attempt_pending or waiter.encoded_reply is not None:
            return
        ready = [key for key in waiter.command.keys if self._may_have_element(waiter, key)]
        if ready:
            self._start_attempt(waiter, tuple(ready))
        else:
            self.reply_and_unblock(waiter, NULL_ARRAY)

    def unblock_all(self, error: ErrorReply) -> None:
        """Answer all waiting clients with this error."""
        for waiter in self._all_blocked():
            waiter.unblock(error)

    def unblock_moved_keys(self) -> None:
        """The slots of this group have changed: answer the clients that wait for keys of another group."""
        for waiter in self._all_blocked():
            rejection = self._shard_manager.redirector.check_slot(
                slot_of_request(waiter.requests[0])
            )
            if rejection is not None:
                waiter.unblock(rejection)

    def _all_blocked(self) -> list[BlockedClient]:
        return list({waiter: None for queue in self._queues.values() for waiter in queue})

    def reply_and_unblock(self, waiter: BlockedClient, reply: Reply) -> None:
        """Answer a client, which then does not wait any more."""
        self.remove(waiter)
        waiter.resolve([reply])
        if waiter.encoded_reply is not None:  # or the client waits at another group now
            waiter.client.resume_requests()

    def remove(self, waiter: BlockedClient) -> None:
        """Remove a client from all queues."""
        waiter.client.blocked = None
        waiter.timeout_timer.set(None)
        for key in waiter.command.keys:
            queue = self._queues.get((waiter.db_index, key), {})
            queue.pop(waiter, None)
            if not queue and self._queues.pop((waiter.db_index, key), None) is not None:
                self._machine.remove_blocking_key(waiter.db_index, key)

    def _offer_key(self, number: int, key: bytes) -> None:
        """Offer the elements of a key to clients of this node, perhaps after those of other nodes."""
        if self._fairness_debts.get((number, key)):
            self._fairness_debts[number, key] -= 1
            self.timers.call_in(_FAIRNESS_DELAY_US, lambda: self._start_next_attempt(number, key))
        else:
            self._start_next_attempt(number, key)

    def _start_next_attempt(self, number: int, key: bytes) -> None:
        """Start the attempt of the first client that waits for this key without one.

        If the attempts take nothing, start those of all clients.
        """
        for waiter in self._queues.get((number, key), ()):
            if waiter.is_attempt_pending or not self._may_have_element(waiter, key):
                continue
            if not waiter.command.is_stream_read:
                self._start_attempt(waiter, self._candidate_keys(waiter, key))
                return
            self._start_attempt(waiter, (key,))

    def _candidate_keys(self, waiter: BlockedClient, key: bytes) -> Request:
        """The keys that may have an element for a client; the key that changed first comes first."""
        awaited = waiter.command.keys
        if len(awaited) == 1:
            return awaited
        changed = [one for number, one in self._ready_keys if number == waiter.db_index]
        candidates = dict.fromkeys([*changed, key, *awaited])
        return tuple(
            [one for one in candidates if one in awaited and self._may_have_element(waiter, one)]
        )

    def _may_have_element(self, waiter: BlockedClient, key: bytes) -> bool:
        """Whether an attempt may succeed.

        For a stream, only a new last id shows that there is a new entry: the attempts of consumers change the stream, too.
        """
        if waiter.command.is_stream_read:
            last_id = self._last_id_of(waiter, key)
            if last_id is None and waiter.command.group is None:
                return False  # the key does not exist: it may become a stream again
            return key not in waiter.last_ids or last_id != waiter.last_ids[key]
        return self._machine.type_of(waiter.db_index, key) == waiter.command.type_name

    def _last_id_of(self, waiter: BlockedClient, key: bytes) -> bytes | None:
        return self._machine.last_stream_id(waiter.db_index, key, waiter.command.group)

    def _start_attempt(self, waiter: BlockedClient, keys: Request) -> None:
        waiter.is_attempt_pending, waiter.attempted_keys = True, keys
        due_ms = [(key, self._machine.key_expires_at_ms(waiter.db_index, key)) for key in keys]
        waiter.expires_at_ms = {key: due for key, due in due_ms if due is not None}
        slot = PopAttempt(
            waiter, in_database(waiter.db_index, waiter.command.nonblocking_request(keys))
        )
        slot.transform = partial(self._on_attempt_reply, waiter, slot.requests[0])
        self._propose(slot)

    def _on_attempt_reply(self, waiter: BlockedClient, request: Request, found: Reply) -> Reply:
        """A full disk refuses no read: such an attempt is made again, without the log."""
        if waiter.command.is_read_only and found in (DISK_FULL, DISKS_FULL, LOCAL_DISK_FULL):
            self._after_read_barrier(partial(self._read_locally, waiter, request))
            return found
        return self._on_attempt_finished(waiter, found)

    def _read_locally(self, waiter: BlockedClient, request: Request) -> None:
        machine = self._machine
        self._on_attempt_finished(
            waiter, READ_TIMED_OUT if machine.is_restoring else machine.read(request, 0)
        )

    def _on_attempt_finished(self, waiter: BlockedClient, found: Reply) -> Reply:
        """An attempt has taken an element, found nothing, or failed."""
        waiter.is_attempt_pending = False
        if isinstance(found, ErrorReply) and (
            is_retriable(found) or (found == UNKNOWN and waiter.command.is_read_only)
        ):
            if waiter.fallback_reply not in (None, NULL_ARRAY) and waiter.encoded_reply is None:
                self.reply_and_unblock(waiter, waiter.fallback_reply)
            # One alarm for all refusals: `retry_attempt` may start two attempts.
            waiter.retry_timer.set_earlier(self.timers.now + _FAIRNESS_DELAY_US)
            return found
        if found is None or found is NULL_ARRAY:
            for key in waiter.attempted_keys:
                self._fairness_debts.pop((waiter.db_index, key), None)  # another node was faster
        if waiter.command.is_stream_read:
            waiter.last_ids = {key: self._last_id_of(waiter, key) for key in waiter.command.keys}
        ready = [
            key for key in waiter.changed_during_attempt if self._may_have_element(waiter, key)
        ]
        waiter.changed_during_attempt = {}
        if waiter.encoded_reply is not None:  # the client has disconnected
            self._undo_pop(waiter, found)
        elif found is not None and found != NULL_ARRAY:
            if not waiter.command.is_stream_read:
                self._record_pop(waiter.db_index, waiter.attempted_keys[0])
            self.reply_and_unblock(waiter, waiter.command.to_client_reply(found))
            # The attempt took from one key only, so the other keys may still have elements.
            left = waiter.command.keys if isinstance(found, ErrorReply) else waiter.attempted_keys
            for key in left if len(left) > 1 or isinstance(found, ErrorReply) else ():
                self._offer_key(waiter.db_index, key)
        elif waiter.fallback_reply is not None:
            self.reply_and_unblock(waiter, waiter.fallback_reply)
        elif ready:
            self._start_attempt(waiter, tuple(ready))
        else:
            waiter.client.schedule_flush()  # the client may have ended its input
        return found

    def retry_attempt(self, waiter: BlockedClient) -> None:
        """Offer the keys of a failed attempt again, to this client or the next one."""
        if (
            waiter.fallback_reply is NULL_ARRAY
        ):  # the client's time is up, but the element may be there
            self._after_read_barrier(partial(self._time_out_unless_ready, waiter))
        for key in waiter.attempted_keys:
            self._start_next_attempt(waiter.db_index, key)
        if waiter.encoded_reply is None:
            waiter.client.schedule_flush()  # the client may have ended its input

    def _undo_pop(self, waiter: BlockedClient, found: Reply) -> None:
        undo = waiter.command.undo_request(found)
        if undo is None:
            return
        due_ms = waiter.expires_at_ms.get(undo[1])
        if due_ms is None:
            self._propose_undo(waiter.db_index, undo, undo)
        else:
            restore = undo_with_expiry(undo, due_ms, self._machine.command_level)
            self._propose_undo(waiter.db_index, restore, undo)

    def _propose_undo(self, number: int, request: Request, plain: Request) -> None:
        """Put an element back, with the expiry of its key if that is possible; repeat this until a leader has done it."""

        def decided(reply: Reply, *, is_passed_on: bool = False) -> Reply:
            if reply == BUSY_KEY:  # the key exists, and has its own expiry
                self._propose_undo(number, plain, plain)
            elif is_moved(reply) and not is_passed_on:  # the group has divided since the attempt
                self._shard_manager.proxy.submit_internal_write(
                    slot.requests[0], partial(decided, is_passed_on=True)
                )
            elif isinstance(reply, ErrorReply) and (is_retriable(reply) or is_moved(reply)):
                again = partial(self._propose_undo, number, request, plain)
                self.timers.call_in(_FAIRNESS_DELAY_US, again)
            return reply

        slot = PendingWrite(InternalRequester(), [in_database(number, request)], FAR_FUTURE_US)
        slot.transform = decided
        self._propose(slot)

    def _record_pop(self, number: int, key: bytes) -> None:
        if len(self._fairness_debts) >= _FAIRNESS_KEYS_MAX:
            self._fairness_debts.clear()
        self._fairness_debts[number, key] = 0

    def _propose(self, slot: PendingWrite) -> None:
        self._batches.add(slot, encode_requests(slot.requests), may_grow=False)
