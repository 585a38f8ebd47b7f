"""Shared code of the `leto` subcommands: flags, one-line errors and a blocking Redis client."""

import os
import socket
import ssl
import sys
from argparse import ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NoReturn, Self

import attrs

from leto.resp import ErrorReply, Reply, ReplyParser, Request, encode_requests
from leto.resp.quoting import escape_unprintable
from leto.server.addresses import Address, parse_partial_address
from leto.server.log.errors import LOADING_AWAITS_REPAIR, LOADING_DISK_FULL
from leto_adapters.commands import COMMANDS
from leto_adapters.startup.option_values import WrongOption, read_secret, read_secret_file
from leto_adapters.startup.options import read_options

EXIT_FAILURE: Final = 1
EXIT_USAGE: Final = 2
PORT: Final = 5379
REPLY_TIMEOUT_S: Final = 10.0  # a node replies within 4 s, if only with an error

_RECV_BYTES: Final = 1 << 20
_CERT_EXPIRED_CODE: Final = 10  # OpenSSL's X509_V_ERR_CERT_HAS_EXPIRED


class Failed(Exception):
    """An error that ends a subcommand. The message is one line and suggests a remedy."""


class Unreachable(Failed):
    """The error for a node that does not respond."""


def run(name: str, body: Callable[[], int]) -> int:
    """Run the body of a subcommand and return its exit code; print errors as one line."""
    try:
        return body()
    except Failed as failed:
        print(f"leto {name}: {escape_unprintable(str(failed))}", file=sys.stderr)
        return EXIT_FAILURE
    except BrokenPipeError:  # the reader has exited, as in `leto inspect DIR | head`
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_FAILURE
    except OSError as error:
        path_prefix = "" if error.filename is None else f"{error.filename}: "
        print(f"leto {name}: {path_prefix}{error.strerror or error}", file=sys.stderr)
        return EXIT_FAILURE
    except KeyboardInterrupt:
        print(f"leto {name}: interrupted", file=sys.stderr)
        return EXIT_FAILURE


class Parser(ArgumentParser):
    """The argument parser of a subcommand. Invalid arguments exit with code 2."""

    def __init__(self, name: str) -> None:
        super().__init__(f"leto {name}", description=COMMANDS[name], allow_abbrev=False)

    def add_path(self, name: str, help_text: str, metavar: str = "FILE") -> None:
        """Add a positional argument or flag whose value is a path."""
        self.add_argument(name, type=Path, metavar=metavar, help=help_text)

    def add_switch(self, flag: str, help_text: str) -> None:
        """Add a boolean flag."""
        self.add_argument(flag, action="store_true", help=help_text)

    def error(self, message: str) -> NoReturn:
        """Print a one-line usage error that points to `-h`, and exit."""
        self.exit(EXIT_USAGE, f"{self.prog}: {message}; see {self.prog} -h\n")


# --- connecting to a node ----------------------------------------------------------------


@attrs.frozen(kw_only=True)
class Credentials:
    """The user, password and TLS context with which to connect to a node."""

    user: str = ""
    password: str = ""
    tls: ssl.SSLContext | None = None


def add_client_flags(parser: Parser) -> None:
    """Add the flags for the nodes' addresses, authentication and TLS."""
    parser.add_argument(
        "--config",
        metavar="FILE",
        help=(
            "read the addresses, password and certificates from this settings file of a node;"
            " flags and LETO_* variables override this file"
        ),
    )
    parser.add_argument(
        *("-a", "--address"),
        type=parse_addresses,
        metavar="HOST:PORT",
        help=f"client addresses of nodes, separated by commas (default 127.0.0.1:{PORT})",
    )
    parser.add_argument("--user", default="", help="user name for AUTH")
    parser.add_path("--password-file", "file that holds the password for AUTH")
    parser.add_switch("--tls", "use TLS")
    parser.add_path("--cacert", "CA certificates (default: the system's)")
    parser.add_path("--cert", "client certificate, if the nodes need one")
    parser.add_path("--key", "private key of --cert")


def parse_addresses(text: str) -> Sequence[Address]:
    """Parse comma-separated client addresses. The host defaults to 127.0.0.1.

    Raises:
        ArgumentTypeError: An address is malformed.
    """
    addresses: list[Address] = []
    for part in text.split(","):
        address = parse_partial_address(part.strip(), PORT)
        if address is None:
            raise ArgumentTypeError(f"{part!r} is not an address: write it as 10.0.0.1:{PORT}")
        addresses.append(address if address.host else Address("127.0.0.1", address.port))
    return addresses


def load_credentials(options: Namespace) -> Credentials:
    """Build credentials from the flags, falling back to a node's config file and environment.

    If `options.address` is None, also set it from those settings.

    Raises:
        Failed: A file cannot be read.
    """
    try:
        config_args = ["-config", options.config] if options.config else []
        settings = read_options(config_args, os.environ).values
        user, password = "default", read_secret(settings, "requirepass")
    except WrongOption as error:
        raise Failed(str(error)) from error
    if options.address is None:
        options.address = _addresses_from_settings(settings)
    ca_path, certificate, key = options.cacert, options.cert, options.key
    if ca_path is None and not options.tls and settings["tls-ca"]:
        ca_path = Path(settings["tls-ca"])
        if certificate is None and settings["tls-cert"]:
            certificate, key = settings["tls-cert"], settings["tls-key"]
    password_path = options.password_file
    try:
        if password_path is not None or options.user:
            user = options.user
            lines = () if password_path is None else read_secret_file(password_path)
            password = next(filter(None, lines), "")
    except (OSError, UnicodeError) as error:
        reason = _describe_os_error(error) if isinstance(error, OSError) else "it is not text"
        raise Failed(f"cannot use {password_path}: {reason}") from error
    tls = tls_context(ca_path, certificate, key) if options.tls or ca_path else None
    return Credentials(user=user, password=password, tls=tls)


def tls_context(ca_path: Path | None, certificate: Path | None, key: Path | None) -> ssl.SSLContext:
    """Create a client TLS context that trusts `ca_path`, or the system's CAs if that is None.

    Raises:
        Failed: A file cannot be used.
    """
    current_path = ca_path
    try:
        tls = ssl.create_default_context(cafile=current_path)
        if certificate is not None:
            current_path = certificate
            tls.load_cert_chain(current_path, key)
    except OSError as error:
        raise Failed(f"cannot use {current_path}: {_describe_os_error(error)}") from error
    return tls


def _addresses_from_settings(settings: Mapping[str, str]) -> Sequence[Address]:
    """Return the local node's client address, followed by the addresses in its `join` setting."""
    listen_address = parse_partial_address(settings["listen"], PORT) or Address("", PORT)
    local_address = (
        listen_address
        if listen_address.has_specific_host
        else Address("127.0.0.1", listen_address.port)
    )
    join_addresses = [
        parse_partial_address(text.strip(), PORT) for text in settings["join"].split(",")
    ]
    return [
        local_address,
        *[
            address
            for address in join_addresses
            if address is not None and address.has_specific_host
        ],
    ]


class Client:
    """A blocking RESP connection to one node, which authenticates when it is created.

    Raises:
        Unreachable: The node does not respond, or is still starting.
        Failed: Authentication failed.
    """

    def __init__(
        self, address: Address, credentials: Credentials, timeout_s: float = REPLY_TIMEOUT_S
    ) -> None:
        """Connect to `address`, and send AUTH if the credentials have a password."""
        self.address = address
        self._parser = ReplyParser()
        self.socket: socket.socket  # callers may use it directly while no replies are pending
        try:
            self.socket = _open_socket(address, credentials.tls, timeout_s)
        except OSError as error:
            raise Unreachable(f"{address} {_describe_connection_error(error)}") from error
        if credentials.password:
            auth_args = (
                (credentials.user, credentials.password)
                if credentials.user
                else (credentials.password,)
            )
            reply = self.execute("AUTH", *auth_args)
            if isinstance(reply, ErrorReply):
                self.close()
                if reply == LOADING_AWAITS_REPAIR:
                    raise Unreachable(
                        f"{address} has lost data, and is waiting to be repaired by a healthy"
                        " majority: its log and /readyz have the details"
                    )
                if reply.message.startswith("LOADING"):
                    hint = (
                        ", but its disk is full: free some space"
                        if reply == LOADING_DISK_FULL
                        else ""
                    )
                    raise Unreachable(f"{address} is still starting{hint}")
                has_spaces = credentials.password != credentials.password.strip()
                hint = " (the password begins or ends with a space)" if has_spaces else ""
                raise Failed(f"{address} rejected the login: {reply.message}{hint}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection."""
        self.socket.close()

    def execute(self, *args: str | bytes | int) -> Reply:
        """Send one command and return its reply, which may be an error reply.

        Raises:
            Unreachable: The connection was lost or timed out.
        """
        return self.execute_pipeline([make_request(*args)])[0]

    def execute_pipeline(self, requests: Sequence[Request]) -> Sequence[Reply]:
        """Send several commands as a pipeline and return their replies.

        Raises:
            Unreachable: The connection was lost or timed out.
        """
        self.send(requests)
        return self.receive(len(requests))

    def send(self, requests: Sequence[Request]) -> None:
        """Send commands without waiting; call `receive` for their replies.

        Raises:
            Unreachable: The connection was lost.
        """
        with self._translate_socket_errors():
            self.socket.sendall(encode_requests(requests))

    def receive(self, count: int) -> Sequence[Reply]:
        """Wait for the next `count` replies and return them.

        Raises:
            Unreachable: The connection was lost or timed out.
        """
        replies: list[Reply] = []
        with self._translate_socket_errors():
            while len(replies) < count:
                replies += self._parser.take(count - len(replies))
                if len(replies) < count:
                    self._read_socket()
        return replies

    @contextmanager
    def _translate_socket_errors(self) -> Iterator[None]:
        """Close the connection and raise `Unreachable` if the block raises an `OSError`."""
        try:
            yield
        except OSError as error:
            self.close()
            raise Unreachable(f"{self.address} {_describe_connection_error(error)}") from error

    def _read_socket(self) -> None:
        """Receive more bytes and feed them to the reply parser."""
        if self._parser.error is not None:
            raise Failed(f"{self.address} does not speak the Redis protocol: {self._parser.error}")
        received = self.socket.recv(_RECV_BYTES)
        if not received:
            raise ConnectionResetError("the connection was closed")
        self._parser.feed(received)

    def execute_checked(self, *args: str | bytes | int) -> Reply:
        """Send one command and return its reply, which must not be an error.

        Raises:
            Failed: the reply is an error.
        """
        reply = self.execute(*args)
        if isinstance(reply, ErrorReply):
            hint = "; see --password-file" if reply.message.startswith("NOAUTH") else ""
            raise Failed(f"{self.address} answers: {reply.message}{hint}")
        return reply


def _open_socket(address: Address, tls: ssl.SSLContext | None, timeout_s: float) -> socket.socket:
    """Open a TCP connection without Nagle's delay, and wrap it in TLS if a context is given."""
    connection = socket.create_connection((address.host, address.port), timeout_s)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if tls is None:
        return connection
    try:
        return tls.wrap_socket(connection, server_hostname=address.host)
    except OSError:
        connection.close()
        raise


def connect(addresses: Iterable[Address], credentials: Credentials) -> Client:
    """Connect to the first of `addresses` that responds.

    Raises:
        Unreachable: No node responds.
        Failed: Authentication failed.
    """
    errors: dict[Address, Unreachable] = {}
    for address in addresses:
        try:
            return Client(address, credentials)
        except Unreachable as unreachable:
            errors[address] = unreachable
    raise merge_unreachable(errors)


def merge_unreachable(errors: Mapping[Address, Unreachable]) -> Unreachable:
    """Return one error for several addresses, which lists those with the same reason together."""
    addresses_by_reason: dict[str, list[str]] = {}
    for address, error in errors.items():
        reason = str(error).removeprefix(f"{address} ")
        addresses_by_reason.setdefault(reason, []).append(str(address))
    return Unreachable(
        "; ".join(
            _describe_failed_addresses(failed_addresses, reason)
            for reason, failed_addresses in addresses_by_reason.items()
        )
    )


def _describe_failed_addresses(addresses: Sequence[str], reason: str) -> str:
    """Return a sentence about addresses that have failed for a reason that starts with a verb."""
    first_address, *other_addresses = addresses
    suffix = f" (the same for {', '.join(other_addresses)})" if other_addresses else ""
    return f"{first_address} {reason}{suffix}"


def make_request(*args: str | bytes | int) -> Request:
    """Build a request, encoding string and integer arguments as bytes."""
    return tuple([arg if isinstance(arg, bytes) else str(arg).encode() for arg in args])


def fetch_info(client: Client) -> Mapping[str, str]:
    """Send INFO and return its fields by name.

    Raises:
        Failed: The reply is an error.
    """
    return parse_info(client.execute_checked("INFO"))


def fetch_info_at(
    address: Address, credentials: Credentials, timeout_s: float = REPLY_TIMEOUT_S
) -> Mapping[str, str]:
    """Fetch the INFO fields of the node at `address` over a temporary connection.

    Raises:
        Failed: The node does not respond, or replies with an error.
    """
    with Client(address, credentials, timeout_s) as client:
        return fetch_info(client)


def parse_info(reply: Reply) -> Mapping[str, str]:
    """Parse an INFO reply into fields by name. Any other reply gives an empty dict."""
    text = reply.decode("utf-8", "replace") if isinstance(reply, bytes) else ""
    lines = [line.partition(":") for line in text.split("\r\n") if not line.startswith("#")]
    return {name: value for name, colon, value in lines if colon}


def key_counts(info: Mapping[str, str]) -> Mapping[int, int]:
    """Return the key count of each database, from INFO fields such as `db0:keys=5,expires=0`."""
    return {
        int(name.removeprefix("db")): int(value.partition(",")[0].removeprefix("keys="))
        for name, value in info.items()
        if name.startswith("db") and value.startswith("keys=")
    }


def _describe_os_error(error: OSError) -> str:
    return "it took too long" if isinstance(error, TimeoutError) else error.strerror or str(error)


def _describe_connection_error(error: OSError) -> str:
    """Describe a connection error as a phrase that follows the node's address in a message."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code == _CERT_EXPIRED_CODE:
            return (
                "has an expired certificate: create a new one with leto certs; the node will use it"
                " automatically"
            )
        return f"has a certificate that is not accepted: {error.verify_message}"
    return f"does not answer: {_describe_os_error(error)}"
