"""Which part of the node serves which connection.

Responsible for the map from the world's connection ids to the objects that serve them: clients, links to peers,
the questions of a joining node to a member. The switchboard does not know what the bytes mean.

Invariants:
    1. A connection has an endpoint from its first fact until one of the two sides has closed the connection.
       Facts that arrive later are dropped.
    2. Every order for a connection goes through the switchboard, which drops it if the connection
       is closed. So timers and late replies need not check whether their connection is still open.
"""

from collections.abc import Callable
from typing import Protocol, TypeAlias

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
    """Serves a connection."""

    def on_data(self, data: bytes) -> None:
        """Take in the next bytes."""
        ...

    def on_backlog(self, unsent_bytes: int) -> None:
        """Learn how many bytes of the output have not left this machine yet."""
        ...

    def on_closed(self, reason: str) -> None:
        """Learn that the other side, or the world, has ended the connection."""
        ...


ConnectCallback: TypeAlias = Callable[[ConnectionDialled], Endpoint]
"""Called when the connection is open; returns the endpoint that serves it."""

DialFailureCallback: TypeAlias = Callable[[DialFailed], None]
"""Called when the dial has failed."""


class ConnectionTable:
    """All connections of the node, and its dials."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        # The open connections. None while the endpoint is being created: it may send already.
        self._endpoints: dict[ConnectionId, Endpoint | None] = {}
        self._dial_callbacks: dict[DialId, tuple[ConnectCallback, DialFailureCallback]] = {}
        self._acceptors: dict[Port, Callable[[ConnectionAccepted], Endpoint]] = {}
        self._last_dial_id = 0

    def listen(self, port: Port, acceptor: Callable[[ConnectionAccepted], Endpoint]) -> None:
        """From now on, `acceptor` makes the endpoints of connections to this port."""
        self._acceptors[port] = acceptor

    def dial(self, address: str, dialled: ConnectCallback, failed: DialFailureCallback) -> DialId:
        """Open a connection; later, one of the two functions is called."""
        self._last_dial_id += 1
        dial = DialId(self._last_dial_id)
        self._dial_callbacks[dial] = dialled, failed
        self._turn.emit(Dial(dial, address))
        return dial

    def cancel_dial(self, dial: DialId) -> None:
        """Close the connection as soon as it is open."""
        self._dial_callbacks.pop(dial, None)

    def transmit(self, connection: ConnectionId, data: bytes, *, is_last: bool = False) -> None:
        """Send bytes, unless the connection is closed."""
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
        """End a connection from this side."""
        if connection in self._endpoints:
            del self._endpoints[connection]
            self._turn.emit(Close(connection, abort))

    def on_accepted(self, fact: ConnectionAccepted) -> None:
        """Give an incoming connection to the acceptor of its port; close it if there is none yet."""
        acceptor = self._acceptors.get(fact.port)
        if acceptor is None:
            self._turn.emit(Close(fact.connection, abort=True))
        else:
            self._attach(fact.connection, lambda: acceptor(fact))

    def on_connected(self, fact: ConnectionDialled) -> None:
        """A dial succeeded."""
        caller = self._dial_callbacks.pop(fact.dial, None)
        if caller is None:
            self._turn.emit(Close(fact.connection, abort=True))
        else:
            dialled, _ = caller
            self._attach(fact.connection, lambda: dialled(fact))

    def _attach(self, connection: ConnectionId, create: Callable[[], Endpoint]) -> None:
        self._endpoints[connection] = None
        endpoint = create()
        if connection in self._endpoints:  # the new endpoint may have closed it
            self._endpoints[connection] = endpoint

    def on_dial_failed(self, fact: DialFailed) -> None:
        """A dial failed."""
        caller = self._dial_callbacks.pop(fact.dial, None)
        if caller is not None:
            _, failed = caller
            failed(fact)

    def on_data(self, connection: ConnectionId, data: bytes) -> None:
        """Bytes arrived."""
        endpoint = self._endpoints.get(connection)
        if endpoint is not None:
            endpoint.on_data(data)

    def on_backlog(self, connection: ConnectionId, unsent_bytes: int) -> None:
        """The world tells how much of a connection's output waits."""
        endpoint = self._endpoints.get(connection)
        if endpoint is not None:
            endpoint.on_backlog(unsent_bytes)

    def on_closed(self, fact: ConnectionClosed) -> None:
        """A connection ended."""
        endpoint = self._endpoints.pop(fact.connection, None)
        if endpoint is not None:
            endpoint.on_closed(fact.reason)
