"""A node's disk in time: when writes become durable, and which are lost at a crash.

A sync covers what was ordered before it began. Or each write completes on its own, in any order:
then a log's recovery takes them up to the first that is missing or torn.
"""

from collections import deque
from collections.abc import Callable

import attrs

from leto.raft.actions import Write
from leto.raft.types import Micros, Seq
from leto_sim.world.durable_log import DurableState, ImpossibleWrite
from leto_sim.world.randomness import DRAW_BITS, Draws, Roll, exponential_us
from leto_sim.world.time import Scheduler

_STALL_POLL_INTERVAL_US = 10_000  # at a disk that stalls


@attrs.frozen(kw_only=True)
class DiskSpeed:
    """How long a sync takes: at least so long, and an exponential tail of that mean."""

    sync_least_us: int = 300
    sync_tail_us: int = 700
    completes_separately: bool = False  # each write on its own, else what one sync covers

    def sync_us(self, roll: Roll) -> Micros:
        return self.sync_least_us + exponential_us(self.sync_tail_us, roll[0])

    def with_tail_capped(self, tail_max_us: Micros) -> "DiskSpeed":
        return attrs.evolve(self, sync_tail_us=min(self.sync_tail_us, tail_max_us))


@attrs.define(eq=False)
class Disk:
    """The lane of one life. `on_durable` is told of each write before it is performed."""

    _durable_state: DurableState
    _scheduler: Scheduler
    _draws: Draws
    speed: DiskSpeed
    _on_durable: Callable[[Write], None]
    _on_written: Callable[[Seq], None]
    _on_failed: Callable[[], None]
    _outstanding: deque[Write] = attrs.field(factory=deque[Write])
    _last_submitted: Seq = 0  # that was submitted
    _is_syncing: bool = False  # unless each write completes on its own
    _roll_count: int = 0
    _completed: set[Seq] = attrs.field(factory=set[Seq])  # maybe behind one that is not
    _trap: Callable[[], None] | None = None
    _stalled_until: Micros = 0
    _is_failing: bool = False
    _has_crashed: bool = False

    def submit(self, write: Write) -> None:
        """Makes this durable, after every earlier write."""
        if write.seq != self._last_submitted + 1:
            raise ImpossibleWrite(f"write {write.seq} follows write {self._last_submitted}")
        self._last_submitted = write.seq
        self._outstanding.append(write)
        if self._trap is not None:
            self._scheduler.after(0, self._trap)
            self._trap = None
        if self.speed.completes_separately or not self._is_syncing:
            self._sync(write.seq)

    def stall_until(self, time_us: Micros) -> None:
        self._stalled_until = max(self._stalled_until, time_us)

    def set_trap(self, spring: Callable[[], None]) -> None:
        if self._outstanding:
            spring()
        else:
            self._trap = spring

    def fail(self) -> None:
        """The next sync fails, and it is not known what of it is durable."""
        self._is_failing = True

    def heal(self) -> None:
        """Undoes `fail`, `stall_until` and `set_trap`, unless they have struck."""
        self._is_failing = False
        self._trap = None
        self._stalled_until = 0

    def crash(self) -> None:
        """The power is cut: some subset of what is outstanding survives; a prefix counts."""
        if self._has_crashed:
            return
        self._has_crashed = True
        chance, survivors = self._roll()[1], len(self._outstanding)
        if self.speed.completes_separately:  # what is not completed survives by a coin's toss
            is_lost = (
                write.seq not in self._completed and chance >> write.seq % DRAW_BITS & 1
                for write in self._outstanding
            )
            survivors = next((count for count, lost in enumerate(is_lost) if lost), survivors)
        else:
            survivors = chance % (survivors + 1)
        for _ in range(survivors):
            self._perform_next()

    def _roll(self) -> Roll:
        self._roll_count += 1
        return self._draws.roll(self._roll_count)

    def _sync(self, first: Seq) -> None:
        self._is_syncing = True
        sync_us = self.speed.sync_us(self._roll())
        self._scheduler.after(sync_us, self._finish_sync, first, self._last_submitted)

    def _finish_sync(self, first: Seq, last: Seq) -> None:
        if self._has_crashed:
            return
        now = self._scheduler.now
        if now < self._stalled_until:  # or until it is mended
            look_again_at = min(self._stalled_until, now + _STALL_POLL_INTERVAL_US)
            self._scheduler.at(look_again_at, self._finish_sync, first, last)
            return
        if self._is_failing:
            self.crash()
            self._on_failed()
            return
        self._completed.update(range(first, last + 1))
        durable: list[Seq] = []
        while self._outstanding and self._outstanding[0].seq in self._completed:
            durable.append(self._perform_next())
        self._completed.difference_update(durable)
        if not self.speed.completes_separately:
            del durable[:-1]  # `Written` speaks for all before
            self._is_syncing = False
            if self._outstanding:
                self._sync(self._outstanding[0].seq)
        for seq in durable:
            self._on_written(seq)

    def _perform_next(self) -> Seq:
        write = self._outstanding.popleft()
        self._on_durable(write)
        self._durable_state.apply_write(write)
        return write.seq
