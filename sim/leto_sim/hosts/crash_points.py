"""Crashes that wait for a *crash point*: the moment before a send, a sync or a change to files."""

from collections.abc import Callable
from random import Random
from typing import Final

from leto_sim.hosts.points import SEND, Interruption, Points

_PROBABILITIES: Final = (1 / 3, 1 / 8, 1 / 24)  # at a call site that is reached as often as others
_PROBABILITY_MAX: Final = 0.5


def at_random_call(rng: Random) -> Callable[[str, float], bool]:
    """Return a rule, for an effect's name and rarity, that prefers rare calls such as compaction.

    Half of the rules ignore sends, which far outnumber the changes to files in most servers.
    """
    probability, ignores_sends = rng.choice(_PROBABILITIES), rng.choice((False, True))

    def is_due(call: str, rarity: float) -> bool:
        is_ignored = ignores_sends and call == SEND
        return not is_ignored and rng.random() < min(probability * rarity, _PROBABILITY_MAX)

    return is_due


class CrashPoints:
    """The crash that a test has requested on one host, and the crashes so far."""

    def __init__(self, points: Points) -> None:
        self._points = points
        self._requested: Interruption | None = None

    @property
    def crashed_at(self) -> list[str]:
        """The description of each call before which a process has crashed."""
        return self._points.crashed_at

    @property
    def pending(self) -> Interruption | None:
        """The crash that still waits for its point. Assign None to cancel it."""
        crash = self._requested
        return crash if crash and crash.is_pending and crash in self._points.pending else None

    @pending.setter
    def pending(self, crash: Interruption | None) -> None:
        if earlier := self.pending:
            self._points.pending.remove(earlier)
        self._requested = crash
        if crash is not None:
            self._points.pending.append(crash)
