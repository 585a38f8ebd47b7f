"""One TCP connection: what asyncio reports of it, as facts.

Responsible for translating asyncio's callbacks into facts. The order in which facts are
handled is the runtime's business, and what the bytes mean is `leto.server`'s.
asyncio and uvloop set TCP_NODELAY themselves. uvloop starts to read once a connection was
announced, even one that was paused at its announcement; it can be paused from its first bytes.

A transport raises if it is used after its end, which can come before `connection_lost`. So orders
for a connection that is not open are ignored, and an error while sending aborts the connection.
"""

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeAlias, cast

from leto.server.addresses import Address
from leto.server.world import (
    BytesReceived,
    Close,
    ConnectionClosed,
    ConnectionId,
    Fact,
    InputEnded,
    OutputBacklog,
    PauseReading,
    ResumeReading,
)
from leto_adapters.dialer import host_of
from leto_adapters.lingering import Lingering

OpenedCallback: TypeAlias = Callable[["Connection", str, str], None]
"""Told of a new connection with its local and its remote address."""

ConnectionOrder: TypeAlias = PauseReading | ResumeReading | Close

# How long a silence is, how long it is between two probes, how many are sent: as Redis has them.
_KEEPALIVE_OPTIONS: Final = (
    getattr(socket, "TCP_KEEPIDLE", 0x10),  # macOS has it under another name
    socket.TCP_KEEPINTVL,
    socket.TCP_KEEPCNT,
)

_CORK: Final = getattr(socket, "TCP_CORK", None)  # Linux's

SocketAddress: TypeAlias = tuple[str, int] | tuple[str, int, int, int]


# Behind a piece of this size there is more: uvloop would read up to 32 of them in one round.
LARGE_READ_BYTES: Final = 128 << 10

# More output than this leaves in parts: to encrypt all of it at once would keep others waiting.
LARGE_OUTPUT_BYTES: Final = 1 << 20


class Connection(asyncio.Protocol):
    """A connection, accepted or dialled, from its first callback to its last.

    One `of_client` stays open when the client has ended its side.
    """

    __slots__ = (
        "_has_input_ended",
        "_is_client",
        "_is_lingering",
        "_is_paused",
        "_keepalive_s",
        "_on_fact",
        "_on_opened",
        "_pending_output",
        "id",
        "transport",
    )

    transport: asyncio.Transport

    def __init__(
        self,
        identity: ConnectionId,
        on_opened: OpenedCallback,
        on_fact: Callable[[Fact], None],
        *,
        keepalive_s: int,
        is_client: bool = False,
    ) -> None:
        self.id = identity
        self._on_opened = on_opened
        self._on_fact = on_fact
        self._keepalive_s = keepalive_s
        self._is_client = is_client
        self._has_input_ended = False
        self._is_lingering = False
        self._is_paused = False  # by the server
        self._pending_output: deque[memoryview] = deque()  # the parts of long output that wait

    @property
    def _is_open(self) -> bool:
        return not (self._is_lingering or self.transport.is_closing())

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Open for business; the runtime says which fact that is."""
        self.transport = cast("asyncio.Transport", transport)  # a TCP socket's always is one
        # Whatever stays in asyncio's buffer at all is told to the server, which keeps the limits.
        self.transport.set_write_buffer_limits(high=0)
        opened: socket.socket = transport.get_extra_info("socket")
        with suppress(OSError):  # the other side is gone, and the transport will report that
            _enable_keepalive(opened, self._keepalive_s)
        self._on_opened(self, self._format_endpoint("sockname"), self._format_endpoint("peername"))

    def data_received(self, data: bytes) -> None:
        """Pass on what arrived; behind a large piece others have their turn, and the server its say."""
        if len(data) >= LARGE_READ_BYTES and self._is_open:
            self.transport.pause_reading()
            asyncio.get_running_loop().call_soon(self._resume_reading)
        self._on_fact(BytesReceived(self.id, data))

    def eof_received(self) -> bool:
        """Keep a client's connection open for its replies."""
        self._has_input_ended = True
        if self._is_client:
            self._on_fact(InputEnded(self.id))
            return True
        return False

    def resume_writing(self) -> None:
        """Tell that the output has left, if it is all; how much waits is told at each write."""
        if self._pending_output:
            self._send_next_chunk()
        else:
            self._on_fact(OutputBacklog(self.id, 0))

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell the end, in words for a log."""
        self._on_fact(ConnectionClosed(self.id, str(exc) if exc else "closed"))

    def cork(self) -> None:
        """Let the last output leave together with the end: some clients use a connection again at once."""
        if _CORK is not None and self._is_open:
            opened: socket.socket = self.transport.get_extra_info("socket")
            with suppress(OSError):  # the client is gone
                opened.setsockopt(socket.IPPROTO_TCP, _CORK, 1)

    def transmit(self, data: bytes) -> None:
        """Send; tell what could not leave at once."""
        if not self._is_open:
            return
        if self._pending_output or len(data) > LARGE_OUTPUT_BYTES:
            is_first = not self._pending_output
            for at in range(0, len(data), LARGE_OUTPUT_BYTES):
                self._pending_output.append(memoryview(data)[at : at + LARGE_OUTPUT_BYTES])
            if is_first:
                self._send_next_chunk()
        else:
            self._write(data)
        unsent_bytes = self.transport.get_write_buffer_size()
        if self._pending_output:
            unsent_bytes += sum(map(len, self._pending_output))
        if unsent_bytes:
            self._on_fact(OutputBacklog(self.id, unsent_bytes))

    def perform(self, order: ConnectionOrder) -> None:
        """Do what else the server wants of this connection."""
        match order:
            case PauseReading() if self._is_open:
                self._is_paused = True
                self.transport.pause_reading()
            case ResumeReading():
                self._is_paused = False
                self._resume_reading()
            case Close(abort=abort):
                self.close(abort=abort)
            case _:
                pass  # a connection that is closing reads no more

    def close(self, *, abort: bool) -> None:
        """End it, with or without what waits to be sent."""
        if abort:
            self.transport.abort()
        else:
            self._flush_pending_output()
            self.transport.close()

    def linger(self) -> None:
        """End it behind what waits to be sent, and so that a client that still sends can read it."""
        if self._is_lingering:
            return
        self._flush_pending_output()
        self._is_lingering = True
        transport = self.transport
        if self._has_input_ended or transport.is_closing():
            transport.close()
        else:
            Lingering(transport, self.connection_lost)

    def _send_next_chunk(self) -> None:
        """Send the next part of long output, if the last one has left."""
        transport = self.transport
        if not self._pending_output or not self._is_open or transport.get_write_buffer_size():
            return
        self._write(self._pending_output.popleft())
        if transport.get_write_buffer_size():
            return  # `resume_writing` is called when that has left
        if self._pending_output:
            asyncio.get_running_loop().call_soon(self._send_next_chunk)
        else:
            self._on_fact(OutputBacklog(self.id, 0))

    def _flush_pending_output(self) -> None:
        """Have the transport send all that waits: it ends behind that."""
        for part in self._pending_output:
            if self._is_open:  # each write may find that the other side is gone
                self._write(part)
        self._pending_output.clear()

    def _write(self, data: bytes | memoryview) -> None:
        try:
            self.transport.write(data)
        except OSError:
            self.transport.abort()

    def _resume_reading(self) -> None:
        if not self._is_paused and self._is_open:
            self.transport.resume_reading()

    def _format_endpoint(self, which: str) -> str:
        """One of the connection's two addresses, `host:port`; the other side may be gone."""
        address = cast("SocketAddress | None", self.transport.get_extra_info(which))
        return str(Address(host_of(address), address[1])) if address else "unknown:0"


def _enable_keepalive(opened: socket.socket, after_s: int) -> None:
    """Have a connection end whose other side has vanished, about twice so long after."""
    if after_s:
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in zip(
            _KEEPALIVE_OPTIONS, (after_s, max(1, after_s // 3), 3), strict=True
        ):
            opened.setsockopt(socket.IPPROTO_TCP, option, value)
