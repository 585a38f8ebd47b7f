"""Support for serving peers and clients on the same port.

The first bytes of a connection show which protocol it uses. All of its data then goes to an
endpoint for that protocol.
"""

from collections.abc import Callable
from typing import TypeAlias

from leto.server.host.connection_table import Endpoint
from leto.server.world import ConnectionAccepted
from leto.wire import FRAME_MAGIC

Acceptor: TypeAlias = Callable[[ConnectionAccepted], Endpoint]


def shared_port_acceptor(accept_node: Acceptor, accept_client: Acceptor) -> Acceptor:
    """Return an acceptor that passes each connection to one of the two, by its first bytes."""
    return lambda accepted: ProtocolSniffer(accepted, accept_node, accept_client)


class ProtocolSniffer:
    """An endpoint that detects whether a peer or a client has connected, and then delegates."""

    def __init__(
        self, accepted: ConnectionAccepted, accept_node: Acceptor, accept_client: Acceptor
    ) -> None:
        self._accepted = accepted
        self._accept_node = accept_node
        self._accept_client = accept_client
        self._first_bytes = b""
        self._endpoint: Endpoint | None = None

    def on_data(self, data: bytes) -> None:
        """Buffer bytes until the protocol is known, then pass all of them to its endpoint."""
        if self._endpoint is None:
            self._first_bytes += data
            if len(self._first_bytes) < len(FRAME_MAGIC):
                return
            is_node = self._first_bytes.startswith(FRAME_MAGIC)
            self._endpoint = (self._accept_node if is_node else self._accept_client)(self._accepted)
            data = self._first_bytes
        self._endpoint.on_data(data)

    def on_backlog(self, unsent_bytes: int) -> None:
        """Pass the size of the unsent output to the endpoint, if one has been chosen."""
        if self._endpoint is not None:
            self._endpoint.on_backlog(unsent_bytes)

    def on_closed(self, reason: str) -> None:
        """Notify the endpoint, if one has been chosen, that the connection has ended."""
        if self._endpoint is not None:
            self._endpoint.on_closed(reason)
