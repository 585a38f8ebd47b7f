"""Flow control for the log: how much work a node takes on, and when a request has waited too long.

A committed write cannot be cancelled, and its cost is known only after it has been applied. A node
that proposed all that it receives would commit more than it can apply before the clients time out,
and they would all get `UNKNOWN`. So the queue is kept in front of the log, where a request can
still be rejected safely:

- The node measures how long its entries take, and limits its batches to the *window*: the number of
  commands that it can apply in about `ENTRY_TARGET_US`. The window doubles while entries are fast.
- The leader proposes nothing while it is applying a slow command, or is several entries behind.
- A request that is too close to its deadline to get its reply in time is not started. With
  `OverloadPolicy.WAIT`, requests have no deadline while the node is busy and knows a leader.

The measurements only influence what is proposed, so nodes need not agree on them.
"""

from typing import TYPE_CHECKING, Final

import attrs

from leto.raft.types import Micros
from leto.resp import Request
from leto.server.host.timers import Timer, Timers
from leto.server.host.turn import Turn
from leto.server.settings import Limits, OverloadPolicy

if TYPE_CHECKING:
    from collections.abc import Callable

ENTRY_TARGET_US: Final = 200_000
"""The time that applying one node's batch should take: long enough to make its commit cheap."""

NO_WINDOW: Final = 1 << 16
"""The size of a window that limits nothing, because it exceeds every batch."""

_NEVER: Final = -(1 << 62)
_BUSY_FOR_US: Final = 1_000_000  # after the last sign of a backlog
_OVERLOADED_FOR_US: Final = 5_000_000  # after the last long wait or rejection
_MEASURABLE_US: Final = 50_000  # a faster entry without slow commands may only have waited its turn
_LOG_INTERVAL_US: Final = 60_000_000
_SLOW_WORK_MIN_US: Final = 2_000_000
_SLOW_WORK_PER_SNAPSHOT: Final = 8  # so snapshots for this reason take a small share of the time
_WINDOWS_IN_FLIGHT_MAX: Final = 2
_WINDOWS_QUEUED_MAX: Final = 3


@attrs.frozen
class SlowWork:
    """A request that has kept the node busy: the name of its command, and for how long so far."""

    name: str
    duration_us: Micros


class OverloadControl:
    """The node's measurements of its own backlog, and the limits that follow from them.

    Attributes:
        policy: What happens to a request that waits behind other work. CONFIG SET changes it.
        window: The most commands that this node puts into one batch.
        is_busy: True if there has been a backlog within the last second.
        is_in_slow_request: True while a request is being applied over several turns.
        slowest: The slowest request since the node last became busy.
        rejected_count: The number of commands that were not executed because of overload.
    """

    def __init__(self, turn: Turn, timers: Timers, limits: Limits) -> None:
        self.policy = limits.overload_policy
        self.window = NO_WINDOW
        self.is_busy = False
        self.is_in_slow_request = False
        self.slowest: SlowWork | None = None
        self.rejected_count = 0
        self.has_leader: Callable[[], bool] = _no_leader  # replaced once the node has booted
        self.describe: Callable[[Request], str] = _describe_any  # a frontend may replace this
        self._turn = turn
        self._reply_timeout_us = limits.reply_within_us
        self._idle_timer = Timer(timers, self._on_idle)
        self._progress_at: Micros = _NEVER  # when the node was last busy under a leader
        self._overloaded_at: Micros = _NEVER
        # The time from start to outcome of the last two batches or long reads.
        self._last_latency_us = self._previous_latency_us = 0
        self._slow_request: Request | None = None
        self._slow_request_since: Micros = 0
        self._slow_request_name = ""
        self._entry_paused_at: Micros | None = None  # when the current entry first had to pause
        self._has_entry_slow_request = False
        self._total_command_count = 0
        self._slow_work_us: Micros = 0  # spent on entries with slow commands; see `claim_snapshot`
        self._stuck_at: Micros = _NEVER
        self._logged_at: Micros = _NEVER

    # --- measurements ---

    def on_backlog(self) -> None:
        """Record that work has to wait because the node is doing other work."""
        now = self._turn.now
        if not (self.is_busy or self.is_overloaded):
            self.slowest = None
        self.is_busy = True
        self._idle_timer.set(now + _BUSY_FOR_US)
        if self.has_leader():
            self._progress_at = max(self._progress_at, now)

    def on_scripts_forwarded(self, append_timeout_us: Micros) -> None:
        """Assume that the leader is busy for most of the time that it has for running scripts.

        A follower cannot see that work, but its waiting clients should not time out during it.
        """
        busy_until = self._turn.now + append_timeout_us - self._reply_timeout_us // 2
        self._progress_at = max(self._progress_at, busy_until)

    def on_other_shard_busy(self) -> None:
        """Record that requests which this node has proxied may be waiting behind other work."""
        if self.has_leader():
            self._progress_at = max(self._progress_at, self._turn.now)

    def on_entry_paused(self, slow_request: Request | None) -> None:
        """Record that an entry needs another turn, in the middle of `slow_request` if given."""
        self.on_backlog()
        if self._entry_paused_at is None:
            self._entry_paused_at = self._turn.now
        self.is_in_slow_request = slow_request is not None
        if slow_request is not None:
            self._has_entry_slow_request = True
            self.on_slow_request(slow_request)

    def on_slow_request(self, request: Request) -> None:
        """Record that this request is still running at the end of a turn."""
        now = self._turn.now
        if request is not self._slow_request:
            self._slow_request, self._slow_request_since = request, now
            self._slow_request_name = self.describe(request)
        duration_us = now - self._slow_request_since
        if self.slowest is None or duration_us > self.slowest.duration_us:
            self.slowest = SlowWork(self._slow_request_name, duration_us)
        if duration_us >= self._reply_timeout_us // 4:
            self._stuck_at = now
            self._note_overloaded()

    def on_entry_applied(self, total_command_count: int) -> None:
        """Adapt the window to an entry, given the number of all commands applied so far."""
        command_count = total_command_count - self._total_command_count
        self._total_command_count = total_command_count
        if self._entry_paused_at is not None or self.window < NO_WINDOW:
            self._adapt_window(command_count)

    def _adapt_window(self, command_count: int) -> None:
        window, paused_at = self.window, self._entry_paused_at
        duration_us = 0 if paused_at is None else self._turn.now - paused_at
        is_measured = duration_us >= (1 if self._has_entry_slow_request else _MEASURABLE_US)
        if is_measured and command_count > 0:
            fitting_count = command_count * ENTRY_TARGET_US // duration_us
            self.window = max(1, min(fitting_count, 2 * window, NO_WINDOW))
        elif 2 * command_count >= window:
            self.window = min(2 * window, NO_WINDOW)
        if paused_at is not None:
            if self._has_entry_slow_request:
                self._slow_work_us += duration_us
            self._entry_paused_at = self._slow_request = None
            self.is_in_slow_request = self._has_entry_slow_request = False

    def record_latency(self, started_at: Micros) -> None:
        """Record that a batch or a long read that started at this time now has its outcome."""
        self._previous_latency_us = self._last_latency_us
        self._last_latency_us = self._turn.now - started_at

    def on_batch_returned(self, sent_at: Micros) -> None:
        """Record that the leader was too busy to propose a batch that was sent at this time.

        Its outcome would have taken longer than this, so it cannot lower the estimated latency.
        """
        self.on_backlog()
        if self._turn.now - sent_at > self._latency_us:
            self.record_latency(sent_at)

    def on_waited(self, waited_us: Micros) -> None:
        """Record that a request has waited this long for other work."""
        if waited_us >= self._reply_timeout_us // 4:
            self._note_overloaded()

    def on_rejected(self, command_count: int) -> None:
        """Record that these commands were not executed because they have waited too long."""
        self.rejected_count += command_count
        self._note_overloaded()

    def _note_overloaded(self) -> None:
        """Record that the node is overloaded, and log that at most once per minute."""
        now = self._overloaded_at = self._turn.now
        if now - self._logged_at >= _LOG_INTERVAL_US:
            self._logged_at = now
            self._turn.log_warning("overloaded", cause=self.cause, policy=self.policy.value)

    @property
    def cause(self) -> str:
        """Why requests are waiting, in words for the operator."""
        slowest = self.slowest
        if slowest is None or slowest.duration_us < ENTRY_TARGET_US:
            example = "" if slowest is None else f", such as {slowest.name},"
            return f"commands{example} arrive faster than they are executed"
        return f"{slowest.name} has run for {slowest.duration_us / 1_000_000:.1f} s"

    def claim_snapshot(self, snapshot_us: Micros) -> bool:
        """Return whether to take a snapshot that takes this long, so that a restart stays short.

        A restart applies the entries since the last snapshot again, and slow ones are slow again.
        """
        is_due = self._slow_work_us >= max(_SLOW_WORK_MIN_US, _SLOW_WORK_PER_SNAPSHOT * snapshot_us)
        if is_due:
            self._slow_work_us = 0
        return is_due

    def _on_idle(self) -> None:
        self.is_busy, self._slow_request = False, None
        self._last_latency_us = self._previous_latency_us = 0

    # --- limits ---

    @property
    def is_overloaded(self) -> bool:
        """True if requests have recently waited long, or were rejected, because of a backlog."""
        return self._turn.now - self._overloaded_at < _OVERLOADED_FOR_US

    @property
    def is_stuck(self) -> bool:
        """True if one request has been running for so long that it may take any time."""
        return self._turn.now - self._stuck_at < ENTRY_TARGET_US

    @property
    def in_flight_commands_max(self) -> int:
        """The number of this node's unapplied commands at which the leader stops proposing."""
        return _WINDOWS_IN_FLIGHT_MAX * self.window

    @property
    def queued_commands_max(self) -> int:
        """The number of commands that all clients together should have pending on a busy node."""
        return _WINDOWS_QUEUED_MAX * self.window

    def timeout_cutoff(self, timeout_us: Micros) -> Micros:
        """Return the latest arrival time of a request that has exceeded `timeout_us` by now.

        With `OverloadPolicy.WAIT`, a timeout counts from the last time that the node was busy.
        """
        cutoff = self._turn.now - timeout_us
        is_extended = self.policy is OverloadPolicy.WAIT and self._progress_at > cutoff
        return _NEVER if is_extended else cutoff

    @property
    def extends_deadlines(self) -> bool:
        """True if no request must time out now, because requests may wait and the node is busy."""
        return self.timeout_cutoff(self._reply_timeout_us) == _NEVER

    @property
    def hold_max_us(self) -> Micros:
        """The longest time that a busy leader keeps a forwarded batch before it sends it back."""
        return 0 if self.is_stuck else self._reply_timeout_us // 4

    @property
    def _latency_us(self) -> Micros:
        """The lower of the last two latencies, so that one slow request does not count."""
        return min(self._last_latency_us, self._previous_latency_us)

    def start_cutoff(self, *, is_forwarded: bool = False) -> Micros:
        """Return the latest arrival time of a request that would time out if it were started now.

        A forwarded write also needs the time to come back from a leader that does not propose it.
        Until then, this node could only answer `UNKNOWN`.
        """
        timeout_us = self._reply_timeout_us
        margin_min_us = timeout_us // 10 + (self.hold_max_us if is_forwarded else 0)
        margin_us = min(max(2 * self._latency_us, margin_min_us), timeout_us * 5 // 8)
        return self.timeout_cutoff(timeout_us - margin_us)


def _no_leader() -> bool:
    return False


def _describe_any(_request: Request) -> str:
    return "a command"
