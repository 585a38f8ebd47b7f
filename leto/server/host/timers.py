"""Functions that are called at a later time: one heap for the whole node, and one deadline.

Responsible for calling each function once, in the order of their times; functions with equal times are called
in the order in which they were set. A function that is set during a turn is called in a later turn.

Invariant: the heap never holds many more cancelled alarms than waiting ones (see `CANCELLED_ENTRIES_MAX`).
"""

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from typing import Final

from leto.raft.types import Micros
from leto.server.host.turn import Turn

CANCELLED_ENTRIES_MAX: Final = 100


class Timers:
    """The alarms that wait for their time."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._heap: list[tuple[Micros, int, Timer]] = []  # a heap
        self.deadline: Micros | None = None  # call `run` no later than this; None: no alarm is set
        self._sequence = 0  # of all alarms so far
        self._sweep_threshold = (
            CANCELLED_ENTRIES_MAX  # the length of the heap at which cancelled alarms are removed
        )

    @property
    def now(self) -> Micros:
        """The time of this turn."""
        return self._turn.now

    def call_in(self, delay_us: Micros, function: Callable[[], None]) -> None:
        """Call a function after a delay; 0: in the next turn, which comes at once."""
        Timer(self, function).set_in(delay_us)

    def run(self) -> None:
        """Call the functions whose time has come."""
        if self.deadline is None or self.deadline > self._turn.now:
            return
        waiting, now, last = self._heap, self._turn.now, self._sequence
        while waiting and waiting[0][0] <= now and waiting[0][1] <= last:
            time, _, alarm = heappop(waiting)
            alarm.fire(time)
        self._update_deadline()

    def schedule(self, time: Micros, alarm: "Timer") -> None:
        """Put an alarm into the heap; `run` rings the alarm at that time."""
        self._sequence += 1
        heappush(self._heap, (time, self._sequence, alarm))
        if len(self._heap) >= self._sweep_threshold:
            self._heap = [one for one in self._heap if one[2].is_entry_live(one[0])]
            heapify(self._heap)
            self._sweep_threshold = 2 * len(self._heap) + CANCELLED_ENTRIES_MAX
        self._update_deadline()

    def _update_deadline(self) -> None:
        self.deadline = self._heap[0][0] if self._heap else None


class Timer:
    """Calls one function at the time that was set last."""

    __slots__ = ("_callback", "_scheduled_at", "_timers", "deadline")

    def __init__(self, timers: Timers, callback: Callable[[], None]) -> None:
        self.deadline: Micros | None = None
        self._timers = timers
        self._callback = callback
        self._scheduled_at: Micros | None = None  # its place in the heap: never after `deadline`

    def set(self, time: Micros | None) -> None:
        """Call the function at this time instead of the one that was set before; None: do not call it."""
        self.deadline = time
        if time is not None and (self._scheduled_at is None or time < self._scheduled_at):
            self._scheduled_at = time
            self._timers.schedule(time, self)

    def set_earlier(self, time: Micros) -> None:
        """Call the function at this time, unless an earlier one is set."""
        if self.deadline is None or time < self.deadline:
            self.set(time)

    def set_in(self, delay_us: Micros) -> None:
        """Call the function after a delay; 0: in the next turn, which comes at once."""
        self.set(self._timers.now + delay_us)

    def is_entry_live(self, time: Micros) -> bool:
        """Whether the heap's entry of that time still counts."""
        if time == self._scheduled_at and self.deadline is None:
            self._scheduled_at = None
        return time == self._scheduled_at

    def fire(self, time: Micros) -> None:
        """The time of an entry in the heap has come."""
        if time != self._scheduled_at:
            return  # the alarm was set to an earlier time since, and that one has come
        self._scheduled_at = None
        if self.deadline is not None and self.deadline > time:
            self.set(self.deadline)
        elif self.deadline is not None:
            self.deadline = None
            self._callback()
