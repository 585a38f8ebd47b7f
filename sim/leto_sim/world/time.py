"""Virtual time: what happens next, what a node's clock shows, when a slow process gets to work.

All times are integers, so that every machine computes the same.
"""

import signal
from collections import deque
from collections.abc import Callable, Generator
from contextlib import contextmanager
from heapq import heappop, heappush
from itertools import count
from random import Random
from threading import current_thread, main_thread
from traceback import walk_stack
from types import FrameType
from typing import Final, Generic, TypeAlias, TypeVar, TypeVarTuple

import attrs

from leto.raft.types import Micros
from leto_sim.result import PropertyViolated

Arguments = TypeVarTuple("Arguments")
EventT = TypeVar("EventT")

MS: Final = 1_000
SECOND: Final = 1_000 * MS
TRUE_RATE = 1_000_000
NEVER: Micros = 1 << 62  # when a clock that stands still shows something later

TIME_ADVANCES: Final = "time goes on"
_STACK_FRAMES_MAX: Final = 5
STALL_CHECK_INTERVAL_SECONDS: Final = (
    10.0  # of the processor's time: an event takes less than a thousandth
)

_CLOCK_OFFSETS_US = 10**12


class Scheduler:
    """A queue of calls to come. The number in second place keeps comparisons from what is called."""

    def __init__(self) -> None:
        self.now: Micros = 0
        self._next_number = count(1).__next__
        self.queue: list[tuple[Micros, int, Callable[..., None], tuple[object, ...]]] = []

    def at(
        self, time_us: Micros, perform: Callable[[*Arguments], None], *arguments: *Arguments
    ) -> None:
        """Calls `perform(*arguments)` at that time, or now if the time has passed."""
        due = max(self.now, time_us)
        heappush(self.queue, (due, self._next_number(), perform, arguments))

    def after(
        self, delay_us: Micros, perform: Callable[[*Arguments], None], *arguments: *Arguments
    ) -> None:
        due = self.now + delay_us if delay_us > 0 else self.now
        heappush(self.queue, (due, self._next_number(), perform, arguments))

    def step(self) -> bool:
        if not self.queue:
            return False
        self.now, _, perform, arguments = heappop(self.queue)
        perform(*arguments)
        return True


@attrs.define
class Clock:
    """Shows `offset_us` at the world's time `since`, and runs at `rate` millionths of true time."""

    offset_us: Micros
    rate: int = TRUE_RATE
    since: Micros = 0

    @classmethod
    def draw(cls, rng: Random, drift: float) -> "Clock":
        """A clock that runs too fast or too slow by up to half of `drift`."""
        deviation = int(rng.uniform(-drift / 2, drift / 2) * TRUE_RATE)
        return cls(rng.randrange(_CLOCK_OFFSETS_US), TRUE_RATE + deviation)

    def reading_at(self, time_us: Micros) -> Micros:
        return self.offset_us + (time_us - self.since) * self.rate // TRUE_RATE

    def world_time_of(self, shown: Micros) -> Micros:
        """The world's first time at which the clock shows that, or more."""
        if self.rate == 0:
            return self.since if shown <= self.offset_us else NEVER
        return self.since - ((self.offset_us - shown) * TRUE_RATE // self.rate)

    def set_rate(self, rate: int, now: Micros) -> None:
        self.offset_us, self.since, self.rate = self.reading_at(now), now, rate


class Processor(Generic[EventT]):
    """A process that may be paused or slow: while it `is_deferring`, events are to be `defer`."""

    def __init__(self, scheduler: Scheduler, handle: Callable[[EventT], None]) -> None:
        self.is_paused = False
        self.is_deferring = False  # paused or slow
        self.waiting: deque[EventT] = deque()
        self._scheduler = scheduler
        self._handle = handle
        self._event_us: Micros = 0  # to handle one, while it is slow
        self._free_at: Micros = 0  # when it has done the last one
        self._is_busy = False  # with an event that takes its time
        self._is_over = False

    def defer(self, event: EventT) -> None:
        self.waiting.append(event)
        self._schedule_slow_event()

    def pause(self) -> None:
        self.is_paused = self.is_deferring = True

    def resume(self) -> None:
        self.is_paused = False
        self._catch_up()

    def slow_down(self, event_us: Micros) -> None:
        """To handle an event takes so long from now on; 0 is as before."""
        self._event_us = event_us
        if not self.is_paused:
            self._catch_up()

    @property
    def is_occupied(self) -> bool:
        return self._scheduler.now < self._free_at

    def occupy_for(self, work_us: Micros) -> None:
        """The event that it has just handled has taken so long: the others wait."""
        self.is_deferring, self._free_at = True, self._scheduler.now + work_us
        self._scheduler.at(self._free_at, self._on_free)

    def _on_free(self) -> None:
        if not (self.is_paused or self.is_occupied or self._is_over):
            self._catch_up()

    def end(self) -> None:
        self._is_over = True

    def _catch_up(self) -> None:
        self.is_deferring = self._event_us > 0 or self.is_occupied
        while self.waiting and not (self.is_deferring or self._is_over):
            self._handle(self.waiting.popleft())
        self._schedule_slow_event()

    def _schedule_slow_event(self) -> None:
        if (
            self.waiting
            and self._event_us
            and not (self._is_busy or self.is_paused or self._is_over)
        ):
            self._is_busy = True
            self._scheduler.after(self._event_us, self._handle_slow_event)

    def _handle_slow_event(self) -> None:
        self._is_busy = False
        is_free = not (self.is_paused or self.is_occupied or self._is_over)
        if self.waiting and self._event_us and is_free:
            self._handle(self.waiting.popleft())
        self._schedule_slow_event()


def format_duration(us: Micros) -> str:
    """That many microseconds as people read them, such as `1.5 s`."""
    units = ((SECOND, "s"), (MS, "ms"), (1, "µs"))
    size, unit = next((one for one in units if abs(us) >= one[0]), units[-1])
    return f"{us / size:.12g} {unit}"


# --- the real time that a simulation takes ------------------------------------------------

SignalHandler: TypeAlias = Callable[[int, FrameType | None], None]
"""May raise an exception wherever the main thread's work happens to be."""


@contextmanager
def signal_timer(
    timer: int, number: int, ring: SignalHandler, seconds: float, again: float = 0
) -> Generator[None]:
    """Calls `ring` after so many seconds of a `with` block; `number` is the timer's signal."""
    former = signal.signal(number, ring)
    signal.setitimer(timer, seconds, again)
    try:
        yield
    finally:
        signal.setitimer(timer, 0)
        signal.signal(number, former)


class _TimeStalled(BaseException):
    """Raised wherever the run happens to be; nothing in it may catch this."""


def _describe_frame(call: FrameType) -> str:
    """With the variables that may be keys or values."""
    held = [f"{name}={one[:40]!r}" for name, one in call.f_locals.items() if isinstance(one, bytes)]
    return f"{call.f_code.co_qualname}({', '.join(held)})"


@contextmanager
def detect_stalled_time(
    scheduler: Scheduler, every_seconds: float = STALL_CHECK_INTERVAL_SECONDS
) -> Generator[None]:
    """Ends a run whose time stands still; only in the main thread, where there is a timer."""
    if not hasattr(signal, "setitimer") or current_thread() is not main_thread():
        yield
        return
    seen = -1

    def look(_number: int, frame: FrameType | None) -> None:
        nonlocal seen
        if scheduler.now == seen:
            calls = [*walk_stack(frame)][:_STACK_FRAMES_MAX]
            raise _TimeStalled(", called by ".join(_describe_frame(call) for call, _ in calls))
        seen = scheduler.now

    try:
        with signal_timer(
            signal.ITIMER_VIRTUAL, signal.SIGVTALRM, look, every_seconds, every_seconds
        ):
            yield
    except _TimeStalled as standstill:
        what = f"what happens at {format_duration(seen)} has no end: after {every_seconds:g} s, it is in"
        raise PropertyViolated(TIME_ADVANCES, f"{what} {standstill}") from standstill
