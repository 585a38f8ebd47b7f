"""How each kind of client learns that another node leads.

Responsible for the words of this error. Clients of Redis Cluster follow `MOVED`. Clients of Sentinel ask for the master again
after `READONLY`. All others get `not leader <address>`, for people to read. Clients often ask about the cluster on one
connection and write on others, which do not show what kind of client it is: for these there is `-writes`.
"""

import enum
from typing import Final

from leto.kv.sharding.shard_map import moved_error
from leto.kv.sharding.slots import slot_of_first_key
from leto.resp import ErrorReply, Request
from leto.server.log import errors

READ_ONLY: Final = ErrorReply("READONLY You can't write against a read only replica.")

FORWARDER_LIB_NAME: Final = b"leto-forward"
"""The library that a `ClientMode.NODE` names."""


class ClientMode(enum.Enum):
    """A kind of client, as its commands have shown, or as the operator has set for all."""

    PLAIN = "plain"
    CLUSTER = "cluster"  # has sent CLUSTER SLOTS, SHARDS or NODES
    SENTINEL = "sentinel"  # has sent SENTINEL
    NODE = "node"  # of an earlier release, which forwards commands as a client of the leader


def error_for_client(client_mode: ClientMode, error: ErrorReply, request: Request) -> ErrorReply:
    """Translate an error for this kind of client."""
    if client_mode in {ClientMode.PLAIN, ClientMode.NODE}:
        return error
    address = errors.parse_leader_address(error)
    if client_mode is ClientMode.SENTINEL:
        # READONLY lets the client ask for the master again, and then repeat the command.
        is_no_master = address is not None or error.message.startswith("CLUSTERDOWN")
        return READ_ONLY if is_no_master else error
    if address is None:
        return error
    return moved_error(slot_of_first_key(request), address)
