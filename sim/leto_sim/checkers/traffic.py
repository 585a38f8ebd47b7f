"""A bound on the bytes that a leader sends, for links that neither lose nor reorder messages.

Sending data again does not break Raft, but it can fill a slow link, so that the follower never
catches up, and it costs the leader processor time and disk reads.
"""

from collections import Counter
from collections.abc import Callable
from typing import Final

from leto.raft import Config
from leto.raft.actions import Send, Write
from leto.raft.messages import (
    NO_SPACE,
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    Message,
)
from leto.raft.types import Micros, NodeId, Term
from leto_sim.checkers.checker import Checker
from leto_sim.checkers.observed_node import ObservedNode, node_violation

BOUNDED_TRAFFIC: Final = "a follower is sent little more than it lacks"


def payload_bytes(message: Message) -> int:
    """Return the size of the entries or the snapshot data in a message."""
    if type(message) is AppendEntries:
        return sum(entry.size_bytes for entry in message.entries)
    return len(message.data) if type(message) is InstallSnapshot else 0


class TrafficChecker(Checker):
    """A checker that a follower is sent at most twice what it stores, plus one window.

    So a follower that is down gets only heartbeats, once that window is full. The count starts
    again with each term and each start of the follower, which lose the messages in flight.

    Only a snapshot that fits can free a follower whose disk is full. So such a follower may also be
    offered a snapshot's first chunk, once in each election timeout.
    """

    message_types = (AppendEntries, AppendEntriesResponse, InstallSnapshot)

    def __init__(self, config: Config, entry_bytes_max: int, now: Callable[[], Micros]) -> None:
        self._now = now
        self._offer_interval_us = config.election_timeout_min_us
        self._next_offer_at: dict[NodeId, Micros] = {}  # for each follower whose disk is full
        message_bytes_max = max(config.append_bytes_max, entry_bytes_max)
        # The pipeline may exceed its limit by one message, and a probe or a chunk may follow it.
        self._window_bytes = (
            config.bytes_in_flight_max + 2 * message_bytes_max + config.snapshot_chunk_bytes
        )
        self._term: Term = 0
        self._sent_bytes = Counter[NodeId]()
        self._stored_bytes = Counter[NodeId]()

    def on_node_started(self, node: ObservedNode) -> None:
        self._sent_bytes[node.node_id] = self._stored_bytes[node.node_id] = 0

    def on_write_issued(self, node: ObservedNode, write: Write) -> None:
        self._stored_bytes[node.node_id] += sum(entry.size_bytes for entry in write.entries)
        if write.chunk is not None:
            self.on_chunk_written(node, len(write.chunk.data))

    def on_chunk_written(self, node: ObservedNode, size_bytes: int) -> None:
        self._stored_bytes[node.node_id] += size_bytes

    def on_send(self, node: ObservedNode, send: Send) -> None:
        """Count a leader's message, and check the total for its receiver."""
        if type(send.message) is AppendEntriesResponse:
            self._on_response(node.node_id, send.message)
            return
        if send.message.term > self._term:
            self._term = send.message.term
            self._sent_bytes.clear()
            self._stored_bytes.clear()
        if self._is_due_offer(send):
            self._next_offer_at[send.to] = self._now() + self._offer_interval_us
            return
        self._sent_bytes[send.to] += payload_bytes(send.message)
        sent_bytes, stored_bytes = self._sent_bytes[send.to], self._stored_bytes[send.to]
        if sent_bytes > 2 * stored_bytes + self._window_bytes:
            explanation = f"has sent {sent_bytes} bytes to {send.to}, which has stored {stored_bytes}, although a window has only {self._window_bytes}"
            raise node_violation(BOUNDED_TRAFFIC, node, explanation)

    def _on_response(self, follower: NodeId, response: AppendEntriesResponse) -> None:
        if response.conflict == NO_SPACE:
            self._next_offer_at.setdefault(follower, 0)
        else:
            self._next_offer_at.pop(follower, None)

    def _is_due_offer(self, send: Send) -> bool:
        is_first_chunk = type(send.message) is InstallSnapshot and not send.message.offset
        due_at = self._next_offer_at.get(send.to)
        return is_first_chunk and due_at is not None and self._now() >= due_at
