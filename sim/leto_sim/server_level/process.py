"""A simulated process: a sans-IO program (a server, a client), its clock, sockets and disk."""

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

import attrs

from leto.raft.types import Micros
from leto.server import world
from leto.server.program.comparison import OutcomesDiffer
from leto_sim.result import PropertyViolated, described
from leto_sim.server_level.network import Sockets, StreamNetwork
from leto_sim.world.time import Processor, Scheduler

if TYPE_CHECKING:
    from leto_sim.server_level.disk import DiskLane

MILLION: Final = 1_000_000
TIMER_LATENESS_US: Final = 20  # no timer fires sooner; so what asks for "now" lets time pass
FIRST_UNIX_MS: Final = 1_700_000_000_000


class FactHandler(Protocol):
    """What runs in a process: facts in, orders out. `deadline` is by its own clock."""

    @property
    def deadline(self) -> Micros | None: ...

    def handle(self, fact: world.Fact, now: Micros, unix_ms: int) -> Sequence[world.Order]: ...


HandleAll: TypeAlias = Callable[[Sequence[world.Fact], Micros, int], Sequence[world.Order]]


class Witness(Protocol):
    """It is told of each fact and order beforehand, and when all orders are performed."""

    def told(self, process: "Process", fact: world.Fact) -> None: ...

    def ordered(self, process: "Process", order: world.Order) -> None: ...

    def handled(self, process: "Process") -> None: ...

    def stopped(self, process: "Process", stop: world.Stop) -> None: ...


@attrs.define(kw_only=True)
class HostClock:
    """A machine's clocks: one that only runs, at its own rate, and one that jumps."""

    zero: Micros = 0  # what the monotonic clock showed when the world began, at this rate
    drift_ppm: int = 0
    unix_offset_ms: int = 0  # written by the faults

    def now(self, time_us: Micros) -> Micros:
        return self.zero + time_us + time_us * self.drift_ppm // MILLION

    def run_at(self, drift_ppm: int, time_us: Micros) -> None:
        shown = self.now(time_us)
        self.drift_ppm = drift_ppm
        self.zero += shown - self.now(time_us)

    def when(self, now: Micros) -> Micros:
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
    _witness: Witness
    _rng: Random
    sockets: Sockets = attrs.field(init=False)
    processor: Processor[world.Fact] = attrs.field(init=False)
    lane: "DiskLane | None" = None
    handle_all: HandleAll | None = None  # of a program that takes in all facts of a round at once
    round_us: Micros = 0  # how long one lasts; 0: each fact comes alone
    says: Callable[[bytes], bytes] = lambda data: data  # what it transmits, perhaps changed
    work_us: Micros = 0  # that this turn has made, and nobody has waited for yet
    has_ended: bool = False
    at_end: list[Callable[[], object]] = attrs.field(factory=list[Callable[[], object]])
    _round: list[world.Fact] = attrs.field(factory=list[world.Fact])  # that is under way
    _timer: Micros | None = None  # when the next tick is due, in the world's time
    _armed_for: Micros | None = None  # the same by the machine's clock
    _performers: Mapping[type[world.Order], Callable[..., None]] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        network = self._network
        self.sockets = sockets = Sockets(self.host, self.tell)
        self.processor = Processor(self._scheduler, self._meet)
        # A table, since it takes a fourth of a match's time; but for `Stop`, the last one.
        self._performers = {
            world.Transmit: lambda order: network.transmit(
                sockets, order.connection, self.says(order.data)
            ),
            world.DiskJob: self._submit,
            world.Dial: lambda order: network.dial(sockets, order.dial, order.address),
            world.PauseReading: lambda order: network.pause(sockets, order.connection),
            world.ResumeReading: lambda order: network.resume(sockets, order.connection),
            world.Close: lambda order: network.close(sockets, order.connection, abort=order.abort),
            world.KeepAlive: lambda _: None,  # a simulated client that vanishes breaks its stream
            world.Log: lambda _: None,  # it is in the trace
        }

    def start(self, files: tuple[world.FileFound, ...] = ()) -> None:
        self.tell(world.Started(files))

    def tell(self, fact: world.Fact) -> None:
        if self.has_ended:
            return
        if self.processor.holds_back:
            self.processor.put_off(fact)
        else:
            self._meet(fact)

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

    def clock_has_changed(self) -> None:
        if not self.has_ended:
            self._timer = self._armed_for = None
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
        if self.lane is not None:
            self.lane.interrupt()
        for told in self.at_end:
            told()

    def _meet(self, fact: world.Fact) -> None:
        if not self.round_us:
            self._handle((fact,))
            return
        if not self._round:
            self._scheduler.after(self.round_us, self._end_round)
        self._round.append(fact)

    def _end_round(self) -> None:
        facts, self._round = self._round, []
        if self.processor.is_paused or self.processor.is_at_work:
            self.processor.waiting.extendleft(reversed(facts))
        elif not self.has_ended:
            self._handle(facts)

    def _handle(self, facts: Sequence[world.Fact]) -> None:
        for fact in facts:
            self._witness.told(self, fact)
        performers = self._performers
        for order in self._decide(facts):
            self._witness.ordered(self, order)
            if type(order) is world.Stop:
                self.kill()
                self._witness.stopped(self, order)
                return
            performers[type(order)](order)
        if self.work_us:
            self.processor.work_for(self.work_us)
            self.work_us = 0
        self._set_timer()
        self._witness.handled(self)

    def _decide(self, facts: Sequence[world.Fact]) -> Sequence[world.Order]:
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
                f"{self.name}: {described(bug)}",
                node=self.name,
            ) from bug

    def _submit(self, job: world.DiskJob) -> None:
        assert self.lane is not None, "a program that has no disk orders disk jobs"
        self.lane.submit(job)

    def _set_timer(self) -> None:
        deadline = self.program.deadline
        if deadline is None or (self._armed_for is not None and deadline >= self._armed_for):
            return  # a timer that fires too early is set again
        due = max(self.clock.when(deadline), self._scheduler.now + TIMER_LATENESS_US)
        if self._timer is None or due < self._timer:
            self._timer, self._armed_for = due, deadline
            self._scheduler.at(due, self._tick, due)

    def _tick(self, due: Micros) -> None:
        if due != self._timer or self.has_ended:
            return  # an earlier one took its place
        self._timer = self._armed_for = None
        deadline = self.program.deadline
        if self.processor.is_paused or (
            deadline is not None and deadline <= self.clock.now(self._scheduler.now)
        ):
            self.tell(world.ClockTicked())
        else:
            self._set_timer()
