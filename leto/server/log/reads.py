"""Linearizable reads of this node's state machine (§6.4), many at a time.

Responsible for asking the core when the state machine is recent enough, with one request for all reads that wait, and for
doing the reads then. If the core refuses, this node asks again until the reads' deadline.

Invariants:
    1. A read that is not local is done only after the core has answered a request that was made after the read came.
    2. No read shows a key that has expired by the leader's clock, as far as this node knows that clock. The read waits for
       the entry that deletes the key everywhere. A read that accepts old data does not wait, and does not see the key.
    3. A read on a lease is done in a turn during which the lease holds. Its answer may leave later (§6.4.1).
    4. If users have changed since a read came, its permission is checked again when it is done. So it never shows data
       that its user may not see any more.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from leto.raft.actions import Outcome, Readable, Refused, Unknown
from leto.raft.events import ReadPolicy
from leto.resp import Listing, Reply, Request, bytes_in, is_long
from leto.ropes import LONG_BYTES
from leto.server.host.background import BackgroundJobs
from leto.server.host.timers import Alarm, Timers
from leto.server.host.turn import Turn
from leto.server.log.machine import Execute, LoggedMachine
from leto.server.log.returning import READS, Returning
from leto.server.log.slots import NoClient, ReadSlot
from leto.server.log.timekeeping import Timekeeper
from leto.steps import Long, Steps

if TYPE_CHECKING:
    from leto.raft.types import Micros

RETRY_US = 50_000
_EXPECTED_FOR_US: Final = 60_000_000  # reads of old data, after the last one
TURNS_MAX: Final = 8  # for which reads wait for others that can share their request


class Reads:
    """The reads that wait for the core."""

    def __init__(
        self,
        turn: Turn,
        timers: Timers,
        machine: LoggedMachine,
        timekeeper: Timekeeper,
        background: BackgroundJobs,
        policy: ReadPolicy,
    ) -> None:
        self.is_barred = False  # the state machine is between two states
        self._turn = turn
        self._read, self._read_old = machine.begin_read, machine.begin_stale_read
        self._background = background
        self._timekeeper = timekeeper
        timekeeper.when_heard = self.time_has_passed
        self._old_until: Micros = 0  # until then, reads of old data are expected
        self.when_expected: Callable[[], None] = lambda: None
        self._policy = policy
        self.waiting: list[ReadSlot] = []  # for the next request to the core
        self._asked: list[ReadSlot] = []  # for the answer to the last one
        self._retry = Alarm(timers, lambda: None)  # each turn asks
        self._until_time_passes: list[ReadSlot] = []
        self._returning = Returning(READS)
        self._asked_in = 0  # the turn of that request
        # The core's answers take a round trip: a cluster of one needs none.
        self._takes_time = False
        self._turns = 0  # for which the reads have waited for others
        self._next_turn = Alarm(timers, lambda: None)  # brings a turn while reads wait

    def add(self, slot: ReadSlot) -> None:
        """Ask the core on behalf of these reads, by the end of the turn."""
        self.waiting.append(slot)
        self._returning.come(slot.connection, self._turn.now)

    @property
    def are_old_expected(self) -> bool:
        """Whether clients read old data here: then the leader tells this node of commits at once."""
        return self._turn.now < self._old_until

    def expect_old(self) -> None:
        """A client reads old data here, or soon will."""
        was_expected = self.are_old_expected
        self._old_until = self._turn.now + _EXPECTED_FOR_US
        if not was_expected:
            self.when_expected()

    def when_recent(self, then: Callable[[], None]) -> None:
        """Call this once the node has applied all writes that were acknowledged by now, or knows no leader."""
        slot = ReadSlot(_Inquirer(then), [], self._turn.now, is_local=False)
        slot.takes_old = True
        self.waiting.append(slot)

    def ask(self, request_read: Callable[[Callable[[Outcome], None], ReadPolicy], None]) -> None:
        """Ask the core on behalf of all reads that wait, unless a request is under way."""
        if not self.waiting or self._asked or self._retry.at is not None:
            return
        self.waiting = [slot for slot in self.waiting if slot.encoded is None]
        if self.waiting and not self._waits_for_more():
            self._asked, self.waiting = self.waiting, []
            self._asked_in = self._turn.number
            request_read(self._answered, self._policy)

    def _waits_for_more(self) -> bool:
        """Whether more clients are about to read, so that the request should wait for a few turns."""
        if self._next_turn.at is not None:
            return True
        if (
            self._takes_time
            and self._turns < TURNS_MAX
            and self._returning.misses_many(len(self.waiting))
        ):
            self._turns += 1
            self._next_turn.set_in(0)
            return True
        self._turns = 0
        return False

    def ask_at_once(self) -> None:
        """There is news of the leader: the core may allow now what it has refused."""
        self._retry.set(None)

    def do(self, slot: ReadSlot, bytes_max: int) -> bool:
        """Do the reads of a slot whose turn has come; False if they have to wait for the log's time.

        When the replies have more than `bytes_max`, the rest of the slot is left for later.
        """
        if slot.valid_until is not None and self._turn.now >= slot.valid_until:
            slot.is_ready, slot.valid_until = False, None  # invariant 3: ask again
            self.waiting.append(slot)
            return False
        if self.is_barred or (not slot.is_local and self._timekeeper.must_wait(slot)):
            self._until_time_passes.append(slot)
            return False
        read = self._read
        if slot.is_local and self._timekeeper.has_due_key:
            read = self._read_old
        if slot.is_in_doubt:
            read = judging(slot, read)
        reader_ms = self._timekeeper.reader_ms()
        replies: list[Reply] = []
        size_bytes = 0
        for request in slot.requests:
            reply = read(request, reader_ms)
            if isinstance(reply, bytes) and len(reply) <= LONG_BYTES:  # as most are
                size_bytes += len(reply)
            elif isinstance(reply, Long) or is_long(reply):
                if replies and not _is_taken_along(slot):
                    break
                self._answer_in_steps(slot, reply)
                return False
            else:
                size_bytes += bytes_in(reply)
            replies.append(reply)
            if size_bytes > bytes_max:
                break
        if len(replies) < len(slot.requests):
            slot.cut(len(replies), self._turn.now)
        slot.fill(replies)
        return slot.encoded is not None  # or another group will answer

    def _answer_in_steps(self, slot: ReadSlot, reply: Reply | Long[Reply]) -> None:
        """Answer the first request of a slot, unless the slot is in a write's batch, and will be answered there."""
        if _is_taken_along(slot):
            return
        if len(slot.requests) > 1:
            slot.cut(1, self._turn.now)
        slot.settle()
        self._background.add(_fill(slot, reply), slot.is_open)

    def bar(self, *, is_changing: bool) -> None:
        """Hold all reads back while the state machine is between two states."""
        self.is_barred = is_changing
        if not is_changing:
            self.time_has_passed()

    def time_has_passed(self) -> None:
        """The state machine's time has changed: try the reads again that have waited for that."""
        waiting, self._until_time_passes = self._until_time_passes, []
        for slot in waiting:
            slot.connection.touch()

    def _answered(self, outcome: Outcome) -> None:
        asked, self._asked = self._asked, []
        if isinstance(outcome, Readable):
            self._takes_time = self._turn.number != self._asked_in
            self._returning.answer([slot.connection for slot in asked], self._turn.now)
            for slot in asked:
                slot.is_ready = True
                slot.valid_until = outcome.valid_until
                slot.connection.touch()
            return
        if not isinstance(outcome, Refused | Unknown) or outcome.leader is None:
            for slot in asked:
                if slot.takes_old:
                    slot.connection.touch()
            asked = [slot for slot in asked if not slot.takes_old]
        self.waiting = [slot for slot in asked if slot.encoded is None] + self.waiting
        self._retry.set_in(RETRY_US)


class _Inquirer(NoClient):
    """Asks the core as a client would, and calls `then` in place of a read."""

    def __init__(self, then: Callable[[], None]) -> None:
        super().__init__()
        self._then = then

    def touch(self) -> None:
        """The state machine is recent enough."""
        self._then()


def judging(slot: ReadSlot, read: Execute) -> Execute:
    """Wrap `read`, so that the user's permission is checked again: see `Reads`, invariant 4."""
    return partial(_read_if_allowed, slot, read)


def _read_if_allowed(
    slot: ReadSlot, read: Execute, request: Request, stamp_ms: int
) -> Reply | Long[Reply]:
    objection = slot.connection.objection_to_read(slot, request)
    return read(request, stamp_ms) if objection is None else objection


def _is_taken_along(slot: ReadSlot) -> bool:
    """Whether these reads are in the batch of a later write."""
    open_reads = slot.connection.open_reads
    return not open_reads or open_reads[0] is not slot


def _fill(slot: ReadSlot, reply: Reply | Long[Reply]) -> Steps[None]:
    if isinstance(reply, Listing) and slot.then is None:
        yield from slot.fill_with_parts(reply.parts)
        return
    whole = (yield from reply.steps) if isinstance(reply, Long) else reply
    yield from slot.fill_in_steps([whole])
