"""The questions that the log has for its frontend. Notifications go to `member.LogListener`."""

from collections.abc import Callable
from typing import Protocol

from leto.raft.types import NodeId
from leto.resp import Reply, Request


class WritePolicy(Protocol):
    """The frontend's state on which it depends whether a write may enter the log."""

    def users_fingerprint(self) -> int:
        """Return a hash of the ACL rules."""
        ...

    def available_memory_bytes(self) -> int | None:
        """Return the memory that is left for data, or None if there is no limit."""
        ...

    def slots_end(self) -> int:
        """Return the end of this shard's range of slots, which each split lowers."""
        ...


class StoreCommands(Protocol):
    """The operator's commands for the leader that depend on the kind of state machine."""

    def start_consistency_check(self, on_reply: Callable[[Reply], None]) -> None:
        """Serve RAFT COMPARE."""
        ...

    def serve_shard_command(self, request: Request, on_reply: Callable[[Reply], None], /) -> None:
        """Serve RAFT WEIGH, MEET, SERVE or SPLIT."""
        ...

    def may_remove_splitting_member(self, node_id: NodeId, /) -> bool:
        """Return whether LEAVE may remove this member during a split."""
        ...
