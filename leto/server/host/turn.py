"""The call of `Server.handle_all` that is under way.

Responsible for what every part of the node needs in such a call: the time, and the list of orders.
One `Turn` serves all calls, one after the other.
"""

from leto.raft.types import Micros
from leto.server.world import LogLevel, LogLine, Order


class Turn:
    """The time of this call, and the orders that it has given so far."""

    __slots__ = ("_last_orders", "_orders", "now", "number", "unix_ms")

    def __init__(self) -> None:
        self.number = 0  # of calls so far, this one among them
        self.now: Micros = 0
        self.unix_ms = 0
        self._orders: list[Order] = []
        self._last_orders: list[Order] = []

    def begin(self, now: Micros, unix_ms: int) -> None:
        """Begin a call."""
        self.number += 1
        self.now = now
        self.unix_ms = unix_ms

    def emit(self, order: Order) -> None:
        """Give an order."""
        self._orders.append(order)

    def emit_last(self, order: Order) -> None:
        """Give an order that the world performs after all others of this call."""
        self._last_orders.append(order)

    def info(self, event: str, **fields: str | int) -> None:
        """Tell the operator what happened."""
        self._log(LogLevel.INFO, event, fields)

    def warn(self, event: str, **fields: str | int) -> None:
        """Tell the operator what may need their attention."""
        self._log(LogLevel.WARNING, event, fields)

    def error(self, event: str, **fields: str | int) -> None:
        """Tell the operator what needs their attention."""
        self._log(LogLevel.ERROR, event, fields)

    def take_orders(self) -> list[Order]:
        """The orders of this call, which ends with it."""
        orders, self._orders = self._orders, []
        if self._last_orders:
            orders += self._last_orders
            self._last_orders.clear()
        return orders

    def _log(self, level: LogLevel, event: str, fields: dict[str, str | int]) -> None:
        self._orders.append(LogLine(level, event, tuple(fields.items())))
