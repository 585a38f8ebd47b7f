"""The CONFIG command, as far as it affects only this node.

Settings for the whole cluster are changed by `leto.server.keys.cluster_config`.
"""

from typing import Final

from leto.kv import CommandGroup, Kind, help_or_error
from leto.resp import OK, ErrorReply, Reply, Request
from leto.server.admin.parameters import config_get, parse_config_changes
from leto.server.admin.status import ServerStatus

command = CommandGroup("server", kind=Kind.SERVER)
command(
    "CONFIG",
    "admin noscript loading stale; 2.0.0",
    "Manage settings",
    differs=(
        "SET changes [some parameters](parameters.md), such as `maxmemory` and `requirepass`, for"
        " the whole cluster. It changes the others only on this node, until the node restarts."
        " REWRITE is not supported. Leto publishes no keyspace event when a read misses a key."
    ),
)
command("CONFIG GET parameter ...", "2.0.0", "Return settings")
command("CONFIG RESETSTAT", "2.0.0", "Reset the statistics of INFO")
command("CONFIG REWRITE", "2.8.0", "Write settings to the configuration file")
command("CONFIG SET (parameter value) ...", "2.0.0", "Change settings")

_NO_CONFIG_FILE: Final = ErrorReply("ERR The server is running without a config file")


def config_reply(status: ServerStatus, request: Request) -> Reply:
    """Execute CONFIG GET, SET, RESETSTAT, REWRITE or HELP on this node, and return the reply."""
    match request[1].upper(), request[2:]:
        case b"GET", (_, *_) as patterns:
            return config_get(status, patterns)
        case b"SET", (_, _, *_) as args:
            changes = parse_config_changes(status, args)
            if isinstance(changes, ErrorReply):
                return changes
            changes.apply(status)
            return OK
        case b"RESETSTAT", ():
            status.reset_stats()
            return OK
        case b"REWRITE", ():
            return _NO_CONFIG_FILE
        case _:
            return help_or_error(request)
