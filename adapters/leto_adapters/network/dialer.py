"""Outgoing connections to peers: name resolution, a timeout, and optional TLS.

"Connection refused" is reported separately from other failures, because it shows `leto.server` that
the peer's process is down. If TLS is optional and the peer does not speak it, the dialer falls back
to an unencrypted connection.
"""

import asyncio
import os
import socket
from collections.abc import Callable

from leto.server.addresses import parse_address
from leto_adapters.network.certificates import Tls
from leto_adapters.network.tls import DialledStream, HandshakeFailed

DIAL_TIMEOUT_S = 2.0


class CannotConnect(Exception):
    """A failed connection attempt. `refused` is true if no process listens at the address."""

    def __init__(self, reason: str, *, refused: bool = False) -> None:
        """Record the `reason`, and whether the error was "connection refused" (`refused`)."""
        super().__init__(reason)
        self.refused = refused


async def connect(
    address: str, protocol_factory: Callable[[], asyncio.Protocol], tls: Tls | None = None
) -> None:
    """Connect a new protocol to `host:port`, trying each IP address that the host resolves to.

    Raises:
        CannotConnect: No attempt succeeded within `DIAL_TIMEOUT_S`.
    """
    try:
        async with asyncio.timeout(DIAL_TIMEOUT_S):
            await _connect(address, protocol_factory, tls)
    except TimeoutError as error:
        raise CannotConnect(f"no answer within {DIAL_TIMEOUT_S:g} s") from error
    except OSError as error:
        refused = isinstance(error, ConnectionRefusedError)
        raise CannotConnect(_describe_os_error(error), refused=refused) from error
    except HandshakeFailed as error:
        raise CannotConnect(str(error)) from error


async def _connect(
    address: str, protocol_factory: Callable[[], asyncio.Protocol], tls: Tls | None
) -> None:
    """Resolve `address` and connect to the first IP address that accepts."""
    target = parse_address(address)
    if target is None:
        raise CannotConnect(f"{address!r} is not an address")
    loop = asyncio.get_running_loop()
    try:
        address_infos = await loop.getaddrinfo(target.host, target.port, type=socket.SOCK_STREAM)
    except UnicodeError as error:  # from IDNA: a label is empty or longer than 63 characters
        raise CannotConnect(f"{target.host!r} is not a valid host name") from error
    failures: list[OSError] = []
    for *_, socket_address in address_infos:
        try:
            await _open_connection(
                protocol_factory, host_of(socket_address), int(socket_address[1]), tls
            )
        except OSError as error:
            failures.append(error)
        else:
            return
    # Report "refused" only if every address refused; otherwise the peer may be alive.
    failures.sort(key=lambda failure: isinstance(failure, ConnectionRefusedError))
    raise failures[0]


def host_of(socket_address: tuple[str | int | bytes, ...]) -> str:
    """Return the host of a socket address, with the scope that a link-local IPv6 address needs."""
    host, _port, *flow_and_scope = socket_address
    assert isinstance(host, str), "the address must be an IPv4 or IPv6 one"
    scope = int(flow_and_scope[-1]) if flow_and_scope else 0
    return f"{host}%{socket.if_indextoname(scope)}" if scope else host


async def _open_connection(
    protocol_factory: Callable[[], asyncio.Protocol], host: str, port: int, tls: Tls | None
) -> None:
    """Connect to one IP address, falling back to plain TCP if TLS is optional and unsupported."""
    loop = asyncio.get_running_loop()
    if tls is not None:
        tls_stream = DialledStream(protocol_factory(), tls.dial_context)
        await loop.create_connection(lambda: tls_stream, host, port)
        try:
            await tls_stream.handshake()
        except HandshakeFailed as failure:
            if not (tls.is_optional and failure.is_unencrypted):
                raise
        else:
            return
    await loop.create_connection(protocol_factory, host, port)


def _describe_os_error(error: OSError) -> str:
    """Return the system's text for an error. Resolver errors are negative and carry their own."""
    if error.errno is not None and error.errno > 0:
        return os.strerror(error.errno)
    return error.strerror or str(error)
