"""An ordinary day: many cheap commands and a few slow ones, without faults and below the capacity.

Slow transactions come in bursts of little more than two seconds at most, with idle time between
them. Meanwhile other clients wait for each reply, multiplex, read late or close early. So the work
ahead of a request, its own work, and its round trips and syncs total less than 2.5 s.

Invariants:
    1. No request gets an error, and each write that has arrived is executed.
    2. A request takes no longer than the work ahead of it, its own work and a few round trips.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final

import attrs

from leto.raft.types import Micros
from leto.resp import ErrorReply, Reply, Request
from leto_sim.systems.servers.key_value_system import KeyValueSystem
from leto_sim.systems.servers.load_walk.limits import LARGE_KEY, STEP_US
from leto_sim.systems.servers.model.connection import ClientCall, Connection
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, SECOND, format_duration

NO_NEEDLESS_ERROR: Final = "a request that could be answered in time is executed"
NO_NEEDLESS_WAIT: Final = "a request waits only for the work ahead of it and a few round trips"
TOTAL_MAX_US: Final = 2_500 * MS

_BURSTS: Final = ((1, 1), (1, 3), (1, 13), (1, 18), (1, 21), (3, 5), (6, 3))  # transactions, steps
_DURATION_US: Final = 4 * SECOND
_DRAIN_US: Final = 20 * SECOND
_TICK_US: Final = 100 * MS
_ROUND_TRIPS_MAX: Final = 8  # through a proxy and a follower, each behind an earlier batch
_CHEAP_WORK_US: Final = 100 * MS  # more than the cheap commands of one burst take
_MULTIPLEXED_PER_TICK: Final = 8
_PAGES_PER_TICK: Final = 8
_PAGE_TICKS: Final = 10

_SCAN: Final = (b"LREM", LARGE_KEY, b"0", b"missing")
_COUNTER_KEY: Final = b"{b}n"
_FAREWELL_KEY: Final = b"{b}farewells"
_PAGE_KEY: Final = b"{b}page".ljust(1_000, b".")  # long, so that requests fill a socket buffer
_CHEAP_REQUESTS: Final = ((b"INCR", _COUNTER_KEY), (b"GET", _COUNTER_KEY))


@attrs.define
class _SlowWrite:
    """A slow transaction, which is ahead of other requests until its reply."""

    sent_at: Micros
    work_us: Micros
    answered_at: Micros | None = None


class MixedLoad:
    """One drawn load. `round_trip_us` is the time of a round trip and a sync."""

    def __init__(self, system: KeyValueSystem, rng: Random, round_trip_us: Micros) -> None:
        self._system, self._scheduler, self._rng = system, system.scheduler, rng
        self._round_trip_us = round_trip_us
        self._connections: list[Connection] = []
        self._unanswered: dict[ClientCall, Connection] = {}
        self._slow_writes: list[_SlowWrite] = []
        self._ends_at: Micros = 0

    def run(self) -> None:
        """Run the load until all its requests have their replies, and check those."""
        system, rng = self._system, self._rng
        system.execute((b"MSET", _PAGE_KEY, _PAGE_KEY, _FAREWELL_KEY, b"0"))
        count, step_count = rng.choice(_BURSTS)
        system.journal.log_event(f"bursts of {count} x {format_duration(step_count * STEP_US)}")
        farewell_count = rng.choice((0, 6))
        clients: list[Callable[[], None]] = [
            partial(self._send_burst, [self._connect() for _ in range(count)], step_count),
            *self._draw_clients(self._repeat, rng.choice((1, 4))),
            *self._draw_clients(self._multiplex, rng.randrange(3)),
            *self._draw_clients(self._send_before_reading, rng.randrange(2)),
            *self._draw_clients(self._write_and_close, farewell_count),
        ]
        self._await_replies()
        self._ends_at = self._scheduler.now + _DURATION_US
        for start in clients:
            self._scheduler.after(rng.randrange(SECOND), start)
        system.run_for(_DURATION_US)
        self._await_replies()
        for connection in self._connections:
            connection.close()
        executed_count = system.execute((b"INCRBY", _FAREWELL_KEY, b"0"))
        if executed_count != farewell_count:
            problem = f"{executed_count!r} of {farewell_count} writes of closing clients have run"
            raise PropertyViolated(NO_NEEDLESS_ERROR, problem)
        system.execute((b"DEL", _PAGE_KEY))

    def _draw_clients(
        self, behaviour: Callable[[Connection], None], count: int
    ) -> list[Callable[[], None]]:
        return [partial(behaviour, self._connect()) for _ in range(count)]

    def _connect(self) -> Connection:
        """Connect to any node. A first request lets it connect to the shard of the keys."""
        cluster = self._system.cluster
        connection = Connection(cluster, self._rng.choice(cluster.machines))
        self._connections.append(connection)
        self._send(connection, [(b"GET", _COUNTER_KEY)], is_timed=False)
        return connection

    # --- The clients ---

    def _send_burst(self, connections: Sequence[Connection], step_count: int) -> None:
        """Send a slow transaction on each connection, and repeat that after some idle time."""

        def on_reply(write: _SlowWrite) -> None:
            write.answered_at = self._scheduler.now
            if all(each.answered_at is not None for each in self._slow_writes):
                idle_us = (
                    _ROUND_TRIPS_MAX * self._round_trip_us + self._rng.choice((2, 7)) * STEP_US
                )
                self._later(idle_us, partial(self._send_burst, connections, step_count))

        for connection in connections:
            write = _SlowWrite(self._scheduler.now, step_count * STEP_US)
            self._slow_writes.append(write)
            requests: list[Request] = [(b"MULTI",), *[_SCAN] * step_count, (b"EXEC",)]
            self._send(connection, requests, partial(on_reply, write))

    def _repeat(self, connection: Connection) -> None:
        """Send one request after the other, as a worker does."""
        pause_us = self._rng.choice((0, _TICK_US, 2 * _TICK_US))
        send_next = partial(self._later, pause_us, partial(self._repeat, connection))
        self._send(connection, [self._rng.choice(_CHEAP_REQUESTS)], send_next)

    def _multiplex(self, connection: Connection) -> None:
        """Send requests at a steady rate, as the tasks that share one connection do."""
        self._send(connection, [self._rng.choice(_CHEAP_REQUESTS)] * _MULTIPLEXED_PER_TICK)
        self._later(_TICK_US, partial(self._multiplex, connection))

    def _send_before_reading(self, connection: Connection, tick: int = 0) -> None:
        """Send a large pipeline, and read only after the socket has taken all of it, or later."""
        connection.pause_reading()
        if tick < _PAGE_TICKS:
            self._send(connection, [(b"GET", _PAGE_KEY)] * _PAGES_PER_TICK, is_timed=False)
        elif not connection.has_unsent_bytes:
            connection.stop_reading(self._rng.choice((0, 5 * SECOND)))
            return
        self._scheduler.after(_TICK_US, self._send_before_reading, connection, tick + 1)

    def _write_and_close(self, connection: Connection) -> None:
        """Send a write, and close or half-close the connection at once."""
        call = self._send(connection, [(b"INCR", _FAREWELL_KEY)])
        if self._rng.randrange(2):
            connection.leave(quits=False)
        else:
            del self._unanswered[call]
            connection.close()

    def _later(self, delay_us: Micros, send: Callable[[], None]) -> None:
        if self._scheduler.now + delay_us < self._ends_at:
            self._scheduler.after(delay_us, send)

    # --- Judging ---

    def _send(
        self,
        connection: Connection,
        requests: Sequence[Request],
        on_replies: Callable[[], object] = tuple,
        *,
        is_timed: bool = True,
    ) -> ClientCall:
        sent_at = self._scheduler.now

        def judge(replies: Sequence[Reply]) -> None:
            del self._unanswered[call]
            waited_us, allowed_us = self._scheduler.now - sent_at, self._allowed_us(sent_at)
            after = f"after {format_duration(waited_us)}"
            for reply in replies:
                if isinstance(reply, ErrorReply):
                    raise _violation(NO_NEEDLESS_ERROR, connection, call, f"gets {reply!r} {after}")
            if is_timed and waited_us > allowed_us:
                problem = f"is answered {after}, but {format_duration(allowed_us)} would suffice"
                raise _violation(NO_NEEDLESS_WAIT, connection, call, problem)
            on_replies()

        call = ClientCall(requests, judge)
        self._unanswered[call] = connection
        connection.queue(call)
        connection.flush()
        return call

    def _allowed_us(self, sent_at: Micros) -> Micros:
        """Return the time that a request may take: each slow write ahead adds work and a commit."""
        # A follower may learn of a commit only after the leader's first step of applying it.
        allowed_us = _ROUND_TRIPS_MAX * self._round_trip_us + _CHEAP_WORK_US + STEP_US
        slow_count = 0
        for write in self._slow_writes:
            ended_at = write.answered_at and write.answered_at + self._round_trip_us + STEP_US
            if write.sent_at <= sent_at + allowed_us and (ended_at is None or sent_at <= ended_at):
                allowed_us += write.work_us + self._round_trip_us
                slow_count += 1
        # It then also acknowledges the next slow entry that much later.
        return allowed_us + (STEP_US if slow_count > 1 else 0)

    def _await_replies(self) -> None:
        deadline = self._scheduler.now + _DRAIN_US
        while self._unanswered and self._scheduler.now < deadline:
            self._system.run_for(_TICK_US)
        for call, connection in self._unanswered.items():
            raise _violation(NO_NEEDLESS_WAIT, connection, call, "is never answered")


def _violation(rule: str, connection: Connection, call: ClientCall, problem: str) -> Exception:
    name, command = connection.machine.name, call.requests[-1][0].decode()
    return PropertyViolated(rule, f"{command} at {name} {problem}", node=name)
