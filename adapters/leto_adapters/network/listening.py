"""Binding of a node's listening sockets.

An empty host means all interfaces: IPv4, and IPv6 if it is available. A Unix socket's file exists
only while the node listens, unless the process is killed; the next start then replaces it.
"""

import errno
import os
import socket
import stat
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from leto.server.addresses import Address
from leto.server.wording import Wording

BACKLOG = 511  # Redis's default; the kernel caps it at net.core.somaxconn


class CannotListen(Exception):
    """The error for an address that cannot be bound.

    Attributes:
        in_use: Whether the port is taken, by a listener or by an outgoing connection.
        may_pass: Whether the address may become available, for example once the network is up.
    """

    def __init__(self, message: str, *, in_use: bool, may_pass: bool = False) -> None:
        """Record why the address cannot be bound.

        Args:
            message: The error text for the operator.
            in_use: Whether another socket already has the port.
            may_pass: Whether the failure may be temporary, so that binding again later can succeed,
                for example once the network is up.
        """
        super().__init__(message)
        self.in_use = in_use
        self.may_pass = may_pass


def listen(address: Address) -> Sequence[socket.socket]:
    """Return listening sockets for `address`: one, or one per IP version for an empty host.

    Raises:
        CannotListen: The port is in use, or the host is not an address of this machine.
    """
    with ExitStack() as exit_stack:  # closes all sockets if any bind fails
        try:
            sockets = [
                exit_stack.enter_context(_listening_socket(host, address.port))
                for host in _hosts(address)
            ]
        except OSError as error:
            in_use = error.errno == errno.EADDRINUSE
            reason = "the port is in use" if in_use else error.strerror
            may_pass = error.errno in {errno.EADDRNOTAVAIL, socket.EAI_AGAIN}
            raise CannotListen(
                f"cannot listen on {address}: {reason}", in_use=in_use, may_pass=may_pass
            ) from error
        exit_stack.pop_all()
    return sockets


def listen_as(wording: Wording, address: Address) -> Sequence[socket.socket]:
    """Like `listen`, but explain an error of DNS with the options of one kind of node."""
    try:
        return listen(address)
    except CannotListen as error:
        cause = error.__cause__
        if not (address.is_hostname and (error.may_pass or isinstance(cause, socket.gaierror))):
            raise
        raise CannotListen(
            f"{error}. DNS does not lead {address.host} to this machine. In a container, listen on"
            f" 0.0.0.0:{address.port}, and put the name into {wording.option('advertise')}",
            in_use=False,
            may_pass=error.may_pass,
        ) from cause


@contextmanager
def listen_on_unix_socket(path: str, mode: int) -> Iterator[socket.socket]:
    """Listen on a Unix socket with the permission bits `mode`, and remove its file afterwards.

    Raises:
        CannotListen: Another process listens there, or the file cannot be created.
    """
    file = Path(path).absolute()
    with ExitStack() as exit_stack:
        sock = exit_stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        try:
            _remove_stale_socket(path)
            sock.bind(path)
            exit_stack.callback(_remove_own_socket, file, file.lstat())
            file.chmod(mode)  # no client can connect before `listen`
            sock.listen(BACKLOG)
        except OSError as error:
            raise CannotListen(
                f"cannot listen on {path}: {error.strerror or error}",
                in_use=error.errno == errno.EADDRINUSE,
            ) from error
        yield sock


def _remove_stale_socket(path: str) -> None:
    """Remove the socket file that a killed process has left at `path`, if there is one.

    Raises:
        CannotListen: The file is not a socket, or a process still listens on it.
    """
    file = Path(path)
    if not os.path.lexists(file):
        return
    if not stat.S_ISSOCK(file.lstat().st_mode):
        raise CannotListen(f"cannot listen on {path}: it exists and is not a socket", in_use=False)
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)  # noqa: FBT003 - positional only
        try:
            with suppress(BlockingIOError):  # the listener's backlog is full
                probe.connect(path)
        except ConnectionRefusedError:
            file.unlink()
            return
    raise CannotListen(f"cannot listen on {path}: the socket is in use", in_use=True)


def _remove_own_socket(file: Path, created: os.stat_result) -> None:
    """Remove the socket file, unless another process has put its own there in the meantime."""
    with suppress(OSError):
        if os.path.samestat(created, file.lstat()):
            file.unlink()


def _hosts(address: Address) -> Iterator[str]:
    """Yield the hosts to bind: the given one, or the wildcard address of each IP version."""
    if address.host not in {"", "*"}:
        yield address.host
        return
    yield "0.0.0.0"  # noqa: S104 - the operator chose all interfaces
    if _has_ipv6():
        yield "::"


def _listening_socket(host: str, port: int) -> socket.socket:
    """Return a TCP socket that listens on the first address that `host` resolves to."""
    try:
        family, socket_type, protocol, _, socket_address = socket.getaddrinfo(
            host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )[0]
    except UnicodeError as error:  # from IDNA: a label is empty or longer than 63 characters
        raise CannotListen(f"{host!r} is not a valid host name", in_use=False) from error
    sock = socket.socket(family, socket_type, protocol)
    try:
        # Allow binding while old connections on the port are still in TIME_WAIT.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind(socket_address)
        sock.listen(BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock


def _has_ipv6() -> bool:
    """Return whether this machine can bind an IPv6 address."""
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_STREAM) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True
