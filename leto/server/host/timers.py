"""The node's timers, kept in one heap with a single next deadline.

Callbacks run in the order of their deadlines, and ties run in the order of scheduling. A timer that
a callback schedules runs in a later turn.

Cancellation is lazy: a cancelled or postponed timer keeps its heap entry until that entry expires
or is swept.

Invariant: the heap never holds many more cancelled entries than live ones (see
`CANCELLED_ENTRIES_MAX`).
"""

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from typing import Final

from leto.raft.types import Micros
from leto.server.host.turn import Turn

CANCELLED_ENTRIES_MAX: Final = 100


class Timers:
    """The heap of all scheduled timers."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._heap: list[tuple[Micros, int, Timer]] = []  # (deadline, sequence number, timer)
        self.deadline: Micros | None = None  # when `run` is next needed; None if the heap is empty
        self._sequence = 0  # the number of entries ever pushed; breaks ties
        # The heap size at which cancelled entries are removed.
        self._sweep_threshold = CANCELLED_ENTRIES_MAX

    @property
    def now(self) -> Micros:
        """The monotonic time of the current turn."""
        return self._turn.now

    def call_in(self, delay_us: Micros, callback: Callable[[], None]) -> None:
        """Call `callback` once after `delay_us`. A delay of 0 requests another turn immediately."""
        Timer(self, callback).set_in(delay_us)

    def run(self) -> None:
        """Fire all expired timers, except for those that are scheduled during this call.

        A heap entry is `(deadline, sequence number, timer)`. Entries that are pushed during this
        call have sequence numbers above `last_sequence`.
        """
        if self.deadline is None or self.deadline > self._turn.now:
            return
        heap, now, last_sequence = self._heap, self._turn.now, self._sequence
        while heap and heap[0][0] <= now and heap[0][1] <= last_sequence:
            time, _, timer = heappop(heap)
            timer.fire(time)
        self._update_deadline()

    def schedule(self, time: Micros, timer: Timer) -> None:
        """Push a heap entry that fires `timer` at `time`, and sweep the heap if it has grown.

        A sweep removes the entries of cancelled timers. Each entry is `(deadline, sequence number,
        timer)`.
        """
        self._sequence += 1
        heappush(self._heap, (time, self._sequence, timer))
        if len(self._heap) >= self._sweep_threshold:
            self._heap = [entry for entry in self._heap if entry[2].keep_entry_in_sweep(entry[0])]
            heapify(self._heap)
            self._sweep_threshold = 2 * len(self._heap) + CANCELLED_ENTRIES_MAX
        self._update_deadline()

    def _update_deadline(self) -> None:
        """Set `deadline` to the time of the earliest heap entry."""
        self.deadline = self._heap[0][0] if self._heap else None


class Timer:
    """A one-shot timer that can be rescheduled and cancelled."""

    __slots__ = ("_callback", "_heap_entry_time", "_timers", "deadline")

    def __init__(self, timers: Timers, callback: Callable[[], None]) -> None:
        """Create a timer that is not set. It calls `callback` when its deadline is reached."""
        self.deadline: Micros | None = None
        self._timers = timers
        self._callback: Callable[[], None] | None = callback
        self._heap_entry_time: Micros | None = None  # its time in the heap; never after `deadline`

    def set(self, time: Micros | None) -> None:
        """Replace the deadline with `time`. None cancels the timer.

        A new heap entry is pushed only if the timer has none, or only a later one. An earlier entry
        is kept, and `fire` reschedules the timer when that entry expires.
        """
        self.deadline = time
        if time is not None and (self._heap_entry_time is None or time < self._heap_entry_time):
            self._heap_entry_time = time
            self._timers.schedule(time, self)

    def set_if_earlier(self, time: Micros) -> None:
        """Set the deadline to `time`, unless the timer already has an earlier one."""
        if self.deadline is None or time < self.deadline:
            self.set(time)

    def set_in(self, delay_us: Micros) -> None:
        """Set the deadline to `delay_us` from now; 0 requests another turn immediately."""
        self.set(self._timers.now + delay_us)

    def close(self) -> None:
        """Cancel the timer permanently, and release its callback.

        A timer and the owner to which its callback refers are a reference cycle until then.
        """
        self.deadline, self._callback = None, None

    def keep_entry_in_sweep(self, time: Micros) -> bool:
        """Return whether this timer's heap entry for `time` is still needed.

        `Timers` calls this when it sweeps obsolete entries out of its heap. A cancelled timer
        resets it here, because the caller is about to remove that entry.
        """
        if time == self._heap_entry_time and self.deadline is None:
            self._heap_entry_time = None
        return time == self._heap_entry_time

    def fire(self, time: Micros) -> None:
        """Handle an expired heap entry: run the callback, or reschedule a postponed timer.

        `time` is the time of the expired entry, which may be obsolete. A cancelled timer has no
        `deadline`, and does nothing.
        """
        if time != self._heap_entry_time:
            return  # a stale entry: the timer was moved to an earlier time
        self._heap_entry_time = None
        if self.deadline is not None and self.deadline > time:
            self.set(self.deadline)
        elif self.deadline is not None and self._callback is not None:  # due, and not cancelled
            self.deadline = None
            self._callback()
