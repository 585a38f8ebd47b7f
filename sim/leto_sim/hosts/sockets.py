"""The simulated `socket.socket`, `select.select` and `select.poll` that programs get.

A simulated socket has no real descriptor, so a method that is not overridden here fails with
`EBADF` instead of reaching the real network.
"""

import errno
import select
import socket
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final, NoReturn, Self

from leto_sim.hosts.current import current_process, current_thread
from leto_sim.hosts.endpoints import (
    BUFFER_BYTES,
    FIRST_DESCRIPTOR,
    DatagramEndpoint,
    Endpoint,
    StreamEndpoint,
)
from leto_sim.hosts.errors import Killed, os_error
from leto_sim.hosts.network import Address

if TYPE_CHECKING:
    from leto_sim.hosts.process import Process

_SOCKET_TYPE_MASK: Final = 0xF  # the other bits are flags such as SOCK_CLOEXEC
_DONT_WAIT: Final = getattr(socket, "MSG_DONTWAIT", 0)
_POLL_IN: Final = getattr(select, "POLLIN", 1)
_POLL_OUT: Final = getattr(select, "POLLOUT", 4)

if TYPE_CHECKING:
    _Socket = object  # the stubs describe each method in more overloads than are useful here
else:
    _Socket = socket.socket


class SimulatedSocket(_Socket):
    """A TCP or UDP socket of a simulated process."""

    family = socket.AF_INET
    proto = 0
    _own_endpoint: Endpoint
    _timeout_s: float | None
    _options: dict[tuple[int, int], object]

    @classmethod
    def wrap(cls, endpoint: Endpoint) -> Self:
        """Return a new socket object for an endpoint."""
        new_socket_object: Any = socket.SocketType.__new__(cls)
        new_socket_object._io_refs, new_socket_object._closed = 0, False  # noqa: SLF001 - as `socket.socket.__init__` does
        vars(new_socket_object).update(
            _own_endpoint=endpoint, _timeout_s=socket.getdefaulttimeout(), _options={}
        )
        return new_socket_object  # type: ignore[no-any-return]

    def __init__(self, *_arguments: object, **_options: object) -> None:
        """Do nothing, because `wrap` has set the socket up."""

    @property
    def _endpoint(self) -> Endpoint:
        """The socket's state. If it has outlived its process, a live caller finds it reset.

        That happens to a connection pool that a module keeps from one run to the next.
        """
        endpoint = self._own_endpoint
        if endpoint.table.process.has_ended and not getattr(self, "_closed"):  # noqa: B009
            process = current_process()
            if process is not None and not process.has_ended:
                endpoint = self._own_endpoint = StreamEndpoint(process.sockets)
                endpoint.remote = ("0.0.0.0", 0)  # noqa: S104 - a simulated address
                endpoint.on_closed(is_reset=True)
        return endpoint

    def __repr__(self) -> str:
        return f"<simulated socket, local {self._endpoint.local}, remote {self._endpoint.remote}>"

    def __hash__(self) -> int:
        return self._own_endpoint.descriptor  # so that sets of sockets have a deterministic order

    def __del__(self) -> None:
        self._real_close()

    # --- Settings ---

    @property
    def type(self) -> int:
        return self._endpoint.kind

    @property
    def timeout(self) -> float | None:
        return self._timeout_s

    def fileno(self) -> int:
        return -1 if self._endpoint.is_closed else self._endpoint.descriptor

    def settimeout(self, seconds: float | None) -> None:
        self._timeout_s = seconds

    def gettimeout(self) -> float | None:
        return self._timeout_s

    def setblocking(self, flag: bool) -> None:  # noqa: FBT001 - the signature is Python's
        self._timeout_s = None if flag else 0.0

    def getblocking(self) -> bool:
        return self._timeout_s != 0

    def set_inheritable(self, _inheritable: object) -> None: ...

    def get_inheritable(self) -> bool:
        return False

    def setsockopt(self, level: int, option: int, value: object, *_size: int) -> None:
        """Remember an option for `getsockopt`. Options have no effect."""
        self._options[level, option] = value

    def getsockopt(self, level: int, option: int, size: int = 0) -> object:
        """Return a socket option: the pending error, the socket's type, or a stored value."""
        if (level, option) == (socket.SOL_SOCKET, socket.SO_ERROR):
            return self._endpoint.take_error()
        if (level, option) == (socket.SOL_SOCKET, socket.SO_TYPE):
            return self.type
        return self._options.get((level, option), bytes(size) if size else 0)

    def getsockname(self) -> Address:
        return self._require_open_endpoint().local

    def getpeername(self) -> Address:
        remote = self._require_open_endpoint().remote
        if remote is None:
            raise os_error(errno.ENOTCONN)
        return remote

    # --- Connections ---

    def bind(self, address: Address) -> None:
        self._require_open_endpoint().bind(*address[:2])

    def listen(self, _backlog: int = 0) -> None:
        self._require_open_stream().listen()

    def accept(self) -> "tuple[SimulatedSocket, Address | None]":
        """Wait for an incoming connection, and return its socket and the peer's address."""
        listener = self._require_open_stream()
        if listener.backlog is None:
            raise os_error(errno.EINVAL)
        self._wait(listener.is_readable)
        if not listener.backlog:  # another thread has shut it down
            raise os_error(errno.EINVAL)
        accepted = listener.backlog.popleft()
        return self.wrap(accepted), accepted.remote

    def connect(self, address: Address) -> None:
        """Connect and wait for the outcome. A non-blocking socket raises `EINPROGRESS` instead."""
        endpoint = self._require_open_endpoint()
        endpoint.connect(*address[:2])
        if self._timeout_s == 0 and not endpoint.is_writable():
            raise os_error(errno.EINPROGRESS)
        self._wait(endpoint.is_writable)
        if endpoint.remote is None:
            raise os_error(endpoint.take_error())

    def connect_ex(self, address: Address) -> int:
        """Connect like `connect`, but return an `errno` value or 0 instead of raising."""
        try:
            self.connect(address)
        except OSError as error:
            return error.errno or errno.EAGAIN
        return 0

    def shutdown(self, how: int) -> None:
        """Shut down reading, writing or both, as `socket.shutdown` does."""
        endpoint = self._require_open_stream()
        if endpoint.remote is None and endpoint.backlog is None:
            raise os_error(errno.ENOTCONN)
        if how != socket.SHUT_WR:
            endpoint.shut_down_reading()
        if how != socket.SHUT_RD:
            endpoint.shut_down_writing()

    def dup(self) -> NoReturn:
        self._endpoint.table.process.reject("a duplicate of a socket; share the socket itself")

    def detach(self) -> NoReturn:
        self._endpoint.table.process.reject("socket.detach; pass the socket itself")

    def _real_close(self) -> None:
        """Close the endpoint. `socket.close` calls this once no file from `makefile` needs it."""
        if not self._own_endpoint.is_closed and not self._own_endpoint.table.process.has_ended:
            self._own_endpoint.close()

    # --- Sending ---

    def send(self, data: bytes | memoryview, flags: int = 0) -> int:
        self._wait(self._endpoint.is_writable, flags)
        return self._endpoint.send(bytes(data))

    def sendall(self, data: bytes | memoryview, flags: int = 0) -> None:
        view = memoryview(data).cast("B")
        while view := view[self.send(view[:BUFFER_BYTES], flags) :]:
            pass

    def sendto(self, data: bytes, *flags_and_address: Any) -> int:  # noqa: ANN401
        """Send a datagram to the address in the last argument. A TCP socket ignores the address."""
        endpoint = self._require_open_endpoint()
        if not isinstance(endpoint, DatagramEndpoint):
            return self.send(data)
        return endpoint.send_to(bytes(data), *flags_and_address[-1][:2])

    def sendmsg(
        self,
        buffers: Iterable[bytes],
        _ancillary: object = (),
        flags: int = 0,
        address: Address | None = None,
    ) -> int:
        """Join the buffers and send them. Ancillary data is ignored."""
        data = b"".join(buffers)
        return self.send(data, flags) if address is None else self.sendto(data, address)

    def sendfile(self, *arguments: object, **options: object) -> object:
        """Send a file with the standard library's fallback, which uses `send`."""
        return vars(socket.socket)["_sendfile_use_send"](self, *arguments, **options)

    # --- Receiving ---

    def recvfrom(self, size: int, flags: int = 0) -> tuple[bytes, Address | None]:
        """Wait for data, and return at most `size` bytes with a datagram's sender."""
        endpoint = self._require_open_endpoint()
        if isinstance(endpoint, StreamEndpoint) and endpoint.remote is None:
            raise os_error(errno.ENOTCONN)
        self._wait(endpoint.is_readable, flags)
        return endpoint.receive(size, peek=bool(flags & socket.MSG_PEEK))

    def recv(self, size: int, flags: int = 0) -> bytes:
        """Wait for data, and return at most `size` bytes; with `MSG_WAITALL`, wait for them all."""
        received = self.recvfrom(size, flags)[0]
        waits_for_all = flags & socket.MSG_WAITALL and self.type == socket.SOCK_STREAM
        while waits_for_all and len(received) < size and (more := self.recv(size - len(received))):
            received += more
        return received

    def recv_into(self, buffer: bytearray, nbytes: int = 0, flags: int = 0) -> int:
        view = memoryview(buffer).cast("B")
        data = self.recv(nbytes or len(view), flags)
        view[: len(data)] = data
        return len(data)

    def recvfrom_into(
        self, buffer: bytearray, nbytes: int = 0, flags: int = 0
    ) -> tuple[int, Address | None]:
        view = memoryview(buffer).cast("B")
        data, source = self.recvfrom(nbytes or len(view), flags)
        view[: len(data)] = data
        return len(data), source

    # --- Helpers ---

    def _require_open_endpoint(self) -> Endpoint:
        """Return the endpoint, or raise `EBADF` if it is closed.

        In an ended process, raise `Killed`.
        """
        if (process := current_process()) is not None and process.has_ended:
            raise Killed
        if self._endpoint.is_closed or self._endpoint.table.process.has_ended:
            raise os_error(errno.EBADF)
        return self._endpoint

    def _require_open_stream(self) -> StreamEndpoint:
        """Return the endpoint, or raise an `OSError` unless it is an open TCP socket."""
        endpoint = self._require_open_endpoint()
        if not isinstance(endpoint, StreamEndpoint):
            raise os_error(errno.EOPNOTSUPP)
        return endpoint

    def _wait(self, is_ready: Callable[[], bool], flags: int = 0) -> None:
        """Wait until `is_ready()`, or raise what a real socket with this timeout would."""
        endpoint = self._require_open_endpoint()
        if is_ready():
            return
        thread = current_thread()
        if thread is None or self._timeout_s == 0 or flags & _DONT_WAIT:
            raise os_error(errno.EAGAIN)
        queues = [endpoint.waiters]
        if not thread.wait(lambda: endpoint.is_closed or is_ready(), queues, self._timeout_s):
            raise TimeoutError("timed out")
        self._require_open_endpoint()


def new_socket(
    process: "Process",
    family: int = -1,
    type: int = -1,  # noqa: A002 - the name is Python's
    proto: int = -1,  # noqa: ARG001
    fileno: int | None = None,
) -> SimulatedSocket:
    """Create a socket with the arguments of `socket.socket`."""
    if family == socket.AF_INET6:
        raise os_error(errno.EAFNOSUPPORT)  # as on a host without IPv6
    socket_type = socket.SOCK_STREAM if type == -1 else type & _SOCKET_TYPE_MASK
    if fileno is not None:
        process.reject("creating a socket from a file descriptor; use the original socket object")
    if family not in {-1, socket.AF_INET} or socket_type not in {
        socket.SOCK_STREAM,
        socket.SOCK_DGRAM,
    }:
        process.reject("a Unix or raw socket; use TCP or UDP on 127.0.0.1")
    endpoint_class = StreamEndpoint if socket_type == socket.SOCK_STREAM else DatagramEndpoint
    return SimulatedSocket.wrap(endpoint_class(process.sockets))


def new_socket_pair(process: "Process", *_: object) -> tuple[SimulatedSocket, ...]:
    return tuple(map(SimulatedSocket.wrap, StreamEndpoint.pair(process.sockets)))


# --- Waiting for several sockets ---


def select_sockets(
    process: "Process",
    readers: Iterable[Any],
    writers: Iterable[Any],
    _exceptional: Iterable[Any],
    timeout_s: float | None = None,
) -> tuple[list[Any], list[Any], list[Any]]:
    """Implement `select.select`. It always yields, so that simulated time passes in a busy loop."""
    thread = current_thread()
    assert thread is not None, "select must be called from a simulated thread"
    if process.is_unwinding:
        raise Killed
    reading = [(file, _endpoint_of(process, file)) for file in readers]
    writing = [(file, _endpoint_of(process, file)) for file in writers]
    readable: list[Any] = []
    writable: list[Any] = []

    def find_ready() -> bool:
        """Refill `readable` and `writable`, and return whether any socket is ready."""
        readable[:] = [file for file, endpoint in reading if endpoint.is_readable()]
        writable[:] = [file for file, endpoint in writing if endpoint.is_writable()]
        return bool(readable or writable)

    if timeout_s == 0 or find_ready():
        thread.sleep(0)
        find_ready()
    else:
        thread.wait(find_ready, [endpoint.waiters for _, endpoint in reading + writing], timeout_s)
    return readable, writable, []


def _endpoint_of(process: "Process", file: Any) -> Endpoint:  # noqa: ANN401 - has a descriptor
    """Return the simulated socket for a descriptor or file object; fail the run for a real one."""
    descriptor = file if isinstance(file, int) else file.fileno()
    endpoint = process.sockets.endpoints.get(descriptor)
    if 0 <= descriptor < FIRST_DESCRIPTOR:
        process.reject("waiting for a pipe, a terminal or a real socket; use socket.socketpair")
    if endpoint is None:
        raise os_error(errno.EBADF)
    return endpoint


class Poll:
    """The object that `select.poll` returns."""

    def __init__(self, process: "Process") -> None:
        self._process = process
        self._masks: dict[int, int] = {}

    def register(self, file: Any, mask: int = _POLL_IN | _POLL_OUT) -> None:  # noqa: ANN401
        self._masks[_endpoint_of(self._process, file).descriptor] = mask

    modify = register

    def unregister(self, file: Any) -> None:  # noqa: ANN401 - has a descriptor
        del self._masks[file if isinstance(file, int) else file.fileno()]

    def poll(self, timeout_ms: float | None = None) -> Sequence[tuple[int, int]]:
        """Wait until a registered socket is ready, and return (descriptor, event mask) pairs."""
        readable, writable, _ = select_sockets(
            self._process,
            [descriptor for descriptor, mask in self._masks.items() if mask & _POLL_IN],
            [descriptor for descriptor, mask in self._masks.items() if mask & _POLL_OUT],
            (),
            None if timeout_ms is None or timeout_ms < 0 else timeout_ms / 1000,
        )
        return [
            (descriptor, _POLL_IN * (descriptor in readable) | _POLL_OUT * (descriptor in writable))
            for descriptor in dict.fromkeys(readable + writable)
        ]
