"""Flow control for reads that take long: the node runs only a few of them at a time.

Each client's reads stop after one step of work. But a thousand clients could each do a step in the
same turn, which would delay the heartbeats, and could share the processor until all of them have
timed out. So after one slow read, the other reads of that turn wait in a FIFO queue, and so do all
reads while too many slow ones are unfinished.
"""

from itertools import islice
from typing import Final

from leto.raft.types import Micros
from leto.server.host.timers import Timer, Timers
from leto.server.host.turn import Turn
from leto.server.log import errors
from leto.server.log.overload import OverloadControl
from leto.server.log.pending import PendingRead
from leto.steps import Steps

_RUNNING_MAX: Final = 8
_WOKEN_MIN: Final = 4  # reads per turn; the number doubles while all of them are fast
_POLL_INTERVAL_US: Final = 10_000  # a running read may also end by a timeout or a disconnect


class SlowReadLimiter:
    """The slow reads that are running, and the reads that wait for them.

    Attributes:
        is_limiting: False if `try_start` would certainly return True, and need not be called.
    """

    def __init__(self, turn: Turn, timers: Timers, overload: OverloadControl) -> None:
        self.is_limiting = False
        self._turn = turn
        self._overload = overload
        self._running: list[PendingRead] = []
        self._slow_turn_number = 0  # the last turn in which a read was slow
        # The waiting reads, oldest first. The value is True once a read has been woken.
        self._waiting: dict[PendingRead, bool] = {}
        self._woken_count = _WOKEN_MIN
        self._timer = Timer(timers, self._wake_oldest)

    def on_slow_read(self) -> None:
        """Record that a read has used up the work of this turn, or needs several turns."""
        self.is_limiting, self._slow_turn_number = True, self._turn.number

    def track(self, read: PendingRead, steps: Steps[None]) -> Steps[None]:
        """Count a read as running, and return the background job that runs its `steps`."""
        self._running.append(read)
        self._timer.set_if_earlier(self._turn.now + _POLL_INTERVAL_US)
        return self._run(read, steps, self._turn.now)

    def _run(self, read: PendingRead, steps: Steps[None], started_at: Micros) -> Steps[None]:
        yield from steps
        self._running = [other for other in self._running if other is not read]
        if self._waiting:
            self._overload.record_latency(started_at)
            self._timer.set_in(0)

    def try_start(self, read: PendingRead) -> bool:
        """Return whether a read may run now. If not, its connection is flushed in a later turn."""
        is_full = self._is_full()
        if is_full or self._slow_turn_number == self._turn.number:
            self._waiting[read] = False
            self._timer.set_if_earlier(self._turn.now + (_POLL_INTERVAL_US if is_full else 0))
            return False
        self.is_limiting = False
        return True

    def _is_full(self) -> bool:
        return sum(map(PendingRead.is_unresolved, self._running)) >= _RUNNING_MAX

    def _wake_oldest(self) -> None:
        """Forget the reads that were woken and have not come back, and wake the next ones."""
        waiting, overload = self._waiting, self._overload
        started = [read for read in islice(waiting, self._woken_count) if waiting[read]]
        were_all_fast = len(started) == self._woken_count
        self._woken_count = 2 * self._woken_count if were_all_fast else _WOKEN_MIN
        for read in started:
            del waiting[read]
        self._running = list(filter(PendingRead.is_unresolved, self._running))
        if not waiting:
            if self._running:
                self._timer.set_in(_POLL_INTERVAL_US)
            return
        overload.on_backlog()
        if self._is_full():
            self._timer.set_in(_POLL_INTERVAL_US)
            return
        cutoff = overload.start_cutoff()
        for read in list(islice(waiting, self._woken_count)):
            waiting[read] = True
            overload.on_waited(self._turn.now - read.received_at)
            if read.received_at <= cutoff and read.is_unresolved() and not read.is_result_fixed:
                overload.on_rejected(len(read.requests))
                read.reject(errors.OVERLOADED)
            read.connection.schedule_flush()
        self._timer.set_in(0)
