"""A simulated process: a sans-IO program (a server, a client), its clock, sockets and disk."""

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

import attrs

from leto.raft.types import Micros
from leto.server import world
from leto.server.program.consistency_check import OutcomesDiffer
from leto_sim.result import PropertyViolated, describe_exception
from leto_sim.server_level.network import Sockets, StreamNetwork
from leto_sim.world.time import Processor, Scheduler

if TYPE_CHECKING:
    from leto_sim.server_level.disk import DiskQueue

MILLION: Final = 1_000_000
TIMER_LATENESS_US: Final = 20  # no timer fires sooner; so what asks for "now" lets time pass
FIRST_UNIX_MS: Final = 1_700_000_000_000


class FactHandler(Protocol):
    """What runs in a process: facts in, orders out. `deadline` is by its own clock."""

    @property
    def deadline(self) -> Micros | None: ...

    def handle(self, fact: world.Fact, now: Micros, unix_ms: int) -> Sequence[world.Order]: ...


HandleAll: TypeAlias = Callable[[Sequence[world.Fact], Micros, int], Sequence[world.Order]]


class ProcessObserver(Protocol):
    """It is told of each fact and order beforehand, and when all orders are performed."""

    def on_fact(self, process: "Process", fact: world.Fact) -> None: ...

    def on_order(self, process: "Process", order: world.Order) -> None: ...

    def after_turn(self, process: "Process") -> None: ...

    def on_stop(self, process: "Process", stop: world.Stop) -> None: ...


@attrs.define(kw_only=True)
class HostClock:
    """A machine's clocks: one that only runs, at its own rate, and one that jumps."""

    zero: Micros = 0  # what the monotonic clock showed when the world began, at this rate
    drift_ppm: int = 0
    unix_offset_ms: int = 0  # written by the faults

    def now(self, time_us: Micros) -> Micros:
        return self.zero + time_us + time_us * self.drift_ppm // MILLION

    def set_drift(self, drift_ppm: int, time_us: Micros) -> None:
        shown = self.now(time_us)
        self.drift_ppm = drift_ppm
        self.zero += shown - self.now(time_us)

    def world_time_of(self, now: Micros) -> Micros:
        return max(0, -((self.zero - now) * MILLION // (MILLION + self.drift_ppm)))

    def unix_ms(self, time_us: Micros) -> int:
        return FIRST_UNIX_MS + time_us // 1000 + self.unix_offset_ms


@attrs.define(eq=False)
class Process:
    name: str
    host: str
    program: FactHandler
    clock: HostClock
    _scheduler: Scheduler
    _network: StreamNetwork
    _observer: ProcessObserver
    _rng: Random
    sockets: Sockets = attrs.field(init=False)
    processor: Processor[world.Fact] = attrs.field(init=False)
    disk_queue: "DiskQueue | None" = None
    handle_all: HandleAll | None = None  # of a program that takes in all facts of a round at once
    round_us: Micros = 0  # how long one lasts; 0: each fact comes alone
    rewrite_output: Callable[[bytes], bytes] = lambda data: (
        data
    )  # what it transmits, perhaps changed
    work_us: Micros = 0  # that this turn has made, and nobody has waited for yet
    has_ended: bool = False
    exit_callbacks: list[Callable[[], object]] = attrs.field(factory=list[Callable[[], object]])
    _round_facts: list[world.Fact] = attrs.field(factory=list[world.Fact])  # that is under way
    _timer_at: Micros | None = None  # when the next tick is due, in the world's time
    _armed_for: Micros | None = None  # the same by the machine's clock
    _order_handlers: Mapping[type[world.Order], Callable[..., None]] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        network = self._network
        self.sockets = sockets = Sockets(self.host, self.deliver)
        self.processor = Processor(self._scheduler, self._handle_or_batch)
        # A table, since it takes a fourth of a match's time; but for `Stop`, the last one.
        self._order_handlers = {
            world.Transmit: lambda order: network.transmit(
                sockets, order.connection, self.rewrite_output(order.data)
            ),
            world.DiskJob: self._submit,
            world.Dial: lambda order: network.dial(sockets, order.dial, order.address),
            world.PauseReading: lambda order: network.pause(sockets, order.connection),
            world.ResumeReading: lambda order: network.resume(sockets, order.connection),
            world.Close: lambda order: network.close(sockets, order.connection, abort=order.abort),
            world.KeepAlive: lambda _: None,  # a simulated client that vanishes breaks its stream
            world.LogLine: lambda _: None,  # it is in the trace
        }

    def start(self, files: tuple[world.FileFound, ...] = ()) -> None:
        self.deliver(world.Started(files))

    def deliver(self, fact: world.Fact) -> None:
        if self.has_ended:
            return
        if self.processor.is_deferring:
            self.processor.defer(fact)
        else:
            self._handle_or_batch(fact)

    def pause(self) -> None:
        if not self.processor.is_paused:
            self.processor.pause()
            self.sockets.is_frozen = True

    def resume(self) -> None:
        if self.processor.is_paused:
            self.processor.resume()
            if not self.has_ended:
                self._network.thaw(self.sockets)

    def slow_down(self, event_us: Micros) -> None:
        self.processor.slow_down(event_us)

    def on_clock_changed(self) -> None:
        if not self.has_ended:
            self._timer_at = self._armed_for = None
            self._set_timer()

    def kill(self) -> None:
        self._end()
        self._network.end_process(self.sockets, self._rng)

    def lose_power(self) -> None:
        self._end()
        self._network.cut_power(self.sockets, self.sockets.host)

    def _end(self) -> None:
        self.has_ended = True
        self.processor.end()
        if self.disk_queue is not None:
            self.disk_queue.interrupt()
        for told in self.exit_callbacks:
            told()

    def _handle_or_batch(self, fact: world.Fact) -> None:
        if not self.round_us:
            self._handle((fact,))
            return
        if not self._round_facts:
            self._scheduler.after(self.round_us, self._end_round)
        self._round_facts.append(fact)

    def _end_round(self) -> None:
        facts, self._round_facts = self._round_facts, []
        if self.processor.is_paused or self.processor.is_occupied:
            self.processor.waiting.extendleft(reversed(facts))
        elif not self.has_ended:
            self._handle(facts)

    def _handle(self, facts: Sequence[world.Fact]) -> None:
        for fact in facts:
            self._observer.on_fact(self, fact)
        performers = self._order_handlers
        for order in self._call_program(facts):
            self._observer.on_order(self, order)
            if type(order) is world.Stop:
                self.kill()
                self._observer.on_stop(self, order)
                return
            performers[type(order)](order)
        if self.work_us:
            self.processor.occupy_for(self.work_us)
            self.work_us = 0
        self._set_timer()
        self._observer.after_turn(self)

    def _call_program(self, facts: Sequence[world.Fact]) -> Sequence[world.Order]:
        clock, time = self.clock, self._scheduler.now
        now, unix_ms = clock.now(time), clock.unix_ms(time)
        try:
            if self.handle_all is not None:
                return self.handle_all(facts, now, unix_ms)
            (fact,) = facts
            return self.program.handle(fact, now, unix_ms)
        except OutcomesDiffer as difference:
            return [world.Stop(1, str(difference))]
        except PropertyViolated:
            raise  # by a simulated client, or a user's machine
        except Exception as bug:
            raise PropertyViolated(
                "the program keeps its own invariants",
                f"{self.name}: {describe_exception(bug)}",
                node=self.name,
            ) from bug

    def _submit(self, job: world.DiskJob) -> None:
        assert self.disk_queue is not None, "a program that has no disk orders disk jobs"
        self.disk_queue.submit(job)

    def _set_timer(self) -> None:
        deadline = self.program.deadline
        if deadline is None or (self._armed_for is not None and deadline >= self._armed_for):
            return  # a timer that fires too early is set again
        due = max(self.clock.world_time_of(deadline), self._scheduler.now + TIMER_LATENESS_US)
        if self._timer_at is None or due < self._timer_at:
            self._timer_at, self._armed_for = due, deadline
            self._scheduler.at(due, self._tick, due)

    def _tick(self, due: Micros) -> None:
        if due != self._timer_at or self.has_ended:
            return  # an earlier one took its place
        self._timer_at = self._armed_for = None
        deadline = self.program.deadline
        if self.processor.is_paused or (
            deadline is not None and deadline <= self.clock.now(self._scheduler.now)
        ):
            self.deliver(world.ClockTicked())
        else:
            self._set_timer()
