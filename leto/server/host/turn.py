"""The state of the current *turn*: one iteration of the server's event loop, which is one call of
`Server.handle_all`. The server does no I/O itself, so components read the time from the `Turn`, and
add their *orders* (I/O actions, including log messages) to it.

The same object is reused for every turn.
"""

from leto.raft.types import Micros
from leto.server.world import LogLevel, LogLine, Order


class Turn:
    """The clock, logger and output queue of the current iteration of the event loop."""

    __slots__ = ("_last_orders", "_orders", "now", "number", "unix_ms")

    def __init__(self) -> None:
        self.number = 0  # the number of turns so far, including this one
        self.now: Micros = 0
        self.unix_ms = 0
        self._orders: list[Order] = []
        self._last_orders: list[Order] = []

    def begin(self, now: Micros, unix_ms: int) -> None:
        """Start a new turn at the given monotonic and wall-clock times."""
        self.number += 1
        self.now = now
        self.unix_ms = unix_ms

    def emit(self, order: Order) -> None:
        """Add an order to this turn's output."""
        self._orders.append(order)

    def emit_last(self, order: Order) -> None:
        """Add an order that is performed after all orders from `emit` in this turn."""
        self._last_orders.append(order)

    def log_info(self, event: str, **fields: str | int) -> None:
        """Log a message about normal operation."""
        self._log(LogLevel.INFO, event, fields)

    def log_warning(self, event: str, **fields: str | int) -> None:
        """Log a warning that may need the operator's attention."""
        self._log(LogLevel.WARNING, event, fields)

    def log_error(self, event: str, **fields: str | int) -> None:
        """Log an error that needs the operator's attention."""
        self._log(LogLevel.ERROR, event, fields)

    def take_orders(self) -> list[Order]:
        """Remove and return all orders of this turn, with those from `emit_last` at the end."""
        orders, self._orders = self._orders, []
        if self._last_orders:
            orders += self._last_orders
            self._last_orders.clear()
        return orders

    def _log(self, level: LogLevel, event: str, fields: dict[str, str | int]) -> None:
        """Emit an order to write a structured log message."""
        self._orders.append(LogLine(level, event, tuple(fields.items())))
