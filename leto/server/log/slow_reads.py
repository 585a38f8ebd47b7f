"""Flow control for reads that take long: the node runs only a few of them at a time.

Each client's reads stop after one step of work. But a thousand clients could each do a step in the
same turn, which would delay the heartbeats, and could share the processor until all of them have
timed out. So after one slow read, the other reads of that turn wait in a FIFO queue, and so do all
reads while too many slow ones are unfinished. Of those, the oldest gets most of the steps, so that
it finishes in time. A command that has not been slow during this backlog skips the queue.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

import attrs

from leto.raft.types import Micros
from leto.resp import ErrorReply, Reply, Request
from leto.server.host.background import BackgroundJobs
from leto.server.host.timers import Timer, Timers
from leto.server.host.turn import Turn
from leto.server.log import errors
from leto.server.log.batches import APPEND_TIMEOUT_MS
from leto.server.log.overload import OverloadControl
from leto.server.log.pending import PendingRead, PendingReply
from leto.steps import Steps

_SCRIPT_TIME_MAX_US: Final = APPEND_TIMEOUT_MS * 1000  # as for a script that writes
_RUNNING_MAX: Final = 8
_WOKEN_MIN: Final = 4  # reads per turn; the number doubles while all of them are fast
_POLL_INTERVAL_US: Final = 10_000
_REMEMBERED_FOR_US: Final = 100_000
_SHORT_READ_STEPS: Final = 4  # until then, a younger read gets every second step
_STEPS_PER_ROUND: Final = 8  # later, the younger reads get one of so many


@attrs.define(eq=False)
class _RunningRead:
    """A slow read that has started, and its remaining steps."""

    read: PendingRead
    steps: Iterator[None]
    is_queued: bool  # it has started behind other slow reads
    step_count: int = 0
    # These are set once it is the oldest read, and has turned out not to be short.
    name: str = ""
    oldest_since: Micros = 0


def _step_count_of(running: _RunningRead) -> int:
    return running.step_count


class SlowReadLimiter:
    """The slow reads that are running, and the reads that wait for them.

    Attributes:
        is_limiting: False if `try_start` would certainly return True, and need not be called.
    """

    def __init__(
        self, turn: Turn, timers: Timers, background: BackgroundJobs, overload: OverloadControl
    ) -> None:
        self.is_limiting = False
        self._turn = turn
        self._overload = overload
        self._background = background
        self._running: list[_RunningRead] = []  # oldest first; `_run_all` runs while there are any
        self._slow_turn_number = 0  # the last turn in which a read was slow
        self._slow_names: set[str] = set()  # of the commands that have been slow in this backlog
        # The waiting reads, oldest first. The value is True once a read has been woken.
        self._waiting: dict[PendingRead, bool] = {}
        self._woken_count = _WOKEN_MIN
        self._timer = Timer(timers, self._wake_oldest)
        self._forget_timer = Timer(timers, self._forget_slow_names)

    def on_slow_read(self, request: Request) -> None:
        """Record that a read has used up the work of this turn, or needs several turns."""
        self.is_limiting, self._slow_turn_number = True, self._turn.number
        self._slow_names.add(self._overload.kinds.describe(request))
        self._forget_timer.set_in(_REMEMBERED_FOR_US)

    def _forget_slow_names(self) -> None:
        if self._running or self._waiting:
            self._forget_timer.set_in(_REMEMBERED_FOR_US)
        else:
            self._slow_names.clear()

    def run(self, read: PendingRead, steps: Iterator[None]) -> None:
        """Run the `steps` that resolve a read in the background, unless it ends otherwise."""
        if not self._running:
            self._background.add(self._run_all())
        self._running.append(_RunningRead(read, steps, is_queued=bool(self._running)))

    def end_if_runaway(
        self, read: PendingReply, request: Request, steps: Steps[Reply]
    ) -> Steps[Reply]:
        """Return the steps of one request of `read`, with a time limit if they might never end."""
        error = self._overload.kinds.runaway_error_for(request)
        return steps if error is None else self._limit_time(read, steps, error)

    def _limit_time(
        self, read: PendingReply, steps: Steps[Reply], error: ErrorReply
    ) -> Steps[Reply]:
        """Run the steps, or return `error`. The time beside other slow work does not count."""
        overload, timeout_us = self._overload, self._overload.reply_timeout_us
        used_us, last_step_at = 0, self._turn.now
        while True:
            if not self._running or (self._running[0].read is read and not overload.entry_us):
                used_us += self._turn.now - last_step_at
            last_step_at = self._turn.now
            # Forestall the timeout, after which a client would repeat the request.
            is_nearly_due = read.received_at <= overload.timeout_cutoff(timeout_us * 19 // 20)
            if used_us >= (timeout_us // 2 if is_nearly_due else _SCRIPT_TIME_MAX_US):
                return error
            try:
                next(steps)
            except StopIteration as end:
                reply: Reply = end.value
                return reply
            yield

    def _run_all(self) -> Steps[None]:
        step_number = 0
        while self._running:
            step_number += 1
            self._run_step(step_number)
            self._running = [each for each in self._running if each.read.is_unresolved()]
            if self._waiting and not self._is_full():
                self._timer.set_in(0)
            if self._running:
                yield

    def _run_step(self, step_number: int) -> None:
        """Run a step of the oldest read, or now and then of the one that has had the fewest."""
        running = min(self._running, key=_step_count_of)
        if step_number % (2 if running.step_count < _SHORT_READ_STEPS else _STEPS_PER_ROUND):
            running = self._running[0]
            if running.step_count >= _SHORT_READ_STEPS:
                self._check_oldest(running)
        running.step_count += 1
        if running.read.is_unresolved():
            for _ in running.steps:
                self._overload.on_backlog()
                return
        self._running.remove(running)

    def _check_oldest(self, running: _RunningRead) -> None:
        """Report a long read. End it if its turn has come too late."""
        read, overload = running.read, self._overload
        if not running.name:
            running.name = overload.kinds.describe(read.requests[0])
            running.oldest_since = self._turn.now
            if running.is_queued:
                self._reject_if_late(read)
        overload.on_slow_work(running.name, self._turn.now - running.oldest_since)

    def _reject_if_late(self, read: PendingRead) -> None:
        overload, waiting_since = self._overload, read.waiting_since
        overload.on_waited(self._turn.now - waiting_since)
        is_late = waiting_since <= overload.start_limit.cutoff(waiting_since)
        if is_late and overload.may_shed_load and read.is_unresolved():
            overload.on_rejected(len(read.requests), overload.start_limit)
            read.reject(errors.OVERLOADED)

    def try_start(self, read: PendingRead) -> bool:
        """Return whether a read may run now. If not, its connection is flushed in a later turn."""
        is_full = self._is_full()
        if is_full or self._slow_turn_number == self._turn.number:
            if self._slow_names.isdisjoint(map(self._overload.kinds.describe, read.requests)):
                return True
            self._waiting[read] = False
            self._timer.set_if_earlier(self._turn.now + (_POLL_INTERVAL_US if is_full else 0))
            return False
        self.is_limiting = False
        return True

    def _is_full(self) -> bool:
        """Return whether no read may start. In a backlog that is shed, one runs at a time."""
        running = self._running
        return len(running) >= _RUNNING_MAX or (
            bool(running) and self._overload.start_limit.is_shedding(running[0].read.received_at)
        )

    def _wake_oldest(self) -> None:
        """Forget the reads that were woken and have not come back, and wake the next ones."""
        waiting, overload = self._waiting, self._overload
        started = [read for read in islice(waiting, self._woken_count) if waiting[read]]
        were_all_fast = len(started) == self._woken_count
        self._woken_count = 2 * self._woken_count if were_all_fast else _WOKEN_MIN
        for read in started:
            del waiting[read]
        if not waiting:
            return
        overload.on_backlog()
        if self._is_full():
            self._timer.set_in(_POLL_INTERVAL_US)
            return
        for read in list(islice(waiting, self._woken_count)):
            waiting[read] = True
            if not read.is_result_fixed:
                self._reject_if_late(read)
            read.connection.schedule_flush()
        self._timer.set_in(0)

    def check_invariants(self) -> None:
        """Assert that no waiting read has been forgotten."""
        assert not self._waiting or self._timer.deadline is not None, "waiting reads will be woken"
