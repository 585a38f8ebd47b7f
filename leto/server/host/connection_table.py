"""The table that routes the events of each connection to its handler.

The handlers, called endpoints, serve clients, links to peers, and probes of other nodes. The table
does not interpret any bytes.

Invariants:
    1. A connection has an endpoint from its first event until either side closes it. Later events
       are dropped.
    2. All I/O on a connection goes through the table, which drops it if the connection is closed.
       Timers and late replies therefore need not check that their connection is open.
"""

from collections.abc import Callable
from typing import Protocol

from leto.server.host.turn import Turn
from leto.server.world import (
    Close,
    ConnectionAccepted,
    ConnectionClosed,
    ConnectionDialled,
    ConnectionId,
    Dial,
    DialFailed,
    DialId,
    PauseReading,
    Port,
    ResumeReading,
    Transmit,
)


class Endpoint(Protocol):
    """The handler of one connection's events."""

    def on_data(self, data: bytes) -> None:
        """Process the next bytes received on the connection."""
        ...

    def on_backlog(self, unsent_bytes: int) -> None:
        """Handle a report of how many output bytes are still in the send buffer."""
        ...

    def on_closed(self, reason: str) -> None:
        """Handle the closing of the connection by the remote side or by the I/O layer."""
        ...


type ConnectCallback = Callable[[ConnectionDialled], Endpoint]
"""A callback for a successful dial. It returns the endpoint for the new connection."""

type DialFailureCallback = Callable[[DialFailed], None]
"""A callback for a failed dial."""


class ConnectionTable:
    """The node's open connections and pending outbound connection attempts (dials)."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        # The open connections. The value is None while the endpoint is being constructed, so that
        # its constructor can already send.
        self._endpoints: dict[ConnectionId, Endpoint | None] = {}
        self._downgraded: set[ConnectionId] = set()  # a subset of the open connections
        self._dial_callbacks: dict[DialId, tuple[ConnectCallback, DialFailureCallback]] = {}
        self._acceptors: dict[Port, Callable[[ConnectionAccepted], Endpoint]] = {}
        self._last_dial_id = 0

    def listen(self, port: Port, acceptor: Callable[[ConnectionAccepted], Endpoint]) -> None:
        """Register the factory that creates endpoints for incoming connections on `port`."""
        self._acceptors[port] = acceptor

    def dial(
        self, address: str, on_connected: ConnectCallback, on_failure: DialFailureCallback
    ) -> DialId:
        """Start connecting to `address`. One of the two callbacks is called with the result."""
        self._last_dial_id += 1
        dial_id = DialId(self._last_dial_id)
        self._dial_callbacks[dial_id] = on_connected, on_failure
        self._turn.emit(Dial(dial_id, address))
        return dial_id

    def cancel_dial(self, dial_id: DialId) -> None:
        """Forget a pending dial. If it still succeeds, the connection is closed immediately."""
        self._dial_callbacks.pop(dial_id, None)

    def transmit(self, connection: ConnectionId, data: bytes, *, is_last: bool = False) -> None:
        """Send bytes, unless the connection is closed. `is_last` means that a close follows."""
        if connection in self._endpoints:
            self._turn.emit(Transmit(connection, data, is_last))

    def pause_reading(self, connection: ConnectionId) -> None:
        """Stop reading from the connection, unless it is closed."""
        if connection in self._endpoints:
            self._turn.emit(PauseReading(connection))

    def resume_reading(self, connection: ConnectionId) -> None:
        """Read from the connection again, unless it is closed."""
        if connection in self._endpoints:
            self._turn.emit(ResumeReading(connection))

    def close(self, connection: ConnectionId, *, abort: bool = False) -> None:
        """Close a connection without notifying its endpoint. `abort` discards unsent output."""
        if connection in self._endpoints:
            del self._endpoints[connection]
            self._downgraded.discard(connection)
            self._turn.emit(Close(connection, abort))

    def on_accepted(self, event: ConnectionAccepted) -> None:
        """Create the endpoint for an incoming connection, or close it if there is no acceptor."""
        acceptor = self._acceptors.get(event.port)
        if acceptor is None:
            self._turn.emit(Close(event.connection, abort=True))
        else:
            self._attach(event.connection, lambda: acceptor(event))

    def on_connected(self, event: ConnectionDialled) -> None:
        """Create the endpoint for a dialled connection, or close it if the dial was cancelled."""
        callbacks = self._dial_callbacks.pop(event.dial, None)
        if callbacks is None:
            self._turn.emit(Close(event.connection, abort=True))
        else:
            create_endpoint, _ = callbacks
            if event.is_downgraded:
                self._downgraded.add(event.connection)
            self._attach(event.connection, lambda: create_endpoint(event))

    def on_downgraded(self, connection: ConnectionId) -> None:
        """Record that an accepted connection is unencrypted, if it is still open."""
        if connection in self._endpoints:
            self._downgraded.add(connection)

    def is_downgraded(self, connection: ConnectionId) -> bool:
        """Return whether a connection is unencrypted, although this node would encrypt it."""
        return connection in self._downgraded

    def _attach(self, connection: ConnectionId, create_endpoint: Callable[[], Endpoint]) -> None:
        """Register a connection as open, then create and store its endpoint."""
        self._endpoints[connection] = None
        endpoint = create_endpoint()
        if connection in self._endpoints:  # the new endpoint may already have closed it
            self._endpoints[connection] = endpoint

    def on_dial_failed(self, event: DialFailed) -> None:
        """Call the failure callback of a dial, unless the dial was cancelled."""
        callbacks = self._dial_callbacks.pop(event.dial, None)
        if callbacks is not None:
            _, on_failure = callbacks
            on_failure(event)

    def on_data(self, connection: ConnectionId, data: bytes) -> None:
        """Pass received bytes to the connection's endpoint, if it is still open."""
        endpoint = self._endpoints.get(connection)
        if endpoint is not None:
            endpoint.on_data(data)

    def on_backlog(self, connection: ConnectionId, unsent_bytes: int) -> None:
        """Pass the size of the unsent output to the connection's endpoint, if it is still open."""
        endpoint = self._endpoints.get(connection)
        if endpoint is not None:
            endpoint.on_backlog(unsent_bytes)

    def on_closed(self, event: ConnectionClosed) -> None:
        """Remove a connection that has ended, and notify its endpoint."""
        endpoint = self._endpoints.pop(event.connection, None)
        self._downgraded.discard(event.connection)
        if endpoint is not None:
            endpoint.on_closed(event.reason)
