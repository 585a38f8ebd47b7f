"""A node's simulated disk, which decides when writes become durable and which a crash loses.

There are two modes. In the first, a sync covers all writes that were submitted before it began. In
the second, each write completes separately and in any order, and crash recovery keeps the writes
before the first one that is missing or torn.
"""

from collections import deque
from collections.abc import Callable

import attrs

from leto.raft.actions import Write
from leto.raft.types import Micros, Seq
from leto_sim.world.durable_log import DurableState, ImpossibleWrite
from leto_sim.world.randomness import DRAW_BITS, Draws, Roll, exponential_us
from leto_sim.world.time import Scheduler

_STALL_POLL_INTERVAL_US = 10_000  # how often a stalled sync checks whether it may finish


@attrs.frozen(kw_only=True)
class DiskSpeed:
    """The duration of a sync: a minimum, plus an exponential tail with the given mean."""

    sync_least_us: int = 300
    sync_tail_us: int = 700
    completes_separately: bool = False  # each write has its own sync; no group commit

    def sync_us(self, roll: Roll) -> Micros:
        """Return the duration of one sync, given random integers."""
        return self.sync_least_us + exponential_us(self.sync_tail_us, roll[0])

    def with_tail_capped(self, tail_max_us: Micros) -> DiskSpeed:
        return attrs.evolve(self, sync_tail_us=min(self.sync_tail_us, tail_max_us))


@attrs.define(eq=False)
class CoreDisk:
    """The write queue of one incarnation of a node.

    `on_durable` is called with each write just before it is applied to the durable state.
    """

    _durable_state: DurableState
    _scheduler: Scheduler
    _draws: Draws
    speed: DiskSpeed
    _on_durable: Callable[[Write], None]
    _on_written: Callable[[Seq], None]
    _on_failed: Callable[[], None]
    _outstanding: deque[Write] = attrs.field(factory=deque[Write])
    _last_submitted: Seq = 0
    _is_syncing: bool = False  # ignored if writes complete separately
    _draw_count: int = 0
    _completed_seqs: set[Seq] = attrs.field(factory=set[Seq])  # may follow an incomplete write
    _fault_on_next_write: Callable[[], None] | None = None
    _stalled_until: Micros = 0
    _is_failing: bool = False
    _has_crashed: bool = False

    def submit(self, write: Write) -> None:
        """Queue a write, which becomes durable after all earlier writes.

        If a fault is waiting for a write (`_fault_on_next_write`), trigger it now.
        """
        if write.seq != self._last_submitted + 1:
            raise ImpossibleWrite(f"write {write.seq} follows write {self._last_submitted}")
        self._last_submitted = write.seq
        self._outstanding.append(write)
        if self._fault_on_next_write is not None:
            self._scheduler.after(0, self._fault_on_next_write)
            self._fault_on_next_write = None
        if self.speed.completes_separately or not self._is_syncing:
            self._start_sync(write.seq)

    def stall_until(self, time_us: Micros) -> None:
        self._stalled_until = max(self._stalled_until, time_us)

    def set_trap(self, trigger: Callable[[], None]) -> None:
        """Call `trigger`, which injects a fault, while a write is not yet durable.

        If a write is outstanding, call it now. Otherwise call it after the next `submit`.
        """
        if self._outstanding:
            trigger()
        else:
            self._fault_on_next_write = trigger

    def fail(self) -> None:
        """Make the next sync fail, with an arbitrary prefix of the outstanding writes durable."""
        self._is_failing = True

    def heal(self) -> None:
        """Cancel any failure, stall or waiting fault (`set_trap`) that has not taken effect yet."""
        self._is_failing = False
        self._fault_on_next_write = None
        self._stalled_until = 0

    def crash(self) -> None:
        """Simulate a power cut: make a random prefix of the outstanding writes durable.

        If writes complete separately, the prefix ends before the first lost write. An incomplete
        write is lost if the bit of `random_bits` that its sequence number selects is set.
        """
        if self._has_crashed:
            return
        self._has_crashed = True
        random_bits, kept_write_count = self._draw_random_integers()[1], len(self._outstanding)
        if self.speed.completes_separately:  # each incomplete write has a 50% chance
            lost_flags = (
                write.seq not in self._completed_seqs and random_bits >> write.seq % DRAW_BITS & 1
                for write in self._outstanding
            )
            kept_write_count = next(
                (position for position, is_write_lost in enumerate(lost_flags) if is_write_lost),
                kept_write_count,
            )
        else:
            kept_write_count = random_bits % (kept_write_count + 1)
        for _ in range(kept_write_count):
            self._make_oldest_durable()

    def _draw_random_integers(self) -> Roll:
        """Draw the next tuple of random integers."""
        self._draw_count += 1
        return self._draws.roll(self._draw_count)

    def _start_sync(self, first_seq: Seq) -> None:
        """Start a sync of the writes from `first_seq` to the last one submitted."""
        self._is_syncing = True
        sync_us = self.speed.sync_us(self._draw_random_integers())
        self._scheduler.after(sync_us, self._finish_sync, first_seq, self._last_submitted)

    def _finish_sync(self, first_seq: Seq, last_seq: Seq) -> None:
        """Complete the sync of a range of writes, unless the disk is stalled or failing."""
        if self._has_crashed:
            return
        now = self._scheduler.now
        if now < self._stalled_until:  # poll, because `heal` may end the stall early
            retry_at = min(self._stalled_until, now + _STALL_POLL_INTERVAL_US)
            self._scheduler.at(retry_at, self._finish_sync, first_seq, last_seq)
            return
        if self._is_failing:
            self.crash()
            self._on_failed()
            return
        self._completed_seqs.update(range(first_seq, last_seq + 1))
        durable_seqs: list[Seq] = []
        while self._outstanding and self._outstanding[0].seq in self._completed_seqs:
            durable_seqs.append(self._make_oldest_durable())
        self._completed_seqs.difference_update(durable_seqs)
        if not self.speed.completes_separately:
            del durable_seqs[:-1]  # one `Written` event covers all earlier writes
            self._is_syncing = False
            if self._outstanding:
                self._start_sync(self._outstanding[0].seq)
        for seq in durable_seqs:
            self._on_written(seq)

    def _make_oldest_durable(self) -> Seq:
        """Apply the oldest outstanding write to the durable state; return its sequence number."""
        write = self._outstanding.popleft()
        self._on_durable(write)
        self._durable_state.apply_write(write)
        return write.seq
