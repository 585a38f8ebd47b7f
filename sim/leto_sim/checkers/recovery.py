"""Going on without a lost quorum: what an operator may force, and what it may cost.

A forced log begins a history of its own. Each checker that remembers entries or terms is told
(`forced`), and forgets what only the lost nodes knew.
"""

from typing import TYPE_CHECKING, Final

import attrs

from leto.raft.actions import RoleName
from leto.raft.configuration import Configuration
from leto.raft.events import ConfigurationForced
from leto.raft.types import EntryId, Index, Micros, NodeId, RequestId, Term
from leto_sim.checkers.configuration import has_quorum
from leto_sim.checkers.observed_node import ObservedNode, node_violation

if TYPE_CHECKING:
    from collections.abc import Mapping

    from leto_sim.checkers.election import ElectionChecker
    from leto_sim.world.durable_log import DurableState

ONLY_WITHOUT_QUORUM: Final = "a configuration is forced only where no quorum is alive"
FORCED_AS_ORDERED: Final = "a forced configuration is the one that an operator ordered"
SURVIVORS_LOSE_NOTHING: Final = "a forced configuration loses no entry of a survivor"


@attrs.frozen(kw_only=True)
class ForcedRecovery:
    """A quorum is given up: with this entry another history begins."""

    at_us: Micros
    entry: EntryId
    configuration: Configuration
    last_kept_index: Index  # up to here the forced log is what was committed

    def discards_index(self, index: Index) -> bool:
        return index > self.last_kept_index

    def discards_term(self, term: Term) -> bool:
        """Whether the survivors come to that term for the first time, whichever node led it."""
        return term >= self.entry.term


class ForcedRecoveryChecker:
    def __init__(self, elections: "ElectionChecker") -> None:
        self.recoveries: list[ForcedRecovery] = []
        self._elections = elections
        # That are not answered: another one may come while the first is carried out.
        self._requests: dict[NodeId, dict[RequestId, ConfigurationForced]] = {}

    def on_node_started(self, node: ObservedNode) -> None:
        """An order that the world sees arrive ends with the life that it was given to."""
        orders = self._requests.get(node.node_id, {})
        self._requests[node.node_id] = {k: o for k, o in orders.items() if not o.survivors}

    def add_request(self, node_id: NodeId, event: ConfigurationForced) -> None:
        """An operator orders the node to go on with these survivors; with none if unknown."""
        self._requests.setdefault(node_id, {})[event.request_id] = event

    def remove_request(self, node_id: NodeId, request_id: RequestId) -> None:
        self._requests.get(node_id, {}).pop(request_id, None)

    def has_request(self, node: ObservedNode) -> bool:
        return bool(self._requests.get(node.node_id))

    def after_request(self, node: ObservedNode, leader: NodeId | None) -> None:
        """The node has handled an order; that was the leader that it knew before."""
        if leader is not None and node.status.role is RoleName.CANDIDATE:
            raise node_violation(ONLY_WITHOUT_QUORUM, node, f"asks survivors, and follows {leader}")

    def check_and_record(
        self,
        node: ObservedNode,
        forcing: ForcedRecovery,
        before: Configuration,
        platters: "Mapping[NodeId, DurableState]",
    ) -> bool:
        """Whether it counts: another node, in a later term, may have made it pointless."""
        voters = sorted(m.node_id for m in forcing.configuration.members if m.is_voter)
        orders = self._requests.get(node.node_id, {})
        carried_out = [k for k, order in orders.items() if sorted(order.survivors) in ([], voters)]
        if not carried_out:
            ordered = [order.survivors for order in orders.values()]
            raise node_violation(FORCED_AS_ORDERED, node, f"goes on with {voters}, not {ordered}")
        if orders[carried_out[0]].survivors:
            del orders[carried_out[0]]
        if has_quorum(before, frozenset(voters).__contains__):
            raise node_violation(ONLY_WITHOUT_QUORUM, node, f"goes on with {voters}, which are one")
        term = forcing.entry.term
        electors = self._elections.voters_of(term, node.node_id)
        for survivor in voters:
            if survivor not in electors:
                raise node_violation(SURVIVORS_LOSE_NOTHING, node, f"has no vote of {survivor}")
            durable_state = platters.get(survivor)
            if durable_state is None or durable_state.hard_state.current_term > term:
                continue  # it is gone, or follows another one by now
            if durable_state.last > node.memory_log.last and survivor != node.node_id:
                what = f"ends with {node.memory_log.last}, and {survivor} with {durable_state.last}"
                raise node_violation(SURVIVORS_LOSE_NOTHING, node, what)
        if self.recoveries and self.recoveries[-1].entry.term >= forcing.entry.term:
            return False
        self.recoveries.append(forcing)
        return True
