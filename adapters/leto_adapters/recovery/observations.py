"""The facts that `leto recover` has collected about a cluster, and the operator's request."""

from collections.abc import Mapping
from enum import Enum
from typing import Final

import attrs

from leto.kv.sharding.slots import SLOT_COUNT, format_slot_range
from leto.raft.types import EntryId

EVERY_SLOT: Final = range(SLOT_COUNT)
VOTER: Final = "voter"
COPY_PREFIX: Final = "copy-of-"  # begins the name of a remote data directory's copy on this host


@attrs.frozen(kw_only=True)
class Node:
    """A node that belongs to a shard, whether or not it is running.

    Attributes:
        name: Its `-id`.
        node_id: Its id in the shard's configuration, or 0 if that is unknown.
        role: Its role in that configuration, or empty if it is not in it and has to join again.
        address: Its client address, or empty if that is unknown.
        directory: Its `-raftdir` on its own host, or empty if that is unknown.
        has_log: Whether it had a log of this shard when it last answered.
        last_id: The last intact entry of that log, or None if that is unknown.
    """

    name: str
    node_id: int = 0
    role: str = VOTER
    address: str = ""
    directory: str = ""
    has_log: bool = False
    last_id: EntryId | None = None


@attrs.frozen(kw_only=True)
class PendingRebuild:
    """The marks by which to recognize the new cluster that a restore or a repair creates.

    Attributes:
        index: Its log reaches at least this far, unlike that of a cluster started by accident.
        existing_ids: The ids of the clusters that existed before.
    """

    index: int
    existing_ids: tuple[int, ...]


@attrs.frozen(kw_only=True)
class Shard:
    """A Raft group, which is the whole cluster unless that has split.

    Attributes:
        shard_id: Its cluster id, or 0 if only its slots are known.
        slots: Its slots, or None if they are unknown.
        nodes: Its nodes, sorted by name.
        known_up_to: The last entry of the log from which `nodes` was taken.
        former_ids: The ids that it had before this recovery has rebuilt it.
        is_rolled_back: Whether it has been rebuilt since `--before` was first given.
        keeps_nodes: Whether this recovery has excluded nodes, which stay listed until they rejoin.
        rebuild: Set while the shard waits to be restored or repaired.
        repair_limit: How far a repair would get, if that was found to be of no use.
    """

    shard_id: int
    slots: range | None
    nodes: tuple[Node, ...]
    known_up_to: EntryId = attrs.field(factory=lambda: EntryId(0, 0))
    former_ids: tuple[int, ...] = ()
    is_rolled_back: bool = False
    keeps_nodes: bool = False
    rebuild: PendingRebuild | None = None
    repair_limit: EntryId | None = None

    @property
    def names(self) -> list[str]:
        """The names of its nodes."""
        return [node.name for node in self.nodes]

    @property
    def voters(self) -> list[Node]:
        """The nodes that have a vote."""
        return [node for node in self.nodes if node.role == VOTER]

    @property
    def label(self) -> str:
        """A phrase that names the shard in a message."""
        if self.slots == EVERY_SLOT:
            return "the cluster"
        if self.slots:
            return f"the shard of the slots {format_slot_range(self.slots)}"
        return f"the cluster of {', '.join(self.names)}"


class NodeState(Enum):
    """What a running node can do for its shard."""

    INTACT = "intact"
    DAMAGED = "damaged"  # it waits to be replaced
    EMPTY = "empty"  # it waits to join
    STARTING = "starting"
    DENIED = "denied"  # it has rejected the login


@attrs.frozen(kw_only=True)
class RunningNode:
    """The answer of a running node.

    Attributes:
        address: The client address at which it has answered.
        name: Its `-id`, or empty if it would not say.
        state: What it can do.
        node_id: Its id; that of a damaged node is the one in its log.
        cluster_id: Its shard's id, or 0.
        directory: Its `-raftdir`, or empty if its release does not report that.
        leader: The name of its leader, or empty.
        term: Its Raft term.
        last_id: The last intact entry of its log, or None if that is unknown.
        members: Its configuration.
        slots: Its shard's slots; None until it has applied its log, since that may have a split.
        other_shards: The other shards that it knows; empty while `slots` is None.
        is_held: Whether it was restored with `--slots`, and waits for RAFT MEET or RAFT SERVE.
        unserved_names: The nodes of a shard that is being split off, and has never served.
        rejects_writes: Whether it has seen another cluster, and takes its own for an accident.
        problems: The problems that it reports, or the reason why it has rejected the login.
    """

    address: str
    name: str
    state: NodeState
    node_id: int = 0
    cluster_id: int = 0
    directory: str = ""
    leader: str = ""
    term: int = 0
    last_id: EntryId | None = None
    members: tuple[Node, ...] = ()
    slots: range | None = None
    other_shards: tuple[Shard, ...] = ()
    is_held: bool = False
    unserved_names: tuple[str, ...] = ()
    rejects_writes: bool = False
    problems: tuple[str, ...] = ()

    @property
    def is_leader(self) -> bool:
        """True if the node leads its shard."""
        return bool(self.leader) and self.leader == self.name


@attrs.frozen(kw_only=True)
class StoredNode:
    """The data directory of a stopped node, or a copy of it.

    Attributes:
        path: The directory.
        name: The node's name, or empty if the damage has destroyed it.
        node_id: The node's id, or 0.
        cluster_id: Its shard's id, or 0.
        last_id: The last intact entry.
        members: The last intact configuration.
        is_damaged: Whether a node could not start from it.
        has_complete_end: Whether the last entry that the node has stored is certainly there.
        is_set_aside: Whether `leto recover` has moved these files out of a data directory.
    """

    path: str
    name: str
    node_id: int
    cluster_id: int
    last_id: EntryId
    members: tuple[Node, ...]
    is_damaged: bool = False
    has_complete_end: bool = True
    is_set_aside: bool = False


@attrs.frozen(kw_only=True)
class Merge:
    """What `leto repair` would make of the stored nodes of one shard.

    Attributes:
        last_id: The last entry of the merged log.
        lost_up_to: The last index behind an entry that is damaged everywhere, or 0.
        error: Why the logs cannot be merged; empty if they can.
    """

    last_id: EntryId = attrs.field(factory=lambda: EntryId(0, 0))
    lost_up_to: int = 0
    error: str = ""


@attrs.frozen(kw_only=True)
class Source:
    """The latest wanted state that an archive's folder or a backup has of one shard.

    Attributes:
        path: The folder or file.
        is_backup: Whether it is a backup file.
        node_name: The node that has written the folder; empty for a backup.
        cluster_id: The shard's id at that time.
        store_id: The id that all shards of the cluster share, or 0.
        slots: The shard's slots at that time.
        last_id: The last entry of the state. Its term is 0 if that is unknown.
        unix_ms: The time of the state.
        reaches_cutoff: Whether it has the moment of `--before`; `last_id` is then a lower bound.
        has_lost_end: Whether damage hides later entries.
    """

    path: str
    is_backup: bool = False
    node_name: str = ""
    cluster_id: int
    store_id: int = 0
    slots: range
    last_id: EntryId
    unix_ms: int
    reaches_cutoff: bool = False
    has_lost_end: bool = False


@attrs.frozen(kw_only=True)
class Observations:
    """Everything that one round of observation has found.

    Attributes:
        running: The nodes that have answered.
        stored: The data directories that were given, and the files that were set aside in them.
        merges: The result of merging the stored nodes, by cluster id.
        sources: What the archives and backups contain.
        local_directories: The data directories on this host that may be changed, by node name.
        interrupted_directories: Those in which an earlier run was moving files when it ended.
        existing_copies: The names in the working directory that a new copy must not get.
        remembered: The shards as an earlier round has left them.
    """

    running: tuple[RunningNode, ...] = ()
    stored: tuple[StoredNode, ...] = ()
    merges: Mapping[int, Merge] = attrs.field(factory=dict[int, Merge])
    sources: tuple[Source, ...] = ()
    local_directories: Mapping[str, str] = attrs.field(factory=dict[str, str])
    interrupted_directories: tuple[str, ...] = ()
    existing_copies: frozenset[str] = frozenset()
    remembered: tuple[Shard, ...] = ()

    def running_named(self, name: str) -> RunningNode | None:
        """Return the running node with this name, or None."""
        return next((node for node in self.running if node.name == name), None)

    def intact_nodes_of(self, cluster_id: int) -> list[RunningNode]:
        """Return the intact running nodes of a shard, with the most up-to-date log first."""
        nodes = [
            node
            for node in self.running
            if node.cluster_id == cluster_id and node.state is NodeState.INTACT
        ]
        return sorted(nodes, key=lambda node: node.last_id or EntryId(0, 0), reverse=True)

    def leader_of(self, cluster_id: int) -> RunningNode | None:
        """Return the node that leads a shard in the highest term, or None."""
        leaders = [node for node in self.intact_nodes_of(cluster_id) if node.is_leader]
        return max(leaders, key=lambda node: node.term, default=None)

    def stored_nodes_of(self, cluster_id: int) -> list[StoredNode]:
        """Return the stored nodes of a shard, with the most up-to-date log first."""
        nodes = [node for node in self.stored if cluster_id and node.cluster_id == cluster_id]
        return sorted(nodes, key=lambda node: node.last_id, reverse=True)

    def files_of(self, name: str) -> StoredNode | None:
        """Return the log in the local data directory of a stopped node, or None."""
        path = self.local_directories.get(name)
        return next((node for node in self.stored if node.path == path), None)


@attrs.frozen(kw_only=True)
class Request:
    """What the operator wants, and has declared.

    Attributes:
        before_ms: The Unix time to which all shards should return, or None.
        stopped_names: The nodes that will not run again with their present data.
        unreadable_names: The nodes whose data directories cannot be obtained.
    """

    before_ms: int | None = None
    stopped_names: frozenset[str] = frozenset()
    unreadable_names: frozenset[str] = frozenset()
