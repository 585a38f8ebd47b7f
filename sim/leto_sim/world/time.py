"""Virtual time: the event scheduler, nodes' clocks, and paused or slow processors.

All times are integers, so that runs are identical on every platform.
"""

import sys
from collections import deque
from collections.abc import Callable, Generator
from contextlib import contextmanager
from heapq import heappop, heappush
from itertools import count
from numbers import Number
from random import Random
from traceback import walk_tb
from types import FrameType
from typing import Final, cast

import attrs

from leto.raft.types import Micros
from leto_sim import time_limit
from leto_sim.world.result import PropertyViolated, RunResult

MS: Final = 1_000
SECOND: Final = 1_000 * MS
FIRST_UNIX_MS: Final = 1_700_000_000_000  # what wall clocks show at the start of a run
TRUE_RATE = 1_000_000  # the rate of a clock without drift, in millionths
NEVER: Micros = 1 << 62  # the time at which a stopped clock reaches a later reading

TIME_ADVANCES: Final = "no event handler hangs"
_STACK_FRAMES_MAX: Final = 5

_CLOCK_OFFSET_MAX_US = 10**12


def as_duration(name: str, duration_us: object) -> Micros:
    """Round the argument `name`, because servers need whole times, or raise `TypeError`."""
    if not isinstance(duration_us, Number):
        raise TypeError(f"{name} must be a number of microseconds, not {duration_us!r}")
    return round(min(cast("float", duration_us), sys.maxsize))  # a timeout may be infinite


class Scheduler:
    """A discrete-event scheduler: a heap of (time, sequence number, function, arguments).

    The sequence number breaks ties in FIFO order, so functions are never compared.
    """

    def __init__(self) -> None:
        self.now: Micros = 0  # the current virtual time
        self.step_count = 0  # the calls that `step` has run
        self._next_sequence_number = count(1).__next__
        self.queue: list[tuple[Micros, int, Callable[..., None], tuple[object, ...]]] = []

    def at[*Arguments](
        self, time_us: Micros, perform: Callable[[*Arguments], None], *arguments: *Arguments
    ) -> None:
        """Schedule `perform(*arguments)` for `time_us`, or for now if that time has passed."""
        run_at = max(self.now, time_us)
        heappush(self.queue, (run_at, self._next_sequence_number(), perform, arguments))

    def after[*Arguments](
        self, delay_us: Micros, perform: Callable[[*Arguments], None], *arguments: *Arguments
    ) -> None:
        """Schedule `perform(*arguments)` for `delay_us` from now."""
        run_at = self.now + delay_us if delay_us > 0 else self.now
        heappush(self.queue, (run_at, self._next_sequence_number(), perform, arguments))

    def step(self) -> bool:
        """Advance time to the next scheduled call, and run it. Return false if there is none."""
        if not self.queue:
            return False
        self.step_count += 1
        self.now, _, perform, arguments = heappop(self.queue)
        perform(*arguments)
        return True


@attrs.define
class Clock:
    """A node's monotonic clock, which may drift.

    It reads `offset_us` at the virtual time `since`, and runs at `rate` millionths of true time.
    """

    offset_us: Micros
    rate: int = TRUE_RATE
    since: Micros = 0

    @classmethod
    def draw(cls, rng: Random, drift: float) -> Clock:
        """Create a clock with a random offset, and a rate error of up to `drift / 2` either way."""
        deviation = int(rng.uniform(-drift / 2, drift / 2) * TRUE_RATE)
        return cls(rng.randrange(_CLOCK_OFFSET_MAX_US), TRUE_RATE + deviation)

    def reading_at(self, time_us: Micros) -> Micros:
        """Return the clock's reading at the virtual time `time_us`."""
        return self.offset_us + (time_us - self.since) * self.rate // TRUE_RATE

    def virtual_time_of(self, reading: Micros) -> Micros:
        """Return the first virtual time at which the clock reads at least `reading`."""
        if self.rate == 0:
            return self.since if reading <= self.offset_us else NEVER
        return self.since - ((self.offset_us - reading) * TRUE_RATE // self.rate)

    def set_rate(self, rate: int, now: Micros) -> None:
        """Change the clock's rate at the virtual time `now`, without a jump in its reading."""
        self.offset_us, self.since, self.rate = self.reading_at(now), now, rate


class Processor[EventT]:
    """The event queue of a simulated process, which can be paused or slowed down.

    While `is_deferring` is true, callers must pass events to `defer` instead of handling them.
    """

    def __init__(self, scheduler: Scheduler, handle: Callable[[EventT], None]) -> None:
        """Create an empty queue, whose events are passed to `handle`."""
        self.is_paused = False
        self.is_deferring = False  # paused, slow or occupied
        self.waiting: deque[EventT] = deque()  # deferred events, oldest first
        self._scheduler = scheduler
        self._handle = handle
        self._time_per_event_us: Micros = 0  # the time per event; 0 at normal speed
        self._occupied_until: Micros = 0  # when the work given to `occupy_for` ends
        self._is_slow_event_scheduled = False  # a call of `_handle_slow_event` is scheduled
        self._has_ended = False

    def defer(self, event: EventT) -> None:
        """Queue an event until the process is able to handle it."""
        self.waiting.append(event)
        self._schedule_slow_event()

    def pause(self) -> None:
        self.is_paused = self.is_deferring = True

    def resume(self) -> None:
        self.is_paused = False
        self._handle_waiting_events()

    def slow_down(self, time_per_event_us: Micros) -> None:
        """Make each event take `time_per_event_us` from now on; 0 restores the normal speed."""
        self._time_per_event_us = time_per_event_us
        if not self.is_paused:
            self._handle_waiting_events()

    @property
    def is_occupied(self) -> bool:
        """True during the busy time that `occupy_for` has set."""
        return self._scheduler.now < self._occupied_until

    def occupy_for(self, work_us: Micros) -> None:
        """Keep the process busy for `work_us` from now, and defer other events until then."""
        self.is_deferring, self._occupied_until = True, self._scheduler.now + work_us
        self._scheduler.at(self._occupied_until, self._on_busy_time_ended)

    def _on_busy_time_ended(self) -> None:
        """Handle the waiting events once the busy time set by `occupy_for` has ended."""
        if not (self.is_paused or self.is_occupied or self._has_ended):
            self._handle_waiting_events()

    def end(self) -> None:
        """Stop handling events permanently, because the process has ended."""
        self._has_ended = True

    def _handle_waiting_events(self) -> None:
        """Handle the waiting events: immediately at normal speed, or one by one if slow."""
        self.is_deferring = self._time_per_event_us > 0 or self.is_occupied
        while self.waiting and not (self.is_deferring or self._has_ended):
            self._handle(self.waiting.popleft())
        self._schedule_slow_event()

    def _schedule_slow_event(self) -> None:
        """Schedule the next waiting event of a slow process, unless one is already scheduled."""
        if (
            self.waiting
            and self._time_per_event_us
            and not (self._is_slow_event_scheduled or self.is_paused or self._has_ended)
        ):
            self._is_slow_event_scheduled = True
            self._scheduler.after(self._time_per_event_us, self._handle_slow_event)

    def _handle_slow_event(self) -> None:
        """Handle one waiting event if the process can still run, and schedule the next."""
        self._is_slow_event_scheduled = False
        is_free = not (self.is_paused or self.is_occupied or self._has_ended)
        if self.waiting and self._time_per_event_us and is_free:
            self._handle(self.waiting.popleft())
        self._schedule_slow_event()


def format_duration(us: Micros) -> str:
    """Format microseconds in the largest unit that fits, such as `1.5 s`."""
    units = ((SECOND, "s"), (MS, "ms"), (1, "µs"))
    size, unit = next((candidate for candidate in units if abs(us) >= candidate[0]), units[-1])
    return f"{us / size:.12g} {unit}"


# --- Real-time limits on a simulation -----------------------------------------------------


def is_hang(result: RunResult) -> bool:
    """Return whether a run has reached the time limit, so that repeating it takes many seconds."""
    return result.violation is not None and result.violation.property_name == TIME_ADVANCES


def _describe_frame(frame: FrameType) -> str:
    """Describe a stack frame with its `bytes` variables, which may be keys or values."""
    variables = [
        f"{name}={value[:40]!r}"
        for name, value in frame.f_locals.items()
        if isinstance(value, bytes)
    ]
    return f"{frame.f_code.co_qualname}({', '.join(variables)})"


@contextmanager
def detect_stalled_time(scheduler: Scheduler) -> Generator[None]:
    """Raise `PropertyViolated` if an event, or a machine's call in it, exceeds the time limit."""
    try:
        with time_limit.limit_each_call(lambda: scheduler.now):
            yield
    except time_limit.TooMuchWork as stall:
        if stall.call:
            raise PropertyViolated(TIME_ADVANCES, stall.describe()) from None
        *frames, _signal_handler = (frame for frame, _ in walk_tb(stall.__traceback__))
        stack = ", called by ".join(map(_describe_frame, frames[::-1][:_STACK_FRAMES_MAX]))
        explanation = (
            f"the event at {format_duration(scheduler.now)} does not return: after"
            f" {time_limit.SECONDS_MAX:g} s, it is still in {stack}"
        )
        raise PropertyViolated(TIME_ADVANCES, explanation) from stall
