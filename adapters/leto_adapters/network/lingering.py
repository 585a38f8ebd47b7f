"""Lingering close for a connection whose client may still be sending.

Closing a socket with unread input resets the connection, and the client loses the last reply. So
only the sending side is shut down, and further input is discarded. The socket is closed when the
client closes its side, goes quiet, or reaches a time limit.
"""

import asyncio
from collections.abc import Callable
from typing import Final

QUIET_S: Final = 3.0
_QUIET_PERIODS_MAX: Final = 5  # close after this many periods even if input continues


class Lingering(asyncio.Protocol):
    """A protocol that takes over a transport and performs a lingering close.

    `on_closed` is called with the argument of `connection_lost`.
    """

    def __init__(
        self, transport: asyncio.Transport, on_closed: Callable[[Exception | None], None]
    ) -> None:
        """Take over `transport`, shut down its sending side, and start to discard its input."""
        self._transport = transport
        self._on_closed = on_closed
        self._has_received_data = False
        self._timer: asyncio.TimerHandle | None = None
        transport.pause_reading()  # uvloop chooses how to call the protocol when reading starts
        transport.set_protocol(self)
        try:
            transport.write_eof()
        except OSError:  # the client has disconnected
            transport.abort()
            return
        transport.resume_reading()
        self._close_when_quiet(_QUIET_PERIODS_MAX)

    def data_received(self, _data: bytes) -> None:
        """Discard the input, and note that the client is still sending."""
        self._has_received_data = True

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the end of the connection to `on_closed`."""
        if self._timer is not None:
            self._timer.cancel()
        self._on_closed(exc)

    def _close_when_quiet(self, periods_left: int) -> None:
        """Close the transport if no input came for `QUIET_S`; otherwise check again later.

        `periods_left` limits the number of further checks. The first call, with the maximum, only
        starts the timer.
        """
        if periods_left == _QUIET_PERIODS_MAX or (self._has_received_data and periods_left):
            self._has_received_data = False
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(QUIET_S, self._close_when_quiet, periods_left - 1)
        else:
            self._transport.close()
