"""Checks that each client request gets exactly one answer, and that the answer is true.

A ReadIndex read must be confirmed by a quorum after it was requested (§6.4). Without that, it is
correct only by luck, when no newer leader happens to exist.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final, TypeAlias

import attrs

from leto.raft.actions import Answer, Committed, Outcome, Readable, Refused, Send
from leto.raft.configuration import AddMember, ChangeRole, MemberRole
from leto.raft.entries import Command, Entry
from leto.raft.events import (
    ChangeRequested,
    CommandsProposed,
    ConfigurationForced,
    ReadPolicy,
    ReadRequested,
    SnapshotRequested,
    TransferRequested,
)
from leto.raft.types import EntryId, Index, Micros, NodeId, RequestId, Term
from leto_sim.checkers.checker import Checker
from leto_sim.checkers.configuration import ConfigurationChecker
from leto_sim.checkers.observed_node import ObservedNode, node_violation
from leto_sim.checkers.quorum import has_quorum
from leto_sim.world.time import format_duration
lazy from leto_sim.checkers.forced_recovery import ForcedRecovery
lazy from leto_sim.checkers.log import CommittedLog
lazy from leto_sim.checkers.state_machine import StateMachineSafety

ONE_ANSWER: Final = "each request gets exactly one answer"
ACKNOWLEDGED_SURVIVES: Final = "acknowledged writes survive"
REFUSED_NEVER_APPLIED: Final = "rejected writes are never applied"
ONLY_PROPOSED_APPLIED: Final = "only proposed commands are applied, each at most once"
FRESH_READS: Final = "a read sees all writes committed before it began"
READ_CONFIRMED_BY_QUORUM: Final = "a quorum confirms the leader before a read is served"

RequestEvent: TypeAlias = (
    CommandsProposed
    | ReadRequested
    | ChangeRequested
    | TransferRequested
    | ConfigurationForced
    | SnapshotRequested
)


@attrs.define
class UnansweredRequest:
    """A pending request, with the cluster's state at the time when it was made."""

    node_id: NodeId
    data: bytes | None  # None unless it is a proposal
    commit_index: Index
    sequence: int
    requested_at: Micros
    event: RequestEvent
    leader: NodeId | None  # the leader that the node knew then

    def __str__(self) -> str:
        description = "a proposal" if self.data is not None else str(self.event)
        timing = f"submitted {format_duration(self.requested_at)} into the run, when its leader was {self.leader}"
        return f"{self.node_id} has not answered {description}, {timing}"


@attrs.define(eq=False)
class RequestChecker(Checker):
    """A checker that matches the nodes' answers and applied entries against clients' requests."""

    _safety: "StateMachineSafety"
    _committed_log: "CommittedLog"
    _configurations: ConfigurationChecker
    _nodes: "Mapping[NodeId, ObservedNode]"
    _stale_policies: Collection[ReadPolicy]
    open_requests: dict[RequestId, UnansweredRequest] = attrs.Factory(dict)
    # Each node's last answer to each type of request, for reports.
    last_answers: dict[tuple[NodeId, type[RequestEvent]], Outcome] = attrs.Factory(dict)
    # Each proposal's data, and the entry in which it was applied, if any.
    _proposed: dict[bytes, EntryId | None] = attrs.Factory(dict)
    _refused: set[bytes] = attrs.Factory(set)
    _request_count: int = 0  # a logical clock that ticks with each request
    # For each (leader, term), most recently active last: `_request_count` at each follower's latest
    # acknowledgement.
    _request_count_at_ack: dict[tuple[NodeId, Term], dict[NodeId, int]] = attrs.Factory(dict)

    def on_request(self, node: ObservedNode, event: RequestEvent, now: Micros) -> None:
        """Record a request as pending. No two proposals may have the same data.

        Store the highest committed index, which a read must reach, and a sequence number that
        orders the request relative to followers' acknowledgements.
        """
        requests: list[tuple[RequestId, bytes | None]]
        if isinstance(event, CommandsProposed):
            requests = [(proposal.request_id, proposal.data) for proposal in event.proposals]
            self._proposed |= dict.fromkeys([proposal.data for proposal in event.proposals])
        else:
            requests = [(event.request_id, None)]
        commit_index = self._committed_log.last.index
        for request_id, command in requests:
            assert request_id not in self.open_requests, f"request {request_id} is made twice"
            self._request_count += 1
            self.open_requests[request_id] = UnansweredRequest(
                node.node_id,
                command,
                commit_index,
                self._request_count,
                now,
                event,
                node.status.leader,
            )

    def is_voter_requested(self, node: ObservedNode) -> bool:
        """Return whether a pending request to `node` explicitly makes some member a voter."""
        return any(
            (change.member if isinstance(change, AddMember) else change).role is MemberRole.VOTER
            for request in self.open_requests.values()
            if request.node_id == node.node_id and isinstance(request.event, ChangeRequested)
            for change in request.event.changes
            if isinstance(change, AddMember | ChangeRole)
        )

    def on_leader_acknowledged(self, node: ObservedNode, send: Send) -> None:
        """Record that a follower has acknowledged its leader after all requests made so far."""
        leader_and_term = send.to, send.message.term
        followers = self._request_count_at_ack.pop(leader_and_term, {})
        followers[node.node_id] = self._request_count
        self._request_count_at_ack[leader_and_term] = followers

    def on_answer(self, node: ObservedNode, answer: Answer) -> None:
        """Check an answer to a pending request.

        A committed write must have been applied, a refused one must not, and a read must be fresh.
        """
        request, outcome = self.open_requests.pop(answer.request_id, None), answer.outcome
        if request is None or request.node_id != node.node_id:
            raise node_violation(
                ONE_ANSWER, node, f"returns {answer}, but no such request is pending"
            )
        self.last_answers[node.node_id, type(request.event)] = outcome
        if type(outcome) is Committed:
            self._check_committed(node, request, outcome.id)
        elif type(outcome) is Refused and request.data is not None:
            self._refused.add(request.data)
            if (applied_entry_id := self._proposed[request.data]) is not None:
                raise node_violation(
                    REFUSED_NEVER_APPLIED,
                    node,
                    f"rejects a write that was already applied as entry {applied_entry_id}",
                )
        elif type(outcome) is Readable and outcome.policy not in self._stale_policies:
            if outcome.index < request.commit_index or node.status.last_applied < outcome.index:
                explanation = f"serves a read at index {outcome.index} with entries applied up to {node.status.last_applied}"
                raise node_violation(
                    FRESH_READS,
                    node,
                    f"{explanation}; the commit index was {request.commit_index} when the read began",
                )
            if outcome.policy is ReadPolicy.INDEX and not self._is_confirmed(node, request):
                raise node_violation(
                    READ_CONFIRMED_BY_QUORUM,
                    node,
                    f"returns {answer} before a quorum has confirmed the leader",
                )

    def _is_confirmed(self, node: ObservedNode, request: UnansweredRequest) -> bool:
        """Return whether a quorum has acknowledged one leader, in one term, since the request.

        The last case tried, `single_voter`, is a node that is a quorum without any follower.

        `_request_count_at_ack` holds, for each follower, the number of requests that had been made
        when it last acknowledged that leader; `request.sequence` is this request's number.
        """
        single_voter: tuple[tuple[NodeId, Term], dict[NodeId, int]] = (node.node_id, 0), {}
        for (leader_id, _), followers in (
            *reversed(self._request_count_at_ack.items()),
            single_voter,
        ):
            leader = self._nodes.get(leader_id)
            if leader is None:
                continue
            quorum = {
                leader_id,
                *(
                    follower
                    for follower, sequence in followers.items()
                    if sequence >= request.sequence
                ),
            }
            configurations = self._configurations.configurations_since(leader, request.commit_index)
            if any(
                has_quorum(configuration, quorum.__contains__) for configuration in configurations
            ):
                return True
        return False

    def on_node_ended(self, node: ObservedNode) -> None:
        """Drop the pending requests of a node that has stopped; they will never be answered."""
        for request_id in [
            pending_id
            for pending_id, request in self.open_requests.items()
            if request.node_id == node.node_id
        ]:
            del self.open_requests[request_id]

    def on_forced_recovery(self, recovery: "ForcedRecovery") -> None:
        """Stop requiring pending reads to see the entries that a forced recovery has lost."""
        for request in self.open_requests.values():
            request.commit_index = min(request.commit_index, recovery.last_kept_index)

    def on_applied(self, node: ObservedNode, entries: Sequence[Entry]) -> None:
        """Check that each applied command was proposed, was not refused, and has only one entry."""
        for entry in entries:
            payload = entry.payload
            # Skip entries that were already checked; `on_answer` detects a later refusal.
            if type(payload) is Command and self._proposed.get(payload.data) is not entry.id:
                self._check_applied(node, entry.id, payload.data)

    def _check_committed(
        self, node: ObservedNode, request: UnansweredRequest, entry_id: EntryId
    ) -> None:
        """Check that the node itself has applied the entry that it reports, with this data."""
        entry = self._safety.entry_at(entry_id.index)
        if entry is None or (entry.id is not entry_id and entry.id != entry_id):
            explanation = f"acknowledges {entry_id}, but the entry applied at that index is {entry}"
        elif self._safety.is_from_snapshot(node, entry_id.index):
            explanation = f"acknowledges {entry_id}, but has no result for it, because it received that entry in a snapshot"
        elif request.data is not None and (
            type(entry.payload) is not Command or entry.payload.data != request.data
        ):
            explanation = (
                f"acknowledges a write as {entry_id}, but that entry holds a different command"
            )
        else:
            return
        raise node_violation(ACKNOWLEDGED_SURVIVES, node, explanation)

    def _check_applied(self, node: ObservedNode, entry_id: EntryId, command: bytes) -> None:
        """Check that an applied command was proposed, was not refused, and is in only one entry."""
        if command in self._refused:
            raise node_violation(
                REFUSED_NEVER_APPLIED, node, f"applies {entry_id}, although that write was rejected"
            )
        if command not in self._proposed:
            raise node_violation(
                ONLY_PROPOSED_APPLIED, node, f"applies {entry_id}, which no client proposed"
            )
        first_entry_id = self._proposed[command]
        if first_entry_id is None:
            self._proposed[command] = entry_id
        elif first_entry_id != entry_id:
            raise node_violation(
                ONLY_PROPOSED_APPLIED,
                node,
                f"applies the same proposal twice, as {first_entry_id} and as {entry_id}",
            )
