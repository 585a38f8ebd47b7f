"""Reply deadlines: every request is answered within `reply_within_us`, four seconds.

Responsible for the open slots, oldest first, and for the answer when their time is up. redis-py and other clients give up
after five seconds, and would never learn whether a write was done.

Invariant: the queue holds at most as many answered slots as open ones, plus `ANSWERED_MAX`. So a client that reads slowly
does not keep the answers of all other clients in memory.
"""

from typing import Final

from leto.raft.types import Micros
from leto.server.host.timers import Alarm, Timers
from leto.server.log import errors
from leto.server.log.batches import Batches
from leto.server.log.slots import Requester, Slot

ANSWERED_MAX: Final = 100
"""Answered slots that are kept even if no slot is open."""

_LOOK_US: Final = 1_000_000  # for writes that wait though their clients have left


class ReplyDeadlines:
    """All open slots, in the order of their requests."""

    def __init__(self, timers: Timers, reply_within_us: Micros, batches: Batches) -> None:
        self._reply_within_us = reply_within_us
        self._alarm = Alarm(timers, lambda: self._end_overdue(timers.now))
        self._timers = timers
        self._batches = batches
        # The first `_answered` places are empty, and some of the others are answered. A deque would be simpler,
        # but in compiled code a list takes a sixth of the time.
        self._owed: list[Slot | None] = []
        self._answered = 0
        self._sweep_at = ANSWERED_MAX  # the length at which answered slots are removed

    def owe(self, slot: Slot) -> None:
        """Answer this slot in time."""
        self._forget_answered()  # nearly all slots are answered in this order, so few are ever kept
        self._owed.append(slot)
        if self._alarm.at is None:
            self._alarm.set(slot.since + self._reply_within_us)
        if len(self._owed) >= self._sweep_at:
            self._owed = [slot for slot in self._owed if slot is not None and slot.encoded is None]
            self._answered, self._sweep_at = 0, 2 * len(self._owed) + ANSWERED_MAX

    def count_from(self, since: Micros, connection: Requester) -> None:
        """The requests that a client brings forward in this turn came at `since`, and have had to wait."""
        now = self._timers.now

        def end() -> None:
            for held in list(self._owed):
                if held is not None and held.connection is connection and held.since <= now:
                    held.refuse(held.late)
            self._batches.drop_given_up()

        self._timers.call_in(max(0, since + self._reply_within_us - now), end)

    @property
    def is_owing(self) -> bool:
        """Whether a client waits for an answer."""
        return self._forget_answered() is not None

    def end(self, asked_by: Micros) -> None:
        """Answer every open slot whose request came by then."""
        # Writes that were never proposed are certainly not applied. They must not be proposed later.
        if self._batches.waiting.commands:
            self._batches.withdraw(errors.NOT_PROPOSED, asked_by)
        while (slot := self._forget_answered()) is not None and slot.since <= asked_by:
            self._owed[self._answered] = None
            slot.refuse(slot.late)

    def _end_overdue(self, now: Micros) -> None:
        """Answer every slot that has waited for too long; look again when the next one's time is up."""
        self.end(now - self._reply_within_us)
        oldest = self._forget_answered()
        if oldest is not None:
            self._alarm.set(oldest.since + self._reply_within_us)
        elif self._batches.waiting.commands:
            # Not later than the deadline of the next slot: `owe` does not set an alarm anew.
            self._alarm.set_in(min(_LOOK_US, self._reply_within_us))

    def _forget_answered(self) -> Slot | None:
        """Remove the answered slots before the oldest open one; return that one."""
        owed = self._owed
        while self._answered < len(owed):
            oldest = owed[self._answered]
            if oldest is not None and oldest.encoded is None:
                return oldest
            owed[self._answered] = None
            self._answered += 1
        owed.clear()
        self._answered = 0
        return None
