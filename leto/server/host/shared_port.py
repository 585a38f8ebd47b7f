"""Support for serving peers and clients on the same port.

The first bytes of a connection show which protocol it uses. All of its data then goes to an
endpoint for that protocol.

Until then, the connection is *silent*, and the limits for peers and clients do not cover it. So a
connection is silent for at most the time of a handshake, and only a few stay silent for longer than
a grace period. That period is needed because a node accepts a whole burst of connections before it
reads from any of them.
"""

from collections.abc import Callable
from typing import Final

from leto.server.host.connection_table import Endpoint
from leto.server.host.host import Host
from leto.server.world import ConnectionAccepted, ConnectionId
from leto.wire import FRAME_MAGIC

type Acceptor = Callable[[ConnectionAccepted], Endpoint]

NEW_CONNECTIONS_MAX: Final = 256  # all silent connections, also those in their grace period
SILENT_CONNECTIONS_MAX: Final = 32  # above this number, one is given up after its grace period
_GRACE_US: Final = 500_000


class SharedPort:
    """A port that passes each connection to one of two acceptors, by its first bytes.

    Args:
        host: The node's timers and connections.
        accept_node: Creates the endpoint for a peer.
        accept_client: Creates the endpoint for a client.
        has_idle_clients: If true, a connection that stays silent becomes a client, as in the pool
            of an application. Otherwise it is closed, because it uses a file descriptor of the
            program that embeds the node.
    """

    def __init__(
        self, host: Host, accept_node: Acceptor, accept_client: Acceptor, *, has_idle_clients: bool
    ) -> None:
        self._host = host
        self._accept_node = accept_node
        self._accept_client = accept_client
        self._has_idle_clients = has_idle_clients
        self._silent: dict[ConnectionId, ProtocolSniffer] = {}  # oldest first

    def accept(self, accepted: ConnectionAccepted) -> Endpoint:
        """Return the endpoint for a new connection."""
        if len(self._silent) >= NEW_CONNECTIONS_MAX:
            self._stop_waiting(next(iter(self._silent)))
        connection = accepted.connection
        sniffer = self._silent[connection] = ProtocolSniffer(accepted, self)
        timeout_us = self._host.settings.limits.handshake_within_us
        self._host.timers.call_in(timeout_us, lambda: self._stop_waiting(connection))
        if len(self._silent) > SILENT_CONNECTIONS_MAX:
            self._host.timers.call_in(_GRACE_US, lambda: self._end_grace_period(connection))
        return sniffer

    def create_endpoint(self, accepted: ConnectionAccepted, first_bytes: bytes) -> Endpoint:
        """Return the endpoint for a connection that began with `first_bytes`."""
        self.forget(accepted.connection)
        is_node = first_bytes.startswith(FRAME_MAGIC)
        return (self._accept_node if is_node else self._accept_client)(accepted)

    def forget(self, connection: ConnectionId) -> None:
        """Stop counting a connection as silent."""
        self._silent.pop(connection, None)

    def _end_grace_period(self, connection: ConnectionId) -> None:
        """Give up the oldest connections while there are too many, but none after this one."""
        while connection in self._silent and len(self._silent) > SILENT_CONNECTIONS_MAX:
            self._stop_waiting(next(iter(self._silent)))

    def _stop_waiting(self, connection: ConnectionId) -> None:
        sniffer = self._silent.pop(connection, None)
        if sniffer is None:
            return
        if self._has_idle_clients:
            sniffer.choose_endpoint()
        else:
            self._host.connection_table.close(connection, abort=True)


class ProtocolSniffer:
    """An endpoint that detects whether a peer or a client has connected, and then delegates."""

    def __init__(self, accepted: ConnectionAccepted, port: SharedPort) -> None:
        self._accepted = accepted
        self._port = port
        self._first_bytes = b""
        self._endpoint: Endpoint | None = None

    def on_data(self, data: bytes) -> None:
        """Buffer bytes until the protocol is known, then pass all of them to its endpoint."""
        if self._endpoint is not None:
            self._endpoint.on_data(data)
            return
        self._first_bytes += data
        if len(self._first_bytes) >= len(FRAME_MAGIC):
            self.choose_endpoint()

    def choose_endpoint(self) -> None:
        """Choose the endpoint by the bytes so far, and pass them to it."""
        first_bytes, self._first_bytes = self._first_bytes, b""
        self._endpoint = endpoint = self._port.create_endpoint(self._accepted, first_bytes)
        if first_bytes:
            endpoint.on_data(first_bytes)

    def on_backlog(self, unsent_bytes: int) -> None:
        """Pass the size of the unsent output to the endpoint, if one has been chosen."""
        if self._endpoint is not None:
            self._endpoint.on_backlog(unsent_bytes)

    def on_closed(self, reason: str) -> None:
        """Notify the endpoint, or else the port, that the connection has ended."""
        if self._endpoint is None:
            self._port.forget(self._accepted.connection)
        else:
            self._endpoint.on_closed(reason)
