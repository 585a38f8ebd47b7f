"""A line that describes a client: for CLIENT LIST and ACL LOG."""

from typing import Final

from leto.kv import find_command
from leto.resp import Request, encode_request
from leto.server.clients.connection_state import SubscriptionKind
from leto.server.clients.connections import ClientConnection

UNKNOWN_COMMAND_NAME: Final = "NULL"  # as Redis writes it
_SECOND_US: Final = 1_000_000


def format_client_info(connection: ClientConnection, request: Request = ()) -> bytes:
    """Describe a client as Redis does; `request`: its own request that is being served."""
    request_bytes = len(encode_request(request)) if request else 0
    subscriptions = {kind: len(connection.subscriptions.get(kind, ())) for kind in SubscriptionKind}
    queue, tracked = connection.transaction, connection.tracking
    fields = {
        "id": connection.id,
        "addr": connection.remote_address,
        "laddr": connection.local_address,
        "fd": connection.id,
        "name": connection.client_name.decode(),
        "age": connection.age_us // _SECOND_US,
        "idle": connection.idle_us // _SECOND_US,
        "flags": format_client_flags(connection),
        "db": connection.db_index,
        "sub": subscriptions[SubscriptionKind.CHANNEL],
        "psub": subscriptions[SubscriptionKind.PATTERN],
        "ssub": subscriptions[SubscriptionKind.SHARD],
        "multi": len(queue.commands) if queue is not None else -1,
        "watch": len(connection.watched_keys),
        "qbuf": request_bytes,
        **dict.fromkeys(["qbuf-free", "argv-mem", "multi-mem", "rbs", "rbp", "obl", "oll"], 0),
        "omem": connection.unsent_bytes,
        "tot-mem": request_bytes + connection.unsent_bytes,
        "events": "r",
        "cmd": full_command_name(connection.last_command),
        "user": connection.identity.name.decode("utf-8", "replace"),
        "redir": -1 if tracked is None else tracked.redirect_client_id,
        "resp": connection.protocol,
        "lib-name": connection.library_info.get("lib-name", b"").decode(),
        "lib-ver": connection.library_info.get("lib-ver", b"").decode(),
    }
    return " ".join(f"{name}={value}" for name, value in fields.items()).encode() + b"\n"


def format_client_flags(connection: ClientConnection) -> str:
    """The state of a connection in letters, as in Redis; N if there is nothing special."""
    tracked = connection.tracking
    flags = [
        ("P", bool(connection.subscriptions)),
        ("x", connection.transaction is not None),
        ("b", connection.blocked is not None),
        ("r", connection.reads_locally),
        ("t", tracked is not None),
        ("R", tracked is not None and tracked.is_redirect_broken),
        ("B", tracked is not None and tracked.is_broadcast),
    ]
    return "".join([letter for letter, is_so in flags if is_so]) or "N"


def full_command_name(words: Request) -> str:
    """The name of a command, such as `get` or `client|list`."""
    command = find_command(words[0]) if words else None
    return UNKNOWN_COMMAND_NAME if command is None else command.subcommand_of(words).name
