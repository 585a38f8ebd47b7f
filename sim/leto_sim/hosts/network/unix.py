"""Unix sockets and socket pairs. Their data goes directly to the peer, not over the network."""

import errno
import os
import socket
import sys
from collections import deque
from typing import Any, Final, Self

from leto_sim.hosts.current import outside
from leto_sim.hosts.errors import os_error
from leto_sim.hosts.network.base import (
    BUFFER_BYTES,
    FAILED,
    HUNG_UP,
    INPUT_ENDED,
    READABLE,
    WRITABLE,
    Endpoint,
    SocketTable,
)
from leto_sim.hosts.network.udp import DatagramEndpoint
from leto_sim.hosts.storage.real_files import make_socket_file

BIND_EVENT: Final = "leto_sim.bind"
"""The audit event that tells the host's disk of a socket's new file."""


class _UnixEndpoint(Endpoint):
    """The addresses of a Unix socket: a real file, or an abstract name that starts with a null."""

    family = getattr(socket, "AF_UNIX", socket.AF_INET)

    def __init__(self, table: SocketTable) -> None:
        super().__init__(table)
        self.local = ""
        self.peer: Any = None  # of the same class
        self._key = ""  # in `Network.unix_bindings`

    @classmethod
    def pair(cls, table: SocketTable) -> tuple[Self, Self]:
        """Return two sockets that are connected to each other."""
        first, second = cls(table), cls(table)
        first.peer, second.peer = second, first
        return first, second

    def peer_address(self) -> object:
        return super().peer_address() if self.peer is None else self.peer.local

    def bind(self, address: Any) -> None:  # noqa: ANN401
        key, bindings = self._key_of(address), self.table.network.unix_bindings
        is_abstract = key.startswith("\0")
        if key in bindings if is_abstract else os.path.lexists(key):
            raise os_error(errno.EADDRINUSE)
        if self.local:
            raise os_error(errno.EINVAL)
        if not is_abstract:
            sys.audit(BIND_EVENT, key)
            with outside():
                make_socket_file(key)
        self._key, bindings[key] = key, self
        self.local = os.fsencode(address) if is_abstract else os.fsdecode(address)

    def unbind(self) -> None:
        bindings = self.table.network.unix_bindings
        if bindings.get(self._key) is self:
            del bindings[self._key]

    def on_process_killed(self) -> None:
        self.close()  # the peer may belong to the test

    def _key_of(self, address: Any) -> str:  # noqa: ANN401
        name = os.fsdecode(address)
        return f"\0{self.table.host}{name}" if name.startswith("\0") else os.path.realpath(name)

    def _find(self, address: object) -> Self:
        """Return the socket that is bound to `address`, or raise what `connect` would."""
        key = self._key_of(address)
        if not key.startswith("\0") and not os.path.lexists(key):
            raise os_error(errno.ENOENT)
        bound = self.table.network.unix_bindings.get(key)
        if bound is None:
            raise os_error(errno.ECONNREFUSED)
        if not isinstance(bound, type(self)):
            raise os_error(errno.EPROTOTYPE)
        return bound


class UnixStreamEndpoint(_UnixEndpoint):
    """A Unix socket of the type `SOCK_STREAM`."""

    def __init__(self, table: SocketTable) -> None:
        super().__init__(table)
        self.backlog: deque[UnixStreamEndpoint] | None = None  # None unless it listens
        self.received = bytearray()
        self.is_read_shut = self.is_write_shut = False

    def events(self) -> int:
        is_unconnected = self.peer is None and self.backlog is None
        has_space = self.peer is None or len(self.peer.received) < BUFFER_BYTES
        return (
            READABLE * bool(self.received or self.backlog)
            | WRITABLE * (has_space and self.backlog is None)
            | FAILED * bool(self.error)
            | (READABLE | INPUT_ENDED) * self.is_read_shut
            | HUNG_UP * (is_unconnected or (self.is_read_shut and self.is_write_shut))
        )

    def listen(self) -> None:
        if not self.local or self.peer is not None:
            raise os_error(errno.EINVAL)
        self.backlog = self.backlog or deque()

    def accept(self) -> tuple[Endpoint, object]:
        if not self.backlog:
            is_over = self.backlog is None or (self.is_read_shut and not self.is_nonblocking)
            raise os_error(errno.EINVAL if is_over else errno.EAGAIN)
        accepted = self.backlog.popleft()
        return accepted, accepted.peer_address()

    def connect(self, address: Any) -> None:  # noqa: ANN401
        listener = self._find(address)
        if listener.backlog is None or listener.is_read_shut:
            raise os_error(errno.ECONNREFUSED)
        if self.peer is not None or self.backlog is not None:
            raise os_error(errno.EINVAL if self.peer is None else errno.EISCONN)
        accepted = type(self)(listener.table)
        accepted.local, accepted.peer, self.peer = listener.local, self, accepted
        listener.backlog.append(accepted)
        listener.notify()

    def send(self, data: bytes, address: Any = None) -> int:  # noqa: ANN401, ARG002
        if self.peer is None:
            raise os_error(errno.ENOTCONN)
        if self.is_write_shut or (data and self.peer.is_read_shut):
            raise os_error(errno.EPIPE)
        space = len(data) if self.ignores_buffer_limit else BUFFER_BYTES - len(self.peer.received)
        if data and space <= 0:
            raise os_error(errno.EAGAIN)
        data = data[:space]
        self.peer.received += data
        self.peer.notify()
        return len(data)

    def receive(self, size: int, *, peek: bool) -> tuple[bytes, object]:
        if self.peer is None:
            raise os_error(errno.EINVAL)
        if not self.received:
            self.raise_pending_error()
            if not self.is_read_shut:
                raise os_error(errno.EAGAIN)
        data = bytes(self.received[:size])
        if not peek:
            was_full = len(self.received) >= BUFFER_BYTES
            del self.received[:size]
            if was_full:
                self.peer.notify()
        return data, None

    def readable_bytes(self) -> int:
        if self.backlog is not None:
            raise os_error(errno.EINVAL)
        return len(self.received)

    def shut_down(self, *, reading: bool, writing: bool) -> None:
        self.is_read_shut |= reading
        self.is_write_shut |= writing
        self.notify()
        if self.peer is not None:
            self.peer.is_read_shut |= writing
            self.peer.is_write_shut |= reading
            self.peer.notify()

    def close(self) -> None:
        """Close the socket. The peer gets a reset if it has sent data that was not read."""
        super().close()
        if self.peer is not None and self.received:
            self.peer.error = errno.ECONNRESET
        self.received.clear()
        self.shut_down(reading=True, writing=True)
        for unaccepted in self.backlog or ():
            unaccepted.close()
            if unaccepted.peer is not None:
                unaccepted.peer.error = errno.ECONNRESET


class UnixDatagramEndpoint(_UnixEndpoint, DatagramEndpoint):
    """A Unix socket of the type `SOCK_DGRAM`."""

    def connect(self, address: Any) -> None:  # noqa: ANN401
        self.peer = self._find(address)

    def send(self, data: bytes, address: Any = None) -> int:  # noqa: ANN401
        receiver = self.peer if address is None else self._find(address)
        if receiver is None:
            raise os_error(errno.ENOTCONN)
        if receiver.is_closed:
            self.peer = None
            raise os_error(errno.ECONNREFUSED)
        if self.is_write_shut or receiver.is_read_shut:
            raise os_error(errno.EPIPE)
        if receiver.is_full:
            raise os_error(errno.ENOBUFS)
        receiver.queue.append((data, self.local or None))
        receiver.notify()
        return len(data)
