"""The interface of a sans-IO program: it consumes events and returns actions.

`leto.server.world` defines both types.
"""

from collections.abc import Iterable, Sequence
from typing import Protocol

from leto.raft.types import Micros
from leto.server.world import ServerAction, ServerEvent


class DrivenProgram(Protocol):
    """A sans-IO program: `leto.server.Server`, or a test double."""

    @property
    def deadline(self) -> Micros | None:
        """The time at which the program needs its next `ClockTicked`, if any."""
        ...

    def handle_all(
        self, events: Iterable[ServerEvent], now: Micros, unix_ms: int, /
    ) -> Sequence[ServerAction]:
        """Process the events of one turn, and return the actions to perform, in their order."""
        ...
