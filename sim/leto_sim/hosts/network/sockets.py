"""The methods of `socket.socket` in a simulated program, with their timeouts.

Programs get real `socket.socket` objects, because some packages check for exactly that type. Such
an object has no real descriptor. Its methods are forwarded to a `SimulatedSocket`, and one that is
not forwarded fails with `EBADF` instead of reaching the real network.
"""

# ruff: noqa: ANN401, FBT001 - the signatures are Python's

import errno
import socket
import struct
import weakref
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from typing import Any, Final

from leto_sim.hosts.buffers import bytes_view
from leto_sim.hosts.errors import Killed, os_error
from leto_sim.hosts.network.base import (
    BUFFER_BYTES,
    FAILED,
    HUNG_UP,
    READABLE,
    WRITABLE,
    Endpoint,
    SocketTable,
)
from leto_sim.hosts.network.tcp import TcpEndpoint
from leto_sim.hosts.network.udp import UdpEndpoint
from leto_sim.hosts.network.unix import UnixDatagramEndpoint, UnixStreamEndpoint
from leto_sim.hosts.threads import current_thread

_TYPE_MASK: Final = 0xF  # the other bits are flags such as SOCK_CLOEXEC
_NONBLOCKING_TYPE: Final = getattr(socket, "SOCK_NONBLOCK", 0)
_DONT_WAIT: Final = int(getattr(socket, "MSG_DONTWAIT", 0))
_PEEK: Final = int(socket.MSG_PEEK)
_WAIT_ALL: Final = int(socket.MSG_WAITALL)
_OUT_OF_BAND: Final = int(socket.MSG_OOB)
_TIMEOUT_OPTIONS: Final = {READABLE: socket.SO_RCVTIMEO, WRITABLE: socket.SO_SNDTIMEO}
_ENDPOINT_CLASSES: Final[dict[tuple[int, int], type[Endpoint]]] = {
    (cls.family, cls.kind): cls
    for cls in (UnixDatagramEndpoint, UnixStreamEndpoint, TcpEndpoint, UdpEndpoint)
}

SOCKETS: Final[dict[int, SimulatedSocket]] = {}
"""The simulated state of each `socket.socket` object of a program, by the object's ID."""


def open_socket(table: SocketTable, family: int, kind: int) -> int:
    """Create a socket with the arguments of the system call, and return its descriptor."""
    if family == socket.AF_INET6:
        raise os_error(errno.EAFNOSUPPORT)  # as on a host without IPv6
    cls = _ENDPOINT_CLASSES.get((family, kind & _TYPE_MASK))
    if cls is None:
        table.process.reject(f"a socket of family {family} and type {kind}; use TCP, UDP or Unix")
    endpoint = cls(table)
    endpoint.is_nonblocking = bool(kind & _NONBLOCKING_TYPE)
    return table.open(endpoint)


def open_socket_pair(table: SocketTable, kind: int) -> list[int]:
    """Create two connected Unix sockets, and return their descriptors."""
    cls = UnixDatagramEndpoint if kind & _TYPE_MASK == socket.SOCK_DGRAM else UnixStreamEndpoint
    return [table.open(endpoint) for endpoint in cls.pair(table)]


class SimulatedSocket:
    """A descriptor of a simulated socket, with Python's timeout for it."""

    def __init__(self, table: SocketTable, descriptor: int, proto: int = 0) -> None:
        self.table, self.descriptor, self.proto = table, descriptor, proto
        self.timeout: float | None = None
        self._endpoint = table.find(descriptor)
        self._number = descriptor
        self._owner: weakref.ref[socket.socket] | None = None

    def attach(self, owner: socket.socket, kind: int) -> None:
        """Become the state of a new socket object, and close when that is garbage-collected."""
        key = id(owner)
        SOCKETS[key] = self
        self._owner = weakref.ref(owner, lambda _: SOCKETS.pop(key).close_if_open())
        if kind > 0 and kind & _NONBLOCKING_TYPE:
            self.settimeout(0)
        elif (default_s := socket.getdefaulttimeout()) is not None:
            self.settimeout(default_s)

    def adopt(self, table: SocketTable) -> None:
        """Move a socket that has outlived its process to a live one, which finds it reset.

        That happens to a connection pool that a module keeps from one run to the next.
        """
        self.table, self._endpoint = table, TcpEndpoint.after_reset(table)
        self.descriptor = table.open(self._endpoint)

    @property
    def endpoint(self) -> Endpoint:
        """The open socket. If it is closed raise `EBADF`, and in an ended process `Killed`."""
        if self.table.process.has_ended:
            thread = current_thread()
            is_unwinding = thread is not None and thread.process.has_ended
            raise Killed if is_unwinding else os_error(errno.EBADF)
        return self.table.find(self.descriptor)

    # --- Settings ---

    @property
    def family(self) -> int:
        return self._endpoint.family

    @property
    def type(self) -> int:
        return self._endpoint.kind

    def __hash__(self) -> int:
        return self._number  # so that sets of sockets have a deterministic order

    def fileno(self) -> int:
        return self.descriptor

    def settimeout(self, seconds: float | None) -> None:
        if seconds is not None and seconds < 0:
            raise ValueError("Timeout value out of range")
        self.timeout = None if seconds is None else float(seconds)
        self._endpoint.is_nonblocking = seconds is not None
        if self.descriptor < 0:
            raise os_error(errno.EBADF)

    def gettimeout(self) -> float | None:
        return self.timeout

    def setblocking(self, flag: bool) -> None:
        self.settimeout(None if flag else 0)

    def getblocking(self) -> bool:
        return self.timeout != 0

    def setsockopt(self, level: int, option: int, value: Any, *_size: int) -> None:
        """Set an option. Those that only tune performance have no effect."""
        stored = int(value) if isinstance(value, int) else bytes(value or b"")
        self.endpoint.set_option(level, option, stored)

    def getsockopt(self, level: int, option: int, size: int = 0) -> object:
        """Return a socket option: the pending error, a fixed property, or a stored value."""
        endpoint, value = self.endpoint, self.endpoint.options.get((level, option))
        if level == socket.SOL_SOCKET and option == socket.SO_ERROR:
            value = endpoint.take_error()
        elif level == socket.SOL_SOCKET and value is None:
            buffer_sizes = dict.fromkeys((socket.SO_RCVBUF, socket.SO_SNDBUF), BUFFER_BYTES)
            value = {socket.SO_TYPE: int(endpoint.kind), **buffer_sizes}.get(option)
        data = value if isinstance(value, bytes) else struct.pack("i", value or 0)
        return data[:size].ljust(size, b"\0") if size else struct.unpack_from("i", data)[0]

    def getsockname(self) -> object:
        return self.endpoint.local

    def getpeername(self) -> object:
        return self.endpoint.peer_address()

    # --- Connections ---

    def bind(self, address: object) -> None:
        self.endpoint.bind(address)

    def listen(self, _backlog: int = 0) -> None:
        self.endpoint.listen()

    def _accept(self) -> tuple[int, object]:
        """Wait for an incoming connection, and return its descriptor and the peer's address."""
        accepted, address = self.call(READABLE, 0, lambda endpoint: endpoint.accept())
        return self.table.open(accepted), address

    def connect(self, address: object) -> None:
        """Connect and wait for the outcome. A non-blocking socket raises `EINPROGRESS` instead."""
        try:
            self.endpoint.connect(address)
        except BlockingIOError:
            if self._never_waits:
                raise
        else:
            return
        self.wait_for(WRITABLE)
        self.endpoint.connect(address)

    def connect_ex(self, address: object) -> int:
        """Connect like `connect`, but return an `errno` value or 0 instead of raising."""
        try:
            self.connect(address)
        except OSError as error:
            return error.errno or errno.EAGAIN
        return 0

    def shutdown(self, how: int) -> None:
        if how not in {socket.SHUT_RD, socket.SHUT_WR, socket.SHUT_RDWR}:
            raise os_error(errno.EINVAL)
        self.endpoint.shut_down(reading=how != socket.SHUT_WR, writing=how != socket.SHUT_RD)

    def detach(self) -> int:
        descriptor, self.descriptor = self.descriptor, -1
        return descriptor

    def close_if_open(self) -> None:
        descriptor = self.detach()
        if descriptor in self.table.endpoints and not self.table.process.has_ended:
            self.table.close(descriptor)

    # --- Sending ---

    def send(self, data: Any, flags: int = 0, address: object = None) -> int:
        """Send data. Only a socket without any timeout waits until all of it has been taken."""
        with bytes_view(data) as view:
            chunk = bytes(view[: 2 * BUFFER_BYTES])
            sent = self.call(WRITABLE, flags, lambda endpoint: endpoint.send(chunk, address))
            is_blocking = not self._endpoint.is_nonblocking and not flags & _DONT_WAIT
            while is_blocking and sent < len(view):
                try:
                    sent += self.send(bytes(view[sent : sent + BUFFER_BYTES]), flags)
                except OSError:  # the next call reports it
                    break
        return sent

    def sendall(self, data: Any, flags: int = 0) -> None:
        with bytes_view(data) as view:
            sent = self.send(view, flags)
            while sent < len(view):
                with view[sent:] as rest:
                    sent += self.send(rest, flags)

    def sendto(self, data: Any, *flags_and_address: Any) -> int:
        *flags, address = flags_and_address
        return self.send(data, sum(flags), address)

    def sendmsg(
        self, buffers: Iterable[bytes], ancillary: Any = (), flags: int = 0, address: object = None
    ) -> int:
        if list(ancillary):
            self.table.process.reject("ancillary data in sendmsg, such as file descriptors")
        return self.send(b"".join(buffers), flags, address)

    # --- Receiving ---

    def recvfrom(self, size: int, flags: int = 0) -> tuple[bytes, object]:
        """Wait for data, and return at most `size` bytes; with `MSG_WAITALL`, wait for them all."""
        if size < 0:
            raise ValueError("negative buffersize in recv")
        peek = bool(flags & _PEEK)
        data, source = self.call(READABLE, flags, lambda own: own.receive(size, peek=peek))
        is_blocking = not self._endpoint.is_nonblocking and not flags & (_DONT_WAIT | _PEEK)
        if flags & _WAIT_ALL and is_blocking and self.type == socket.SOCK_STREAM:
            while len(data) < size and (more := self.recv(size - len(data))):
                data += more
        return data, source

    def recv(self, size: int, flags: int = 0) -> bytes:
        return self.recvfrom(size, flags)[0] if size else b""

    def recvfrom_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> tuple[int, object]:
        with bytes_view(buffer) as view:
            if nbytes > len(view):
                raise ValueError("buffer too small for requested bytes")
            data, source = self.recvfrom(nbytes or len(view), flags) if view else (b"", None)
            view[: len(data)] = data
        return len(data), source

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        return self.recvfrom_into(buffer, nbytes, flags)[0]

    def recvmsg(self, size: int, _ancillary_size: int = 0, flags: int = 0) -> tuple[Any, ...]:
        """Receive like `recvfrom`, and also report whether a datagram was truncated."""
        is_datagram = self.type == socket.SOCK_DGRAM
        data, source = self.recvfrom(size + is_datagram, flags)
        return data[:size], [], int(socket.MSG_TRUNC) * (len(data) > size), source

    def recvmsg_into(self, buffers: Any, ancillary_size: int = 0, flags: int = 0) -> object:
        with ExitStack() as stack:
            views = [stack.enter_context(bytes_view(buffer)) for buffer in buffers]
            data, *details = self.recvmsg(sum(map(len, views)), ancillary_size, flags)
            rest = data
            for view in views:
                part, rest = rest[: len(view)], rest[len(view) :]
                view[: len(part)] = part
        return len(data), *details

    # --- Waiting ---

    @property
    def _never_waits(self) -> bool:
        return self.timeout == 0 or (self.timeout is None and self._endpoint.is_nonblocking)

    def call[ResultT](
        self, event: int, flags: int, operation: Callable[[Endpoint], ResultT]
    ) -> ResultT:
        """Call `operation`. While it would block, wait for `event` and call it again."""
        if flags & _OUT_OF_BAND:
            self.table.process.reject("MSG_OOB, which is TCP's urgent data")
        while True:
            try:
                return operation(self.endpoint)
            except BlockingIOError:
                if self._never_waits or flags & _DONT_WAIT or current_thread() is None:
                    raise
            self.wait_for(event)

    def wait_for(self, event: int) -> None:
        """Wait for `READABLE` or `WRITABLE`, or raise the error for a timeout."""
        endpoint, thread, timeout_s = self.endpoint, current_thread(), self.timeout
        option = endpoint.options.get((socket.SOL_SOCKET, _TIMEOUT_OPTIONS[event]))
        if timeout_s is None and isinstance(option, bytes):
            seconds, microseconds = struct.unpack("ll", option)
            timeout_s = seconds + microseconds / 1e6 or None

        def is_ready() -> object:
            return endpoint.is_closed or endpoint.events() & (event | FAILED | HUNG_UP)

        if thread is None or not thread.wait(is_ready, [endpoint.waiters], timeout_s):
            raise os_error(errno.EAGAIN) if self.timeout is None else TimeoutError("timed out")
