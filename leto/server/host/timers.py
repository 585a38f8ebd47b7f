"""Functions that are called at a later time: one heap for the whole node, and one deadline.

Responsible for calling each function once, in the order of their times; functions with equal times are called
in the order in which they were set. A function that is set during a turn is called in a later turn.

Invariant: the heap never holds many more cancelled alarms than waiting ones (see `IDLE_MAX`).
"""

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from typing import Final

from leto.raft.types import Micros
from leto.server.host.turn import Turn

IDLE_MAX: Final = 100


class Timers:
    """The alarms that wait for their time."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._waiting: list[tuple[Micros, int, Alarm]] = []  # a heap
        self.deadline: Micros | None = None  # call `run` no later than this; None: no alarm is set
        self._count = 0  # of all alarms so far
        self._sweep_at = IDLE_MAX  # the length of the heap at which cancelled alarms are removed

    @property
    def now(self) -> Micros:
        """The time of this turn."""
        return self._turn.now

    def call_in(self, delay_us: Micros, function: Callable[[], None]) -> None:
        """Call a function after a delay; 0: in the next turn, which comes at once."""
        Alarm(self, function).set_in(delay_us)

    def run(self) -> None:
        """Call the functions whose time has come."""
        if self.deadline is None or self.deadline > self._turn.now:
            return
        waiting, now, last = self._waiting, self._turn.now, self._count
        while waiting and waiting[0][0] <= now and waiting[0][1] <= last:
            time, _, alarm = heappop(waiting)
            alarm.ring(time)
        self._note_deadline()

    def wake(self, time: Micros, alarm: "Alarm") -> None:
        """Put an alarm into the heap; `run` rings the alarm at that time."""
        self._count += 1
        heappush(self._waiting, (time, self._count, alarm))
        if len(self._waiting) >= self._sweep_at:
            self._waiting = [one for one in self._waiting if one[2].awaits(one[0])]
            heapify(self._waiting)
            self._sweep_at = 2 * len(self._waiting) + IDLE_MAX
        self._note_deadline()

    def _note_deadline(self) -> None:
        self.deadline = self._waiting[0][0] if self._waiting else None


class Alarm:
    """Calls one function at the time that was set last."""

    __slots__ = ("_function", "_rings_at", "_timers", "at")

    def __init__(self, timers: Timers, function: Callable[[], None]) -> None:
        self.at: Micros | None = None
        self._timers = timers
        self._function = function
        self._rings_at: Micros | None = None  # its place in the heap: never after `at`

    def set(self, time: Micros | None) -> None:
        """Call the function at this time instead of the one that was set before; None: do not call it."""
        self.at = time
        if time is not None and (self._rings_at is None or time < self._rings_at):
            self._rings_at = time
            self._timers.wake(time, self)

    def set_earlier(self, time: Micros) -> None:
        """Call the function at this time, unless an earlier one is set."""
        if self.at is None or time < self.at:
            self.set(time)

    def set_in(self, delay_us: Micros) -> None:
        """Call the function after a delay; 0: in the next turn, which comes at once."""
        self.set(self._timers.now + delay_us)

    def awaits(self, time: Micros) -> bool:
        """Whether the heap's entry of that time still counts."""
        if time == self._rings_at and self.at is None:
            self._rings_at = None
        return time == self._rings_at

    def ring(self, time: Micros) -> None:
        """The time of an entry in the heap has come."""
        if time != self._rings_at:
            return  # the alarm was set to an earlier time since, and that one has come
        self._rings_at = None
        if self.at is not None and self.at > time:
            self.set(self.at)
        elif self.at is not None:
            self.at = None
            self._function()
