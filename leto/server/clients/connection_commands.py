"""The commands that affect only the caller's connection: PING, HELLO, SELECT and others."""

from typing import Final

from leto.kv import DATABASE_COUNT, REDIS_VERSION, CommandGroup, Kind, command_reply
from leto.kv.acl import DEFAULT_USER
from leto.kv.errors import INT32_OUT_OF_RANGE, NO_SUCH_DATABASE, NOT_AN_INTEGER, SYNTAX, wrong_arity
from leto.resp import (
    OK,
    PONG,
    RESP2,
    RESP3,
    ErrorReply,
    MapReply,
    Reply,
    Request,
    Simple,
    parse_integer,
)
from leto.server.clients.auth import AccessControl
from leto.server.clients.client_command import INVALID_CLIENT_NAME, is_valid_client_name
from leto.server.clients.client_memory import STATE_MEMORY_EXCEEDED
from leto.server.clients.client_table import ClientTable
from leto.server.clients.connections import ClientConnection, ImmediateHandler
from leto.server.clients.reply_filter import ReplyMode

command = CommandGroup("connection", kind=Kind.CONNECTION)
node_command = CommandGroup("connection", kind=Kind.SERVER)
cluster_command = CommandGroup("cluster", kind=Kind.CONNECTION)
cluster_command(
    "ASKING",
    "fast @connection; 3.0.0",
    "Signal that the next command follows an ASK redirect",
    may_overtake=True,
)

_PING_WITH_MESSAGE_ARGS: Final = 2
_HELLO_NEEDS_AUTH: Final = ErrorReply(
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user>"
    " <pass> option can be used to authenticate the client and select the RESP protocol version at the"
    " same time"
)
_NO_PASSWORD: Final = ErrorReply(
    "ERR AUTH <password> called without any password configured for the default user."
    " Are you sure your configuration is correct?"
)
_NO_DEBUGGER: Final = ErrorReply("ERR Leto does not support the Lua debugger")


def ping(connection: ClientConnection, request: Request) -> Reply:
    """Serve PING [message]. A subscribed RESP2 client gets the reply as an array, as in Redis."""
    if len(request) > _PING_WITH_MESSAGE_ARGS:
        return wrong_arity("ping")
    if connection.subscriptions and connection.protocol == RESP2:
        return b"pong", request[1] if len(request) == _PING_WITH_MESSAGE_ARGS else b""
    return request[1] if len(request) == _PING_WITH_MESSAGE_ARGS else PONG


def select(connection: ClientConnection, request: Request) -> Reply:
    """Serve SELECT: switch the connection to the given database."""
    index = parse_integer(request[1])
    if index is None:
        return NOT_AN_INTEGER
    if not -(1 << 31) <= index < 1 << 31:
        return INT32_OUT_OF_RANGE
    if not 0 <= index < DATABASE_COUNT:
        return NO_SUCH_DATABASE
    connection.db_index = index
    return OK


@node_command(
    "HELLO [protover [AUTH username password] [SETNAME clientname]]",
    "noscript loading stale fast no_auth allow_busy; 6.0.0",
    "Select the protocol version, and optionally authenticate",
).server_handler
def hello(
    connection: ClientConnection, request: Request, access: AccessControl, *, is_master: bool
) -> Reply:
    """Serve HELLO: optionally authenticate, name the client and switch the protocol version.

    The reply describes the server. Nothing changes if an option is invalid or authentication fails.
    """
    protocol = connection.protocol
    if len(request) > 1:
        version = parse_integer(request[1])
        if version is None:
            return ErrorReply("ERR Protocol version is not an integer or out of range")
        if version not in {RESP2, RESP3}:
            return ErrorReply("NOPROTO unsupported protocol version")
        protocol = RESP2 if version == RESP2 else RESP3
    credentials: tuple[bytes, bytes] | None = None
    name = connection.client_name
    index = 2
    while index < len(request):
        match request[index].upper(), request[index + 1 : index + 3]:
            case b"AUTH", (user, password):
                credentials = user, password
                index += 3
            case b"SETNAME", (name, *_):
                if not is_valid_client_name(name):
                    return INVALID_CLIENT_NAME
                index += 2
            case _:
                option_text = request[index].decode("utf-8", "surrogateescape")
                return ErrorReply(f"ERR Syntax error in HELLO option '{option_text}'")
    rejection = access.authenticate(connection, *credentials, b"HELLO") if credentials else None
    if rejection is None and access.needs_auth(connection):
        rejection = _HELLO_NEEDS_AUTH
    if rejection is not None:
        return rejection
    if not connection.try_set_name(name):
        return STATE_MEMORY_EXCEEDED
    connection.protocol = protocol
    return MapReply.of(
        {
            b"server": b"redis",
            b"version": REDIS_VERSION.encode(),
            b"proto": protocol,
            b"id": connection.client_id,
            b"mode": b"standalone",
            b"role": b"master" if is_master else b"replica",
            b"modules": (),
        }
    )


@node_command(
    "AUTH [username] password",
    "noscript loading stale fast no_auth allow_busy; 1.0.0",
    "Authenticate the connection",
).server_handler
def auth(connection: ClientConnection, request: Request, access: AccessControl) -> Reply:
    """Serve AUTH [username] password."""
    match request[1:]:
        case (_,) if access.users[DEFAULT_USER].needs_no_password:
            return _NO_PASSWORD
        case (password,):
            return access.authenticate(connection, DEFAULT_USER, password, b"AUTH") or OK
        case (user, password):
            return access.authenticate(connection, user, password, b"AUTH") or OK
        case _:
            return SYNTAX


@cluster_command(
    "READONLY",
    "loading stale fast @connection; 3.0.0",
    "Accept reads that may be stale",
    differs="This node answers the reads of this connection without asking the leader, so the data may be slightly old.",
    may_overtake=True,
).server_handler
def readonly(connection: ClientConnection, _request: Request) -> Reply:
    """Serve READONLY: execute this connection's reads locally, possibly on stale data."""
    connection.reads_locally = True
    return OK


@cluster_command(
    "READWRITE", "loading stale fast @connection; 3.0.0", "End READONLY", may_overtake=True
).server_handler
def readwrite(connection: ClientConnection, _request: Request) -> Reply:
    """Serve READWRITE, which undoes READONLY."""
    connection.reads_locally = False
    return OK


def unwatch(connection: ClientConnection, _request: Request) -> Reply:
    """Serve UNWATCH: forget all watched keys."""
    connection.unwatch_all()
    return OK


@command(
    "QUIT",
    "noscript loading stale fast no_auth allow_busy; 1.0.0",
    "Close the connection",
    arity=-1,
    may_overtake=True,
).server_handler
def quit_(connection: ClientConnection, _request: Request) -> Reply:
    """Serve QUIT: close the connection after its last reply."""
    connection.close_after_replies()
    return OK


@command(
    "RESET", "noscript loading stale fast no_auth allow_busy; 6.2.0", "Reset the connection"
).server_handler
def reset(connection: ClientConnection, clients: ClientTable) -> Reply:
    """Serve RESET: return the connection to its initial state."""
    clients.assign_default_user(connection)
    connection.protocol = RESP2
    connection.try_set_name(b"")
    connection.db_index = 0
    connection.reads_locally = connection.is_no_touch = False
    connection.replies.set_mode(ReplyMode.ON)
    connection.reset_transaction()
    clients.unsubscribe(connection)
    return Simple("RESET")


def script_debug(_connection: ClientConnection, request: Request) -> Reply:
    """Serve SCRIPT DEBUG. Leto has no script debugger, so only NO succeeds."""
    match [arg.upper() for arg in request[2:]]:
        case [b"NO"]:
            return OK
        case [b"YES" | b"SYNC"]:
            return _NO_DEBUGGER
        case [_]:
            return ErrorReply("ERR Use SCRIPT DEBUG YES/SYNC/NO")
        case _:
            return wrong_arity("script|debug")


CONNECTION_COMMANDS: Final[dict[str, ImmediateHandler]] = {
    "ping": ping,
    "echo": lambda _, request: request[1],
    "select": select,
    "command": lambda _, request: command_reply(request),
    "readonly": readonly,
    "readwrite": readwrite,
    "asking": lambda *_: OK,  # a no-op, because Leto never sends an ASK redirect
    "unwatch": unwatch,
    "quit": quit_,
    "script|debug": script_debug,
}
