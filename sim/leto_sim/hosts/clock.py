"""The monotonic clock and the wall clock of a simulated host."""

import attrs

from leto.raft.types import Micros
from leto_sim.world.time import FIRST_UNIX_MS, Clock, Scheduler


@attrs.define
class HostClock:
    """The clocks of one host. Both drift at the same rate, but only the wall clock can jump.

    Attributes:
        jump_us: The sum of all jumps of the wall clock.
        tick_us: By how much both advance whenever a program reads one of them.
    """

    _scheduler: Scheduler
    _monotonic: Clock = attrs.Factory(lambda: Clock(0))
    jump_us: Micros = 0
    tick_us: Micros = 0
    _ticked_us: Micros = 0

    @property
    def now_us(self) -> Micros:
        """The reading of the monotonic clock."""
        return self._monotonic.reading_at(self._scheduler.now)

    @property
    def unix_us(self) -> Micros:
        """The reading of the wall clock."""
        return FIRST_UNIX_MS * 1000 + self.now_us - self._monotonic.offset_us + self.jump_us

    def tick(self) -> Micros:
        """Count a reading by a program, and return what must be added to it."""
        self._ticked_us += self.tick_us
        return self._ticked_us

    def time_after(self, duration_us: Micros) -> Micros:
        """Return the simulated time at which `duration_us` will have passed on this host."""
        return self._monotonic.virtual_time_of(self.now_us + duration_us)
