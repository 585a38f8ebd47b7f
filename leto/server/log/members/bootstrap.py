"""Which of several blank nodes founds their cluster, when -join names them all.

With this rule, every host can use one command line, at the first start and at each later one. A node that does not
answer may hold the data. So the nodes found a cluster only when all nodes that -join names have answered in the same
round, and all are blank. An operator may name nodes that will never answer (`RAFT FOUND WITHOUT`): then more than half
is enough, this once.

Each node supports one founder: the node with the smallest id. A node's support is the id of the cluster to which it will belong,
which is the founder's own id. The support is durable before other nodes hear of it. The founder founds the cluster
when all others support it.

Invariants:
    1. A node supports another founder only if the first one has given up or is gone: its disk was lost and a new node
       answers at its address, or the operator has named it as dead. So no two founders ever have the support of all.
    2. A node alone founds nothing: its disk may have been lost, and others may have the data.
"""

from collections.abc import Callable, Iterable
from typing import Final

import attrs

from leto.raft.configuration import Configuration, Member
from leto.raft.entries import Entry
from leto.raft.events import Event, MessageReceived
from leto.raft.messages import AppendEntries, TimeoutNow
from leto.raft.status import Status
from leto.raft.types import BEFORE_LOG, EntryId, NodeId
from leto.server.host.identity import NodeIdentity
from leto.server.log.members.probe import ProbeResult
from leto.wire import NO_CLUSTER, ClusterId

_BOOTSTRAP_LEADER: Final = NodeId(0)


@attrs.define(eq=False)
class Bootstrap:
    """The answers of the other nodes in one round of questions, and the decisions that follow."""

    _identity: NodeIdentity
    _status: Status
    _emit_event: Callable[[Event], None]
    _targets: tuple[str, ...]  # the addresses that -join names
    _responded: dict[str, None] = attrs.field(factory=dict, init=False)  # an ordered set of targets
    _blank_by_target: dict[str, ProbeResult] = attrs.field(factory=dict, init=False)  # by target
    excluded_targets: tuple[str, ...] = ()  # targets that the operator has named as dead

    def begin_round(self) -> None:
        """Forget the answers: this node asks all targets again."""
        self._responded.clear()
        self._blank_by_target.clear()

    def record_response(self, target: str) -> None:
        """A node has answered at this target, so an operator cannot call it dead."""
        self._responded[target] = None

    def record_blank(self, target: str, seen: ProbeResult) -> None:
        """The node at this target does not belong to a cluster."""
        self._blank_by_target[target] = seen

    # --- what follows at the end of a round ------------------------------------------------

    @property
    def targets_only_self(self) -> bool:
        """Whether every target is this node."""
        is_asked = len(self._blank_by_target) == len(self._targets)
        return is_asked and list(self._blank_nodes) == [self._identity.node_id]

    @property
    def missing_targets(self) -> tuple[str, ...]:
        """The targets that must answer before a cluster is founded: each may hold the data."""
        words = [seen.excluded_targets for seen in self._blank_by_target.values()]
        without = {*self.excluded_targets, *(target for word in words for target in word)}
        excused = without.difference(self._responded)
        return tuple(
            t for t in self._targets if t not in self._blank_by_target and t not in excused
        )

    @property
    def excludable_targets(self) -> tuple[str, ...]:
        """The missing targets, if an operator could allow the cluster without them."""
        missing = self.missing_targets
        is_possible = self._has_majority and not any(t in self._responded for t in missing)
        return missing if is_possible else ()

    @property
    def next_founder_vote(self) -> ClusterId | None:
        """The founder that this node should support, if it has supported another one, or none."""
        if not self._may_vote:
            return None
        nodes, support = self._blank_nodes, self._identity.cluster_id
        founder = nodes.get(NodeId(support))
        founders = [node for node, seen in nodes.items() if seen.cluster_id == ClusterId(node)]
        if founder is None:  # this node has supported none, or the founder is gone
            choice = min(nodes)
        elif founder.node_id == self._identity.node_id:
            # Of two founders, the one with the larger id gives up.
            choice = min([founder.node_id, *founders])
        elif founder.cluster_id in {NO_CLUSTER, support}:
            return None
        else:
            theirs = NodeId(founder.cluster_id)
            choice = theirs if theirs in nodes else min(nodes)
        return None if ClusterId(choice) == support else ClusterId(choice)

    @property
    def may_bootstrap(self) -> bool:
        """Whether all nodes support this one."""
        us = ClusterId(self._identity.node_id)
        return self._may_vote and all(seen.cluster_id == us for seen in self._blank_nodes.values())

    def bootstrap(self) -> None:
        """Found the cluster, with this node as its only member.

        As when a node joins, the configuration comes from a leader. This leader does not exist: the node sends the
        messages to itself, and the second one hands leadership over to it (§3.10).
        """
        identity = self._identity
        address, name = str(identity.peer_address), identity.settings.name
        member = Member(node_id=identity.node_id, name=name, address=address)
        term = self._status.current_term + 1
        first = Entry(EntryId(term, 1), Configuration((member,)))
        append = AppendEntries(
            term=term, round=1, prev=BEFORE_LOG, entries=(first,), leader_commit=1
        )
        self._emit_event(MessageReceived(_BOOTSTRAP_LEADER, append))
        self._emit_event(MessageReceived(_BOOTSTRAP_LEADER, TimeoutNow(term=term)))

    # --- the operator's order --------------------------------------------------------------

    def check_exclusion(self, without: Iterable[str]) -> str | None:
        """Why an operator cannot found the cluster without these targets, or None."""
        given = dict.fromkeys(without)
        unknown = [target for target in given if target not in self._targets]
        left = len(self._targets) - len(given)
        if unknown:
            return f"{unknown[0]} is not one of the nodes that -join names: {self._targets_text}"
        if left * 2 <= len(self._targets):
            return (
                f"more than half of the nodes that -join names have to be there: {self._targets_text}."
                " For fewer, change -join, or start one node without it"
            )
        return None

    # --- inside ----------------------------------------------------------------------------

    @property
    def _targets_text(self) -> str:
        return ", ".join(self._targets)

    @property
    def _blank_nodes(self) -> dict[NodeId, ProbeResult]:
        """The blank nodes that -join names."""
        return {s.node_id: s for s in self._blank_by_target.values() if s.node_id is not None}

    @property
    def _has_majority(self) -> bool:
        """Whether this node and enough others have answered, and are blank."""
        nodes = self._blank_nodes
        is_majority = len(self._blank_by_target) * 2 > len(self._targets)
        return is_majority and len(nodes) > 1 and self._identity.node_id in nodes  # invariant 2

    @property
    def _may_vote(self) -> bool:
        return self._has_majority and not self.missing_targets
