"""TLS on a simulated socket, for `ssl.SSLSocket`.

OpenSSL cannot read a simulated descriptor, so it works on memory buffers, as it does for asyncio.
"""

import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from leto_sim.hosts.buffers import bytes_view
from leto_sim.hosts.network.base import BUFFER_BYTES, WRITABLE
from leto_sim.hosts.network.sockets import SimulatedSocket

_HEADER_BYTES: Final = 5  # of a TLS record; the last two are the length of the rest


class TlsConnection:
    """A replacement for the `_sslobj` of an `SSLSocket`, which moves the encrypted data itself."""

    __slots__ = ("_incoming", "_outgoing", "_record", "_socket", "_tls", "_unsent")

    def __init__(self, socket: SimulatedSocket, wrap_buffers: Callable[..., Any]) -> None:
        """`wrap_buffers` creates OpenSSL's connection from the incoming and the outgoing buffer."""
        self._socket = socket
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._record = self._unsent = b""  # what has arrived of the current record, and is to leave
        self._tls = wrap_buffers(self._incoming, self._outgoing)

    def __getattr__(self, name: str) -> object:
        return getattr(self._tls, name)

    def __setattr__(self, name: str, value: object) -> None:
        object.__setattr__(self if name in self.__slots__ else self._tls, name, value)

    def do_handshake(self) -> None:
        self._run(self._tls.do_handshake)

    def read(self, *size_and_buffer: object) -> object:
        return self._run(self._tls.read, *size_and_buffer)

    def write(self, data: bytes) -> object:
        """Encrypt and send the beginning of `data`, once the socket is writable."""
        if not self._socket.endpoint.events() & WRITABLE:
            if self._socket.timeout == 0:
                raise ssl.SSLWantWriteError(ssl.SSL_ERROR_WANT_WRITE, "the write would block")
            self._socket.wait_for(WRITABLE)
        with bytes_view(data) as view, view[: BUFFER_BYTES // 2] as beginning:
            written = self._run(self._tls.write, beginning)
        self._flush()
        return written

    def shutdown(self) -> object:
        """Exchange the closing alerts, and return the plain socket."""
        self._run(self._tls.shutdown)
        return self._tls.owner

    def _run(self, operation: Callable[..., object], *arguments: object) -> object:
        """Repeat an operation of OpenSSL, and feed it records, until it needs no more."""
        while True:
            try:
                return operation(*arguments)
            except ssl.SSLWantReadError:
                pass
            finally:
                with suppress(OSError):  # a write reports it next, and a read finds the end
                    self._flush()
            self._receive()

    def _flush(self) -> None:
        """Send what OpenSSL has produced. It may exceed the buffer, so that no record is left."""
        self._unsent += self._outgoing.read()
        while self._unsent:
            self._unsent = self._unsent[self._socket.endpoint.send_beyond_buffer(self._unsent) :]

    def _receive(self) -> None:
        """Receive a part of one record. The next stays in the socket, where `select` sees it."""
        length = int.from_bytes(self._record[_HEADER_BYTES - 2 : _HEADER_BYTES])
        has_header = len(self._record) >= _HEADER_BYTES
        if has_header and len(self._record) == _HEADER_BYTES + length:
            self._record, has_header = b"", False
        try:
            data = self._socket.recv(_HEADER_BYTES + length * has_header - len(self._record))
        except BlockingIOError:
            raise ssl.SSLWantReadError(ssl.SSL_ERROR_WANT_READ, "the read would block") from None
        self._record += data
        self._incoming.write(data) if data else self._incoming.write_eof()
