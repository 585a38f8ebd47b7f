"""A node's record of its own backlog, which decides when a request has waited too long.

A node that proposed all that it receives would commit more than it can apply before the clients
time out, and they would all get `UNKNOWN`. So the queue is kept in front of the log: `window`
keeps entries short, and the leader proposes nothing while it is applying a slow command.

The node acts on what has happened, and estimates nothing:

- With `OverloadPolicy.REJECT`, a request is started until shortly before its deadline. Once one has
  run out of time, the node *sheds load*: of that backlog, it starts only the young requests.
  Otherwise it would spend all its time on requests that are about to time out.
- With `OverloadPolicy.WAIT`, deadlines run only while the node lacks a leader or executes nothing.

These records only influence what is started, so nodes need not agree on them.
"""

from typing import Final

import attrs

from leto.raft.status import Status
from leto.raft.types import Micros
from leto.resp import Request
from leto.server.host.timers import Timer, Timers
from leto.server.host.turn import Turn
from leto.server.log.request_kinds import OPAQUE_REQUESTS, RequestKinds
from leto.server.log.window import ENTRY_TARGET_US, WriteWindow
from leto.server.settings import Limits, OverloadPolicy

_NEVER: Final = -(1 << 62)
_BUSY_FOR_US: Final = 1_000_000  # after the last sign of a backlog
_OVERLOADED_FOR_US: Final = 5_000_000  # after the last long wait or rejection
_LOG_INTERVAL_US: Final = 60_000_000
_SLOW_WORK_MIN_US: Final = 2_000_000
_SLOW_WORK_PER_SNAPSHOT: Final = 8  # so snapshots for this reason take a small share of the time


@attrs.frozen
class SlowWork:
    """A request that has kept the node busy: the name of its command, and for how long so far."""

    name: str
    duration_us: Micros


class StartLimit:
    """The age up to which one class of requests is started, normally and while shedding load."""

    def __init__(self, turn: Turn, age_max_us: Micros, shedding_age_max_us: Micros) -> None:
        self._turn = turn
        self._age_max_us = age_max_us
        self._shedding_age_max_us = shedding_age_max_us
        self._backlog_end: Micros = _NEVER  # the requests that arrive by then are shed

    def start_shedding(self) -> None:
        """Shed the current backlog. It includes the requests that are repeated promptly."""
        self._backlog_end = self._turn.now + self._age_max_us // 8

    def is_shedding(self, oldest_at: Micros) -> bool:
        """Return whether a request has run out of time in the queue with this oldest arrival."""
        return oldest_at <= self._backlog_end

    def cutoff(
        self, oldest_at: Micros, margin_us: Micros = 0, shedding_margin_us: Micros = 0
    ) -> Micros:
        """Return the latest arrival time of the requests to reject in such a queue.

        The margins lower the normal limit, and the one while shedding.
        """
        cutoff = self._turn.now - self._age_max_us + margin_us
        if oldest_at <= cutoff or self.is_shedding(oldest_at):
            return self._turn.now - self._shedding_age_max_us + shedding_margin_us
        return cutoff


class OverloadControl:
    """The node's measurements of its own backlog, and the limits that follow from them.

    Attributes:
        policy: What happens to a request that waits behind other work. CONFIG SET changes it.
        start_limit: The limit for all requests; by default 3.6 s, or 1.5 s while shedding.
        slow_start_limit: The limit for the writes that the window counts, which need more time
            themselves; by default 3 s, or 1 s while shedding.
        hold_max_us: How long a busy leader keeps a forwarded batch before it sends it back.
        applied_at: When the last entry was applied.
        backlog_at: When work last had to wait for other work.
        is_busy: True if there has been a backlog within the last second.
        is_in_slow_request: True while a request is being applied over several turns.
        slowest: The slowest request since the node last became busy.
        rejected_count: The number of commands that were not executed because of overload.
    """

    def __init__(
        self, turn: Turn, timers: Timers, limits: Limits, kinds: RequestKinds = OPAQUE_REQUESTS
    ) -> None:
        self.policy = limits.overload_policy
        timeout_us = limits.reply_within_us
        self.start_limit = StartLimit(turn, timeout_us * 9 // 10, timeout_us * 3 // 8)
        self.slow_start_limit = StartLimit(turn, timeout_us * 3 // 4, timeout_us // 4)
        self.hold_max_us = timeout_us // 16
        self.applied_at: Micros = _NEVER
        self.backlog_at: Micros = _NEVER
        self.is_busy = False
        self.is_in_slow_request = False
        self.slowest: SlowWork | None = None
        self.rejected_count = 0
        self.kinds = kinds
        self._raft: Status | None = None  # None until the node has booted
        self._turn = turn
        self.reply_timeout_us = timeout_us
        self._idle_timer = Timer(timers, self._on_idle)
        self._progress_at: Micros = _NEVER  # when the node was last busy under a leader
        self._overloaded_at: Micros = _NEVER
        self._saturated_at: Micros = _NEVER
        self._slow_request: Request | None = None
        self._slow_request_since: Micros = 0
        self._slow_request_name = ""
        self._entry_paused_at: Micros | None = None  # when the current entry first had to pause
        self._has_entry_slow_request = False
        self._slow_work_us: Micros = 0  # spent on entries with slow commands; see `claim_snapshot`
        self._logged_at: Micros = _NEVER

    def on_boot(self, raft: Status) -> None:
        """Store the view of the Raft core, which exists once the node has booted."""
        self._raft = raft

    def has_leader(self) -> bool:
        """Return whether this node knows a leader."""
        return self._raft is not None and self._raft.leader is not None

    # --- measurements ---

    def on_backlog(self) -> None:
        """Record that work has to wait because the node is doing other work."""
        now = self._turn.now
        if not (self.is_busy or self.is_overloaded):
            self.slowest = None
        self.is_busy, self.backlog_at = True, now
        self._idle_timer.set(now + _BUSY_FOR_US)
        if self.has_leader():
            self._progress_at = max(self._progress_at, now)

    def on_scripts_forwarded(self, append_timeout_us: Micros) -> None:
        """Assume that the leader is busy for most of the time that it has for running scripts.

        A follower cannot see that work, but its waiting clients should not time out during it.
        """
        busy_until = self._turn.now + append_timeout_us - self.reply_timeout_us // 2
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
            self._slow_request_name = self.kinds.describe(request)
        self.on_slow_work(self._slow_request_name, now - self._slow_request_since)

    def on_slow_work(self, name: str, duration_us: Micros) -> None:
        """Record that a command with this name has been running for so long."""
        if self.slowest is None or duration_us > self.slowest.duration_us:
            self.slowest = SlowWork(name, duration_us)
        self.on_waited(duration_us)

    @property
    def entry_us(self) -> Micros:
        """The time that the current entry has taken so far; 0 if it has never paused."""
        return 0 if self._entry_paused_at is None else self._turn.now - self._entry_paused_at

    def on_long_entry_applied(self) -> None:
        """Record the end of an entry that may have paused."""
        if self._has_entry_slow_request:
            self._slow_work_us += self.entry_us
        self._entry_paused_at = self._slow_request = None
        self.is_in_slow_request = self._has_entry_slow_request = False

    def on_waited(self, waited_us: Micros) -> None:
        """Record that a request has waited this long for other work."""
        if waited_us >= self.reply_timeout_us // 4:
            self._note_overloaded()

    def on_writes_left_behind(self, window: WriteWindow) -> None:
        """Record that the last batch could not hold all queued writes."""
        self.on_backlog()
        if window.has_long_queue:
            self._saturated_at = self._turn.now

    def on_slow_writes_queued(self, waited_us: Micros) -> None:
        """Record that the window holds writes back, the oldest of them for this long."""
        if waited_us >= self.reply_timeout_us // 4 or self.is_saturated:
            self._saturated_at = self._turn.now

    def on_rejected(self, command_count: int, limit: StartLimit) -> None:
        """Record that these commands were not executed because they were older than `limit`."""
        limit.start_shedding()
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

    # --- limits ---

    @property
    def is_overloaded(self) -> bool:
        """True if requests have recently waited long, or were rejected, because of a backlog."""
        return self._turn.now - self._overloaded_at < _OVERLOADED_FOR_US

    @property
    def is_saturated(self) -> bool:
        """True from when the queue of slow writes is long, or a second old, until it has ended."""
        return self.is_busy and self._turn.now - self._saturated_at < self.reply_timeout_us // 2

    @property
    def has_shed_slow_writes(self) -> bool:
        """True if slow writes have run out of time within about the last reply timeout."""
        return self.slow_start_limit.is_shedding(self._turn.now - self.reply_timeout_us)

    @property
    def may_shed_load(self) -> bool:
        """True if the start limits apply."""
        return self.is_busy and self.policy is OverloadPolicy.REJECT

    def timeout_cutoff(self, timeout_us: Micros) -> Micros:
        """Return the latest arrival time of a request that has exceeded `timeout_us` by now.

        This alone decides whether deadlines run. With `OverloadPolicy.WAIT`, a timeout counts from
        the last time that anything was executed under a leader.
        """
        cutoff = self._turn.now - timeout_us
        if self.policy is OverloadPolicy.REJECT:
            return cutoff
        if self.has_leader():
            self._progress_at = max(self._progress_at, self.applied_at)
        return _NEVER if self._progress_at > cutoff else cutoff

    @property
    def extends_deadlines(self) -> bool:
        """True if no request must time out now, because requests may wait and the node works."""
        return self.timeout_cutoff(self.reply_timeout_us) == _NEVER

    def check_invariants(self) -> None:
        """Assert that a busy node will notice when it is idle again."""
        assert not self.is_busy or self._idle_timer.deadline is not None, "being busy ends"
