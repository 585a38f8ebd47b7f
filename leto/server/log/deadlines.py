"""Request timeouts: every request gets a reply within `reply_within_us`, by default four seconds.
The *open batch* holds the writes that have not been sent to the log yet. A *turn* is one iteration
of the event loop.

Clients such as redis-py give up after five seconds, and would then never learn whether a write was
applied. All requests have the same timeout, so one FIFO queue and one timer are enough.

Invariant: the queue holds at most as many completed replies as pending ones, plus
`COMPLETED_KEPT_MAX`. One slow client therefore cannot keep the replies of all others in memory.
"""

from typing import Final

from leto.raft.types import Micros
from leto.server.host.timers import Timer, Timers
from leto.server.log import errors
from leto.server.log.batches import WriteBatcher
from leto.server.log.pending import PendingReply, Requester

COMPLETED_KEPT_MAX: Final = 100
"""The number of completed replies that may stay in the queue even if none is pending."""

_POLL_INTERVAL_US: Final = 1_000_000  # for queued writes whose clients have disconnected


class ReplyDeadlines:
    """The queue of pending replies in order of arrival, which times out those that are overdue."""

    def __init__(self, timers: Timers, reply_timeout_us: Micros, batches: WriteBatcher) -> None:
        self._reply_timeout_us = reply_timeout_us
        self._timer = Timer(timers, lambda: self._time_out_overdue(timers.now))
        self._timers = timers
        self._batches = batches
        # Entries before `_head_index` are None, and some later ones are already completed. A deque
        # would be simpler, but a list is six times as fast in compiled code.
        self._pending: list[PendingReply | None] = []
        self._head_index = 0
        self._sweep_threshold = COMPLETED_KEPT_MAX  # the length that triggers the next sweep

    def add_pending(self, pending: PendingReply) -> None:
        """Track a pending reply, so that it times out if it is not resolved by its deadline.

        Whenever the queue has doubled in length, the completed replies are swept out of it. A reply
        is completed once it has an `encoded_reply`.
        """
        self._trim_to_oldest_pending()  # replies mostly complete in order, so few remain
        self._pending.append(pending)
        if self._timer.deadline is None:
            self._timer.set(pending.received_at + self._reply_timeout_us)
        if len(self._pending) >= self._sweep_threshold:
            self._pending = [
                pending
                for pending in self._pending
                if pending is not None and pending.encoded_reply is None
            ]
            self._head_index, self._sweep_threshold = 0, 2 * len(self._pending) + COMPLETED_KEPT_MAX

    def backdate_deadline(self, received_at: Micros, connection: Requester) -> None:
        """Time out a connection's current requests as if they had arrived at `received_at`.

        This is for requests that were deferred, and are only being submitted in this turn.

        Their regular deadline would count from now, and so come too late.
        """
        now = self._timers.now

        def time_out() -> None:
            """Fail the connection's requests that were submitted by `now` and are still pending."""
            for pending in list(self._pending):
                if (
                    pending is not None
                    and pending.connection is connection
                    and pending.received_at <= now
                ):
                    pending.reject(pending.timeout_error)
            self._batches.drop_abandoned()

        self._timers.call_in(max(0, received_at + self._reply_timeout_us - now), time_out)

    @property
    def has_pending(self) -> bool:
        """True if some client is still waiting for a reply."""
        return self._trim_to_oldest_pending() is not None

    def time_out_until(self, cutoff: Micros) -> None:
        """Time out every pending request that arrived at or before `cutoff`."""
        # Unsent writes have certainly not been applied. Remove them, so that they never will be.
        if self._batches.open_batch.command_count:
            self._batches.reject_unsent(errors.NOT_PROPOSED, cutoff)
        while (
            pending := self._trim_to_oldest_pending()
        ) is not None and pending.received_at <= cutoff:
            self._pending[self._head_index] = None
            pending.reject(pending.timeout_error)

    def _time_out_overdue(self, now: Micros) -> None:
        """Time out the overdue requests, and set the timer for the next deadline."""
        self.time_out_until(now - self._reply_timeout_us)
        oldest = self._trim_to_oldest_pending()
        if oldest is not None:
            self._timer.set(oldest.received_at + self._reply_timeout_us)
        elif self._batches.open_batch.command_count:
            # This must not be later than the next request's deadline, because `add_pending` does
            # not reset a running timer.
            self._timer.set_in(min(_POLL_INTERVAL_US, self._reply_timeout_us))

    def _trim_to_oldest_pending(self) -> PendingReply | None:
        """Drop completed replies from the head of the queue; return the oldest pending one."""
        queue = self._pending
        while self._head_index < len(queue):
            oldest = queue[self._head_index]
            if oldest is not None and oldest.encoded_reply is None:
                return oldest
            queue[self._head_index] = None
            self._head_index += 1
        queue.clear()
        self._head_index = 0
        return None
