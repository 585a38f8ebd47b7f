"""Fakes for sockets, selectors and name resolution."""

import _socket
import asyncio
import select
import selectors
import socket
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from leto_sim.hosts.fakes.fake import Fake, Function, fake_method, fakes_of, rejecting
from leto_sim.hosts.network import ANY, LOCAL_NAMES, LOOPBACK
from leto_sim.hosts.sockets import Poll, new_socket, new_socket_pair, select_sockets

if TYPE_CHECKING:
    from leto_sim.hosts.process import Process

_SELECTORS: Final = ("DevpollSelector", "EpollSelector", "KqueueSelector", "PollSelector")


def _new_socket(
    process: "Process", _real: Function, cls: type, *arguments: Any, **options: Any
) -> object:
    """Implement `socket.socket.__new__`. Fail the run for a subclass, which cannot be simulated."""
    if cls.__name__ == "SSLSocket":
        process.reject("TLS on a blocking socket; use asyncio's TLS, or no TLS")
    if cls is not socket.socket:
        process.reject(f"{cls.__qualname__}, a subclass of socket; use socket.socket")
    return new_socket(process, *arguments, **options)


def _decode_host_name(name: str | bytes | None, default: str) -> str:
    """Return a host name as a string, or `default` if it is None or empty."""
    return (name.decode() if isinstance(name, bytes) else name) or default


def _getaddrinfo(
    process: "Process",
    host: str | bytes | None,
    port: str | bytes | int | None,
    _family: int = 0,
    kind: int = 0,
    proto: int = 0,
    flags: int = 0,
) -> Sequence[object]:
    """Implement `socket.getaddrinfo` for simulated hosts, which have only IPv4 addresses."""
    host_name = _decode_host_name(host, ANY if flags & socket.AI_PASSIVE else LOOPBACK)
    return [
        (socket.AF_INET, kind or socket.SOCK_STREAM, proto, "", address)
        for address in process.sockets.resolve(host_name, int(port or 0))
    ]


def _gethostbyname(process: "Process", name: str) -> str:
    """Return the first IP address of a simulated host. The port passed to `resolve` is a dummy."""
    return process.sockets.resolve(name, 1)[0][0]


def _gethostbyaddr(process: "Process", name: str) -> tuple[str, list[str], list[str]]:
    """Implement `socket.gethostbyaddr`: return the host's name, no aliases, and its address."""
    address = _gethostbyname(process, name)
    host_names = (
        candidate.name
        for candidate in process.kernel.processes
        if candidate.sockets.host == address
    )
    return next(host_names, "localhost" if address == LOOPBACK else name), [], [address]


async def _leave_unresolved(
    _process: "Process",
    _real: Function,
    _loop: asyncio.AbstractEventLoop,
    address: tuple[Any, ...],
    **options: Any,
) -> Sequence[object]:
    """Replace asyncio's name lookup with one that passes the host name on to the socket.

    The simulated socket resolves the name itself, which avoids the thread that asyncio would use.
    The result has the format of `getaddrinfo`.
    """
    host_name, socket_type = (
        _decode_host_name(address[0], ANY),
        options.get("type", socket.SOCK_STREAM),
    )
    target = LOCAL_NAMES.get(host_name, host_name), int(address[1] or 0)
    return [(socket.AF_INET, socket_type, options.get("proto", 0), "", target)]


def _new_selector(_process: "Process", _real: Function, _cls: type) -> selectors.BaseSelector:
    """Return a `SelectSelector` in place of any other selector, because `select` is simulated."""
    return selectors.SelectSelector()


FAKES: Final = [
    Fake(socket.socketpair, new_socket_pair),
    *fakes_of(
        _socket,
        {
            "getaddrinfo": _getaddrinfo,
            "gethostbyaddr": _gethostbyaddr,
            "gethostbyname": _gethostbyname,
            "gethostbyname_ex": _gethostbyaddr,
            "gethostname": lambda process: process.name,
            "getnameinfo": lambda _process, address, _flags: (address[0], str(address[1])),
        },
    ),
    *fakes_of(select, {"select": select_sockets, "poll": Poll}),
    *fakes_of(
        select,
        {
            name: rejecting(
                f"select.{name} (which Trio calls, for example); use asyncio or selectors"
            )
            for name in ("devpoll", "epoll", "kqueue")
        },
    ),
]
METHODS: Final = [
    fake_method(socket.socket, "__new__", _new_socket),
    fake_method(asyncio.BaseEventLoop, "_ensure_resolved", _leave_unresolved),
    *(
        fake_method(getattr(selectors, name), "__new__", _new_selector)
        for name in _SELECTORS
        if hasattr(selectors, name)
    ),
]
