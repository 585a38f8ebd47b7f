"""The one-line description of a client in CLIENT LIST, CLIENT INFO and ACL LOG."""

from typing import Final

from leto.kv import find_command
from leto.resp import Request, encode_request
from leto.resp.quoting import escape_unprintable
from leto.server.clients.connection_state import ClientState, SubscriptionKind
from leto.server.clients.connections import ClientConnection

UNKNOWN_COMMAND_NAME: Final = "NULL"  # as in Redis
_SECOND_US: Final = 1_000_000


def format_client_info(connection: ClientConnection, current_request: Request = ()) -> bytes:
    """Format a connection as a line of CLIENT LIST.

    Its size is shown as `qbuf`.
    """
    request_bytes = len(encode_request(current_request)) if current_request else 0
    subscriptions = {kind: len(connection.subscriptions.get(kind, ())) for kind in SubscriptionKind}
    transaction, tracking = connection.transaction, connection.tracking
    fields = {
        "id": connection.client_id,
        "addr": connection.remote_address,
        "laddr": format_local_address(connection),
        "fd": connection.id,
        "name": connection.client_name.decode(),
        "age": connection.age_us // _SECOND_US,
        "idle": connection.idle_us // _SECOND_US,
        "flags": format_client_flags(connection),
        "db": connection.db_index,
        "sub": subscriptions[SubscriptionKind.CHANNEL],
        "psub": subscriptions[SubscriptionKind.PATTERN],
        "ssub": subscriptions[SubscriptionKind.SHARD],
        "multi": len(transaction.commands) if transaction is not None else -1,
        "watch": len(connection.watched_keys),
        "qbuf": request_bytes,
        **dict.fromkeys(["qbuf-free", "argv-mem", "multi-mem", "rbs", "rbp", "obl", "oll"], 0),
        "omem": connection.replies.unsent_bytes,
        "tot-mem": request_bytes + connection.replies.unsent_bytes,
        "events": "r",
        "cmd": full_command_name(connection.last_command),
        "user": escape_unprintable(connection.identity.name.decode("utf-8", "replace")),
        "redir": -1 if tracking is None else tracking.redirect_client_id,
        "resp": connection.protocol,
        "lib-name": connection.library_info.get("lib-name", b"").decode(),
        "lib-ver": connection.library_info.get("lib-ver", b"").decode(),
    }
    return " ".join(f"{name}={value}" for name, value in fields.items()).encode() + b"\n"


def format_local_address(connection: ClientState) -> str:
    """Return this node's end of the connection. Both ends of a Unix socket are `path:0`."""
    return connection.remote_address if connection.is_unix_socket else connection.local_address


def format_client_flags(connection: ClientState) -> str:
    """Return the connection's flag letters as in Redis, or "N" if no flag is set."""
    tracking = connection.tracking
    flags = [
        ("P", bool(connection.subscriptions)),
        ("x", connection.transaction is not None),
        ("b", connection.blocked is not None),
        ("U", connection.is_unix_socket),
        ("r", connection.reads_locally),
        ("t", tracking is not None),
        ("R", tracking is not None and tracking.is_redirect_broken),
        ("B", tracking is not None and tracking.is_broadcast),
        ("T", connection.is_no_touch),
    ]
    return "".join([letter for letter, is_set in flags if is_set]) or "N"


def full_command_name(request: Request) -> str:
    """Return the name of a request's command and subcommand, such as `get` or `client|list`."""
    command = find_command(request[0]) if request else None
    return UNKNOWN_COMMAND_NAME if command is None else command.subcommand_of(request).name
