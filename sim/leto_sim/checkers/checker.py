"""The base class of the checkers of one Raft group."""

from collections.abc import Sequence
from typing import ClassVar

from leto.raft.actions import Send, Write
from leto.raft.entries import Entry
from leto.raft.messages import Message
from leto_sim.checkers.forced_recovery import ForcedRecovery
from leto_sim.checkers.observed_node import ObservedNode


class Checker:
    """A checker, which overrides the hooks that it needs, and raises `PropertyViolated` in them.

    Attributes:
        message_types: The types of the messages for which `on_send` is called.
    """

    message_types: ClassVar[Sequence[type[Message]]] = ()

    def on_node_started(self, node: ObservedNode) -> None:
        """Observe a new incarnation of a node, with the state that it has recovered."""

    def on_node_ended(self, node: ObservedNode) -> None:
        """Observe that a node has crashed or stopped."""

    def on_write_issued(self, node: ObservedNode, write: Write) -> None:
        """Observe a storage write, before it changes `node.memory_log`."""

    def on_write_durable(self, node: ObservedNode, write: Write) -> None:
        """Observe that a write is durable, before it changes `node.durable_state`."""

    def on_chunk_written(self, node: ObservedNode, size_bytes: int) -> None:
        """Observe a received snapshot chunk that a server stores outside of its log."""

    def on_send(self, node: ObservedNode, send: Send) -> None:
        """Observe an outgoing message of one of the `message_types`."""

    def on_applied(self, node: ObservedNode, entries: Sequence[Entry]) -> None:
        """Observe the entries that a node has just applied."""

    def on_forced_recovery(self, recovery: ForcedRecovery) -> None:
        """Forget the history that a forced recovery discards."""
