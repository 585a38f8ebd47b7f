"""The log's time: the leader's clock, and the entries that carry its time to all nodes.

Responsible for the stamp of every entry; for the correction between stamps and Unix time; for an empty entry when a key
expires and no client writes; and for deciding which reads wait for such an entry.

    1. Stamps follow the monotonic clock of the leader. It tells its time to the other nodes, so the next leader
       continues from there. Stamps never go back.
    2. Unix time is a stamp plus the correction in the log. Keys expire by Unix time, as in Redis; sessions end by stamps.
    3. Unix time is right while it is neither ahead of a majority's clocks nor behind a majority's.
    4. An error of less than half a second is slewed, by at most one part in a thousand.
    5. A larger error gets a new correction after two seconds, or at once if it is more than ten seconds.
    6. A leader that has heard no other leader since its process began takes the time from the members' clocks.

So a wall clock that jumps on a minority of the nodes changes nothing. Safety never depends on time.

Invariants:
    1. At most one time entry is proposed every `time_entry_interval_us`, and none while another entry is under way that
       lets the key expire. So time entries never make a slow cluster slower.
"""

from typing import TYPE_CHECKING, Final

from leto.raft.types import Micros, Term
from leto.server.host.timers import Timer, Timers
from leto.server.host.turn import Turn
from leto.server.log.leader_clock import LeaderClockEstimate
from leto.server.log.machine import LoggedMachine
from leto.server.log.peer_clocks import PeerClocks
from leto.server.log.pending import PendingRead
from leto.server.settings import Limits

if TYPE_CHECKING:
    from collections.abc import Callable

CLOCK_CHECK_INTERVAL_US: Final = 100_000  # long enough to slew by a whole number of µs
_SLEW_DIVISOR: Final = 1000

_SLEWABLE_ERROR_MAX_MS: Final = 500
_PING_DELAY_MAX_MS: Final = 10_000  # of a ping: links that are silent for half of that are closed
_SKEW_GRACE_US: Final = 2_000_000  # two pings
_COMMIT_TIMEOUT_US: Final = 4_000_000  # after that, an entry may or may not be committed
_CLOCK_TOLERANCE_MS: Final = 1_000
_WARNING_INTERVAL_US: Final = 3_600_000_000  # of one clock


class StampClock:
    """The stamps of one term."""

    __slots__ = ("_slewed_at", "_stamp_us")

    def __init__(self, first_us: int, now: Micros) -> None:
        self._stamp_us = first_us
        self._slewed_at = now

    def stamp_us(self, now: Micros) -> int:
        """The time of this clock."""
        return self._stamp_us + now - self._slewed_at

    def stamp_ms(self, now: Micros) -> int:
        """The stamp for an entry that is proposed now; never smaller than an earlier one."""
        return (self._stamp_us + now - self._slewed_at) // 1000

    def slew(self, towards_ms: int, now: Micros) -> None:
        """Change the clock a little towards that time."""
        elapsed = now - self._slewed_at
        if elapsed >= CLOCK_CHECK_INTERVAL_US:
            slew_max = elapsed // _SLEW_DIVISOR
            behind = towards_ms * 1000 - (self._stamp_us + elapsed)
            self._stamp_us += elapsed + max(-slew_max, min(behind, slew_max))
            self._slewed_at = now

    def monotonic_time_of(self, stamp_ms: int) -> Micros:
        """The time on the monotonic clock at which the stamp will be about `stamp_ms`."""
        return self._slewed_at + stamp_ms * 1000 - self._stamp_us


class LogClock:
    """The log's time on this node, whether it leads or follows."""

    def __init__(self, turn: Turn, timers: Timers, machine: LoggedMachine, limits: Limits) -> None:
        self.peer_clocks = PeerClocks(turn)
        self.is_leading = False  # this node's clock is the log's time
        self.needs_time_entry = False  # a key expires, and no client writes
        self._turn = turn
        self._machine = machine
        self._proposed_ms = 0  # the stamp of the last entry, unless the entry was lost
        self._interval_us = limits.time_entry_interval_us
        self._clock: StampClock | None = None
        self._term: Term = 0  # of that clock
        self._leader_clock = LeaderClockEstimate()
        self._awaited_term: Term = 0  # the leader of this term will tell its time
        self.on_leader_time: Callable[[], None] = lambda: None
        self._expiry_timer = Timer(timers, self._request_time_entry)
        self._next_entry_at: Micros = 0
        self._started_at_ms = 0  # the start of the process, by the wall clock
        self._applied_at: Micros = 0  # when entries last changed the state machine's time
        self._applied_stamp_ms = 0  # that time, as a stamp
        self._cached_expiry_ms: int | None = (
            None  # when the next key expires; out of date if `_is_expiry_cache_stale`
        )
        self._is_expiry_cache_stale = True  # the state machine, since `_cached_expiry_ms` was read
        self._skewed_since: Micros | None = (
            None  # since then Unix time by the log has a large error
        )
        self._proposed_correction_ms = 0  # the last correction that this leader has proposed
        self._correction_pending_until: Micros = (
            0  # until then the correction may still be under way
        )
        self._next_warning_at: dict[str, Micros] = {}  # of members whose clocks are off

    def start(self) -> None:
        """Note the time at which the process starts."""
        self._started_at_ms = self._turn.unix_ms

    def begin_term(self, term: Term) -> None:
        """This node leads, and has applied all entries of earlier leaders."""
        first_us = self._estimate_leader_time_us()
        if not self._leader_clock.term:
            correction_ms = self._machine.correction_ms
            unix_ms = self._majority_time_ms(first_us // 1000 + correction_ms)
            first_us = max(first_us, (unix_ms - correction_ms) * 1000)
        self._clock, self._term = StampClock(first_us, self._turn.now), term
        self._is_expiry_cache_stale = True
        self._skewed_since = None
        self._correction_pending_until = self._turn.now
        self._next_warning_at.clear()
        self.is_leading = True
        self._schedule_next_expiry()

    def end_term(self) -> None:
        """This node does not lead any more."""
        self.record_leader_time(*self.term_and_stamp())
        self._clock = None
        self.is_leading = self.needs_time_entry = False
        self._expiry_timer.set(None)

    def stamp_ms(self) -> int:
        """The stamp for an entry that is proposed now."""
        assert self._clock is not None, "only a leader stamps"
        return self._clock.stamp_ms(self._turn.now)

    def begin_entry(self) -> int:
        """Propose an entry with the stamp that is returned."""
        self._proposed_ms = self.stamp_ms()
        self.needs_time_entry = False
        return self._proposed_ms

    def on_entry_lost(self, stamp_ms: int) -> None:
        """The entry with this stamp may not have been committed."""
        if self._proposed_ms == stamp_ms:
            self._proposed_ms = 0
            self._schedule_next_expiry()

    def log_time_ms(self) -> int:
        """The time of the leader's clock, as far as this node knows: perhaps late, never ahead."""
        return (
            self.stamp_ms() if self._clock is not None else self._estimate_leader_time_us() // 1000
        )

    def term_and_stamp(self) -> tuple[Term, int]:
        """The term in which this node leads, and its time in µs; zeros if this node does not lead."""
        return (0, 0) if self._clock is None else (self._term, self._clock.stamp_us(self._turn.now))

    def record_leader_time(self, term: Term, stamp_us: int) -> None:
        """Take in the time of the leader of that term."""
        self._leader_clock.update(term, stamp_us, self._turn.now)
        self.on_leader_time()

    def await_leader(self, term: Term) -> None:
        """This node follows the leader of that term, which will tell its time."""
        self._awaited_term = term

    def forget_terms_after(self, term: Term) -> None:
        """This node has left for a new group, whose leaders count their terms from this one."""
        self._leader_clock.term = min(self._leader_clock.term, term)
        self._awaited_term = 0

    def _estimate_leader_time_us(self) -> int:
        """The time that the last leader's clock would show now."""
        now, stamp_us = self._turn.now, self._machine.stamp_ms * 1000
        if self._leader_clock.term:
            return max(stamp_us, self._leader_clock.stamp_us(now))
        if self._machine.stamp_ms != self._applied_stamp_ms:
            return stamp_us  # from a snapshot: its age is not known
        return stamp_us + now - self._applied_at

    def _majority_time_ms(self, unix_ms: int) -> int:
        """The time nearest to this one on which a majority's clocks agree; else that of this node's clock."""
        agreed_ms = self.peer_clocks.clamp_to_majority(unix_ms)
        return self._turn.unix_ms if agreed_ms is None else agreed_ms

    def check_clocks(self) -> int | None:
        """Compare Unix time by the log with the members' clocks. The leader calls this every `CLOCK_CHECK_INTERVAL_US`.

        Returns:
            A new correction for the log, if one is needed.
        """
        now = self._turn.now
        if self._clock is None:
            return None
        correction_ms = self._machine.correction_ms
        if correction_ms != self._proposed_correction_ms and now < self._correction_pending_until:
            return None  # it is on its way
        unix_ms = self.stamp_ms() + correction_ms
        agreed_ms = self.peer_clocks.clamp_to_majority(unix_ms)
        if agreed_ms is None:
            return None
        self._clock.slew(agreed_ms - correction_ms, now)
        self._schedule_next_expiry()
        self._warn_of_skewed_clocks(agreed_ms)
        wrong_ms = abs(agreed_ms - unix_ms)
        if wrong_ms <= _SLEWABLE_ERROR_MAX_MS or not self._machine.keeps_unix_time:
            self._skewed_since = None
            return None
        if self._skewed_since is None:
            self._skewed_since = now
        if wrong_ms <= _PING_DELAY_MAX_MS and now - self._skewed_since < _SKEW_GRACE_US:
            return None
        self._skewed_since = None
        self._proposed_correction_ms, self._correction_pending_until = (
            correction_ms + agreed_ms - unix_ms,
            now + _COMMIT_TIMEOUT_US,
        )
        return self._proposed_correction_ms

    def _warn_of_skewed_clocks(self, agreed_ms: int) -> None:
        """Warn of a member's clock that is wrong, and again each hour."""
        now = self._turn.now
        for name, shown_ms in self.peer_clocks.member_times():
            off_ms = shown_ms - agreed_ms
            if abs(off_ms) <= _CLOCK_TOLERANCE_MS:
                self._next_warning_at.pop(name, None)
            elif now >= self._next_warning_at.setdefault(name, now + _SKEW_GRACE_US):
                self._next_warning_at[name] = now + _WARNING_INTERVAL_US
                self._turn.warn(
                    "a node's clock is off: does it run NTP?",
                    node=name,
                    by=f"{off_ms / 1000:+.1f} s",
                )

    def invalidate_expiry_cache(self) -> None:
        """An entry is being applied: another key may be the next to expire."""
        self._is_expiry_cache_stale = True

    def _next_expiry_ms(self) -> int | None:
        """The stamp at which the next key expires."""
        if (
            self._is_expiry_cache_stale
        ):  # each turn asks several times, and the machine has many databases
            self._is_expiry_cache_stale = False
            due_ms = self._machine.next_expiry_ms
            self._cached_expiry_ms = (
                None if due_ms is None else due_ms - self._machine.correction_ms
            )
        return self._cached_expiry_ms

    def on_entries_applied(self) -> None:
        """Entries were applied, so the state machine's time may have changed."""
        self._applied_at, self._applied_stamp_ms = self._turn.now, self._machine.stamp_ms
        if self._clock is not None:
            self._schedule_next_expiry()

    def unix_time_ms(self) -> int:
        """The Unix time for a client that asks how long a key will live."""
        if self._clock is not None:
            return self.stamp_ms() + self._machine.correction_ms
        unix_ms = self._estimate_leader_time_us() // 1000 + self._machine.correction_ms
        if self._leader_clock.term:
            return unix_ms
        if self._machine.stamp_ms + self._machine.correction_ms < self._started_at_ms:
            # The newest stamp is older than this process, and nothing tells by how much.
            return max(unix_ms, self._majority_time_ms(unix_ms))
        return unix_ms

    def _schedule_next_expiry(self) -> None:
        """Wait until the next key expires, unless an entry is under way that is late enough for the key."""
        due_ms, at = self._next_expiry_ms(), None
        if self._clock is not None and due_ms is not None and self._proposed_ms < due_ms:
            at = max(self._clock.monotonic_time_of(due_ms), self._next_entry_at)
        if at != self._expiry_timer.deadline:
            self._expiry_timer.set(at)

    def _request_time_entry(self) -> None:
        self.needs_time_entry = True
        self._next_entry_at = self._turn.now + self._interval_us

    @property
    def has_expired_key(self) -> bool:
        """Whether a key has expired that the log has not deleted yet."""
        due_ms = self._next_expiry_ms()
        return due_ms is not None and due_ms <= self.log_time_ms()

    def must_wait_for_expiry(self, slot: PendingRead) -> bool:
        """Whether a key of these reads had expired when their turn first came, and is not deleted yet.

        An entry that is under way, or will be proposed, deletes the key. The reads wait for nothing else: while no client
        writes, the log's time may stand still.
        """
        if self._next_expiry_ms() is None:
            return False
        if self._clock is None and self._awaited_term > self._leader_clock.term:
            return True  # the leader may know that much time has passed
        if slot.first_ready_ms == 0:
            slot.first_ready_ms = self.log_time_ms()
        must_wait, unix_ms = (
            self._machine.read_must_wait,
            slot.first_ready_ms + self._machine.correction_ms,
        )
        return any(must_wait(request, unix_ms) for request in slot.requests)
