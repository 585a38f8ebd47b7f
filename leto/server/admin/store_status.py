"""What the admin commands and the status pages need from a node's key-value store."""

from collections.abc import Iterator
from typing import Protocol, TypeAlias

from leto.resp import ErrorReply, Request
from leto.server.admin.condition import Condition
from leto.server.admin.shard_view import ShardView
from leto.server.clients.connections import ClientConnection

InfoFields: TypeAlias = Iterator[tuple[str, str | int]]
"""The names and values of the fields in an INFO section."""


class StoreStatus(Protocol):
    """The part of a node's status that depends on keys and shards. Each frontend implements it."""

    def info_fields(self, section: str, /) -> InfoFields:
        """Return the additional fields of the INFO section with this title."""

    def conditions(self) -> Iterator[Condition]:
        """Return the health conditions that concern shards, or the memory for keys."""

    def shard_fields(self) -> list[dict[str, str]]:
        """Return the fields of each shard; nothing if the cluster has never split."""

    def own_slots(self) -> range:
        """Return the hash slots of this node's shard."""

    def other_shards(self) -> list[ShardView]:
        """Return the slots and nodes of the other shards."""

    def check_node_request(
        self, connection: ClientConnection, request: Request, /
    ) -> ErrorReply | None:
        """Return an error if a JOIN or RAFT command must go to another shard, or come again."""

    def can_evict(self) -> bool:
        """Return whether eviction can free memory."""

    def reset_stats(self) -> None:
        """Reset the store's statistics, for CONFIG RESETSTAT."""

    def on_config_change(self) -> None:
        """Apply the runtime configuration, after CONFIG SET."""
