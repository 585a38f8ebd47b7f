"""Checks of forced recovery: when an operator may replace a lost quorum, and what may be lost.

A forced recovery starts a new history. Each checker that remembers entries or terms has an
`on_forced_recovery` hook, which discards what only the lost nodes knew.
"""

from collections.abc import Mapping
from typing import Final

from leto.raft.actions import RoleName
from leto.raft.configuration import Configuration
from leto.raft.events import ConfigurationForced
from leto.raft.types import NodeId, RequestId
from leto_sim.checkers.checker import Checker
from leto_sim.checkers.forced_recovery import ForcedRecovery
from leto_sim.checkers.observed_node import ObservedNode, node_violation
from leto_sim.checkers.quorum import has_quorum
from leto_sim.world.durable_log import DurableState
lazy from leto_sim.checkers.election import ElectionChecker

ONLY_WITHOUT_QUORUM: Final = "a forced recovery succeeds only if the quorum is lost"
FORCED_AS_ORDERED: Final = "a forced recovery keeps exactly the requested voters"
SURVIVORS_LOSE_NOTHING: Final = "a forced recovery keeps every entry that a survivor has"


class ForcedRecoveryChecker(Checker):
    """A checker that each forced recovery is requested and needed, and loses no survivor's data."""

    def __init__(self, elections: "ElectionChecker") -> None:
        self.recoveries: list[ForcedRecovery] = []
        self._elections = elections
        # Unanswered requests. A second one may arrive while the first is in progress.
        self._requests: dict[NodeId, dict[RequestId, ConfigurationForced]] = {}

    def on_node_started(self, node: ObservedNode) -> None:
        """Drop the requests made to the node's previous incarnation.

        Requests without a list of survivors stay, because the simulator cannot see when they
        arrive.
        """
        requests = self._requests.get(node.node_id, {})
        self._requests[node.node_id] = {
            request_id: request for request_id, request in requests.items() if not request.survivors
        }

    def add_request(self, node_id: NodeId, event: ConfigurationForced) -> None:
        """Record an operator's request. Its `survivors` are empty if they are not known."""
        self._requests.setdefault(node_id, {})[event.request_id] = event

    def remove_request(self, node_id: NodeId, request_id: RequestId) -> None:
        self._requests.get(node_id, {}).pop(request_id, None)

    def has_request(self, node: ObservedNode) -> bool:
        return bool(self._requests.get(node.node_id))

    def after_request(self, node: ObservedNode, leader: NodeId | None) -> None:
        """Fail if a node has acted on a forced recovery request although it still had a leader.

        `leader` is the leader that it knew just before the request. Acting means becoming a
        candidate.
        """
        if leader is not None and node.status.role is RoleName.CANDIDATE:
            raise node_violation(
                ONLY_WITHOUT_QUORUM, node, f"starts a forced recovery while it follows {leader}"
            )

    def check_and_record(
        self,
        node: ObservedNode,
        recovery: ForcedRecovery,
        old_configuration: Configuration,
        durable_states: "Mapping[NodeId, DurableState]",
    ) -> bool:
        """Check a forced configuration, and record the recovery unless it is obsolete.

        The configuration must match an operator's request; a request without `survivors` matches
        any. Its voters must not be a quorum of `old_configuration`. Each of them, and each learner
        that was requested, must have voted for this node, and must have no newer log on its disk
        (`durable_states`).

        Return false if a recovery in the same or a later term was recorded before.
        """
        voters = sorted(
            member.node_id for member in recovery.configuration.members if member.is_voter
        )
        requests = self._requests.get(node.node_id, {})
        matching_ids = [
            request_id
            for request_id, request in requests.items()
            if not request.survivors or sorted({*request.survivors} - {*request.learners}) == voters
        ]
        if not matching_ids:
            requested = [request.survivors for request in requests.values()]
            raise node_violation(
                FORCED_AS_ORDERED,
                node,
                f"forces a recovery with the voters {voters}, but the operator requested {requested}",
            )
        request = requests[matching_ids[0]]
        if request.survivors:
            del requests[matching_ids[0]]
        if has_quorum(old_configuration, frozenset(voters).__contains__):
            raise node_violation(
                ONLY_WITHOUT_QUORUM,
                node,
                f"forces a recovery with the voters {voters}, which are still a quorum",
            )
        term = recovery.entry.term
        electors = self._elections.voters_of(term, node.node_id)
        for survivor in sorted(request.survivors) or voters:
            if survivor not in electors:
                raise node_violation(
                    SURVIVORS_LOSE_NOTHING,
                    node,
                    f"forces a recovery without the vote of the survivor {survivor}",
                )
            durable_state = durable_states.get(survivor)
            if durable_state is None or durable_state.hard_state.current_term > term:
                continue  # the survivor is gone, or has moved on to a later term
            if durable_state.last > node.memory_log.last and survivor != node.node_id:
                explanation = f"forces a recovery with a log that ends at {node.memory_log.last}, but the log of {survivor} reaches {durable_state.last}"
                raise node_violation(SURVIVORS_LOSE_NOTHING, node, explanation)
        if self.recoveries and self.recoveries[-1].entry.term >= recovery.entry.term:
            return False
        self.recoveries.append(recovery)
        return True
