"""One port for nodes and clients.

Responsible for telling the two apart by the first bytes of a connection, and for passing all bytes on to
the endpoint that serves the connection from then on.
"""

from collections.abc import Callable
from typing import TypeAlias

from leto.server.host.connection_table import Endpoint
from leto.server.world import ConnectionAccepted
from leto.wire import FRAME_MAGIC

Acceptor: TypeAlias = Callable[[ConnectionAccepted], Endpoint]


def shared_port_acceptor(nodes: Acceptor, clients: Acceptor) -> Acceptor:
    """An acceptor that gives each connection to `nodes` or `clients`, by its first bytes."""
    return lambda fact: ProtocolSniffer(fact, nodes, clients)


class ProtocolSniffer:
    """A connection whose first bytes decide which endpoint serves it."""

    def __init__(
        self, accepted: ConnectionAccepted, accept_node: Acceptor, accept_client: Acceptor
    ) -> None:
        self._accepted = accepted
        self._accept_node = accept_node
        self._accept_client = accept_client
        self._first_bytes = b""
        self._endpoint: Endpoint | None = None

    def on_data(self, data: bytes) -> None:
        """Pass the bytes on, as soon as there are enough of them to choose the endpoint."""
        if self._endpoint is None:
            self._first_bytes += data
            if len(self._first_bytes) < len(FRAME_MAGIC):
                return
            is_node = self._first_bytes.startswith(FRAME_MAGIC)
            self._endpoint = (self._accept_node if is_node else self._accept_client)(self._accepted)
            data = self._first_bytes
        self._endpoint.on_data(data)

    def on_backlog(self, unsent_bytes: int) -> None:
        """Tell the endpoint how much output waits."""
        if self._endpoint is not None:
            self._endpoint.on_backlog(unsent_bytes)

    def on_closed(self, reason: str) -> None:
        """Tell the endpoint that the connection has ended."""
        if self._endpoint is not None:
            self._endpoint.on_closed(reason)
