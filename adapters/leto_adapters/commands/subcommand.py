"""What the subcommands of `leto` share: flags, errors of one line, and a client.

Responsible for how a subcommand reaches a node (address, password, TLS) and for asking it one
command after the other. It blocks: a subcommand has nothing else to do meanwhile.
"""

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
from leto.server.addresses import Address, parse_partial_address
from leto.server.log.errors import LOADING_DISK_FULL
from leto_adapters.commands import COMMANDS
from leto_adapters.option_values import WrongOption, read_secret
from leto_adapters.options import read_options

EXIT_FAILURE: Final = 1
EXIT_USAGE: Final = 2
PORT: Final = 5379
DISPLAY_LENGTH_MAX: Final = 200  # of what is shown of a key or value
REPLY_TIMEOUT_S: Final = 10.0  # a node answers within 4 s, if only that it could not

_RECV_BYTES: Final = 1 << 20
_CERT_EXPIRED_CODE: Final = 10  # OpenSSL's X509_V_ERR_CERT_HAS_EXPIRED


class Failed(Exception):
    """The subcommand cannot do what it was asked; the message is one line that says what helps."""


class Unreachable(Failed):
    """No node answers there."""


def run(name: str, work: Callable[[], int]) -> int:
    """Do the work of a subcommand; its exit code. An error is one line."""
    try:
        return work()
    except Failed as failed:
        print(f"leto {name}: {failed}", file=sys.stderr)
        return EXIT_FAILURE
    except BrokenPipeError:  # such as `leto inspect DIR | head`: all is well, and no reader is left
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_FAILURE
    except OSError as error:
        where = "" if error.filename is None else f"{error.filename}: "
        print(f"leto {name}: {where}{error.strerror or error}", file=sys.stderr)
        return EXIT_FAILURE
    except KeyboardInterrupt:
        print(f"leto {name}: interrupted", file=sys.stderr)
        return EXIT_FAILURE


class Parser(ArgumentParser):
    """Reads the arguments of a subcommand; what is wrong ends it with exit code 2."""

    def __init__(self, name: str) -> None:
        super().__init__(f"leto {name}", description=COMMANDS[name], allow_abbrev=False)

    def add_path(self, name: str, meaning: str, metavar: str = "FILE") -> None:
        """Add an argument or a flag that names a file or a folder."""
        self.add_argument(name, type=Path, metavar=metavar, help=meaning)

    def add_switch(self, flag: str, meaning: str) -> None:
        """Add a flag without a value."""
        self.add_argument(flag, action="store_true", help=meaning)

    def error(self, message: str) -> NoReturn:
        """Say in one line what is wrong, and where help is."""
        self.exit(EXIT_USAGE, f"{self.prog}: {message}; see {self.prog} -h\n")


# --- how a node is reached ---------------------------------------------------------------


@attrs.frozen(kw_only=True)
class Credentials:
    """What a node wants to know of its clients."""

    user: str = ""
    password: str = ""
    tls: ssl.SSLContext | None = None


def add_client_flags(parser: Parser) -> None:
    """The flags by which a subcommand finds a node and is let in."""
    parser.add_argument(
        "--config",
        metavar="FILE",
        help="settings of a node, from which addresses, password and certificates are read; flags"
        " and LETO_* variables override this file",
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
    """Client addresses with commas between them; a port alone is one of this machine.

    Raises:
        ArgumentTypeError: one is none.
    """
    found: list[Address] = []
    for typed in text.split(","):
        address = parse_partial_address(typed.strip(), PORT)
        if address is None:
            raise ArgumentTypeError(f"{typed!r} is not an address: write it as 10.0.0.1:{PORT}")
        found.append(address if address.host else Address("127.0.0.1", address.port))
    return found


def load_credentials(options: Namespace) -> Credentials:
    """What the flags say, and for what they leave open the settings of a node.

    Raises:
        Failed: a file cannot be read.
    """
    try:
        named = ["-config", options.config] if options.config else []
        settings = read_options(named, os.environ).values
        user, password = "default", read_secret(settings, "requirepass")
    except WrongOption as error:
        raise Failed(str(error)) from error
    if options.address is None:
        options.address = _addresses_from_settings(settings)
    authority, certificate, key = options.cacert, options.cert, options.key
    if authority is None and not options.tls and settings["tls-ca"]:
        authority = Path(settings["tls-ca"])
        if certificate is None and settings["tls-cert"]:
            certificate, key = settings["tls-cert"], settings["tls-key"]
    path = options.password_file
    try:
        if path is not None or options.user:
            user = options.user
            password = "" if path is None else path.read_text("utf-8").strip("\r\n")
    except (OSError, UnicodeError) as error:
        reason = _describe_os_error(error) if isinstance(error, OSError) else "it is not text"
        raise Failed(f"cannot use {path}: {reason}") from error
    tls = tls_context(authority, certificate, key) if options.tls or authority else None
    return Credentials(user=user, password=password, tls=tls)


def tls_context(
    authority: Path | None, certificate: Path | None, key: Path | None
) -> ssl.SSLContext:
    """The context of a client that trusts this CA, or else the system's CAs.

    Raises:
        Failed: a file cannot be used.
    """
    path = authority
    try:
        tls = ssl.create_default_context(cafile=path)
        if certificate is not None:
            path = certificate
            tls.load_cert_chain(path, key)
    except OSError as error:
        raise Failed(f"cannot use {path}: {_describe_os_error(error)}") from error
    return tls


def _addresses_from_settings(settings: Mapping[str, str]) -> Sequence[Address]:
    """The node of this machine, then those that it joins."""
    own = parse_partial_address(settings["listen"], PORT) or Address("", PORT)
    here = own if own.has_specific_host else Address("127.0.0.1", own.port)
    others = [parse_partial_address(each.strip(), PORT) for each in settings["join"].split(",")]
    return [here, *[other for other in others if other is not None and other.has_specific_host]]


class Client:
    """A connection to one node.

    Raises:
        Unreachable: no node answers there, or the node is still starting.
        Failed: the node does not let this client in.
    """

    def __init__(
        self, address: Address, access: Credentials, timeout_s: float = REPLY_TIMEOUT_S
    ) -> None:
        self.address = address
        self._parser = ReplyParser()
        self.socket: socket.socket  # also for what is not a reply, once all replies were received
        try:
            self.socket = _open_socket(address, access.tls, timeout_s)
        except OSError as error:
            raise Unreachable(f"{address} {_describe_connection_error(error)}") from error
        if access.password:
            words = (access.user, access.password) if access.user else (access.password,)
            reply = self.execute("AUTH", *words)
            if isinstance(reply, ErrorReply):
                self.close()
                if reply.message.startswith("LOADING"):
                    needs = (
                        ", but its disk is full: make room" if reply == LOADING_DISK_FULL else ""
                    )
                    raise Unreachable(f"{address} is still starting{needs}")
                raise Failed(f"{address} does not let us in: {reply.message}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Hang up."""
        self.socket.close()

    def execute(self, *words: str | bytes | int) -> Reply:
        """Send one command; its reply.

        Raises:
            Unreachable: the connection is lost, or the node takes too long.
        """
        return self.execute_pipeline([make_request(*words)])[0]

    def execute_pipeline(self, requests: Sequence[Request]) -> Sequence[Reply]:
        """Send several commands at once; their replies.

        Raises:
            Unreachable: the connection is lost, or the node takes too long.
        """
        self.send(requests)
        return self.receive(len(requests))

    def send(self, requests: Sequence[Request]) -> None:
        """Send several commands at once, whose replies will be received.

        Raises:
            Unreachable: the connection is lost.
        """
        with self._translate_socket_errors():
            self.socket.sendall(encode_requests(requests))

    def receive(self, count: int) -> Sequence[Reply]:
        """The next replies.

        Raises:
            Unreachable: the connection is lost, or the node takes too long.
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
        try:
            yield
        except OSError as error:
            self.close()
            raise Unreachable(f"{self.address} {_describe_connection_error(error)}") from error

    def _read_socket(self) -> None:
        if self._parser.error is not None:
            raise Failed(f"{self.address} does not speak Redis's protocol: {self._parser.error}")
        data = self.socket.recv(_RECV_BYTES)
        if not data:
            raise ConnectionResetError("the connection was closed")
        self._parser.feed(data)

    def execute_checked(self, *words: str | bytes | int) -> Reply:
        """Send one command and return its reply, which must not be an error.

        Raises:
            Failed: the reply is an error.
        """
        reply = self.execute(*words)
        if isinstance(reply, ErrorReply):
            needs = "; see --password-file" if reply.message.startswith("NOAUTH") else ""
            raise Failed(f"{self.address} answers: {reply.message}{needs}")
        return reply


def _open_socket(address: Address, tls: ssl.SSLContext | None, within_s: float) -> socket.socket:
    connection = socket.create_connection((address.host, address.port), within_s)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if tls is None:
        return connection
    try:
        return tls.wrap_socket(connection, server_hostname=address.host)
    except OSError:
        connection.close()
        raise


def connect(found: Iterable[Address], access: Credentials) -> Client:
    """A connection to the first node that answers.

    Raises:
        Unreachable: none does.
        Failed: the node does not let this client in.
    """
    admission: dict[str, list[str]] = {}  # the addresses by the reason
    for address in found:
        try:
            return Client(address, access)
        except Unreachable as unreachable:
            reason = str(unreachable).removeprefix(f"{address} ")
            admission.setdefault(reason, []).append(str(address))
    raise Unreachable("; ".join([f"{', '.join(there)} {why}" for why, there in admission.items()]))


def make_request(*words: str | bytes | int) -> Request:
    """A command as it is sent."""
    return tuple([word if isinstance(word, bytes) else str(word).encode() for word in words])


def fetch_info(client: Client) -> Mapping[str, str]:
    """What INFO says, by the names of its fields.

    Raises:
        Failed: the reply is an error.
    """
    return parse_info(client.execute_checked("INFO"))


def fetch_info_at(
    address: Address, access: Credentials, timeout_s: float = REPLY_TIMEOUT_S
) -> Mapping[str, str]:
    """The INFO of the node at this address, over a connection of its own.

    Raises:
        Failed: the node does not answer, or answers with an error.
    """
    with Client(address, access, timeout_s) as client:
        return fetch_info(client)


def parse_info(reply: Reply) -> Mapping[str, str]:
    """The fields that a reply of INFO has."""
    text = reply.decode("utf-8", "replace") if isinstance(reply, bytes) else ""
    lines = [line.partition(":") for line in text.split("\r\n") if not line.startswith("#")]
    return {name: value for name, colon, value in lines if colon}


def key_counts(told: Mapping[str, str]) -> Mapping[int, int]:
    """How many keys each database has, as INFO tells: `db0:keys=5,expires=0,avg_ttl=0`."""
    return {
        int(name.removeprefix("db")): int(value.partition(",")[0].removeprefix("keys="))
        for name, value in told.items()
        if name.startswith("db") and value.startswith("keys=")
    }


def _describe_os_error(error: OSError) -> str:
    return "it took too long" if isinstance(error, TimeoutError) else error.strerror or str(error)


def _describe_connection_error(error: OSError) -> str:
    """What is wrong with a node, to be written behind its address."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code == _CERT_EXPIRED_CODE:
            return (
                "has an expired certificate: create a new one with leto certs; the node will use it"
                " automatically"
            )
        return f"has a certificate that is not accepted: {error.verify_message}"
    return f"does not answer: {_describe_os_error(error)}"


# --- what clients have written ----------------------------------------------------------


def quote_arg(word: bytes) -> str:
    """A word as one would type it into redis-cli, in quotes if it has to be."""
    text = word[: 4 * DISPLAY_LENGTH_MAX].decode("utf-8", "surrogateescape")  # 4 bytes a character
    shown = "".join(map(_escape_character, text[:DISPLAY_LENGTH_MAX]))
    if not shown or set(shown) & set(" \"'\\"):
        shown = f'"{shown}"'
    return shown if len(text) <= DISPLAY_LENGTH_MAX else f"{shown}... ({len(word)} bytes)"


def _escape_character(character: str) -> str:
    if character in {'"', "\\"}:
        return f"\\{character}"
    if character.isprintable():
        return character
    return "".join([f"\\x{byte:02x}" for byte in character.encode("utf-8", "surrogateescape")])
