"""A node as the checkers see it, whose every side a test sets by hand."""

from collections.abc import Mapping

import attrs

from leto.raft.actions import RoleName
from leto.raft.configuration import Configuration, Member
from leto.raft.entries import Command, Entry, HardState, SnapshotMark
from leto.raft.status import FollowerStatus
from leto.raft.types import EntryId, Index, Micros, NodeId, Term
from leto_sim.world.durable_log import DurableState, LogImage


@attrs.define
class StandingStatus:
    """A status that stands still until the test changes it."""

    role: RoleName = RoleName.FOLLOWER
    current_term: Term = 0
    leader: NodeId | None = None
    voted_for: NodeId | None = None
    promised_until: Micros = 0
    leased_until: Micros | None = None
    disk_has_hung: bool = False
    commit_index: Index = 0
    last_applied: Index = 0
    configuration: Configuration = attrs.field(factory=Configuration)
    is_ready: bool = False
    followers_by_id: Mapping[NodeId, FollowerStatus] = attrs.field(
        factory=dict[NodeId, FollowerStatus]
    )

    @property
    def hard_state(self):
        return HardState(self.current_term, self.voted_for)

    @property
    def summary(self):
        return (self.role, self.current_term, self.commit_index, self.last_applied)


@attrs.define(eq=False)
class StandingNode:
    """A node that does nothing by itself."""

    node_id: NodeId = NodeId(1)  # noqa: RUF009 - a number by another name
    status: StandingStatus = attrs.field(factory=StandingStatus)
    memory_log: LogImage = attrs.field(factory=LogImage)
    durable_state: DurableState = attrs.field(factory=DurableState)
    node: object = None  # a core that holds nothing

    @property
    def name(self):
        return f"id{self.node_id}"


def voters(*node_ids, outgoing=()):
    """A configuration of these voters; a joint one if some others are on their way out."""
    return Configuration(_members(node_ids), outgoing=_members(outgoing))


def _members(node_ids):
    return tuple(Member(node_id=NodeId(n), name=f"id{n}", address=f"id{n}:1") for n in node_ids)


def entry(term, index, data=b"x"):
    return Entry(EntryId(term, index), Command(data))


def log_of(*terms):
    """A log whose entries, from index 1 on, are of these terms."""
    return LogImage(entries=[entry(term, index) for index, term in enumerate(terms, 1)])


def node_with_log(node_id, *terms):
    """A node with that log, in memory and on its disk, in the term of its last entry."""
    node = StandingNode(NodeId(node_id), memory_log=log_of(*terms))
    node.durable_state.log = log_of(*terms)
    node.status.current_term = max(terms, default=0)
    return node


def started(checkers, *nodes):
    """Lets the checkers see that they start, as members of a cluster of three."""
    for node in nodes:
        node.status.configuration = voters(1, 2, 3)
        node.durable_state.snapshot = SnapshotMark(configuration=voters(1, 2, 3))
        node.durable_state.hard_state = node.status.hard_state
        checkers.on_node_started(node)
