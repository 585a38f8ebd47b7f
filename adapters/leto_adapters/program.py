"""What the driver runs: a program that is told facts and gives orders, as `leto.server.world` has them."""

from collections.abc import Iterable, Sequence
from typing import Protocol, runtime_checkable

from leto.raft.types import Micros
from leto.server.world import Fact, Order


class DrivenProgram(Protocol):
    """What a world runs: `leto.server.Server`, or a test's stand-in."""

    @property
    def deadline(self) -> Micros | None:
        """Tell it `ClockTicked` no later than this."""
        ...

    def handle(self, fact: Fact, now: Micros, unix_ms: int, /) -> Sequence[Order]:
        """Take in a fact; what comes back is to be done, in order."""
        ...


@runtime_checkable
class RoundProgram(Protocol):
    """One that takes in all facts of a round at once; any other is told them one at a time."""

    def handle_all(self, facts: Iterable[Fact], now: Micros, unix_ms: int, /) -> Sequence[Order]:
        """Take in facts; what comes back is to be done, in order."""
        ...
