"""TCP sockets, on top of the simulator's streams. To *dial* is to start an outgoing connection."""

import errno
import socket
from collections import deque
from collections.abc import Sequence
from enum import Enum
from typing import Any, Final

from leto.raft.types import Micros
from leto.server import world
from leto_sim.hosts.errors import os_error
from leto_sim.hosts.network.base import (
    ANY,
    BUFFER_BYTES,
    FAILED,
    HUNG_UP,
    INPUT_ENDED,
    LOCAL_NAMES,
    LOOPBACK,
    READABLE,
    UNBOUND,
    WRITABLE,
    Address,
    Endpoint,
    SocketTable,
    check_address,
)
from leto_sim.hosts.points import SEND
from leto_sim.hosts.threads import PointKind, current_thread
from leto_sim.systems.servers.network import ConnectionEnd
from leto_sim.world.time import MS, SECOND

_LOOPBACK_SUFFIX: Final = "/lo"  # appended to a host's address, it names its loopback interface
_FIN: Final = b"\0"
_KEEPALIVE: Final = socket.SOL_SOCKET, socket.SO_KEEPALIVE
_LINGER: Final = socket.SOL_SOCKET, socket.SO_LINGER
_LINGER_ABORTS: Final = b"\1\0\0\0\0\0\0\0"  # switched on, for zero seconds
_TCP_DEFAULTS: Final = {  # Linux's, for the options that decide when a silent peer is given up
    "TCP_KEEPIDLE": 7_200,
    "TCP_KEEPINTVL": 75,
    "TCP_KEEPCNT": 9,
    "TCP_USER_TIMEOUT": 0,
}
_MACOS_NAMES: Final = {"TCP_KEEPIDLE": "TCP_KEEPALIVE"}


class _State(Enum):
    UNCONNECTED = "unconnected"
    LISTENING = "listening"
    CONNECTING = "connecting"
    CONNECTED = "connected"
    ENDED = "ended"  # by a reset or a failed attempt, or after both sides have sent their FIN


class TcpEndpoint(Endpoint):
    """A TCP socket."""

    def __init__(self, table: SocketTable) -> None:
        super().__init__(table)
        self._state = _State.UNCONNECTED
        self._remote: Address = UNBOUND
        self._backlog: deque[TcpEndpoint] = deque()  # the connections that wait for `accept`
        self._end: ConnectionEnd | None = None
        self._untried_addresses: deque[str] = deque()  # to dial if the current attempt fails
        self._is_connect_unreported = False  # the next `connect` gives the outcome of the last
        self._received = bytearray()
        self._is_read_shut = self._is_write_shut = self._has_fin = False
        self._last_arrival_us: Micros = 0
        self._sent_bytes = 0
        self._timer_id = 0  # lets an outdated keepalive timer be ignored

    @classmethod
    def after_reset(cls, table: SocketTable) -> TcpEndpoint:
        """Return a socket whose connection has just been reset."""
        endpoint = cls(table)
        endpoint._fail(errno.ECONNRESET)
        return endpoint

    def events(self) -> int:
        if self._state is _State.LISTENING:
            return READABLE * bool(self._backlog)
        events = FAILED * bool(self.error) | (READABLE | INPUT_ENDED) * self._is_read_shut
        if self._state is _State.CONNECTING:
            return events
        if self._state is not _State.CONNECTED or (self._is_read_shut and self._is_write_shut):
            events |= HUNG_UP
        is_writable = self._is_write_shut or not self._is_buffer_full
        return events | READABLE * bool(self._received) | WRITABLE * is_writable

    def peer_address(self) -> object:
        return self._remote if self._state is _State.CONNECTED else super().peer_address()

    def on_network_event(self, event: world.ServerEvent) -> None:
        match event:
            case world.BytesReceived():
                self._on_data(event.data)
            case world.ConnectionClosed():
                self._on_closed(is_reset="reset" in event.reason)
            case world.ConnectionAccepted():
                accepted = TcpEndpoint(self.table)
                accepted.options = dict(self.options)
                accepted._on_connected(event)
                self._backlog.append(accepted)
            case world.ConnectionDialled():
                self._on_connected(event)
            case world.DialFailed() if self._untried_addresses and not self.is_closed:
                self._dial_next()
            case world.DialFailed():
                self._fail(errno.ECONNREFUSED if event.refused else errno.ETIMEDOUT)
        self.notify()

    # --- Listening ---

    def listen(self) -> None:
        """Start to accept connections, binding to a free port if the socket is not bound yet."""
        if self._state not in {_State.UNCONNECTED, _State.LISTENING}:
            raise os_error(errno.EINVAL)
        if self.local == UNBOUND:
            self.bind(UNBOUND)
        self._state = _State.LISTENING
        self.table.network.streams.listen(self.table, world.Port.CLIENT, self._listen_address)

    def accept(self) -> tuple[Endpoint, object]:
        if self._state is not _State.LISTENING:
            raise os_error(errno.EINVAL)
        if not self._backlog:
            raise os_error(errno.EAGAIN)
        accepted = self._backlog.popleft()
        return accepted, accepted._remote  # noqa: SLF001

    @property
    def _listen_address(self) -> str:
        """The address under which the network knows this listener; a suffix marks the loopback."""
        suffix = _LOOPBACK_SUFFIX if self.local[0] == LOOPBACK else ""
        return f"{self.table.host}{suffix}:{self.local[1]}"

    def _stop_listening(self) -> None:
        """Refuse new connections, and reset those that have not been accepted."""
        self._state = _State.UNCONNECTED
        self.table.network.streams.unlisten(self._listen_address)
        while self._backlog:
            unaccepted = self._backlog.popleft()
            unaccepted.options[_LINGER] = _LINGER_ABORTS
            unaccepted.close()

    # --- Connecting ---

    def connect(self, address: Any) -> None:  # noqa: ANN401
        """Start to connect, trying each address of the named host; or report the outcome."""
        name, port = check_address(address)
        if self._state is _State.CONNECTING:
            raise os_error(errno.EALREADY)
        if self._is_connect_unreported:
            self._is_connect_unreported = False
            if self._state is _State.CONNECTED:
                return
            self._state, self._end = _State.UNCONNECTED, None
            self._is_read_shut = self._is_write_shut = self._has_fin = False
            self._received.clear()
            raise os_error(self.take_error() or errno.ECONNABORTED)
        if self._state is not _State.UNCONNECTED:
            raise os_error(errno.EISCONN)
        self._untried_addresses = deque(self._routes(name, port))
        self._state, self._is_connect_unreported = _State.CONNECTING, True
        self._dial_next()
        raise os_error(errno.EINPROGRESS)

    def _routes(self, name: str, port: int) -> Sequence[str]:
        """Return the `host:port` addresses to try for a connection to the named host.

        A local name leads to the host's own listener: at the host's address if it listens on all
        interfaces, and otherwise at the host's loopback interface.
        """
        table = self.table
        if name not in LOCAL_NAMES:
            return [f"{host}:{resolved_port}" for host, resolved_port in table.resolve(name, port)]
        listener = table.network.bindings.get((self.kind, table.host, port))
        if listener is not None and listener.local[0] == ANY:
            return [f"{table.host}:{port}"]
        # In a simulation with Redis servers, `localhost` leads to them.
        servers = () if listener is not None else table.network.resolve(LOOPBACK, port)
        routes = [f"{host}:{resolved_port}" for host, resolved_port in servers]
        return routes or [f"{table.host}{_LOOPBACK_SUFFIX}:{port}"]

    def _dial_next(self) -> None:
        """Start a connection attempt to the next untried address."""
        table, dial = self.table, world.DialId(next(self.table.numbers))
        table.dials[dial] = self
        table.network.streams.dial(table, dial, self._untried_addresses.popleft(), self.local[1])

    def _on_connected(self, event: world.ConnectionAccepted | world.ConnectionDialled) -> None:
        """Attach a new connection; reset it if the socket was closed in the meantime."""
        self.local, self._remote = _parse_address(event.local), _parse_address(event.remote)
        if LOOPBACK in {self.local[0], self._remote[0]}:
            self.local, self._remote = (LOOPBACK, self.local[1]), (LOOPBACK, self._remote[1])
        self._end, self._state = self.table.ends[event.connection], _State.CONNECTED
        self._last_arrival_us = self.table.network.scheduler.now
        self.table.connections[event.connection] = self
        if self.is_closed:
            self.table.network.streams.close(self.table, event.connection, abort=True)
        self._start_keepalive()

    # --- Transferring data ---

    @property
    def _is_buffer_full(self) -> bool:
        return self._end is not None and not self._end.is_gone and bool(self._end.outgoing.unsent)

    def send(self, data: bytes, address: Any = None) -> int:  # noqa: ANN401, ARG002
        """Send as much of `data` as the window has space for, or else one buffer's worth."""
        self.raise_pending_error()
        if self._state is _State.CONNECTING:
            raise os_error(errno.EAGAIN)
        end, table, streams = self._end, self.table, self.table.network.streams
        if end is None or self._state is not _State.CONNECTED or self._is_write_shut:
            raise os_error(errno.EPIPE)
        if not data:
            return 0
        if end.is_gone:  # the peer has closed, and answers this write with a reset
            self._fail(errno.EPIPE)
            return len(data)
        if self._is_buffer_full and not self.ignores_buffer_limit:
            raise os_error(errno.EAGAIN)
        space = streams.conditions.window_bytes - end.outgoing.in_flight
        data = data[: space if space > 0 else BUFFER_BYTES]
        table.process.reach(PointKind.EFFECT, SEND, peer=end.peer.sockets.host)
        table.network.observer.on_send(table, end, data)
        if thread := current_thread():
            thread.stop_if_interrupted()  # by a fault that the observer has injected
        streams.transmit(table, end.connection, data)
        self._sent_bytes += len(data)
        if self.options and (timeout_ms := self._tcp_option("TCP_USER_TIMEOUT")):
            table.network.scheduler.after(timeout_ms * MS, self._check_delivery, self._sent_bytes)
        return len(data)

    def receive(self, size: int, *, peek: bool) -> tuple[bytes, object]:
        """Return up to `size` buffered bytes, and resume a paused connection if there is space."""
        if not self._received:
            if self._has_fin:
                return b"", None
            self.raise_pending_error()
            if self._is_read_shut:
                return b"", None
            is_open = self._state in {_State.CONNECTING, _State.CONNECTED}
            raise os_error(errno.EAGAIN if is_open else errno.ENOTCONN)
        received, end = bytes(self._received[:size]), self._end
        if not peek:
            del self._received[:size]
        has_space = len(self._received) <= BUFFER_BYTES
        if end is not None and end.is_paused and has_space and not end.outgoing.is_closing:
            self.table.network.streams.resume(self.table, end.connection)
        return received, None

    def readable_bytes(self) -> int:
        if self._state is _State.LISTENING:
            raise os_error(errno.EINVAL)
        return len(self._received)

    def _on_data(self, data: bytes) -> None:
        """Buffer arriving bytes. Pause the connection if the buffer is full.

        On a half-closed connection, the last byte is not data but the marker `_FIN`.
        """
        assert self._end is not None, "data arrives only on a connection"
        network, pipe = self.table.network, self._end.incoming
        self._last_arrival_us = network.scheduler.now
        is_last = pipe in network.half_closed and not pipe.in_flight and not pipe.unsent
        data = data.removesuffix(_FIN) if is_last else data
        if data and self._is_read_shut and self._is_write_shut:
            self._abort(errno.ECONNRESET)
            return
        self._received += data
        if is_last:
            network.half_closed.remove(pipe)
            self._on_fin()
        elif len(self._received) > BUFFER_BYTES:
            network.streams.pause(self.table, self._end.connection)

    # --- Giving up a silent peer ---

    def set_option(self, level: int, option: int, value: int | bytes) -> None:
        super().set_option(level, option, value)
        self._start_keepalive()

    def _tcp_option(self, name: str) -> int:
        option = getattr(socket, name, getattr(socket, _MACOS_NAMES.get(name, name), -1))
        value = self.options.get((socket.IPPROTO_TCP, option))
        return value if isinstance(value, int) else _TCP_DEFAULTS[name]

    def _start_keepalive(self) -> None:
        """Schedule the first probe, in place of any that is scheduled."""
        self._timer_id += 1
        if self._state is _State.CONNECTED and self.options.get(_KEEPALIVE):
            probe_at_us = self._last_arrival_us + self._tcp_option("TCP_KEEPIDLE") * SECOND
            self.table.network.scheduler.at(probe_at_us, self._probe, self._timer_id, 0)

    def _probe(self, timer_id: int, unanswered_count: int) -> None:
        """Send a keepalive probe, or give up after too many have not been answered."""
        network, end = self.table.network, self._end
        if timer_id != self._timer_id or end is None or end.is_gone or self.is_closed:
            return
        idle_us = network.scheduler.now - self._last_arrival_us
        if idle_us < self._tcp_option("TCP_KEEPIDLE") * SECOND:
            self._start_keepalive()
        elif unanswered_count >= self._tcp_option("TCP_KEEPCNT"):
            self._abort(errno.ETIMEDOUT)
        elif any(network.streams.is_blocked(pipe.link) for pipe in (end.outgoing, end.incoming)):
            interval_us = self._tcp_option("TCP_KEEPINTVL") * SECOND
            network.scheduler.after(interval_us, self._probe, timer_id, unanswered_count + 1)
        elif end.peer.is_gone and not end.unread:  # its host has restarted
            self._abort(errno.ECONNRESET)
        else:
            self._last_arrival_us = network.scheduler.now
            self._start_keepalive()

    def _check_delivery(self, byte_count: int) -> None:
        """Give up, for `TCP_USER_TIMEOUT`, unless the first `byte_count` bytes have arrived."""
        if self._end is not None and not self._end.is_gone:
            pipe = self._end.outgoing
            if self._sent_bytes - pipe.in_flight - len(pipe.unsent) < byte_count:
                self._abort(errno.ETIMEDOUT)

    # --- Closing ---

    def shut_down(self, *, reading: bool, writing: bool) -> None:
        if self._state is _State.LISTENING:
            if reading:
                self._stop_listening()
        else:
            if self._state is _State.CONNECTED:
                self._is_connect_unreported = False
            self._is_read_shut |= reading
            if self._state is not _State.CONNECTED:
                self.notify()
                raise os_error(errno.ENOTCONN)
            if writing and not self._is_write_shut:
                self._send_fin()
        self.notify()

    def _send_fin(self) -> None:
        """Send the end of the stream, after which the peer can still send.

        A simulated program is sent the marker byte `_FIN`, which `half_closed` tells from data.
        """
        end, network = self._end, self.table.network
        assert end is not None, "only a connected socket sends"
        self._is_write_shut = True
        if self._has_fin:
            self._state = _State.ENDED
        if end.is_gone:
            return
        if isinstance(end.peer.sockets, SocketTable):
            network.half_closed.add(end.outgoing)
            network.streams.transmit(self.table, end.connection, _FIN)
        else:  # a simulated Redis server would close the connection in response
            network.streams.close(self.table, end.connection, abort=False)

    def _on_fin(self) -> None:
        self._has_fin = self._is_read_shut = True
        if self._is_write_shut:
            self._state = _State.ENDED

    def _on_closed(self, *, is_reset: bool) -> None:
        """Handle the end of the connection: reads reach EOF, or fail if it was reset."""
        if self._state is not _State.CONNECTED or self._end is None:
            return
        if is_reset or self._end.incoming in self.table.network.ending_in_reset:
            self._fail(errno.EPIPE if self._has_fin else errno.ECONNRESET)
        else:
            self._on_fin()

    def _fail(self, error_number: int) -> None:
        self.error, self._state = error_number, _State.ENDED
        self._is_read_shut = self._is_write_shut = True
        self.notify()

    def _abort(self, error_number: int) -> None:
        """Reset the connection, and report an error to this socket's program too."""
        if self._end is not None and self._state is _State.CONNECTED:
            self._fail(error_number)
            self.table.network.streams.close(self.table, self._end.connection, abort=True)

    def close(self) -> None:
        """Close the socket. Unread input makes the peer get a reset after the last data."""
        super().close()
        network = self.table.network
        if self._state is _State.LISTENING:
            self._stop_listening()
        elif self._end is not None:
            if self._received:
                network.ending_in_reset.add(self._end.outgoing)
            aborts = self.options.get(_LINGER) == _LINGER_ABORTS
            network.streams.close(self.table, self._end.connection, abort=aborts)


def _parse_address(address: str) -> Address:
    """Split `host:port`, and map a host's loopback interface to 127.0.0.1."""
    host, _, port = address.rpartition(":")
    return LOOPBACK if host.endswith(_LOOPBACK_SUFFIX) else host, int(port)
