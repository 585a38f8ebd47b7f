"""The order in which the threads of a host pass their points.

Each point that a thread reaches has a *rank*. The thread *yields* there: it waits while another one
is ready, or has yielded at a lower rank. These are the random priorities of PCT (Burckhardt et al.,
2010), chosen anew at each point. Computing takes no simulated time, so a thread can wait for any
amount of work by the others, such as a framework's, without becoming late.
"""

from bisect import insort
from collections import Counter
from collections.abc import Iterator
from enum import Enum
from typing import Final, NamedTuple, assert_never

from leto.raft.types import Micros
from leto_sim.hosts.threads import BaseProcess, SimulatedThread

READY_US: Final = 100
"""A thread that resumes within this time counts as ready, because each wake-up has some jitter."""

_SHORT_PROBABILITY: Final = 1 / 2
_LONG_PROBABILITY: Final = 3 / 4
_LONG_TURN: Final = 8  # points


class Policy(Enum):
    """A rule for ranks."""

    LOCKSTEP = "the first thread at a point waits for the others"  # finds lost updates
    SHORT_TURNS = "the others pass a random number of points"  # finds bugs of several switches
    LONG_TURNS = "at a few points, the others pass many"  # finds half-done updates


class _Entry(NamedTuple):
    rank: float
    arrival: int
    thread: SimulatedThread


class RunQueue:
    """The threads of one host that have yielded, in the order of their ranks.

    Attributes:
        processes: The host's processes that can stall.
    """

    def __init__(self) -> None:
        self.processes: list[BaseProcess] = []
        self._entries: list[_Entry] = []
        self._visits = Counter[str]()
        self._point_count = 0

    def rank(self, policy: Policy, point: str, draw: float) -> float | None:
        """Count a point, and return its rank, or None if its thread continues at once.

        Args:
            policy: The rule of this run.
            point: The name of the point.
            draw: A random number from 0 to 1.
        """
        self._point_count += 1
        visit = self._visits[point] = self._visits[point] + 1
        # A thread waits longer at a rare point, such as the flush of a batch, than within a loop.
        rarity = self._point_count / len(self._visits) / visit
        match policy:
            case Policy.LOCKSTEP:
                return 1 / visit
            case Policy.SHORT_TURNS:
                return self._rank_behind(rarity, draw / _SHORT_PROBABILITY) or self._point_count
            case Policy.LONG_TURNS:
                return self._rank_behind(_LONG_TURN * rarity, draw / _LONG_PROBABILITY)
            case _:
                assert_never(policy)

    def must_yield(self, thread: SimulatedThread, rank: float) -> bool:
        """Return whether another thread comes before one that has reached a point of this rank."""
        first = self._first()
        return (first is not None and first.rank <= rank) or self._is_due(thread, READY_US)

    def expects_another(self, thread: SimulatedThread, within_us: Micros) -> bool:
        """Return whether a thread runs alone now, but another one may wake up within some time."""
        if self._first() is not None or self._is_due(thread, READY_US):
            return False
        others = (other for process in self._running() for other in process.wakeups_us)
        return self._is_due(thread, within_us) or any(other.awaits_input for other in others)

    def wait(
        self, thread: SimulatedThread, rank: float, timeout_us: Micros, *, until_joined: bool
    ) -> None:
        """Suspend the calling thread until its turn; `until_joined` awaits another thread first."""
        entry = _Entry(rank, self._point_count, thread)

        def is_next() -> bool:
            if until_joined and self._entries == [entry]:
                return False
            return self._first() is entry and not self._is_due(thread, READY_US)

        insort(self._entries, entry)
        try:
            thread.yield_until(is_next, timeout_us)
        finally:
            self._entries.remove(entry)

    def _rank_behind(self, points: float, draw: float) -> float | None:
        """If `draw` is below 1, let the others pass n times `points` with a probability of 1/n."""
        return self._point_count + points / draw if 0 < draw < 1 else None

    def _first(self) -> _Entry | None:
        return next((entry for entry in self._entries if _can_run(entry.thread.process)), None)

    def _running(self) -> Iterator[BaseProcess]:
        return filter(_can_run, self.processes)

    def _is_due(self, thread: SimulatedThread, within_us: Micros) -> bool:
        """Return whether a thread that has not yielded will resume within some time."""
        end_us = thread.process.scheduler.now + within_us
        return any(min(one.wakeups_us.values(), default=end_us) < end_us for one in self._running())


def _can_run(process: BaseProcess) -> bool:
    return not process.has_ended and not process.is_paused
