"""The interface of a sans-IO program: it consumes events and returns actions.

`leto.server.world` defines both types.
"""

from collections.abc import Iterable, Sequence
from typing import Protocol, runtime_checkable

from leto.raft.types import Micros
from leto.server.world import ServerAction, ServerEvent


class DrivenProgram(Protocol):
    """A sans-IO program: `leto.server.Server`, or a test double."""

    @property
    def deadline(self) -> Micros | None:
        """The time at which the program needs its next `ClockTicked`, if any."""
        ...

    def handle(self, event: ServerEvent, now: Micros, unix_ms: int, /) -> Sequence[ServerAction]:
        """Process one event, and return the actions that the driver must perform in sequence."""
        ...


@runtime_checkable
class BatchingProgram(Protocol):
    """A program that can process all events of one event loop iteration as a batch."""

    def handle_all(
        self, events: Iterable[ServerEvent], now: Micros, unix_ms: int, /
    ) -> Sequence[ServerAction]:
        """Process several events, and return the actions for the driver to perform in order."""
        ...
