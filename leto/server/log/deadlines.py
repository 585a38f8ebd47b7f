"""Reply deadlines: every request is answered within `reply_within_us`, four seconds.

Responsible for the open slots, oldest first, and for the answer when their time is up. redis-py and other clients give up
after five seconds, and would never learn whether a write was done.

Invariant: the queue holds at most as many answered slots as open ones, plus `COMPLETED_KEPT_MAX`. So a client that reads slowly
does not keep the answers of all other clients in memory.
"""

from typing import Final

from leto.raft.types import Micros
from leto.server.host.timers import Timer, Timers
from leto.server.log import errors
from leto.server.log.batches import WriteBatcher
from leto.server.log.pending import PendingReply, Requester

COMPLETED_KEPT_MAX: Final = 100
"""Answered slots that are kept even if no slot is open."""

_POLL_INTERVAL_US: Final = 1_000_000  # for writes that wait though their clients have left


class ReplyDeadlines:
    """All open slots, in the order of their requests."""

    def __init__(self, timers: Timers, reply_timeout_us: Micros, batches: WriteBatcher) -> None:
        self._reply_timeout_us = reply_timeout_us
        self._timer = Timer(timers, lambda: self._time_out_overdue(timers.now))
        self._timers = timers
        self._batches = batches
        # The first `_head_index` places are empty, and some of the others are answered. A deque would be simpler,
        # but in compiled code a list takes a sixth of the time.
        self._pending: list[PendingReply | None] = []
        self._head_index = 0
        self._sweep_threshold = COMPLETED_KEPT_MAX  # the length at which answered slots are removed

    def add_pending(self, slot: PendingReply) -> None:
        """Answer this slot in time."""
        self._trim_to_oldest_pending()  # nearly all slots are answered in this order, so few are ever kept
        self._pending.append(slot)
        if self._timer.deadline is None:
            self._timer.set(slot.received_at + self._reply_timeout_us)
        if len(self._pending) >= self._sweep_threshold:
            self._pending = [
                slot for slot in self._pending if slot is not None and slot.encoded_reply is None
            ]
            self._head_index, self._sweep_threshold = 0, 2 * len(self._pending) + COMPLETED_KEPT_MAX

    def backdate_deadline(self, since: Micros, connection: Requester) -> None:
        """The requests that a client brings forward in this turn came at `since`, and have had to wait."""
        now = self._timers.now

        def end() -> None:
            for held in list(self._pending):
                if held is not None and held.connection is connection and held.received_at <= now:
                    held.reject(held.timeout_error)
            self._batches.drop_abandoned()

        self._timers.call_in(max(0, since + self._reply_timeout_us - now), end)

    @property
    def has_pending(self) -> bool:
        """Whether a client waits for an answer."""
        return self._trim_to_oldest_pending() is not None

    def time_out_until(self, asked_by: Micros) -> None:
        """Answer every open slot whose request came by then."""
        # Writes that were never proposed are certainly not applied. They must not be proposed later.
        if self._batches.open_batch.command_count:
            self._batches.reject_unsent(errors.NOT_PROPOSED, asked_by)
        while (slot := self._trim_to_oldest_pending()) is not None and slot.received_at <= asked_by:
            self._pending[self._head_index] = None
            slot.reject(slot.timeout_error)

    def _time_out_overdue(self, now: Micros) -> None:
        """Answer every slot that has waited for too long; look again when the next one's time is up."""
        self.time_out_until(now - self._reply_timeout_us)
        oldest = self._trim_to_oldest_pending()
        if oldest is not None:
            self._timer.set(oldest.received_at + self._reply_timeout_us)
        elif self._batches.open_batch.command_count:
            # Not later than the deadline of the next slot: `add_pending` does not set an alarm anew.
            self._timer.set_in(min(_POLL_INTERVAL_US, self._reply_timeout_us))

    def _trim_to_oldest_pending(self) -> PendingReply | None:
        """Remove the answered slots before the oldest open one; return that one."""
        owed = self._pending
        while self._head_index < len(owed):
            oldest = owed[self._head_index]
            if oldest is not None and oldest.encoded_reply is None:
                return oldest
            owed[self._head_index] = None
            self._head_index += 1
        owed.clear()
        self._head_index = 0
        return None
