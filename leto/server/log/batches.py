"""Group commit: the writes of this node's clients, on their way into the log.

Responsible for the batch that waits, for the batches that were sent and whose result is open, and for what happens to
each. The leader puts its own batches and those of other nodes (`forwarder`) into entries (`proposer`). While one batch is
under way, the next one grows; it grows a moment longer if clients that were just answered are about to write again
(`returning`).

A batch also has the reads that came on a connection between two writes. They are not in its bytes: this node does them
between the two writes when it applies the batch. The entry was made after the reads came, so they see every
write that was acknowledged before (§6.4), and need no request to the core.

The log tells what happened to a batch, even if the leader was lost. A batch names the term in which the leader may propose
it, and terms in the log only grow. So when an entry of a later term is applied, a batch that the log has not shown was
not done. It waits again, before all newer writes.

Invariants:
    1. Commands of one connection are applied in the order in which they came.
    2. A batch that waits is certainly not applied. A write is never sent again once its client has an answer, or has left
       and would have an answer by now.
    3. A batch exceeds `batch_bytes_max` by less than one run, and an entry exceeds it by less than one batch. So every
       node can take each entry.
    4. A snapshot does not tell which entries it replaces: the result of batches that were under way stays unknown.
"""

from collections import deque
from collections.abc import Callable
from typing import Final, TypeAlias

from leto.raft.types import Micros, Term
from leto.resp import ErrorReply, encode_requests
from leto.ropes import Body, Rope
from leto.server.host.turn import Turn
from leto.server.log import errors
from leto.server.log.batch_linger import WRITES, BatchLinger
from leto.server.log.entries import encode_ticket
from leto.server.log.pending import PendingRead, PendingReply, PendingWrite, Requester
from leto.server.settings import Limits

FAR_FUTURE_US: Final = 1 << 62
"""Later than the time of any run."""

LINGER_MAX_US: Final = 500
"""How long a batch grows at most, though it could be sent: less than an entry takes."""

APPEND_TIMEOUT_MS: Final = 8_000
"""The time from a batch's first sending until the log has it, or never will.

The manual promises ten seconds. After that, a write with an unknown result cannot overwrite a newer one.
"""

_SCRIPT_SUSPECT_AGE_US: Final = 100_000  # scripts that are younger have not blocked a lost leader

WriteCheck: TypeAlias = Callable[[PendingWrite], ErrorReply | None]
"""Says why a run must not be sent again, or None."""


def check_current_permissions(slot: PendingWrite) -> ErrorReply | None:
    """Check the run against today's rules for its user."""
    return slot.connection.check_permissions(slot)


def _accept_all(_slot: PendingWrite) -> None:
    """There is no objection."""


def _reject_scripts(slot: PendingWrite) -> ErrorReply | None:
    """Do not send scripts to the next leader that may have blocked the last one."""
    return errors.SCRIPT_LOST_WITH_LEADER if slot.has_scripts else None


class Batch:
    """Runs of commands, in the order in which they will be applied."""

    __slots__ = (
        "batch_id",
        "bodies",
        "closed_loop_count",
        "command_count",
        "has_scripts",
        "may_grow",
        "pending_replies",
        "sent_at",
        "size_bytes",
        "term",
        "unpacked_bytes_max",
    )

    def __init__(self) -> None:
        self.pending_replies: list[PendingReply] = []
        self.bodies: list[Body] = []  # of each; empty for a read
        self.size_bytes = 0
        self.command_count = 0
        self.may_grow = False  # a command may make the data larger
        self.has_scripts = False  # the log may hold other requests in their place
        self.closed_loop_count = 0  # runs of clients that are likely to write again at once
        self.unpacked_bytes_max = 0  # the most by which dumps in it can add to the data
        # These three are set when the batch is sent.
        self.batch_id = 0
        self.term: Term = 0  # the only one in which it may be proposed
        self.sent_at: Micros = 0

    def append(self, slot: PendingReply, body: Body) -> None:
        """Add a run with its encoded commands."""
        self.pending_replies.append(slot)
        self.bodies.append(body)
        self.size_bytes += len(body)
        if isinstance(slot, PendingWrite):
            self.command_count += len(slot.requests)
            self.closed_loop_count += slot.connection.is_closed_loop[WRITES]
            self.may_grow = self.may_grow or slot.may_grow
            self.has_scripts = self.has_scripts or slot.has_scripts

    def split_off(self, bytes_max: int) -> "Batch":
        """Keep as many runs as one batch may have, at least one; return the rest."""
        rest = Batch()
        if self.size_bytes <= bytes_max:
            return rest
        slots, bodies = self.pending_replies, self.bodies
        self.pending_replies, self.bodies, self.size_bytes, self.command_count = [], [], 0, 0
        self.may_grow = self.has_scripts = False
        self.closed_loop_count = 0
        for slot, body in zip(slots, bodies, strict=True):
            batch = self if self.size_bytes < bytes_max and not rest.pending_replies else rest
            batch.append(slot, body)
        return rest


class WriteBatcher:
    """The batch that waits, and the batches that were sent.

    Args:
        turn: tells the time.
        limits: how large a batch becomes, and how long clients wait.
        life: a random number that names this process.
    """

    def __init__(self, turn: Turn, limits: Limits, incarnation: int) -> None:
        self.incarnation = incarnation
        self._turn = turn
        self._limits = limits
        self.open_batch = Batch()
        self._in_flight: dict[int, Batch] = {}  # those without a result, by number, in order
        self._unticketed_ids: deque[int] = deque()  # the numbers of sent batches without tickets
        self._last_batch_id = 0  # of all sent batches
        self.applied_term: Term = 0  # of the last applied entry
        self._linger = BatchLinger(WRITES)
        self._lingering_since: Micros | None = None  # since when the batch could have been sent

    @property
    def has_in_flight(self) -> bool:
        """Whether the result of a sent batch is open."""
        return bool(self._in_flight)

    @property
    def unpacked_bytes_max(self) -> int:
        """The most by which all dumps that are under way can add to the data."""
        sent = sum([batch.unpacked_bytes_max for batch in self._in_flight.values()])
        return self.open_batch.unpacked_bytes_max + sent

    @property
    def is_full(self) -> bool:
        """Whether to send the waiting batch even if the disk is busy."""
        waiting = self.open_batch
        return (
            waiting.size_bytes >= self._limits.batch_bytes_max
            or waiting.command_count >= self._limits.batch_commands_max
        )

    def add(self, slot: PendingWrite, body: Body, *, may_grow: bool = True) -> None:
        """Add a run of writes with its encoded commands, after the open reads of its connection."""
        waiting = self.open_batch
        unbatched_reads = slot.connection.unbatched_reads
        if unbatched_reads:
            for read in unbatched_reads:
                waiting.append(read, b"")
            unbatched_reads.clear()
        slot.may_grow = may_grow
        self._linger.on_request(slot.connection, self._turn.now)
        waiting.append(slot, body)

    def add_first(self, slot: PendingWrite) -> None:
        """Add writes of the node itself, before all others."""
        first, slot.may_grow = Batch(), False
        first.append(slot, encode_requests(slot.requests))
        self._rebuild_open_batch(_accept_all, first, self.open_batch)

    def stop_expecting(self, client: Requester) -> None:
        """A client waits for something else: do not wait for its next write."""
        self._linger.stop_expecting(client)

    def linger_deadline(self, now: Micros) -> Micros | None:
        """The time until which the waiting batch should grow; None: send it now."""
        on_their_way = (
            sum([batch.closed_loop_count for batch in self._in_flight.values()])
            if self._in_flight
            else 0
        )
        if (
            self._linger.should_linger(len(self.open_batch.pending_replies), on_their_way)
            and not self.is_full
        ):
            if self._lingering_since is None:
                self._lingering_since = now
            if now < self._lingering_since + LINGER_MAX_US:
                return self._lingering_since + LINGER_MAX_US
        self._lingering_since = None
        return None

    # --- sent batches --------------------------------------------------------------------

    def seal(self, term: Term) -> Batch:
        """Take the waiting batch: the leader may propose it in this term only."""
        batch = self.open_batch
        self.open_batch = batch.split_off(self._limits.batch_bytes_max)
        self._last_batch_id += 1
        batch.batch_id, batch.term, batch.sent_at = self._last_batch_id, term, self._turn.now
        self._in_flight[batch.batch_id] = batch
        return batch

    def find_in_flight(self, number: int) -> Batch | None:
        """The sent batch of that number; None if its result is known."""
        return self._in_flight.get(number)

    def has_abandoned_write(self, batch: Batch) -> bool:
        """Whether a write of this batch must not be sent again."""
        asked_by = self._abandon_cutoff
        return any(slot.is_abandoned(asked_by) for slot in batch.pending_replies)

    @property
    def _abandon_cutoff(self) -> Micros:
        """Clients whose requests came by then would have an answer by now."""
        return self._turn.now - self._limits.reply_within_us

    def encode(self, batch: Batch) -> Rope:
        """The bytes of a batch for the log."""
        return Rope(
            (encode_ticket(self.incarnation, batch.batch_id, batch.size_bytes), *batch.bodies)
        )

    def encode_without_ticket(self, batch: Batch) -> Rope:
        """The bytes of a batch without its ticket, for nodes whose machines do not know tickets.

        In this term only this node, as the leader, puts such batches into entries, so their order identifies them.
        """
        self._unticketed_ids.append(batch.batch_id)
        return Rope(batch.bodies)

    def take_committed(self, number: int) -> Batch | None:
        """The log has this batch, and its commands are being applied."""
        batch = self._in_flight.pop(number, None)
        if batch is not None:
            self._linger.on_replies_sent(
                [slot.connection for slot in batch.pending_replies], self._turn.now
            )
        return batch

    def take_unticketed(self, term: Term) -> Batch | None:
        """The log has a batch without a ticket, of this term: return it if this node has sent it."""
        while self._unticketed_ids:
            batch = self._in_flight.get(self._unticketed_ids[0])
            if batch is not None and batch.term != term:
                return None
            number = self._unticketed_ids.popleft()
            if batch is not None:
                return self.take_committed(number)
        return None

    def on_term_applied(self, term: Term) -> None:
        """An entry of a new term has been applied: batches of earlier terms were not done."""
        self.applied_term = term
        lost = [batch for batch in self._in_flight.values() if batch.term < term]
        suspects_by = self._turn.now - _SCRIPT_SUSPECT_AGE_US
        for batch in reversed(lost):
            self.requeue(batch, _reject_scripts if batch.sent_at <= suspects_by else _accept_all)

    def requeue(self, batch: Batch, check: WriteCheck = _accept_all) -> None:
        """The log will never have this batch: send it again, before all others.

        Runs to which there is an objection are refused instead.
        """
        del self._in_flight[batch.batch_id]
        self._rebuild_open_batch(check, batch, self.open_batch)

    def requeue_all(self) -> None:
        """The log will never have any of the sent batches: send them again, in their order."""
        for batch in reversed(list(self._in_flight.values())):
            self.requeue(batch)

    def drop_abandoned(self) -> None:
        """Take the writes out of the waiting batch that have an answer, so that they are never sent."""
        self._rebuild_open_batch(_accept_all, self.open_batch)

    def reject(self, batch: Batch, error: ErrorReply) -> None:
        """The log will never have this batch: tell its clients why."""
        self.requeue(batch, lambda _slot: error)

    def reject_unsent(self, error: ErrorReply, cutoff: int = FAR_FUTURE_US) -> None:
        """Refuse the waiting writes that came by then."""
        self._rebuild_open_batch(
            lambda slot: error if slot.received_at <= cutoff else None, self.open_batch
        )

    def on_users_changed(self) -> None:
        """Refuse the waiting writes that their users may not send any more."""
        self._rebuild_open_batch(check_current_permissions, self.open_batch)

    def _rebuild_open_batch(self, objection_to: WriteCheck, *batches: Batch) -> None:
        """Make a new waiting batch from the runs of these, without those that were given up.

        The objection concerns only the first batch: runs to which there is one are refused.
        """
        self.open_batch = waiting = Batch()
        given_up_by = self._abandon_cutoff
        for batch in batches:
            for slot, body in zip(batch.pending_replies, batch.bodies, strict=True):
                if slot.is_abandoned(given_up_by):
                    slot.reject(errors.NOT_PROPOSED)
                    continue
                error = objection_to(slot) if isinstance(slot, PendingWrite) else None
                if error is not None:
                    slot.reject(error)
                else:
                    waiting.append(slot, body)
            objection_to = _accept_all
        self._release_reads()
        self.open_batch.unpacked_bytes_max = sum([batch.unpacked_bytes_max for batch in batches])

    def _release_reads(self) -> None:
        """Return reads to their connection if no later write of it is left in the waiting batch."""
        batch, self.open_batch = self.open_batch, Batch()
        # A blocking pop writes under another requester, which shares the connection's `unbatched_reads`.
        last_writes = {
            id(slot.connection.unbatched_reads): place
            for place, slot in enumerate(batch.pending_replies)
            if isinstance(slot, PendingWrite)
        }
        released: dict[Requester, list[PendingRead]] = {}
        for place, (slot, body) in enumerate(zip(batch.pending_replies, batch.bodies, strict=True)):
            last_write = last_writes.get(id(slot.connection.unbatched_reads), -1)
            if isinstance(slot, PendingRead) and place > last_write:
                released.setdefault(slot.connection, []).append(slot)
            else:
                self.open_batch.append(slot, body)
        for reader, reads in released.items():
            reader.restore_unbatched_reads(reads)

    # --- unknown results -------------------------------------------------------------------

    def time_out_in_flight(self, asked_by: int) -> None:
        """There is no leader: answer the sent writes that came by then, whose result is unknown."""
        for batch in self._in_flight.values():
            for slot in batch.pending_replies:
                if slot.received_at <= asked_by:
                    slot.reject(slot.timeout_error)

    def on_snapshot_restored(self, term: Term) -> None:
        """A snapshot has replaced entries up to this term: the result of sent batches is unknown."""
        self.applied_term = term
        sent, self._in_flight = self._in_flight, {}
        self._unticketed_ids.clear()
        for batch in sent.values():
            for slot in batch.pending_replies:
                slot.reject(slot.timeout_error)
