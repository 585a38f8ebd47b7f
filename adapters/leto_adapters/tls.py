"""TLS between a socket and the protocol that it serves, neither of which knows.

Responsible for handshakes, for encrypting and decrypting, and for telling TLS from plain bytes.
Which certificates are shown and accepted is `leto_adapters.certificates`.

asyncio and uvloop have such a layer, too. This one looks at the first byte before it decides,
keeps no 256 KiB for each connection, and says truly how much output waits.
"""

import asyncio
import ssl
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final, cast

from leto.resp import encode_reply
from leto.server.log.errors import TLS_REQUIRED
from leto.server.world import LogLevel, LogLine, Port
from leto_adapters import logs
from leto_adapters.certificates import Tls, describe_ssl_error, is_client_only_certificate

_TLS_FIRST_BYTES: Final = (0x15, 0x16)  # an alert, a handshake; neither RESP nor a frame begins so
_RECORD_BYTES_MAX: Final = 16_384
_TLS_REQUIRED_REPLY: Final = encode_reply(TLS_REQUIRED, 2)


class HandshakeFailed(Exception):
    """A node was dialled in vain; `is_unencrypted` if it speaks no TLS."""

    def __init__(self, reason: str, *, is_unencrypted: bool = False) -> None:
        super().__init__(f"TLS: {reason}")
        self.is_unencrypted = is_unencrypted


class TlsStream(asyncio.Protocol, asyncio.Transport):
    """A protocol for the socket's transport, and a transport for the protocol above."""

    _socket: asyncio.Transport  # once there is a connection

    def __init__(
        self, protocol: asyncio.Protocol, context: ssl.SSLContext, *, server_side: bool
    ) -> None:
        super().__init__()
        self._protocol = protocol
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        self._has_received_data = False  # the other side's first byte
        self._is_unencrypted = False
        self._is_established = False
        self._can_receive = False  # from the handshake until the other side ends, or breaks a rule
        self._can_send = False  # from the handshake until this side ends
        self._has_peer_closed = False  # the other side has said that no more comes
        self._failure: str | None = None  # why this side has ended the connection
        self._early_writes: list[bytes] = []  # written before it is known whether to encrypt it

    # --- what the two sides do differently ---------------------------------------------------

    def _on_unencrypted(self) -> None:
        """The other side speaks no TLS."""
        raise NotImplementedError

    def _on_established(self) -> None:
        """The handshake is over."""
        raise NotImplementedError

    def _check_peer_certificate(self) -> str:
        """What is wrong with the other side's certificate, though it is of the CA."""
        return ""

    def _on_failure(self, reason: str) -> None:
        """There was no handshake."""
        raise NotImplementedError

    # --- what the socket's transport tells -------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Decrypt, and pass on."""
        if self._can_receive:
            self._incoming.write(data)
            self._receive()
            return
        if not self._has_received_data:
            self._has_received_data = True
            if data[0] not in _TLS_FIRST_BYTES:
                self._on_unencrypted()
        if self._is_unencrypted:
            self._protocol.data_received(data)
        elif self._failure is None and not self._is_established:
            self._incoming.write(data)
            self._on_handshake_data()

    def eof_received(self) -> bool | None:
        """Let the protocol say whether it has more to send."""
        if not (self._is_unencrypted or self._is_established):
            return None
        return self._has_peer_closed or self._protocol.eof_received()

    def resume_writing(self) -> None:
        """Pass it on."""
        self._protocol.resume_writing()

    # --- what the protocol wants -------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send."""
        if self._can_send:
            sent = self._tls.write(data)
            while sent < len(data):  # a record holds 16 KB, or what little the other side can take
                sent += self._tls.write(memoryview(data)[sent:])
            self._socket.write(self._outgoing.read())
        elif self._is_unencrypted:
            self._socket.write(data)
        elif not self._is_established:
            self._early_writes.append(bytes(data))

    def can_write_eof(self) -> bool:
        """Both sides of a connection end by themselves, with TLS as without."""
        return True

    def write_eof(self) -> None:
        """Say that no more comes, behind what waits; what the other side sends still arrives."""
        self._send_close_notify()
        self._socket.write_eof()

    def close(self) -> None:
        """Say that no more comes, and end when that has left."""
        self._send_close_notify()
        self._socket.close()

    def abort(self) -> None:
        """End at once."""
        self._can_send = False
        self._socket.abort()

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """Serve another one from now on."""
        self._protocol = cast("asyncio.Protocol", protocol)

    def is_closing(self) -> bool:
        """Whether it has ended, or will."""
        return self._socket.is_closing()

    def is_reading(self) -> bool:
        """Ask the socket."""
        return self._socket.is_reading()

    def pause_reading(self) -> None:
        """Pass it on; what has arrived was passed up already."""
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        """Pass it on."""
        self._socket.resume_reading()

    def get_write_buffer_size(self) -> int:
        """How much waits, encrypted."""
        return self._socket.get_write_buffer_size()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Pass it on."""
        self._socket.set_write_buffer_limits(high, low)

    def get_extra_info(self, name: str, default: object = None) -> object:
        """Ask the socket."""
        return self._socket.get_extra_info(name, default)

    # --- inside ------------------------------------------------------------------------------

    def _on_handshake_data(self) -> None:
        """Something of the handshake has come."""
        self._advance_handshake()

    def _advance_handshake(self) -> None:
        """Take the handshake's next step, and decrypt what follows it."""
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
        except ssl.SSLError as error:
            self._fail(describe_ssl_error(error))
        else:
            self._flush()
            if rejection := self._check_peer_certificate():
                self._fail(rejection)
                return
            self._is_established = self._can_receive = self._can_send = True
            self._on_established()
            self._receive()

    def _receive(self) -> None:
        """Decrypt what has come, and pass it on."""
        received: list[bytes] = []
        try:
            while piece := self._tls.read(_RECORD_BYTES_MAX):
                received.append(piece)
                # To hear from OpenSSL that there is no more takes longer than to decrypt a request.
                if not (self._incoming.pending or self._tls.pending()):
                    break
            else:
                self._has_peer_closed = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self._has_peer_closed = True
        except ssl.SSLError as error:
            self._fail(describe_ssl_error(error))
        self._flush()
        if received:
            self._protocol.data_received(b"".join(received))
        if self._has_peer_closed:
            self._can_receive = False
            if not self._protocol.eof_received():
                self.close()

    def _send_close_notify(self) -> None:
        if self._can_send:
            self._can_send = False
            if not self._socket.is_closing():
                with suppress(ssl.SSLError):  # the other side has not said it yet
                    self._tls.unwrap()
                self._flush()

    def _fail(self, reason: str) -> None:
        self._failure = reason
        self._can_receive = self._can_send = False
        self._flush()  # the alert
        if not self._is_established:
            self._on_failure(reason)
        self._socket.close()

    def _close_reason(self, exc: Exception | None) -> Exception | None:
        """Why the connection has ended, if this side has ended it for a reason."""
        return ConnectionError(f"TLS: {self._failure}") if self._failure else exc

    def _flush(self) -> None:
        if self._outgoing.pending and not self._socket.is_closing():
            self._socket.write(self._outgoing.read())


class HandshakeQueue:
    """Those of all accepted connections, one after the other.

    One takes a millisecond and more, and after a failover every client comes at once: what else
    has arrived meanwhile, such as a heartbeat, is taken in between two of them.
    """

    _KINDS_MAX: Final = 1_000

    def __init__(self) -> None:
        self._waiting: deque[Callable[[], None]] = deque()
        self._counts: Counter[tuple[Port, str, str]] = Counter()

    def add(self, step: Callable[[], None]) -> None:
        """Call it in its turn."""
        self._waiting.append(step)
        if len(self._waiting) == 1:
            asyncio.get_running_loop().call_soon(self._run_next)

    def _run_next(self) -> None:
        step = self._waiting.popleft()
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._run_next)
        step()

    def log(self, level: LogLevel, port: Port, host: str, reason: str) -> None:
        """Tell why there was none: the first time, the second, the fourth, the eighth."""
        if len(self._counts) >= self._KINDS_MAX:
            self._counts.clear()
        kind = port, host, reason
        self._counts[kind] += 1
        count = self._counts[kind]
        if count.bit_count() == 1:
            fields = (("port", port.value), ("remote", host), ("reason", reason), ("count", count))
            logs.write(LogLine(level, "no TLS handshake", fields))


class AcceptedStream(TlsStream):
    """A connection from a node or client: the protocol learns of it before the handshake."""

    def __init__(
        self, protocol: asyncio.Protocol, tls: Tls, port: Port, handshakes: HandshakeQueue
    ) -> None:
        super().__init__(protocol, tls.accept_context(port), server_side=True)
        self._port = port
        self._is_optional = tls.is_optional
        self._handshakes = handshakes
        self._is_handshake_queued = False
        self._is_eof_pending = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Pass it on."""
        self._socket = cast("asyncio.Transport", transport)
        self._protocol.connection_made(self)

    def eof_received(self) -> bool | None:
        """Take in first what came before the end."""
        self._run_queued_handshake()
        return super().eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        """Pass it on, with the true cause."""
        self._protocol.connection_lost(self._close_reason(exc))

    def write_eof(self) -> None:
        """End this side, as soon as what was written has left."""
        if self._is_unencrypted or self._is_established:
            super().write_eof()
        else:
            self._is_eof_pending = True

    def _on_unencrypted(self) -> None:
        if self._is_optional:
            self._is_unencrypted = True
            self._handshakes.log(LogLevel.INFO, self._port, self._peer_host(), "it speaks none")
            self._flush_early_writes()
        else:
            if self._port is Port.CLIENT:
                self._socket.write(_TLS_REQUIRED_REPLY)
            self._fail("it speaks none")

    def _on_handshake_data(self) -> None:
        if not self._is_handshake_queued:
            self._is_handshake_queued = True
            self._handshakes.add(self._run_queued_handshake)

    def _run_queued_handshake(self) -> None:
        if self._is_handshake_queued and not self._socket.is_closing():
            self._is_handshake_queued = False
            self._advance_handshake()

    def _check_peer_certificate(self) -> str:
        is_node = self._port is Port.CLIENT or not is_client_only_certificate(self._tls)
        return "" if is_node else "it shows a certificate that is for clients alone"

    def _on_established(self) -> None:
        self._flush_early_writes()

    def _on_failure(self, reason: str) -> None:
        self._handshakes.log(LogLevel.WARNING, self._port, self._peer_host(), reason)

    def _peer_host(self) -> str:
        peer = self.get_extra_info("peername")
        return str(peer[0]) if isinstance(peer, tuple) else "unknown"

    def _flush_early_writes(self) -> None:
        for data in self._early_writes:
            self.write(data)
        self._early_writes.clear()
        if self._is_eof_pending:
            super().write_eof()


class DialledStream(TlsStream):
    """A connection to a node: the protocol learns of it after the handshake, if at all."""

    def __init__(self, protocol: asyncio.Protocol, context: ssl.SSLContext) -> None:
        super().__init__(protocol, context, server_side=False)
        self._outcome: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def handshake(self) -> None:
        """Wait until it is over.

        Raises:
            HandshakeFailed: the connection is closed; its protocol was told nothing.
        """
        try:
            await self._outcome
        except BaseException:
            self.abort()
            raise

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin the handshake."""
        self._socket = cast("asyncio.Transport", transport)
        self._advance_handshake()

    def connection_lost(self, exc: Exception | None) -> None:
        """Pass it on, if the protocol knows of the connection."""
        if self._is_established:
            self._protocol.connection_lost(self._close_reason(exc))
        else:  # a plain server may end without a word what it does not understand
            self._end_handshake(
                HandshakeFailed("closed", is_unencrypted=not self._has_received_data)
            )

    def _on_unencrypted(self) -> None:
        self._end_handshake(HandshakeFailed("it speaks none", is_unencrypted=True))
        self._fail("it speaks none")

    def _on_established(self) -> None:
        self._protocol.connection_made(self)
        self._end_handshake(None)

    def _on_failure(self, reason: str) -> None:
        self._end_handshake(HandshakeFailed(reason))

    def _end_handshake(self, failure: HandshakeFailed | None) -> None:
        if self._outcome.done():
            return
        if failure is None:
            self._outcome.set_result(None)
        else:
            self._outcome.set_exception(failure)
