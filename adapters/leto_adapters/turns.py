"""A program's turns: once a round of the event loop it is told what has happened.

Responsible for the order of facts and of what is done about them, and for the program's deadline.
What each command needs is done here (bytes that leave, jobs for the disk); the rest is its owner's.

Invariants:
    1. Facts are handled in the order in which they happened, but for the disk's, which come
       last: a fact that comes up while orders are performed waits for the next round.
    2. An error of the program ends everything at once: no later fact is handled, no later
       order performed. What is on the disk is then what a power cut would have left.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, TypeAlias

from leto.raft.types import Micros
from leto.server.world import (
    ClockTicked,
    Close,
    ConnectionId,
    Dial,
    DiskJob,
    Fact,
    KeepAlive,
    LogLevel,
    LogLine,
    Order,
    PauseReading,
    ResumeReading,
    Stop,
    Transmit,
)
from leto_adapters import clock, logs
from leto_adapters.connection import Connection
from leto_adapters.disk import Disk
from leto_adapters.program import DrivenProgram, RoundProgram

LONG_TURN_US: Final = 500_000  # after which the operator is told: soon others elect another leader

_TIMER_MAX_MS: Final = 1_000

RareOrder: TypeAlias = Close | PauseReading | ResumeReading | Dial | KeepAlive | LogLine | Stop
"""What is left to the owner of `TurnRunner`."""


class TurnRunner:
    """Those of one program, on one event loop.

    Args:
        program: whose they are.
        loop: where they are taken.
        directory: the descriptor of the directory with the program's files.
        connections: the open ones, as their owner keeps them.
        perform: does the other orders.
        fail: told of an error of the program, or of this driver.
    """

    def __init__(
        self,
        program: DrivenProgram,
        loop: asyncio.AbstractEventLoop,
        directory: int,
        *,
        connections: Mapping[ConnectionId, Connection],
        perform: Callable[[RareOrder], None],
        fail: Callable[[Exception], None],
    ) -> None:
        self._program = program
        self._handle_all: Callable[[Iterable[Fact], Micros, int], Iterable[Order]] = (
            program.handle_all if isinstance(program, RoundProgram) else self._handle_each
        )
        self._loop = loop
        self._connections = connections
        self._perform = perform
        self._fail = fail
        self._facts: list[Fact] = []  # happened, not handled yet
        self._is_turn_scheduled = False  # one will come for them
        self._is_stopped = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_deadline: Micros = 0
        self._disk = Disk(directory, self._wake)

    def post_fact(self, fact: Fact) -> None:
        """Have the program take in a fact, with all else that happens in this round of the loop."""
        self._facts.append(fact)
        if not self._is_turn_scheduled:
            self._is_turn_scheduled = True
            self._loop.call_soon(self._run_turn)

    def stop(self) -> None:
        """There will be no other turn."""
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def close_disk(self) -> None:
        """Have the jobs done that were ordered, and close the files."""
        self._disk.close()

    def _wake(self) -> None:
        """Called by the disk thread."""
        self._loop.call_soon_threadsafe(self._run_turn)

    def _run_turn(self) -> None:
        """Pass in what has happened, and do what is to be done about it."""
        self._is_turn_scheduled = False
        try:
            while (outcome := self._disk.pop_outcome()) is not None:
                self._facts.append(outcome)
            if not self._facts or self._is_stopped:
                return
            facts, self._facts = self._facts, []
            began = clock.monotonic_us()
            for order in self._handle_all(facts, began, clock.unix_ms()):
                if isinstance(order, Transmit):
                    connection = self._connections.get(order.connection)
                    if connection is not None:  # it may have ended, and its id means no other
                        if order.is_last:
                            connection.cork()
                        connection.transmit(order.data)
                elif isinstance(order, DiskJob):
                    self._disk.submit(order)
                else:
                    self._perform(order)
            if (taken_us := clock.monotonic_us() - began) > LONG_TURN_US:
                logs.log(LogLevel.WARNING, "event loop blocked", ms=taken_us // 1000)
            self._schedule_timer()
        except Exception as error:  # noqa: BLE001 - not swallowed: it ends the process
            self._fail(error)

    def _handle_each(self, facts: Iterable[Fact], now: Micros, unix_ms: int) -> Iterator[Order]:
        """Pass in one fact, and the next when what came back has been done."""
        for fact in facts:
            if self._is_stopped:
                return
            try:
                orders = self._program.handle(fact, now, unix_ms)
            except StopIteration as error:  # which ends a compiled generator without a word
                raise RuntimeError("the program raised StopIteration") from error
            yield from orders

    # --- time ----------------------------------------------------------------------------

    def _schedule_timer(self) -> None:
        """Keep the one timer no later than the deadline; one that is early is left alone."""
        deadline = self._program.deadline
        if deadline is None or self._is_stopped:
            return
        if self._timer is not None:
            if self._timer_deadline <= deadline:
                return
            self._timer.cancel()
        # Rounded up to a millisecond, as uvloop's timers are: an early one would only spin.
        # The loop's timers stand still while the machine is suspended: none is a long one.
        delay_ms = min(max(0, -((clock.monotonic_us() - deadline) // 1000)), _TIMER_MAX_MS)
        self._timer_deadline = deadline
        self._timer = self._loop.call_later(delay_ms / 1000, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        deadline = self._program.deadline
        if deadline is not None and deadline <= clock.monotonic_us():
            self.post_fact(ClockTicked())
        else:  # it was moved back since the timer was set
            self._schedule_timer()
