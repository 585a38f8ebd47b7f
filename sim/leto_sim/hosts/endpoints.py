"""The operating system's side of simulated sockets: buffers and states.

Nothing here blocks. To dial is to start an outgoing connection, and a `table` holds all sockets of
one process.
"""

import errno
from collections import deque
from collections.abc import Sequence
from itertools import count
from socket import SOCK_DGRAM, SOCK_STREAM
from typing import TYPE_CHECKING, Final

from leto.server import world
from leto_sim.hosts.current import current_thread
from leto_sim.hosts.errors import os_error
from leto_sim.hosts.network import ANY, LOCAL_NAMES, LOOPBACK, Address, Network
from leto_sim.hosts.threads import WaitQueue, wake_all
from leto_sim.server_level.network import ConnectionEnd, Sockets

if TYPE_CHECKING:
    from leto_sim.hosts.process import Process

BUFFER_BYTES: Final = 128 * 1024
_DATAGRAM_BYTES_MAX: Final = 65_507
_DATAGRAMS_QUEUED_MAX: Final = 1_000
FIRST_DESCRIPTOR: Final = 1_000_000  # far above the real ones
_FIRST_EPHEMERAL_PORT: Final = 32_768
_LOOPBACK_SUFFIX: Final = "/lo"  # appended to a host's address, it names its loopback interface
_FIN: Final = b"\0"
_UNBOUND: Final = (ANY, 0)


class SocketTable(Sockets):
    """The sockets of one simulated process, to which it passes the network's events."""

    def __init__(self, process: "Process", address: str) -> None:
        """Create the empty table for `process`, whose machine has the IP address `address`."""
        super().__init__(address, self._on_network_event)
        self.process = process
        self.endpoints: dict[int, Endpoint] = {}  # by descriptor
        self.connections: dict[world.ConnectionId, StreamEndpoint] = {}
        self.dials: dict[int, StreamEndpoint] = {}  # the sockets that are connecting, by descriptor
        self.descriptors = count(FIRST_DESCRIPTOR)
        self.ephemeral_ports = count(_FIRST_EPHEMERAL_PORT)

    @property
    def network(self) -> Network:
        return self.process.kernel.network

    def resolve(self, host_name: str, port: int) -> Sequence[Address]:
        """Return the addresses of a host name; fail the run if the simulation has no such host."""
        if host_name in LOCAL_NAMES:
            return [(LOCAL_NAMES[host_name], port)]
        if host_name in {self.host, self.process.name}:
            return [(self.host, port)]
        return self.network.resolve(host_name, port) or self.process.reject(
            f"a connection to {host_name}:{port}; run that service on a simulated host"
        )

    def close_all(self) -> None:
        """Close all sockets in an orderly way, because the process has exited."""
        self.is_closed = True
        for endpoint in list(self.endpoints.values()):
            endpoint.close()

    def break_all(self, *, loses_power: bool) -> None:
        """Break all connections, because the process was killed or has lost power."""
        if loses_power:
            self.network.streams.cut_power(self, self.host)
        else:
            self.network.streams.end_process(self, self.process.rng)
        for endpoint in self.endpoints.values():
            endpoint.unbind()

    def forget_all(self) -> None:
        """Drop all references to sockets without closing them, so that they can be collected."""
        for table in (self.endpoints, self.connections, self.dials, self.ends):
            table.clear()

    def _on_network_event(self, event: world.ServerEvent) -> None:
        """Pass a network event to its socket, unless the process has ended or a fault drops it.

        The network's observer sees each event first (`on_event`), and decides whether it is
        delivered. A dial is an outgoing connection attempt.
        """
        process = self.process
        if process.has_ended or not self.network.observer.on_event(process, event):
            return
        match event:
            case world.BytesReceived():
                self.connections[event.connection].on_data(event.data)
            case world.OutputBacklog():
                wake_all(self.connections[event.connection].waiters)
            case world.ConnectionClosed():
                self.connections.pop(event.connection).on_closed(is_reset="reset" in event.reason)
            case world.ConnectionAccepted():
                listener = self.network.bindings[
                    SOCK_STREAM, self.host, _parse_address(event.local)[1]
                ]
                assert isinstance(listener, StreamEndpoint), "only a TCP socket accepts connections"
                listener.on_accepted(event)
            case world.ConnectionDialled():
                self.dials.pop(event.dial).on_connected(event)
            case world.DialFailed():
                self.dials.pop(event.dial).on_dial_failed(is_refused=event.refused)
            case _:
                raise AssertionError(f"not an event of the network: {event}")


class Endpoint:
    """The state of any socket.

    Attributes:
        waiters: The threads that wait until it is readable or writable.
        error: The pending `errno` value, as `SO_ERROR` reports it.
    """

    kind = SOCK_STREAM

    def __init__(self, table: SocketTable) -> None:
        self.table = table
        self.descriptor = next(table.descriptors)
        self.local: Address = _UNBOUND
        self.remote: Address | None = None
        self.waiters: WaitQueue = []
        self.error = 0
        self.is_closed = False
        table.endpoints[self.descriptor] = self

    def is_readable(self) -> bool:
        raise NotImplementedError

    def is_writable(self) -> bool:
        return True

    def connect(self, name: str, port: int) -> None:
        """Start to connect. The endpoint becomes writable when that has succeeded or failed."""
        raise NotImplementedError

    def send(self, data: bytes) -> int:
        """Send the beginning of `data` from a writable endpoint, and return how much that was."""
        raise NotImplementedError

    def receive(self, size: int, *, peek: bool) -> tuple[bytes, Address | None]:
        """Return at most `size` bytes from a readable endpoint, and a datagram's sender."""
        raise NotImplementedError

    def on_datagram(self, data: bytes, source: Address) -> None:
        raise NotImplementedError

    def take_error(self) -> int:
        """Return the pending `errno` value, or 0, and clear it."""
        error, self.error = self.error, 0
        return error

    def bind(self, name: str, port: int) -> None:
        """Bind to an address of the host. Port 0 selects a free port."""
        table = self.table
        host, bindings = table.resolve(name, port)[0][0], table.network.bindings
        if host not in {ANY, LOOPBACK, table.host}:
            raise os_error(errno.EADDRNOTAVAIL)
        port = port or next(
            free_port
            for free_port in table.ephemeral_ports
            if (self.kind, table.host, free_port) not in bindings
        )
        if bindings.setdefault((self.kind, table.host, port), self) is not self:
            raise os_error(errno.EADDRINUSE)
        self.local = host, port

    def unbind(self) -> None:
        """Release the port, if this socket is the one bound to it."""
        key, bindings = (self.kind, self.table.host, self.local[1]), self.table.network.bindings
        if bindings.get(key) is self:
            del bindings[key]

    def close(self) -> None:
        """Release the descriptor and the port, and wake the threads that wait for this socket."""
        self.is_closed = True
        del self.table.endpoints[self.descriptor]
        self.unbind()
        wake_all(self.waiters)


class DatagramEndpoint(Endpoint):
    """A UDP socket."""

    kind = SOCK_DGRAM

    def __init__(self, table: SocketTable) -> None:
        super().__init__(table)
        self._queue: deque[tuple[bytes, Address]] = deque()

    def is_readable(self) -> bool:
        return bool(self._queue)

    def connect(self, name: str, port: int) -> None:
        """Set the default destination, and bind to a free port if the socket is not bound yet."""
        self.remote = self._resolve_target(name, port)
        if self.local == _UNBOUND:
            self.bind(LOOPBACK if self.remote[0] == LOOPBACK else self.table.host, 0)

    def send(self, data: bytes) -> int:
        """Send a datagram to the address given to `connect`, and return its size."""
        if self.remote is None:
            raise os_error(errno.EDESTADDRREQ)
        return self.send_to(data, *self.remote)

    def send_to(self, payload: bytes, name: str, port: int) -> int:
        """Send a datagram, binding to a free port if necessary, and return its size."""
        if len(payload) > _DATAGRAM_BYTES_MAX:
            raise os_error(errno.EMSGSIZE)
        if self.local == _UNBOUND:
            self.bind(ANY, 0)
        self.table.network.send_datagram(self, self._resolve_target(name, port), payload)
        return len(payload)

    def receive(self, size: int, *, peek: bool) -> tuple[bytes, Address | None]:
        data, source = self._queue[0] if peek else self._queue.popleft()
        return data[:size], source

    def on_datagram(self, data: bytes, source: Address) -> None:
        """Queue an arriving datagram. Drop it if the queue is full or it is not from the peer."""
        if self.remote in {None, source} and len(self._queue) < _DATAGRAMS_QUEUED_MAX:
            self._queue.append((data, source))
            wake_all(self.waiters)

    def _resolve_target(self, name: str, port: int) -> Address:
        """Return the IP address and port to which a datagram for the named host is sent."""
        return (LOOPBACK, port) if name in LOCAL_NAMES else self.table.resolve(name, port)[0]


class StreamEndpoint(Endpoint):
    """A simulated TCP socket, or one end of a `socket.socketpair`.

    Attributes:
        backlog: The connections that wait for `accept`; None unless the socket listens.
        other_end: The other end of a socket pair.
    """

    def __init__(self, table: SocketTable) -> None:
        super().__init__(table)
        self.backlog: deque[StreamEndpoint] | None = None
        self.other_end: StreamEndpoint | None = None
        self._connection_end: ConnectionEnd | None = None
        self._untried_addresses: deque[str] = (
            deque()
        )  # the addresses to dial if the current one fails
        self._received = bytearray()
        self._is_at_eof = False  # nothing follows `_received`
        self._can_send = False

    @classmethod
    def pair(cls, table: SocketTable) -> "tuple[StreamEndpoint, StreamEndpoint]":
        """Return two endpoints connected inside the process; each is the other's `other_end`."""
        first, second = cls(table), cls(table)
        first.other_end, second.other_end = second, first
        first.remote = second.remote = _UNBOUND
        first._can_send = second._can_send = True
        return first, second

    def is_readable(self) -> bool:
        return bool(self._received or self.backlog or self._is_at_eof)

    def is_writable(self) -> bool:
        """Return whether `send` would not block: no connect is pending, and no data is queued.

        `table.dials` has the sockets that are still connecting. On a dead connection, `send` fails
        at once.
        """
        if self._connection_end is None:
            return self.descriptor not in self.table.dials
        return self._connection_end.is_gone or not self._connection_end.outgoing.unsent

    # --- Listening ---

    def listen(self) -> None:
        """Start to accept connections, binding to a free port if the socket is not bound yet."""
        if self.local == _UNBOUND:
            self.bind(ANY, 0)
        self.backlog = self.backlog or deque()
        self.table.network.streams.listen(self.table, world.Port.CLIENT, self._listen_address)

    @property
    def _listen_address(self) -> str:
        """The address under which the network knows this listener; a suffix marks the loopback."""
        suffix = _LOOPBACK_SUFFIX if self.local[0] == LOOPBACK else ""
        return f"{self.table.host}{suffix}:{self.local[1]}"

    def on_accepted(self, event: world.ConnectionAccepted) -> None:
        """Queue a socket for an incoming connection, and wake the threads that wait in `accept`."""
        assert self.backlog is not None, "only a listening socket accepts connections"
        accepted = StreamEndpoint(self.table)
        accepted.on_connected(event)
        self.backlog.append(accepted)
        wake_all(self.waiters)

    # --- Connecting ---

    def connect(self, name: str, port: int) -> None:
        """Start to connect, trying each address of the named host in turn."""
        if self.remote is not None or self.descriptor in self.table.dials:
            raise os_error(errno.EISCONN if self.remote else errno.EALREADY)
        self._untried_addresses = deque(self._routes(name, port))
        self._dial_next()

    def _routes(self, name: str, port: int) -> Sequence[str]:
        """Return the `host:port` addresses to try for a connection to the named host.

        A local name leads to the host's own listener: at the host's address if it listens on all
        interfaces, and otherwise at the host's loopback interface, which a suffix marks.
        """
        table = self.table
        if name not in LOCAL_NAMES:
            return [f"{host}:{resolved_port}" for host, resolved_port in table.resolve(name, port)]
        listener = table.network.bindings.get((SOCK_STREAM, table.host, port))
        if listener is not None and listener.local[0] == ANY:
            return [f"{table.host}:{port}"]
        # In a simulation with Redis servers, `localhost` leads to them.
        servers = () if listener is not None else table.network.resolve(LOOPBACK, port)
        routes = [f"{host}:{resolved_port}" for host, resolved_port in servers]
        return routes or [f"{table.host}{_LOOPBACK_SUFFIX}:{port}"]

    def _dial_next(self) -> None:
        """Start a connection attempt to the next untried address."""
        self.table.dials[self.descriptor] = self
        dial = world.DialId(self.descriptor)
        self.table.network.streams.dial(self.table, dial, self._untried_addresses.popleft())

    def on_dial_failed(self, *, is_refused: bool) -> None:
        """Try the next address after a failed attempt, or report the error if none is left."""
        if self._untried_addresses and not self.is_closed:
            self._dial_next()
        else:
            self.error = errno.ECONNREFUSED if is_refused else errno.ETIMEDOUT
            wake_all(self.waiters)

    def on_connected(self, event: world.ConnectionAccepted | world.ConnectionDialled) -> None:
        """Attach a new connection and wake the waiters; reset it if the socket was closed."""
        self.unbind()
        self.local, self.remote = _parse_address(event.local), _parse_address(event.remote)
        if LOOPBACK in {self.local[0], self.remote[0]}:
            self.local, self.remote = (LOOPBACK, self.local[1]), (LOOPBACK, self.remote[1])
        self._connection_end, self._can_send = self.table.ends[event.connection], True
        self.table.connections[event.connection] = self
        if self.is_closed:
            self.table.network.streams.close(self.table, event.connection, abort=True)
        wake_all(self.waiters)

    # --- Transferring data ---

    def send(self, data: bytes) -> int:
        """Send up to `BUFFER_BYTES` of `data`, and return the number of bytes taken.

        In a socket pair, the data goes directly to the other end, and not over the network.
        """
        if not self._can_send:
            raise os_error(self.take_error() or (errno.EPIPE if self.remote else errno.ENOTCONN))
        connection_end, table, data = self._connection_end, self.table, data[:BUFFER_BYTES]
        if self.other_end is not None:
            self.other_end.on_data(data)
        elif connection_end is None or connection_end.is_gone:
            self._can_send = False  # the peer has closed, and answers this write with a reset
        elif data:
            table.network.observer.on_send(table.process, connection_end, data)
            if thread := current_thread():
                thread.stop_if_interrupted()  # by a fault that the observer has injected
            table.network.streams.transmit(table, connection_end.connection, data)
        return len(data)

    def receive(self, size: int, *, peek: bool) -> tuple[bytes, Address | None]:
        """Return up to `size` buffered bytes, and resume a paused connection if there is space."""
        if self.error and not self._received:
            raise os_error(self.take_error())
        received, connection_end = bytes(self._received[:size]), self._connection_end
        if not peek:
            del self._received[:size]
        has_space = len(self._received) <= BUFFER_BYTES
        if (
            connection_end is not None
            and connection_end.is_paused
            and has_space
            and not connection_end.outgoing.is_closing
        ):
            self.table.network.streams.resume(self.table, connection_end.connection)
        return received, None

    def on_data(self, data: bytes) -> None:
        """Buffer arriving bytes and wake the readers. Pause the connection if the buffer is full.

        On a half-closed connection, the last byte is not data but the marker `_FIN`.
        """
        self._received += data
        connection_end, network = self._connection_end, self.table.network
        if connection_end is not None:
            pipe = connection_end.incoming
            if pipe in network.half_closed and not pipe.in_flight and not pipe.unsent:
                network.half_closed.remove(pipe)
                del self._received[-len(_FIN) :]
                self._is_at_eof = True
            elif len(self._received) > BUFFER_BYTES:
                network.streams.pause(self.table, connection_end.connection)
        wake_all(self.waiters)

    # --- Closing ---

    def shut_down_reading(self) -> None:
        self._is_at_eof = True
        wake_all(self.waiters)

    def shut_down_writing(self) -> None:
        """Send the end of the stream, after which the peer can still send.

        In a socket pair, the other end is notified directly. A simulated program is sent the marker
        byte `_FIN`, which `half_closed` distinguishes from data.
        """
        connection_end, network = self._connection_end, self.table.network
        could_send, self._can_send = self._can_send, False
        if self.other_end is not None:
            self.other_end.shut_down_reading()
        elif connection_end is None or connection_end.is_gone or not could_send:
            return
        elif isinstance(connection_end.peer.sockets, SocketTable):
            network.half_closed.add(connection_end.outgoing)
            network.streams.transmit(self.table, connection_end.connection, _FIN)
        else:  # a simulated Redis server would close the connection in response
            network.streams.close(self.table, connection_end.connection, abort=False)

    def on_closed(self, *, is_reset: bool) -> None:
        """Handle the end of the connection: reads reach EOF, or fail if it was reset."""
        if is_reset:
            self.error, self._can_send = errno.ECONNRESET, False
        self.shut_down_reading()

    def close(self) -> None:
        """Close the socket and its connection.

        A listener also closes the connections that it has not accepted yet. In a socket pair, the
        other end reaches EOF.
        """
        super().close()
        streams = self.table.network.streams
        if self.backlog is not None:
            streams.unlisten(self._listen_address)
            for unaccepted in self.backlog:
                if not unaccepted.is_closed:
                    unaccepted.close()
        elif self.other_end is not None:
            self.other_end.shut_down_reading()
        elif self._connection_end is not None:
            streams.close(self.table, self._connection_end.connection, abort=False)


def _parse_address(address: str) -> Address:
    """Split `host:port`, and map a host's loopback interface to 127.0.0.1."""
    host, _, port = address.rpartition(":")
    return LOOPBACK if host.endswith(_LOOPBACK_SUFFIX) else host, int(port)
