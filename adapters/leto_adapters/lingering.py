"""The end of a connection whose client may still be sending.

Responsible for the last words: a socket that is closed while bytes of the client are unread resets
the connection, and what was sent last is lost. So only this side is ended, and what still comes is
dropped, until the client ends its own side or has been quiet, or has talked on for long enough.
"""

import asyncio
from collections.abc import Callable
from typing import Final

QUIET_S: Final = 3.0
_QUIET_PERIODS_MAX: Final = 5  # so many times later it is closed, whatever still comes


class Lingering(asyncio.Protocol):
    """Takes a connection's place, and closes it; `ended` is called as `connection_lost` is."""

    def __init__(
        self, transport: asyncio.Transport, on_closed: Callable[[Exception | None], None]
    ) -> None:
        self._transport = transport
        self._on_closed = on_closed
        self._has_received_data = False
        transport.set_protocol(self)
        try:
            transport.write_eof()
        except OSError:  # the client is gone
            transport.abort()
            return
        if not transport.is_reading():
            transport.resume_reading()
        self._close_when_quiet(_QUIET_PERIODS_MAX)

    def data_received(self, _data: bytes) -> None:
        """Drop it."""
        self._has_received_data = True

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell that it is over."""
        self._on_closed(exc)

    def _close_when_quiet(self, rounds: int) -> None:
        if rounds == _QUIET_PERIODS_MAX or (self._has_received_data and rounds):
            self._has_received_data = False
            asyncio.get_running_loop().call_later(QUIET_S, self._close_when_quiet, rounds - 1)
        else:
            self._transport.close()
