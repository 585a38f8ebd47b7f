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
from leto.resp import IncrementalAggregate, Reply, Request, is_large_reply, reply_size_bytes
from leto.ropes import LONG_BYTES
from leto.server.host.background import BackgroundJobs
from leto.server.host.timers import Timer, Timers
from leto.server.host.turn import Turn
from leto.server.log.batch_linger import READS, BatchLinger
from leto.server.log.log_clock import LogClock
from leto.server.log.machine import Execute, LoggedMachine
from leto.server.log.pending import InternalRequester, PendingRead
from leto.steps import Incremental, Steps

if TYPE_CHECKING:
    from leto.raft.types import Micros

RETRY_US = 50_000
_STALE_READS_TTL_US: Final = 60_000_000  # reads of old data, after the last one
LINGER_TURNS_MAX: Final = 8  # for which reads wait for others that can share their request


class ReadBatcher:
    """The reads that wait for the core."""

    def __init__(
        self,
        turn: Turn,
        timers: Timers,
        machine: LoggedMachine,
        log_clock: LogClock,
        background: BackgroundJobs,
        policy: ReadPolicy,
    ) -> None:
        self.is_suspended = False  # the state machine is between two states
        self._turn = turn
        self._read, self._read_stale = machine.begin_read, machine.begin_stale_read
        self._background = background
        self._log_clock = log_clock
        log_clock.on_leader_time = self.on_log_time_advanced
        self._stale_reads_until: Micros = 0  # until then, reads of old data are expected
        self.on_stale_reads_expected: Callable[[], None] = lambda: None
        self._policy = policy
        self.queued: list[PendingRead] = []  # for the next request to the core
        self._in_flight: list[PendingRead] = []  # for the answer to the last one
        self._retry_timer = Timer(timers, lambda: None)  # each turn asks
        self._waiting_for_log_time: list[PendingRead] = []
        self._linger = BatchLinger(READS)
        self._requested_in_turn = 0  # the turn of that request
        # The core's answers take a round trip: a cluster of one needs none.
        self._needs_round_trip = False
        self._lingered_turns = 0  # for which the reads have waited for others
        self._linger_timer = Timer(timers, lambda: None)  # brings a turn while reads wait

    def add(self, slot: PendingRead) -> None:
        """Ask the core on behalf of these reads, by the end of the turn."""
        self.queued.append(slot)
        self._linger.on_request(slot.connection, self._turn.now)

    @property
    def are_stale_reads_expected(self) -> bool:
        """Whether clients read old data here: then the leader tells this node of commits at once."""
        return self._turn.now < self._stale_reads_until

    def expect_stale_reads(self) -> None:
        """A client reads old data here, or soon will."""
        was_expected = self.are_stale_reads_expected
        self._stale_reads_until = self._turn.now + _STALE_READS_TTL_US
        if not was_expected:
            self.on_stale_reads_expected()

    def after_read_barrier(self, then: Callable[[], None]) -> None:
        """Call this once the node has applied all writes that were acknowledged by now, or knows no leader."""
        slot = PendingRead(_BarrierRequester(then), [], self._turn.now, is_local=False)
        slot.allows_stale = True
        self.queued.append(slot)

    def request_barrier(
        self, request_read: Callable[[Callable[[Outcome], None], ReadPolicy], None]
    ) -> None:
        """Ask the core on behalf of all reads that wait, unless a request is under way."""
        if not self.queued or self._in_flight or self._retry_timer.deadline is not None:
            return
        self.queued = [slot for slot in self.queued if slot.encoded_reply is None]
        if self.queued and not self._linger_if_useful():
            self._in_flight, self.queued = self.queued, []
            self._requested_in_turn = self._turn.number
            request_read(self._on_barrier_outcome, self._policy)

    def _linger_if_useful(self) -> bool:
        """Whether more clients are about to read, so that the request should wait for a few turns."""
        if self._linger_timer.deadline is not None:
            return True
        if (
            self._needs_round_trip
            and self._lingered_turns < LINGER_TURNS_MAX
            and self._linger.should_linger(len(self.queued))
        ):
            self._lingered_turns += 1
            self._linger_timer.set_in(0)
            return True
        self._lingered_turns = 0
        return False

    def cancel_retry_delay(self) -> None:
        """There is news of the leader: the core may allow now what it has refused."""
        self._retry_timer.set(None)

    def execute(self, slot: PendingRead, bytes_max: int) -> bool:
        """Do the reads of a slot whose turn has come; False if they have to wait for the log's time.

        When the replies have more than `bytes_max`, the rest of the slot is left for later.
        """
        if slot.lease_valid_until is not None and self._turn.now >= slot.lease_valid_until:
            slot.is_ready, slot.lease_valid_until = False, None  # invariant 3: ask again
            self.queued.append(slot)
            return False
        if self.is_suspended or (not slot.is_local and self._log_clock.must_wait_for_expiry(slot)):
            self._waiting_for_log_time.append(slot)
            return False
        read = self._read
        if slot.is_local and self._log_clock.has_expired_key:
            read = self._read_stale
        if slot.needs_acl_recheck:
            read = with_acl_recheck(slot, read)
        reader_ms = self._log_clock.unix_time_ms()
        replies: list[Reply] = []
        size_bytes = 0
        for request in slot.requests:
            reply = read(request, reader_ms)
            if isinstance(reply, bytes) and len(reply) <= LONG_BYTES:  # as most are
                size_bytes += len(reply)
            elif isinstance(reply, Incremental) or is_large_reply(reply):
                if replies and not _is_in_write_batch(slot):
                    break
                self._reply_in_steps(slot, reply)
                return False
            else:
                size_bytes += reply_size_bytes(reply)
            replies.append(reply)
            if size_bytes > bytes_max:
                break
        if len(replies) < len(slot.requests):
            slot.split_off(len(replies), self._turn.now)
        slot.resolve(replies)
        return slot.encoded_reply is not None  # or another group will answer

    def _reply_in_steps(self, slot: PendingRead, reply: Reply | Incremental[Reply]) -> None:
        """Answer the first request of a slot, unless the slot is in a write's batch, and will be answered there."""
        if _is_in_write_batch(slot):
            return
        if len(slot.requests) > 1:
            slot.split_off(1, self._turn.now)
        slot.fix_result()
        self._background.add(_resolve_in_steps(slot, reply), slot.is_unresolved)

    def set_suspended(self, *, is_suspended: bool) -> None:
        """Hold all reads back while the state machine is between two states."""
        self.is_suspended = is_suspended
        if not is_suspended:
            self.on_log_time_advanced()

    def on_log_time_advanced(self) -> None:
        """The state machine's time has changed: try the reads again that have waited for that."""
        waiting, self._waiting_for_log_time = self._waiting_for_log_time, []
        for slot in waiting:
            slot.connection.schedule_flush()

    def _on_barrier_outcome(self, outcome: Outcome) -> None:
        asked, self._in_flight = self._in_flight, []
        if isinstance(outcome, Readable):
            self._needs_round_trip = self._turn.number != self._requested_in_turn
            self._linger.on_replies_sent([slot.connection for slot in asked], self._turn.now)
            for slot in asked:
                slot.is_ready = True
                slot.lease_valid_until = outcome.valid_until
                slot.connection.schedule_flush()
            return
        if not isinstance(outcome, Refused | Unknown) or outcome.leader is None:
            for slot in asked:
                if slot.allows_stale:
                    slot.connection.schedule_flush()
            asked = [slot for slot in asked if not slot.allows_stale]
        self.queued = [slot for slot in asked if slot.encoded_reply is None] + self.queued
        self._retry_timer.set_in(RETRY_US)


class _BarrierRequester(InternalRequester):
    """Asks the core as a client would, and calls `then` in place of a read."""

    def __init__(self, callback: Callable[[], None]) -> None:
        super().__init__()
        self._callback = callback

    def schedule_flush(self) -> None:
        """The state machine is recent enough."""
        self._callback()


def with_acl_recheck(slot: PendingRead, read: Execute) -> Execute:
    """Wrap `read`, so that the user's permission is checked again: see `ReadBatcher`, invariant 4."""
    return partial(_read_if_allowed, slot, read)


def _read_if_allowed(
    slot: PendingRead, read: Execute, request: Request, stamp_ms: int
) -> Reply | Incremental[Reply]:
    rejection = slot.connection.check_read_permission(slot, request)
    return read(request, stamp_ms) if rejection is None else rejection


def _is_in_write_batch(slot: PendingRead) -> bool:
    """Whether these reads are in the batch of a later write."""
    unbatched_reads = slot.connection.unbatched_reads
    return not unbatched_reads or unbatched_reads[0] is not slot


def _resolve_in_steps(slot: PendingRead, reply: Reply | Incremental[Reply]) -> Steps[None]:
    if isinstance(reply, IncrementalAggregate) and slot.transform is None:
        yield from slot.resolve_with_parts(reply.parts)
        return
    whole = (yield from reply.steps) if isinstance(reply, Incremental) else reply
    yield from slot.resolve_in_steps([whole])
