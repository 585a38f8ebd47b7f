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
from leto.server.host.timers import Alarm, Timers
from leto.server.host.turn import Turn
from leto.server.log.clocks import Clocks
from leto.server.log.heard_time import HeardTime
from leto.server.log.machine import LoggedMachine
from leto.server.log.slots import ReadSlot
from leto.server.settings import Limits

if TYPE_CHECKING:
    from collections.abc import Callable

COMPARE_EVERY_US: Final = 100_000  # long enough to slew by a whole number of µs
_SLEW_PARTS: Final = 1000

_SLEWED_MS: Final = 500
_DELAY_MAX_MS: Final = 10_000  # of a ping: links that are silent for half of that are closed
_PATIENCE_US: Final = 2_000_000  # two pings
_COMMIT_US: Final = 4_000_000  # after that, an entry may or may not be committed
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
        if elapsed >= COMPARE_EVERY_US:
            slew_max = elapsed // _SLEW_PARTS
            behind = towards_ms * 1000 - (self._stamp_us + elapsed)
            self._stamp_us += elapsed + max(-slew_max, min(behind, slew_max))
            self._slewed_at = now

    def due_at(self, stamp_ms: int) -> Micros:
        """The time on the monotonic clock at which the stamp will be about `stamp_ms`."""
        return self._slewed_at + stamp_ms * 1000 - self._stamp_us


class Timekeeper:
    """The log's time on this node, whether it leads or follows."""

    def __init__(self, turn: Turn, timers: Timers, machine: LoggedMachine, limits: Limits) -> None:
        self.clocks = Clocks(turn)
        self.is_leading = False  # this node's clock is the log's time
        self.is_entry_due = False  # a key expires, and no client writes
        self._turn = turn
        self._machine = machine
        self._proposed_ms = 0  # the stamp of the last entry, unless the entry was lost
        self._interval_us = limits.time_entry_interval_us
        self._clock: StampClock | None = None
        self._term: Term = 0  # of that clock
        self._heard = HeardTime()
        self._awaited_term: Term = 0  # the leader of this term will tell its time
        self.when_heard: Callable[[], None] = lambda: None
        self._entry = Alarm(timers, self._let_time_pass)
        self._next_entry_at: Micros = 0
        self._started_at_ms = 0  # the start of the process, by the wall clock
        self._passed_at: Micros = 0  # when entries last changed the state machine's time
        self._passed_ms = 0  # that time, as a stamp
        self._due_ms: int | None = None  # when the next key expires; out of date if `_has_changed`
        self._has_changed = True  # the state machine, since `_due_ms` was read
        self._wrong_since: Micros | None = None  # since then Unix time by the log has a large error
        self._wanted_ms = 0  # the last correction that this leader has proposed
        self._wanted_until: Micros = 0  # until then the correction may still be under way
        self._warn_at: dict[str, Micros] = {}  # of members whose clocks are off

    def start(self) -> None:
        """Note the time at which the process starts."""
        self._started_at_ms = self._turn.unix_ms

    def begin_term(self, term: Term) -> None:
        """This node leads, and has applied all entries of earlier leaders."""
        first_us = self._expected_us()
        if not self._heard.term:
            correction_ms = self._machine.correction_ms
            unix_ms = self._agreed_ms(first_us // 1000 + correction_ms)
            first_us = max(first_us, (unix_ms - correction_ms) * 1000)
        self._clock, self._term = StampClock(first_us, self._turn.now), term
        self._has_changed = True
        self._wrong_since = None
        self._wanted_until = self._turn.now
        self._warn_at.clear()
        self.is_leading = True
        self._await_next()

    def end_term(self) -> None:
        """This node does not lead any more."""
        self.heard(*self.shown())
        self._clock = None
        self.is_leading = self.is_entry_due = False
        self._entry.set(None)

    def stamp_ms(self) -> int:
        """The stamp for an entry that is proposed now."""
        assert self._clock is not None, "only a leader stamps"
        return self._clock.stamp_ms(self._turn.now)

    def begin_entry(self) -> int:
        """Propose an entry with the stamp that is returned."""
        self._proposed_ms = self.stamp_ms()
        self.is_entry_due = False
        return self._proposed_ms

    def lose_entry(self, stamp_ms: int) -> None:
        """The entry with this stamp may not have been committed."""
        if self._proposed_ms == stamp_ms:
            self._proposed_ms = 0
            self._await_next()

    def log_ms(self) -> int:
        """The time of the leader's clock, as far as this node knows: perhaps late, never ahead."""
        return self.stamp_ms() if self._clock is not None else self._expected_us() // 1000

    def shown(self) -> tuple[Term, int]:
        """The term in which this node leads, and its time in µs; zeros if this node does not lead."""
        return (0, 0) if self._clock is None else (self._term, self._clock.stamp_us(self._turn.now))

    def heard(self, term: Term, stamp_us: int) -> None:
        """Take in the time of the leader of that term."""
        self._heard.hear(term, stamp_us, self._turn.now)
        self.when_heard()

    def await_leader(self, term: Term) -> None:
        """This node follows the leader of that term, which will tell its time."""
        self._awaited_term = term

    def forget_terms_after(self, term: Term) -> None:
        """This node has left for a new group, whose leaders count their terms from this one."""
        self._heard.term = min(self._heard.term, term)
        self._awaited_term = 0

    def _expected_us(self) -> int:
        """The time that the last leader's clock would show now."""
        now, stamp_us = self._turn.now, self._machine.stamp_ms * 1000
        if self._heard.term:
            return max(stamp_us, self._heard.stamp_us(now))
        if self._machine.stamp_ms != self._passed_ms:
            return stamp_us  # from a snapshot: its age is not known
        return stamp_us + now - self._passed_at

    def _agreed_ms(self, unix_ms: int) -> int:
        """The time nearest to this one on which a majority's clocks agree; else that of this node's clock."""
        agreed_ms = self.clocks.nearest(unix_ms)
        return self._turn.unix_ms if agreed_ms is None else agreed_ms

    def compare(self) -> int | None:
        """Compare Unix time by the log with the members' clocks. The leader calls this every `COMPARE_EVERY_US`.

        Returns:
            A new correction for the log, if one is needed.
        """
        now = self._turn.now
        if self._clock is None:
            return None
        correction_ms = self._machine.correction_ms
        if correction_ms != self._wanted_ms and now < self._wanted_until:
            return None  # it is on its way
        unix_ms = self.stamp_ms() + correction_ms
        agreed_ms = self.clocks.nearest(unix_ms)
        if agreed_ms is None:
            return None
        self._clock.slew(agreed_ms - correction_ms, now)
        self._await_next()
        self._tell_of_clocks(agreed_ms)
        wrong_ms = abs(agreed_ms - unix_ms)
        if wrong_ms <= _SLEWED_MS or not self._machine.keeps_unix_time:
            self._wrong_since = None
            return None
        if self._wrong_since is None:
            self._wrong_since = now
        if wrong_ms <= _DELAY_MAX_MS and now - self._wrong_since < _PATIENCE_US:
            return None
        self._wrong_since = None
        self._wanted_ms, self._wanted_until = correction_ms + agreed_ms - unix_ms, now + _COMMIT_US
        return self._wanted_ms

    def _tell_of_clocks(self, agreed_ms: int) -> None:
        """Warn of a member's clock that is wrong, and again each hour."""
        now = self._turn.now
        for name, shown_ms in self.clocks.members():
            off_ms = shown_ms - agreed_ms
            if abs(off_ms) <= _CLOCK_TOLERANCE_MS:
                self._warn_at.pop(name, None)
            elif now >= self._warn_at.setdefault(name, now + _PATIENCE_US):
                self._warn_at[name] = now + _WARNING_INTERVAL_US
                self._turn.warn(
                    "a node's clock is off: does it run NTP?",
                    node=name,
                    by=f"{off_ms / 1000:+.1f} s",
                )

    def machine_has_changed(self) -> None:
        """An entry is being applied: another key may be the next to expire."""
        self._has_changed = True

    def _next_due_ms(self) -> int | None:
        """The stamp at which the next key expires."""
        if self._has_changed:  # each turn asks several times, and the machine has many databases
            self._has_changed = False
            due_ms = self._machine.next_due_ms
            self._due_ms = None if due_ms is None else due_ms - self._machine.correction_ms
        return self._due_ms

    def time_has_passed(self) -> None:
        """Entries were applied, so the state machine's time may have changed."""
        self._passed_at, self._passed_ms = self._turn.now, self._machine.stamp_ms
        if self._clock is not None:
            self._await_next()

    def reader_ms(self) -> int:
        """The Unix time for a client that asks how long a key will live."""
        if self._clock is not None:
            return self.stamp_ms() + self._machine.correction_ms
        unix_ms = self._expected_us() // 1000 + self._machine.correction_ms
        if self._heard.term:
            return unix_ms
        if self._machine.stamp_ms + self._machine.correction_ms < self._started_at_ms:
            # The newest stamp is older than this process, and nothing tells by how much.
            return max(unix_ms, self._agreed_ms(unix_ms))
        return unix_ms

    def _await_next(self) -> None:
        """Wait until the next key expires, unless an entry is under way that is late enough for the key."""
        due_ms, at = self._next_due_ms(), None
        if self._clock is not None and due_ms is not None and self._proposed_ms < due_ms:
            at = max(self._clock.due_at(due_ms), self._next_entry_at)
        if at != self._entry.at:
            self._entry.set(at)

    def _let_time_pass(self) -> None:
        self.is_entry_due = True
        self._next_entry_at = self._turn.now + self._interval_us

    @property
    def has_due_key(self) -> bool:
        """Whether a key has expired that the log has not deleted yet."""
        due_ms = self._next_due_ms()
        return due_ms is not None and due_ms <= self.log_ms()

    def must_wait(self, slot: ReadSlot) -> bool:
        """Whether a key of these reads had expired when their turn first came, and is not deleted yet.

        An entry that is under way, or will be proposed, deletes the key. The reads wait for nothing else: while no client
        writes, the log's time may stand still.
        """
        if self._next_due_ms() is None:
            return False
        if self._clock is None and self._awaited_term > self._heard.term:
            return True  # the leader may know that much time has passed
        if slot.turn_came_ms == 0:
            slot.turn_came_ms = self.log_ms()
        must_wait, unix_ms = (
            self._machine.read_must_wait,
            slot.turn_came_ms + self._machine.correction_ms,
        )
        return any(must_wait(request, unix_ms) for request in slot.requests)
