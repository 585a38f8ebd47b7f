"""Counters for rare situations. A campaign that never reaches them proves little."""

from collections import Counter
from collections.abc import Mapping
from enum import Enum

from leto.raft.actions import RoleName, Send, Write
from leto.raft.configuration import Configuration
from leto.raft.messages import InstallSnapshot
from leto.raft.types import NodeId
from leto_sim.checkers.checker import Checker
from leto_sim.checkers.observed_node import ObservedNode

_BOTH_LEVELS = ("node", "server")
_NODE_LEVEL = ("node",)
_SPLIT_RUNS = ("divided",)  # only some server-level seeds split a shard
_WALKS = ("walks",)  # only the walks over servers aim their faults


class CoveragePoint(Enum):
    """A rare situation, with its description and the simulation levels that can reach it."""

    LEADER_CRASHED_WITH_UNCOMMITTED_ENTRIES = (
        "a leader stops with uncommitted entries",
        _BOTH_LEVELS,
    )
    LOG_TRUNCATED = "a follower truncates conflicting entries", _BOTH_LEVELS
    CONFIGURATION_ROLLED_BACK = "a truncation rolls back a configuration", _BOTH_LEVELS
    SNAPSHOT_INSTALLED = "a follower installs a snapshot from the leader", _BOTH_LEVELS
    SNAPSHOT_RESUMED = "an interrupted snapshot transfer resumes", _BOTH_LEVELS
    RESTARTED_FROM_SNAPSHOT = "a node restarts from a snapshot", _BOTH_LEVELS
    OLD_ENTRIES_READ = "a leader reads old entries from disk for a follower", _BOTH_LEVELS
    LEADERSHIP_HANDED_OVER = "a leader transfers its leadership", _BOTH_LEVELS
    LEASE_READ = "a read is served under a lease", _NODE_LEVEL
    CRASHED_WHILE_WRITING = "a node crashes during a disk write", _NODE_LEVEL
    DAMAGE_NOTICED = "a node detects corrupt data and refuses to run", _BOTH_LEVELS
    CORE_ALONE_HEALED = "faults are healed only for a quorum", _BOTH_LEVELS
    QUORUM_GIVEN_UP = "an operator forces a recovery after quorum loss", _BOTH_LEVELS
    FORCING_REFUSED = "a forced recovery is rejected because a quorum may be alive", _BOTH_LEVELS
    NODE_MOVED = "a node moves to a new shard", _SPLIT_RUNS
    MOVE_INTERRUPTED = "a node crashes while it moves to a new shard", _SPLIT_RUNS
    LOG_CUT_BY_A_MOVE = "a move to a new shard truncates entries of the old one", _SPLIT_RUNS
    MOVED_LATE = "a node moves to a shard that already has a leader", _SPLIT_RUNS
    DIVISION_UNDONE = "a split is undone, and its members become learners again", _SPLIT_RUNS
    WRITE_OVERTAKEN = "a write enters the log after its slot has moved", _SPLIT_RUNS
    JOINED_NEW_GROUP = "an empty node joins a shard created by a split", _SPLIT_RUNS
    PROXIED_WRITE_CUT_OFF = "a connection between shards ends during a write", _WALKS
    DAMAGE_FOUND_WHILE_RUNNING = "a running node finds damage in its files", _WALKS

    def __init__(self, description: str, levels: tuple[str, ...]) -> None:
        self.description = description
        self.levels = levels

    @property
    def title(self) -> str:
        """The key in `RunResult.sometimes` and in JSON reports, such as `log truncated`."""
        return self.name.lower().replace("_", " ")


def coverage_points_of(level: str) -> tuple[CoveragePoint, ...]:
    """Return the coverage points that the simulation level called `level` can reach."""
    return tuple(point for point in CoveragePoint if level in point.levels)


class CoverageCounter(Checker):
    """A counter of the coverage points that one run reaches."""

    message_types = (InstallSnapshot,)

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

    def on_send(self, node: ObservedNode, send: Send) -> None:
        """Count a resumed snapshot transfer, recognised by a chunk whose offset skips ahead."""
        link, chunk = (node.node_id, send.to), send.message
        assert type(chunk) is InstallSnapshot, "this listener is registered only for chunks"
        previous_transfer_id, previous_end_offset = self._chunks.get(link, (0, 0))
        if previous_transfer_id == chunk.transfer and chunk.offset > previous_end_offset:
            self.record(CoveragePoint.SNAPSHOT_RESUMED)
        self._chunks[link] = (chunk.transfer, chunk.offset + len(chunk.data))
