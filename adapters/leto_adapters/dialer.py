"""Opening a connection to `host:port`, and saying why there is none.

Responsible for name resolution, the time limit, and the difference between "no process
listens there" and everything else, which `leto.server` cares about. With `Tls` it connects by
TLS, and if that is optional, to a node that has none yet without it.
"""

import asyncio
import os
import socket
from collections.abc import Callable

from leto.server.addresses import parse_address
from leto_adapters.certificates import Tls
from leto_adapters.tls import DialledStream, HandshakeFailed

DIAL_TIMEOUT_S = 2.0


class CannotConnect(Exception):
    """There is no connection; `refused` if the other side answered that no process listens."""

    def __init__(self, reason: str, *, refused: bool = False) -> None:
        super().__init__(reason)
        self.refused = refused


async def connect(
    address: str, protocol: Callable[[], asyncio.Protocol], tls: Tls | None = None
) -> None:
    """Connect a protocol to the first host behind the address that answers.

    Raises:
        CannotConnect: none did, in time.
    """
    try:
        async with asyncio.timeout(DIAL_TIMEOUT_S):
            await _connect(address, protocol, tls)
    except TimeoutError as error:
        raise CannotConnect(f"no answer within {DIAL_TIMEOUT_S:g} s") from error
    except OSError as error:
        refused = isinstance(error, ConnectionRefusedError)
        raise CannotConnect(_describe_os_error(error), refused=refused) from error
    except HandshakeFailed as error:
        raise CannotConnect(str(error)) from error


async def _connect(address: str, protocol: Callable[[], asyncio.Protocol], tls: Tls | None) -> None:
    target = parse_address(address)
    if target is None:
        raise CannotConnect(f"{address!r} is not an address")
    loop = asyncio.get_running_loop()
    try:
        found = await loop.getaddrinfo(target.host, target.port, type=socket.SOCK_STREAM)
    except UnicodeError as error:  # "idna": a label is empty, or longer than 63
        raise CannotConnect(f"{target.host!r} is not a name of a host") from error
    failures: list[OSError] = []
    for *_, where in found:
        try:
            await _open_connection(protocol, host_of(where), int(where[1]), tls)
        except OSError as error:
            failures.append(error)
        else:
            return
    # One host that did not refuse may be alive: that is what is worth telling.
    failures.sort(key=lambda failure: isinstance(failure, ConnectionRefusedError))
    raise failures[0]


def host_of(where: tuple[str | int | bytes, ...]) -> str:
    """The host of a socket's address; a link-local one of IPv6 means nothing without its scope."""
    host, _port, *flow_and_scope = where
    assert isinstance(host, str), "of a family that has hosts"
    scope = int(flow_and_scope[-1]) if flow_and_scope else 0
    return f"{host}%{socket.if_indextoname(scope)}" if scope else host


async def _open_connection(
    protocol: Callable[[], asyncio.Protocol], host: str, port: int, tls: Tls | None
) -> None:
    loop = asyncio.get_running_loop()
    if tls is not None:
        stream = DialledStream(protocol(), tls.dial_context)
        await loop.create_connection(lambda: stream, host, port)
        try:
            await stream.handshake()
        except HandshakeFailed as failure:
            if not (tls.is_optional and failure.is_unencrypted):
                raise
        else:
            return
    await loop.create_connection(protocol, host, port)


def _describe_os_error(error: OSError) -> str:
    """The system's words; a resolver's errors have negative numbers, and words of their own."""
    if error.errno is not None and error.errno > 0:
        return os.strerror(error.errno)
    return error.strerror or str(error)
