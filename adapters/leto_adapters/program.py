"""The interface of a sans-IO program: it consumes events (`Fact`) and returns actions (`Order`).

`leto.server.world` defines both types.
"""

from collections.abc import Iterable, Sequence
from typing import Protocol, runtime_checkable

from leto.raft.types import Micros
from leto.server.world import Fact, Order


class DrivenProgram(Protocol):
    """A sans-IO program: `leto.server.Server`, or a test double."""

    @property
    def deadline(self) -> Micros | None:
        """The time at which the program needs its next `ClockTicked`, if any."""
        ...

    def handle(self, fact: Fact, now: Micros, unix_ms: int, /) -> Sequence[Order]:
        """Process one event, and return the actions that the driver must perform in sequence."""
        ...


@runtime_checkable
class BatchingProgram(Protocol):
    """A program that can process all events of one event loop iteration as a batch."""

    def handle_all(self, facts: Iterable[Fact], now: Micros, unix_ms: int, /) -> Sequence[Order]:
        """Process several events, and return the actions for the driver to perform in order."""
        ...
