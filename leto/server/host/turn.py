"""The state of the current turn.

A *turn* is one iteration of the server's event loop, which is one call of `Server.handle_all`. The
server does no I/O itself, so components read the time from the `Turn`, and add their I/O actions,
including log messages, to it.

The same object is reused for every turn.
"""

from leto.raft.types import Micros
from leto.server.world import LogLevel, LogLine, ServerAction


class Turn:
    """The clock, logger and output queue of the current turn."""

    __slots__ = ("_actions", "_last_actions", "now", "number", "unix_ms")

    def __init__(self) -> None:
        self.number = 0  # the number of turns so far, including this one
        self.now: Micros = 0
        self.unix_ms = 0
        self._actions: list[ServerAction] = []
        self._last_actions: list[ServerAction] = []

    def begin(self, now: Micros, unix_ms: int) -> None:
        """Start a new turn at the given monotonic and wall-clock times."""
        self.number += 1
        self.now = now
        self.unix_ms = unix_ms

    def emit(self, action: ServerAction) -> None:
        """Add an action to this turn's output."""
        self._actions.append(action)

    def emit_last(self, action: ServerAction) -> None:
        """Add an action that is performed after all actions from `emit` in this turn."""
        self._last_actions.append(action)

    def log_debug(self, event: str, **fields: str | int) -> None:
        """Log a detail that the default level leaves out."""
        self._log(LogLevel.DEBUG, event, fields)

    def log_info(self, event: str, **fields: str | int) -> None:
        """Log a message about normal operation."""
        self._log(LogLevel.INFO, event, fields)

    def log_warning(self, event: str, **fields: str | int) -> None:
        """Log a warning that may need the operator's attention."""
        self._log(LogLevel.WARNING, event, fields)

    def log_error(self, event: str, **fields: str | int) -> None:
        """Log an error that needs the operator's attention."""
        self._log(LogLevel.ERROR, event, fields)

    def take_actions(self) -> list[ServerAction]:
        """Remove and return all actions of this turn, with those from `emit_last` at the end."""
        actions, self._actions = self._actions, []
        if self._last_actions:
            actions += self._last_actions
            self._last_actions.clear()
        return actions

    def _log(self, level: LogLevel, event: str, fields: dict[str, str | int]) -> None:
        """Emit an action to write a structured log message."""
        self._actions.append(LogLine(level, event, tuple(fields.items())))
