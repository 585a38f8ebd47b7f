"""Counters for rare situations. A campaign that never reaches them proves little."""

from collections import Counter
from collections.abc import Mapping
from enum import Enum
from typing import TYPE_CHECKING

from leto.raft.actions import RoleName, Send, Write
from leto.raft.configuration import Configuration
from leto.raft.messages import InstallSnapshot
from leto_sim.checkers.observed_node import ObservedNode

if TYPE_CHECKING:
    from leto.raft.types import NodeId

_BOTH_LEVELS = ("node", "server")
_NODE_LEVEL = ("node",)
_SPLIT_RUNS = ("divided",)  # only some server-level seeds split a shard


class CoveragePoint(Enum):
    """A rare situation, with its description and the simulation levels that can reach it."""

    LEADER_CRASHED_WITH_UNCOMMITTED_ENTRIES = (
        "a leader ends with entries not committed yet",
        _BOTH_LEVELS,
    )
    LOG_TRUNCATED = "a follower drops entries that its leader does not have", _BOTH_LEVELS
    CONFIGURATION_ROLLED_BACK = "what is dropped was a configuration in effect", _BOTH_LEVELS
    SNAPSHOT_INSTALLED = "a snapshot from a leader is named", _BOTH_LEVELS
    SNAPSHOT_RESUMED = "a transfer skips what the follower received in an earlier one", _BOTH_LEVELS
    RESTARTED_FROM_SNAPSHOT = "a node starts from a snapshot and the log behind it", _BOTH_LEVELS
    OLD_ENTRIES_READ = "a leader reads entries for a follower that only its disk has", _BOTH_LEVELS
    LEADERSHIP_HANDED_OVER = "a leader asks another node to campaign at once", _BOTH_LEVELS
    LEASE_READ = "a lease suffices to read", _NODE_LEVEL
    CRASHED_WHILE_WRITING = "a node dies in the middle of a write", _NODE_LEVEL
    DAMAGE_NOTICED = "a node refuses to go on, since what was synced is damaged", _BOTH_LEVELS
    CORE_ALONE_HEALED = "a quorum must go on while everything else stays broken", _BOTH_LEVELS
    QUORUM_GIVEN_UP = "survivors of a lost quorum go on, on an operator's word", _BOTH_LEVELS
    FORCING_REFUSED = "an operator's word is refused, for a quorum may be alive", _BOTH_LEVELS
    NODE_MOVED = "the write in which a node changes shards is durable", _SPLIT_RUNS
    MOVE_INTERRUPTED = "a node dies before that write is durable", _SPLIT_RUNS
    LOG_CUT_BY_A_MOVE = "that write drops entries of the old shard", _SPLIT_RUNS
    MOVED_LATE = "a node moves to a shard that has a leader already", _SPLIT_RUNS
    DIVISION_UNDONE = "splitting members become learners again", _SPLIT_RUNS
    WRITE_OVERTAKEN = "a write enters the log, and its slot has moved by then", _SPLIT_RUNS
    JOINED_NEW_GROUP = "an empty node joins a shard that a split has made", _SPLIT_RUNS

    def __init__(self, description: str, levels: tuple[str, ...]) -> None:
        self.description = description
        self.levels = levels

    @property
    def title(self) -> str:
        """The name shown in reports, such as `log truncated`."""
        return self.name.lower().replace("_", " ")


def coverage_points_of(level: str) -> tuple[CoveragePoint, ...]:
    """Return the coverage points that the simulation level called `level` can reach."""
    return tuple(point for point in CoveragePoint if level in point.levels)


class CoverageCounter:
    """A counter of the coverage points that one run reaches."""

    def __init__(self) -> None:
        self._counts = Counter[str]()  # by title
        # How often clients have sent each command variant (alone, in MULTI, ...).
        self.commands = Counter[str]()
        # For each (sender, receiver): the latest snapshot transfer, and the end offset of its last
        # chunk.
        self._chunks: dict[tuple[NodeId, NodeId], tuple[int, int]] = {}

    @property
    def counts(self) -> Mapping[str, int]:
        """The count of each coverage point that was reached, by title, in definition order."""
        titles = [point.title for point in CoveragePoint]
        return {title: self._counts[title] for title in titles if title in self._counts}

    def record(self, point: CoveragePoint) -> None:
        self._counts[point.title] += 1

    def on_node_started(self, node: ObservedNode) -> None:
        """Count a restart from a snapshot."""
        snapshot = node.durable_state.snapshot
        if snapshot is not None and snapshot.last_included.index:
            self.record(CoveragePoint.RESTARTED_FROM_SNAPSHOT)

    def on_node_ended(self, node: ObservedNode) -> None:
        """Count a leader that stops with uncommitted entries."""
        is_leader = node.status.role is RoleName.LEADER
        if is_leader and node.memory_log.last.index > node.status.commit_index:
            self.record(CoveragePoint.LEADER_CRASHED_WITH_UNCOMMITTED_ENTRIES)

    def on_write_issued(self, node: ObservedNode, write: Write) -> None:
        """Count log truncations and snapshot installs, before `node.memory_log` has changed."""
        truncate_from, last_index = write.truncate_from, node.memory_log.last.index
        if truncate_from is not None and truncate_from <= last_index:
            self.record(CoveragePoint.LOG_TRUNCATED)
            dropped = node.memory_log.entries_between(truncate_from - 1, last_index)
            if any(isinstance(entry.payload, Configuration) for entry in dropped):
                self.record(CoveragePoint.CONFIGURATION_ROLLED_BACK)
        snapshot = write.snapshot
        if snapshot is not None and snapshot.last_included.index > node.status.last_applied:
            self.record(CoveragePoint.SNAPSHOT_INSTALLED)

    def on_snapshot_chunk_sent(self, node: ObservedNode, send: Send) -> None:
        """Count a resumed snapshot transfer, recognised by a chunk whose offset skips ahead."""
        link, chunk = (node.node_id, send.to), send.message
        assert type(chunk) is InstallSnapshot, "this listener is registered only for chunks"
        previous_transfer_id, previous_end_offset = self._chunks.get(link, (0, 0))
        if previous_transfer_id == chunk.transfer and chunk.offset > previous_end_offset:
            self.record(CoveragePoint.SNAPSHOT_RESUMED)
        self._chunks[link] = (chunk.transfer, chunk.offset + len(chunk.data))
