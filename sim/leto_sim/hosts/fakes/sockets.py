"""Fakes for sockets, TLS, selectors and name resolution."""

import _socket
import asyncio
import select
import selectors
import socket
import ssl
from collections.abc import Sequence
from typing import Any, Final

from leto_sim.hosts.buffers import bytes_view
from leto_sim.hosts.fakes.fake import (
    Fake,
    FakeClass,
    Function,
    MethodPatch,
    fake_method,
    fakes_of,
    rejecting,
)
from leto_sim.hosts.network.base import ANY, FIRST_DESCRIPTOR, LOCAL_NAMES, LOOPBACK
from leto_sim.hosts.network.polling import Epoll, Poll
from leto_sim.hosts.network.sockets import SOCKETS, SimulatedSocket, open_socket, open_socket_pair
from leto_sim.hosts.network.tls import TlsConnection
from leto_sim.hosts.process import Process, current_process

_SELECTORS: Final = ("DevpollSelector", "EpollSelector", "KqueueSelector", "PollSelector")
_FORWARDED_METHODS: Final = (
    *("__hash__", "detach", "fileno", "getpeername", "getsockname", "getsockopt", "setsockopt"),
    *("getblocking", "gettimeout", "setblocking", "settimeout"),
    *("_accept", "bind", "connect", "connect_ex", "listen", "shutdown"),
    *("send", "sendall", "sendmsg", "sendto"),
    *("recv", "recv_into", "recvfrom", "recvfrom_into", "recvmsg", "recvmsg_into"),
)


def _init_socket(
    process: Process,
    _real: Function,
    owner: Any,
    family: int = -1,
    type: int = -1,  # noqa: A002 - the name is Python's
    proto: int = -1,
    fileno: int | None = None,
) -> None:
    """Implement `socket.socket.__init__`, for a new socket or an existing simulated descriptor."""
    owner._io_refs, owner._closed = 0, False  # noqa: SLF001 - as the real method does
    if fileno is None:
        family = socket.AF_INET if family == -1 else family
        fileno = open_socket(process.sockets, family, socket.SOCK_STREAM if type == -1 else type)
    elif 0 <= fileno < FIRST_DESCRIPTOR:
        process.reject("a real socket, created before the run; create it in the program")
    SimulatedSocket(process.sockets, fileno, max(proto, 0)).attach(owner, type)


def _new_socket_pair(
    process: Process,
    family: int | None = None,  # noqa: ARG001
    type: int = socket.SOCK_STREAM,  # noqa: A002 - the name is Python's
    proto: int = 0,
) -> tuple[socket.socket, ...]:
    descriptors = open_socket_pair(process.sockets, type)
    return tuple(socket.socket(-1, type, proto, descriptor) for descriptor in descriptors)


def _forward_method(name: str, target: str = "") -> MethodPatch:
    """Return a patch that forwards a method of a simulated socket to its `SimulatedSocket`."""
    real, simulated_method = getattr(socket.socket, name), getattr(SimulatedSocket, target or name)

    def method(owner: socket.socket, /, *arguments: Any, **options: Any) -> Any:
        simulated = SOCKETS.get(id(owner))
        if simulated is None:
            return real(owner, *arguments, **options)
        if simulated.table.process.has_ended and simulated.descriptor >= 0:
            process = current_process()
            if process is not None and not process.has_ended:
                simulated.adopt(process.sockets)
        return simulated_method(simulated, *arguments, **options)

    return socket.socket, name, method


def _forward_property(name: str, convert: Function = lambda value: value) -> MethodPatch:
    real = getattr(socket.socket, name)

    def get(owner: socket.socket) -> Any:
        simulated = SOCKETS.get(id(owner))
        return real.__get__(owner) if simulated is None else convert(getattr(simulated, name))

    return socket.socket, name, property(get)


def _wrap_in_tls(
    _process: Process, real: Function, context: Any, plain: object, *arguments: Any, **options: Any
) -> Any:
    """Implement the method with which an `SSLSocket` creates OpenSSL's connection."""
    if id(plain) not in SOCKETS:
        return real(context, plain, *arguments, **options)
    wrap_buffers = context._wrap_bio  # noqa: SLF001 - its counterpart for memory buffers
    return TlsConnection(
        SOCKETS[id(plain)], lambda *buffers: wrap_buffers(*buffers, *arguments, **options)
    )


def _read_tls(
    process: Process, real: Function, session: Any, *arguments: Any, **options: Any
) -> Any:
    """Implement `read` of a TLS session, whose result the digest needs in place of ciphertext."""
    data = result = real(session, *arguments, **options)
    if isinstance(result, int):  # the number of bytes that it has put into a buffer
        with bytes_view(options["buffer"] if "buffer" in options else arguments[1]) as buffer:
            data = bytes(buffer[:result])
    process.sockets.network.observer.on_decrypted(process.sockets, session, data)
    return result


def _decode_host_name(name: str | bytes | None, default: str) -> str:
    """Return a host name as a string, or `default` if it is None or empty."""
    return (name.decode() if isinstance(name, bytes) else name) or default


def _getaddrinfo(
    process: Process,
    host: str | bytes | None,
    port: str | bytes | int | None,
    family: int = 0,
    kind: int = 0,
    proto: int = 0,
    flags: int = 0,
) -> Sequence[object]:
    """Implement `socket.getaddrinfo` for simulated hosts, which have only IPv4 addresses."""
    host_name = _decode_host_name(host, ANY if flags & socket.AI_PASSIVE else LOOPBACK)
    is_numeric = host_name.replace(".", "").isdigit()
    if family == socket.AF_INET6 or (flags & socket.AI_NUMERICHOST and not is_numeric):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    service = _decode_host_name(str(port) if isinstance(port, int) else port, "0")
    port_number = int(service) if service.isdigit() else socket.getservbyname(service)
    return [
        (socket.AF_INET, kind or socket.SOCK_STREAM, proto, "", address)
        for address in process.sockets.resolve(host_name, port_number)
    ]


def _gethostbyname(process: Process, name: str) -> str:
    """Return the first IP address of a simulated host. The port passed to `resolve` is a dummy."""
    return process.sockets.resolve(name, 1)[0][0]


def _gethostbyaddr(process: Process, name: str) -> tuple[str, list[str], list[str]]:
    """Implement `socket.gethostbyaddr`: return the host's name, no aliases, and its address."""
    address = _gethostbyname(process, name)
    host_names = (
        candidate.name
        for candidate in process.kernel.processes
        if candidate.sockets.host == address
    )
    return next(host_names, "localhost" if address == LOOPBACK else name), [], [address]


async def _leave_unresolved(
    _process: Process,
    _real: Function,
    _loop: asyncio.AbstractEventLoop,
    address: tuple[Any, ...],
    **options: Any,
) -> Sequence[object]:
    """Replace asyncio's name lookup with one that passes the host name on to the socket.

    The simulated socket resolves the name itself, which avoids the thread that asyncio would use.
    The result has the format of `getaddrinfo`.
    """
    host_name = _decode_host_name(address[0], ANY)
    socket_type = options.get("type", socket.SOCK_STREAM)
    target = LOCAL_NAMES.get(host_name, host_name), int(address[1] or 0)
    return [(socket.AF_INET, socket_type, options.get("proto", 0), "", target)]


def _new_selector(_process: Process, _real: Function, _cls: type) -> selectors.BaseSelector:
    """Return a `SelectSelector` in place of any other selector, because `select` is simulated."""
    return selectors.SelectSelector()


def _new_epoll(process: Process, *_size_hint: object, **_flags: object) -> Epoll:
    return Epoll(process.descriptors)


FAKES: Final = [
    Fake(socket.socketpair, _new_socket_pair),
    *fakes_of(
        _socket,
        {
            "getaddrinfo": _getaddrinfo,
            "gethostbyaddr": _gethostbyaddr,
            "gethostbyname": _gethostbyname,
            "gethostbyname_ex": _gethostbyaddr,
            "gethostname": lambda process: process.name,
            "getnameinfo": lambda _process, address, _flags: (address[0], str(address[1])),
            "socketpair": rejecting("_socket.socketpair; use socket.socketpair"),
        },
    ),
    *fakes_of(
        select,
        {
            "select": lambda process, *arguments: process.descriptors.select(*arguments),
            "poll": lambda process: Poll(process.descriptors),
            "devpoll": rejecting("select.devpoll; use selectors"),
            "kqueue": rejecting("select.kqueue; use selectors"),
        },
    ),
    *([FakeClass(select.epoll, Epoll, _new_epoll)] if hasattr(select, "epoll") else []),
]
METHODS: Final = [
    fake_method(socket.socket, "__init__", _init_socket),
    *(_forward_method(name) for name in _FORWARDED_METHODS),
    _forward_method("_real_close", "close_if_open"),
    _forward_property("family", socket.AddressFamily),
    _forward_property("type", socket.SocketKind),
    _forward_property("proto"),
    _forward_property("timeout"),
    fake_method(ssl.SSLContext, "_wrap_socket", _wrap_in_tls),
    fake_method(ssl.SSLObject, "read", _read_tls),
    fake_method(ssl.SSLSocket, "read", _read_tls),
    fake_method(asyncio.BaseEventLoop, "_ensure_resolved", _leave_unresolved),
    *(
        fake_method(getattr(selectors, name), "__new__", _new_selector)
        for name in _SELECTORS
        if hasattr(selectors, name)
    ),
]
