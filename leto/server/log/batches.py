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
from leto.server.log.entries import ticket
from leto.server.log.returning import WRITES, Returning
from leto.server.log.slots import ReadSlot, Requester, Slot, WriteSlot
from leto.server.settings import Limits

FOR_EVER: Final = 1 << 62
"""Later than the time of any run."""

GROWS_US: Final = 500
"""How long a batch grows at most, though it could be sent: less than an entry takes."""

PLACED_WITHIN_MS: Final = 8_000
"""The time from a batch's first sending until the log has it, or never will.

The manual promises ten seconds. After that, a write with an unknown result cannot overwrite a newer one.
"""

_SCRIPTS_TAKE_US: Final = 100_000  # scripts that are younger have not blocked a lost leader

Judge: TypeAlias = Callable[[WriteSlot], ErrorReply | None]
"""Says why a run must not be sent again, or None."""


def now_forbidden(slot: WriteSlot) -> ErrorReply | None:
    """Check the run against today's rules for its user."""
    return slot.connection.objection_to(slot)


def _none(_slot: WriteSlot) -> None:
    """There is no objection."""


def _not_again(slot: WriteSlot) -> ErrorReply | None:
    """Do not send scripts to the next leader that may have blocked the last one."""
    return errors.LOST_WITH_LEADER if slot.has_scripts else None


class Batch:
    """Runs of commands, in the order in which they will be applied."""

    __slots__ = (
        "bodies",
        "commands",
        "has_scripts",
        "may_grow",
        "number",
        "quick",
        "sent_at",
        "size_bytes",
        "slots",
        "term",
        "unweighed_bytes",
    )

    def __init__(self) -> None:
        self.slots: list[Slot] = []
        self.bodies: list[Body] = []  # of each; empty for a read
        self.size_bytes = 0
        self.commands = 0
        self.may_grow = False  # a command may make the data larger
        self.has_scripts = False  # the log may hold other requests in their place
        self.quick = 0  # runs of clients that are likely to write again at once
        self.unweighed_bytes = 0  # the most by which dumps in it can add to the data
        # These three are set when the batch is sent.
        self.number = 0
        self.term: Term = 0  # the only one in which it may be proposed
        self.sent_at: Micros = 0

    def hold(self, slot: Slot, body: Body) -> None:
        """Add a run with its encoded commands."""
        self.slots.append(slot)
        self.bodies.append(body)
        self.size_bytes += len(body)
        if isinstance(slot, WriteSlot):
            self.commands += len(slot.requests)
            self.quick += slot.connection.is_quick[WRITES]
            self.may_grow = self.may_grow or slot.may_grow
            self.has_scripts = self.has_scripts or slot.has_scripts

    def cut(self, bytes_max: int) -> "Batch":
        """Keep as many runs as one batch may have, at least one; return the rest."""
        rest = Batch()
        if self.size_bytes <= bytes_max:
            return rest
        slots, bodies = self.slots, self.bodies
        self.slots, self.bodies, self.size_bytes, self.commands = [], [], 0, 0
        self.may_grow = self.has_scripts = False
        self.quick = 0
        for slot, body in zip(slots, bodies, strict=True):
            batch = self if self.size_bytes < bytes_max and not rest.slots else rest
            batch.hold(slot, body)
        return rest


class Batches:
    """The batch that waits, and the batches that were sent.

    Args:
        turn: tells the time.
        limits: how large a batch becomes, and how long clients wait.
        life: a random number that names this process.
    """

    def __init__(self, turn: Turn, limits: Limits, life: int) -> None:
        self.life = life
        self._turn = turn
        self._limits = limits
        self.waiting = Batch()
        self._sent: dict[int, Batch] = {}  # those without a result, by number, in order
        self._unticketed: deque[int] = deque()  # the numbers of sent batches without tickets
        self._count = 0  # of all sent batches
        self.applied_term: Term = 0  # of the last applied entry
        self._returning = Returning(WRITES)
        self._grows_since: Micros | None = None  # since when the batch could have been sent

    @property
    def has_sent(self) -> bool:
        """Whether the result of a sent batch is open."""
        return bool(self._sent)

    @property
    def unweighed_bytes(self) -> int:
        """The most by which all dumps that are under way can add to the data."""
        sent = sum([batch.unweighed_bytes for batch in self._sent.values()])
        return self.waiting.unweighed_bytes + sent

    @property
    def is_full(self) -> bool:
        """Whether to send the waiting batch even if the disk is busy."""
        waiting = self.waiting
        return (
            waiting.size_bytes >= self._limits.batch_bytes_max
            or waiting.commands >= self._limits.batch_commands_max
        )

    def add(self, slot: WriteSlot, body: Body, *, may_grow: bool = True) -> None:
        """Add a run of writes with its encoded commands, after the open reads of its connection."""
        waiting = self.waiting
        open_reads = slot.connection.open_reads
        if open_reads:
            for read in open_reads:
                waiting.hold(read, b"")
            open_reads.clear()
        slot.may_grow = may_grow
        self._returning.come(slot.connection, self._turn.now)
        waiting.hold(slot, body)

    def add_first(self, slot: WriteSlot) -> None:
        """Add writes of the node itself, before all others."""
        first, slot.may_grow = Batch(), False
        first.hold(slot, encode_requests(slot.requests))
        self._wait_anew(_none, first, self.waiting)

    def expect_none_of(self, client: Requester) -> None:
        """A client waits for something else: do not wait for its next write."""
        self._returning.stay_away(client)

    def wait_until(self, now: Micros) -> Micros | None:
        """The time until which the waiting batch should grow; None: send it now."""
        on_their_way = sum([batch.quick for batch in self._sent.values()]) if self._sent else 0
        if self._returning.misses_many(len(self.waiting.slots), on_their_way) and not self.is_full:
            if self._grows_since is None:
                self._grows_since = now
            if now < self._grows_since + GROWS_US:
                return self._grows_since + GROWS_US
        self._grows_since = None
        return None

    # --- sent batches --------------------------------------------------------------------

    def send(self, term: Term) -> Batch:
        """Take the waiting batch: the leader may propose it in this term only."""
        batch = self.waiting
        self.waiting = batch.cut(self._limits.batch_bytes_max)
        self._count += 1
        batch.number, batch.term, batch.sent_at = self._count, term, self._turn.now
        self._sent[batch.number] = batch
        return batch

    def sent(self, number: int) -> Batch | None:
        """The sent batch of that number; None if its result is known."""
        return self._sent.get(number)

    def has_given_up(self, batch: Batch) -> bool:
        """Whether a write of this batch must not be sent again."""
        asked_by = self._given_up_by
        return any(slot.is_given_up(asked_by) for slot in batch.slots)

    @property
    def _given_up_by(self) -> Micros:
        """Clients whose requests came by then would have an answer by now."""
        return self._turn.now - self._limits.reply_within_us

    def encoded(self, batch: Batch) -> Rope:
        """The bytes of a batch for the log."""
        return Rope((ticket(self.life, batch.number, batch.size_bytes), *batch.bodies))

    def encoded_plainly(self, batch: Batch) -> Rope:
        """The bytes of a batch without its ticket, for nodes whose machines do not know tickets.

        In this term only this node, as the leader, puts such batches into entries, so their order identifies them.
        """
        self._unticketed.append(batch.number)
        return Rope(batch.bodies)

    def take(self, number: int) -> Batch | None:
        """The log has this batch, and its commands are being applied."""
        batch = self._sent.pop(number, None)
        if batch is not None:
            self._returning.answer([slot.connection for slot in batch.slots], self._turn.now)
        return batch

    def take_unticketed(self, term: Term) -> Batch | None:
        """The log has a batch without a ticket, of this term: return it if this node has sent it."""
        while self._unticketed:
            batch = self._sent.get(self._unticketed[0])
            if batch is not None and batch.term != term:
                return None
            number = self._unticketed.popleft()
            if batch is not None:
                return self.take(number)
        return None

    def follow(self, term: Term) -> None:
        """An entry of a new term has been applied: batches of earlier terms were not done."""
        self.applied_term = term
        lost = [batch for batch in self._sent.values() if batch.term < term]
        suspects_by = self._turn.now - _SCRIPTS_TAKE_US
        for batch in reversed(lost):
            self.put_back(batch, _not_again if batch.sent_at <= suspects_by else _none)

    def put_back(self, batch: Batch, objection_to: Judge = _none) -> None:
        """The log will never have this batch: send it again, before all others.

        Runs to which there is an objection are refused instead.
        """
        del self._sent[batch.number]
        self._wait_anew(objection_to, batch, self.waiting)

    def put_all_back(self) -> None:
        """The log will never have any of the sent batches: send them again, in their order."""
        for batch in reversed(list(self._sent.values())):
            self.put_back(batch)

    def drop_given_up(self) -> None:
        """Take the writes out of the waiting batch that have an answer, so that they are never sent."""
        self._wait_anew(_none, self.waiting)

    def refuse(self, batch: Batch, error: ErrorReply) -> None:
        """The log will never have this batch: tell its clients why."""
        self.put_back(batch, lambda _slot: error)

    def withdraw(self, error: ErrorReply, asked_by: int = FOR_EVER) -> None:
        """Refuse the waiting writes that came by then."""
        self._wait_anew(lambda slot: error if slot.since <= asked_by else None, self.waiting)

    def users_changed(self) -> None:
        """Refuse the waiting writes that their users may not send any more."""
        self._wait_anew(now_forbidden, self.waiting)

    def _wait_anew(self, objection_to: Judge, *batches: Batch) -> None:
        """Make a new waiting batch from the runs of these, without those that were given up.

        The objection concerns only the first batch: runs to which there is one are refused.
        """
        self.waiting = waiting = Batch()
        given_up_by = self._given_up_by
        for batch in batches:
            for slot, body in zip(batch.slots, batch.bodies, strict=True):
                if slot.is_given_up(given_up_by):
                    slot.refuse(errors.NOT_PROPOSED)
                    continue
                error = objection_to(slot) if isinstance(slot, WriteSlot) else None
                if error is not None:
                    slot.refuse(error)
                else:
                    waiting.hold(slot, body)
            objection_to = _none
        self._release_reads()
        self.waiting.unweighed_bytes = sum([batch.unweighed_bytes for batch in batches])

    def _release_reads(self) -> None:
        """Return reads to their connection if no later write of it is left in the waiting batch."""
        batch, self.waiting = self.waiting, Batch()
        # A blocking pop writes under another requester, which shares the connection's `open_reads`.
        last_writes = {
            id(slot.connection.open_reads): place
            for place, slot in enumerate(batch.slots)
            if isinstance(slot, WriteSlot)
        }
        released: dict[Requester, list[ReadSlot]] = {}
        for place, (slot, body) in enumerate(zip(batch.slots, batch.bodies, strict=True)):
            last_write = last_writes.get(id(slot.connection.open_reads), -1)
            if isinstance(slot, ReadSlot) and place > last_write:
                released.setdefault(slot.connection, []).append(slot)
            else:
                self.waiting.hold(slot, body)
        for reader, reads in released.items():
            reader.reopen_reads(reads)

    # --- unknown results -------------------------------------------------------------------

    def lose_overdue(self, asked_by: int) -> None:
        """There is no leader: answer the sent writes that came by then, whose result is unknown."""
        for batch in self._sent.values():
            for slot in batch.slots:
                if slot.since <= asked_by:
                    slot.refuse(slot.late)

    def lose_track(self, term: Term) -> None:
        """A snapshot has replaced entries up to this term: the result of sent batches is unknown."""
        self.applied_term = term
        sent, self._sent = self._sent, {}
        self._unticketed.clear()
        for batch in sent.values():
            for slot in batch.slots:
                slot.refuse(slot.late)
