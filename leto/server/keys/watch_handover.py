"""The handover of a client's watch to the node that decides its transaction.

A `Watch` notices every change of a key, even an undone one, but only on its own node. A transaction
of reads is decided there. One with writes is decided by the leader, just before it is proposed.

So a follower first logs a *barrier*: a transaction without commands, at which every node starts a
watch of the same keys. Up to that entry, the follower has seen their changes itself. From then on,
whichever node leads has seen them. The real transaction names the watch by its id.

Invariants:
    1. A transaction whose watch is unknown to the deciding node is aborted.
    2. A watch ends when its transaction is applied or answered, and otherwise after a timeout.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from leto.control_commands import control_command
from leto.kv import TRANSACTION
from leto.kv.requests.transactions import encode_transaction_in_steps
from leto.kv.storage.watches import ExecWatches
from leto.raft.types import Micros
from leto.resp import NULL_ARRAY, ErrorReply, Reply, encode_long_requests
from leto.server.clients.connection_state import TransactionQueue
from leto.server.clients.connections import ClientConnection
from leto.server.host.host import Host
from leto.server.host.timers import Timer
from leto.server.log import errors
from leto.server.log.log import ReplicatedLog
from leto.server.log.pending import PendingWrite, ReplyHook
from leto.steps import ELEMENTS_AT_ONCE, Steps, run_steps

_SWEEP_INTERVAL_US: Final = 15_000_000  # longer than a write may take to enter the log
_EXEC: Final = (b"EXEC",)


class ExecBarrier(PendingWrite):
    """The transaction without commands that holds back an EXEC. Its client gets no reply."""

    __slots__ = ("_end_watch", "_has_released", "_transaction", "_watch", "timeout_error")

    def __init__(
        self,
        client: ClientConnection,
        transaction: TransactionQueue,
        end_watch: Callable[[], None],
        now: Micros,
    ) -> None:
        super().__init__(client, [_EXEC], now)  # until the watched keys are encoded
        self.sent_commands = [_EXEC]
        self.timeout_error = errors.READ_TIMED_OUT  # the client's transaction has not been sent
        self._watch = client.watch
        self._transaction = transaction
        self._end_watch = end_watch
        self._has_released = False

    def is_dropped(self) -> bool:
        """Return whether the client has left before the release, whose reply is empty too."""
        return not self._has_released and super().is_dropped()

    def resolve(self, replies: Sequence[Reply]) -> None:
        """Release the EXEC, which fails if the tokens have changed."""
        if not self.is_unresolved():
            self._end_watch()  # the EXEC has timed out, or its client is gone
            return
        if replies[0] is NULL_ARRAY and self._watch is not None:
            self._watch.has_changed = True
        self._release()

    def reject(self, error: ErrorReply) -> None:
        """Release the EXEC, which then replies with this error."""
        if self.is_unresolved():
            self._transaction.barrier_error = error
            self._release()

    def _release(self) -> None:
        self._has_released = True
        self.resolve_encoded([])


class WatchHandover:
    """The owner of the watches that have outlasted their EXEC on this node.

    Attributes:
        watches: Those watches. The state machine adds the ones that the log starts.
    """

    def __init__(self, host: Host, log: ReplicatedLog) -> None:
        self._host = host
        self._log = log
        self._id_count = 0
        self._sweep_timer = Timer(host.timers, self._sweep)
        self.watches: Final = ExecWatches(self._schedule_sweep)

    def submit_barrier(self, connection: ClientConnection, queue: TransactionQueue) -> None:
        """Hold back a client's requests until the log has started its watch on every node."""
        now = self._host.turn.now
        queue.barrier_requested_at, queue.watch_id = now, self._new_id()
        barrier = ExecBarrier(connection, queue, partial(self.end, queue.watch_id), now)
        connection.add_exclusive(barrier)
        self._log.deadlines.add_pending(barrier)
        steps = self._encode_and_submit(connection, barrier, queue.watch_id)
        if len(connection.watched_keys) > ELEMENTS_AT_ONCE:
            self._host.background.add(steps, barrier.is_unresolved)
        else:
            run_steps(steps)

    def take_over(self, connection: ClientConnection, queue: TransactionQueue) -> bytes:
        """Return the id of the watch that will decide a client's transaction; empty if none does.

        Unless a barrier has started one, that is the client's own watch, which this call detaches.
        """
        watch = connection.watch
        if watch is None or queue.watch_id:
            return queue.watch_id
        watch_id, connection.watch = self._new_id(), None
        self.watches.add(watch_id, watch)
        return watch_id

    def end(self, watch_id: bytes) -> None:
        """End a watch on every node that has it, unless its transaction has done so."""
        watch = self.watches.end(watch_id)
        if watch is not None and watch.is_on_all_nodes:
            # The caller may be in the middle of a batch, which must not change now.
            self._host.timers.call_in(0, partial(self._submit_end, watch_id))

    def ending(self, watch_id: bytes, reply_hook: ReplyHook) -> ReplyHook:
        """Return a reply hook that also ends the watch, whatever the reply is."""
        return partial(self._end_and_convert, watch_id, reply_hook) if watch_id else reply_hook

    def _end_and_convert(self, watch_id: bytes, reply_hook: ReplyHook, reply: Reply) -> Reply:
        self.end(watch_id)
        return reply_hook(reply)

    def _new_id(self) -> bytes:
        self._id_count += 1
        return b"%x %x" % (self._log.batches.incarnation, self._id_count)

    def _encode_and_submit(
        self, connection: ClientConnection, barrier: ExecBarrier, watch_id: bytes
    ) -> Steps[None]:
        arguments = yield from encode_transaction_in_steps(connection.watched_keys, ())
        barrier.requests = [control_command(TRANSACTION, *arguments, watch_id)]
        body = encode_long_requests(barrier.requests)
        bytes_max = self._host.settings.limits.write_bytes_max
        rejection = self._log.admission.check_write(force_forward=True)
        rejection = connection.unless_held(rejection, _EXEC)
        if rejection is None and len(body) > bytes_max:
            rejection = errors.too_large(len(body), bytes_max)
        if rejection is None:
            self._log.batches.add(barrier, body, may_grow=False)
        else:
            barrier.reject(rejection)

    def _submit_end(self, watch_id: bytes) -> None:
        if self._log.admission.check_write(force_forward=True) is None:
            self._log.batches.submit([control_command(TRANSACTION, b"", b"", watch_id)])

    def _schedule_sweep(self) -> None:
        self._sweep_timer.set_if_earlier(self._host.turn.now + _SWEEP_INTERVAL_US)

    def _sweep(self) -> None:
        """End the watches whose transactions will never come, as after a crash of their node."""
        self.watches.end_old()
        if self.watches:
            self._schedule_sweep()
