"""Checks of votes, elections and terms (§3.4, §3.6.1, §3.10, §9.6).

Votes are counted from the voters' disks, so a candidate that counts a vote twice is detected.
"""

from collections.abc import Set as AbstractSet
from typing import Final, Self

from leto.raft import Config
from leto.raft.actions import RoleName, Send, Write
from leto.raft.configuration import Configuration
from leto.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshotResponse,
    Message,
    PreVote,
    PreVoteResponse,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from leto.raft.types import BEFORE_LOG, EntryId, Micros, NodeId, Term
from leto_sim.checkers.checker import Checker
from leto_sim.checkers.log import BOOTSTRAP_ENTRY
from leto_sim.checkers.memory import core_container_sizes
from leto_sim.checkers.observed_node import ObservedNode, node_violation
from leto_sim.checkers.quorum import has_quorum
from leto_sim.world.durable_log import DurableState
from leto_sim.world.time import format_duration
lazy from leto_sim.checkers.forced_recovery import ForcedRecovery
lazy from leto_sim.checkers.memory import ObservedCore

ONE_LEADER: Final = "Election Safety"
ONE_VOTE: Final = "a node votes once in a term"
ELECTED_BY_QUORUM: Final = "a leader is elected by the votes of a quorum"
TERM_HAS_CANDIDATE: Final = "every term starts with an election"
CANDIDATE_UP_TO_DATE: Final = "a vote goes only to a candidate whose log is up to date"
PRE_VOTE_QUORUM: Final = "an election requires a pre-vote or a leadership transfer"
TRANSFER_TARGET_UP_TO_DATE: Final = "leadership is transferred only to an up-to-date voter"
STALE_TERM_IGNORED: Final = "messages from an earlier term are ignored"
ADOPTS_LATEST_TERM: Final = "a node adopts any higher term that it sees"
LEADER_STICKINESS: Final = "a follower of a live leader grants no votes"
CHECK_QUORUM: Final = "a leader steps down when it loses contact with a quorum"
_LEADER: Final = RoleName.LEADER  # cached for speed


class ElectionChecker(Checker):
    """A checker that records all candidates, votes and leaders, and verifies election safety."""

    message_types = (PreVote, PreVoteResponse, RequestVote, RequestVoteResponse)

    def __init__(self) -> None:
        self.leaders: dict[Term, NodeId] = {}
        self._votes: dict[tuple[NodeId, Term], NodeId] = {}  # a wiped node gets a new id
        self._voters: dict[tuple[Term, NodeId], set[NodeId]] = {}  # durable votes, by candidate
        self._candidates: dict[Term, dict[NodeId, EntryId]] = {}  # with their last entries
        # The term and vote that each node wrote last.
        self._term_and_vote: dict[NodeId, tuple[Term, NodeId | None]] = {}
        self._pre_vote_rounds: dict[NodeId, int] = {}  # each node's latest pre-vote round
        self._pre_vote_grants: dict[tuple[NodeId, int], set[NodeId]] = {}
        self.has_granted_pre_vote = False  # reset before each received message
        self._transfer_targets: set[tuple[NodeId, Term]] = set()  # (node, term) of each TimeoutNow

    def is_transfer_target(self, node_id: "NodeId", term: "Term") -> bool:
        """Return whether a leader has transferred leadership of `term` to this node."""
        return (node_id, term) in self._transfer_targets

    def on_forced_recovery(self, recovery: "ForcedRecovery") -> None:
        """Forget the leaders of the terms that a forced recovery discards."""
        self.leaders = {
            term: leader_id
            for term, leader_id in self.leaders.items()
            if not recovery.discards_term(term)
        }

    def on_node_joins_shard(self, node: ObservedNode, previous_shard: Self) -> None:
        """Import a node's term, vote and that term's candidates from its old shard's checker."""
        term = node.status.current_term
        self._candidates[term] = previous_shard._candidates.get(term, {}) | self._candidates.get(
            term, {}
        )
        if node.node_id in previous_shard._term_and_vote:
            self._term_and_vote[node.node_id] = previous_shard._term_and_vote[node.node_id]

    def on_write_issued(self, node: ObservedNode, write: Write) -> None:
        """Check a new term or vote: the term needs a candidate, whose log must be up to date.

        Some node must have campaigned in the term, except in the first term of a new cluster. A
        vote for another node requires that its log was at least as up to date as the voter's when
        it campaigned. A vote for itself records the node as a candidate.
        """
        if (hard_state := write.hard_state) is None:
            return
        term, voted_for = hard_state.current_term, hard_state.voted_for
        if self._term_and_vote.get(node.node_id) == (term, voted_for) and voted_for != node.node_id:
            # Term and vote are unchanged. A vote for itself is recorded again: the candidate may
            # have lost that vote in a crash, and have a longer log by now.
            return
        self._term_and_vote[node.node_id] = term, voted_for
        own_last_entry = node.memory_log.last
        if voted_for == node.node_id:
            self._candidates.setdefault(term, {})[voted_for] = own_last_entry
            return
        candidates = self._candidates.get(term, {})
        is_bootstrap = term == BOOTSTRAP_ENTRY.term and own_last_entry == BEFORE_LOG
        if term and not candidates and not is_bootstrap:
            raise node_violation(
                TERM_HAS_CANDIDATE, node, f"enters term {term}, which has no candidate"
            )
        if voted_for is None:
            return
        candidate_last_entry = candidates.get(voted_for)
        if candidate_last_entry is None:
            raise node_violation(
                TERM_HAS_CANDIDATE,
                node,
                f"votes for {voted_for}, which is not a candidate in term {term}",
            )
        if candidate_last_entry < own_last_entry:
            raise node_violation(
                CANDIDATE_UP_TO_DATE,
                node,
                f"votes for {voted_for}, whose log ends at {candidate_last_entry}, although its own ends at {own_last_entry}",
            )

    def on_write_durable(self, node: ObservedNode, write: Write) -> None:
        """Record a durable vote, and check that no earlier term or vote is forgotten.

        `node.durable_state` still holds the previous hard state.
        """
        if (hard_state := write.hard_state) is None:
            return
        before, term = node.durable_state.hard_state, hard_state.current_term
        if term < before.current_term:
            raise node_violation(
                ONE_VOTE, node, f"lowers the term on its disk, from {before} to {hard_state}"
            )
        if hard_state.voted_for is not None:
            self._record_vote(node, term, hard_state.voted_for)
            self._voters.setdefault((term, hard_state.voted_for), set()).add(node.node_id)
        elif term == before.current_term and before.voted_for is not None:
            raise node_violation(ONE_VOTE, node, f"erases the vote on its disk, which was {before}")

    def voters_of(self, term: "Term", candidate: "NodeId") -> "AbstractSet[NodeId]":
        """Return the nodes whose vote for `candidate` in `term` is durable."""
        return self._voters.get((term, candidate), frozenset())

    def on_send(self, node: ObservedNode, send: Send) -> None:
        """Check that a vote is durable before it is sent, and track pre-vote rounds and grants."""
        match send.message:
            case RequestVote(term=term):
                self._check_vote_durable(node, term, node.node_id)
            case RequestVoteResponse(term=term, vote_granted=True):
                self._check_vote_durable(node, term, send.to)
            case PreVote(round=round_number):
                self._pre_vote_rounds[node.node_id] = round_number
            case PreVoteResponse(round=round_number, vote_granted=True):
                self._pre_vote_grants.setdefault((send.to, round_number), set()).add(node.node_id)
                self.has_granted_pre_vote = True
            case _:
                pass

    def _check_vote_durable(self, node: ObservedNode, term: "Term", candidate: "NodeId") -> None:
        """Check that the node's disk holds this vote, or already a later term."""
        self._record_vote(node, term, candidate)
        durable = node.durable_state.hard_state
        vote = (durable.current_term, durable.voted_for)
        if vote[0] <= term and vote != (term, candidate):
            raise node_violation(
                ONE_VOTE, node, f"sends its vote to {candidate}, but its disk still has {durable}"
            )

    def _record_vote(self, node: ObservedNode, term: "Term", candidate: "NodeId") -> None:
        """Record a vote, and check that the node has not voted for another node in this term."""
        first_choice = self._votes.setdefault((node.node_id, term), candidate)
        if first_choice != candidate:
            raise node_violation(
                ONE_VOTE, node, f"votes for both {first_choice} and {candidate} in term {term}"
            )

    def on_timeout_now(
        self, node: ObservedNode, send: Send, durable_state: "DurableState | None"
    ) -> None:
        """Check that a leadership transfer goes to an eligible voter with the whole log (§3.10).

        `durable_state` is the target's disk; None if that disk was lost.

        A TimeoutNow with `needs_space` comes from a leader whose disk is full. Any other lets the
        target campaign in the next term without a pre-vote, which is recorded here.
        """
        message, target_id = send.message, send.to
        assert type(message) is TimeoutNow, "this listener is registered only for TimeoutNow"
        if not message.needs_space:  # otherwise the target still needs pre-votes
            self._transfer_targets.add((target_id, message.term + 1))
        member = node.status.configuration.member(target_id)
        if member is None or not member.is_voter or not member.priority:
            raise node_violation(
                TRANSFER_TARGET_UP_TO_DATE,
                node,
                f"transfers leadership to {target_id}, which is not an eligible voter",
            )
        if (
            durable_state is None
            or durable_state.hard_state.current_term > node.status.current_term
        ):
            return  # the target is gone, or has moved on to a later term
        if not durable_state.contains(node.memory_log.last):
            raise node_violation(
                TRANSFER_TARGET_UP_TO_DATE,
                node,
                f"transfers leadership to {target_id}, whose log reaches only {durable_state.last}",
            )

    def on_became_candidate(self, node: ObservedNode, configuration: Configuration) -> None:
        """Check that a new candidate won a pre-vote, or is the target of a leadership transfer.

        `configuration` is the one in which it collected pre-votes. Not called for forced
        recoveries.
        """
        term = node.status.current_term
        grants = self._pre_vote_grants.get(
            (node.node_id, self._pre_vote_rounds.get(node.node_id, 0)), set()
        )
        is_transfer = self.is_transfer_target(node.node_id, term)
        if not is_transfer and not has_quorum(
            configuration, (grants | {node.node_id}).__contains__
        ):
            raise node_violation(
                PRE_VOTE_QUORUM,
                node,
                f"starts an election in term {term} with pre-votes only from {sorted(grants)}",
            )

    def on_elected(self, node: ObservedNode) -> None:
        """Check that a new leader is the only one of its term, with a quorum of durable votes."""
        term = node.status.current_term
        if term in self.leaders:
            raise node_violation(
                ONE_LEADER,
                node,
                f"becomes the leader of term {term}, which {self.leaders[term]} has already won",
            )
        self.leaders[term] = node.node_id
        voters = self.voters_of(term, node.node_id)
        if not has_quorum(node.status.configuration, voters.__contains__):
            raise node_violation(
                ELECTED_BY_QUORUM,
                node,
                f"becomes the leader of term {term} with votes only from {sorted(voters)}",
            )


_RESPONSE_TYPES: Final = (
    AppendEntriesResponse,
    InstallSnapshotResponse,
    ReadIndexResponse,
    RequestVoteResponse,
)
_VOTE_REQUEST_TYPES: Final = (PreVote, RequestVote)
_ACKNOWLEDGEMENT_TYPES: Final = (AppendEntriesResponse, InstallSnapshotResponse)


def _capture_state(node: "ObservedCore") -> dict[object, object]:
    """Capture the state that a stale response must not change: status, progress, queue sizes."""
    state: dict[object, object] = {"standing": node.status.summary}
    for node_id, progress in node.status.followers_by_id.items():
        state[node_id] = progress.match_index, progress.next_index, progress.acked_round
    return state | {
        container.path: container.size
        for container in core_container_sizes(node)
        if container.field != "Leader.progress"
    }


def _has_state_changed(node: "ObservedCore", before: dict[object, object]) -> bool:
    """Return whether any value that `_capture_state` returned `before` is different now."""
    after = _capture_state(node)
    return any(after.get(key, value) != value for key, value in before.items())


class TermChecker(Checker):
    """A checker of how nodes react to the terms in messages, and to silence.

    It verifies that stale responses are ignored, that later terms are adopted, leader stickiness
    (§4.2.3) and check quorum (§6.2).
    """

    def __init__(self, config: Config) -> None:
        """Derive the timeouts of check quorum and leader stickiness from the Raft settings."""
        self._quorum_timeout_us = 2 * config.election_timeout_max_us
        # How long after a leader's message a voter must reject other candidates.
        self._stickiness_us = config.election_timeout_min_us
        # For each follower: its term, its leader, and the time of that leader's last message.
        self._last_leader_contact: dict[NodeId, tuple[Term, NodeId | None, Micros]] = {}
        # The receiver's term and leader just before the latest request for a vote or pre-vote.
        self._term_and_leader_before: tuple[Term, NodeId | None] = (
            0,
            None,
        )
        # The node's state before it handles a stale response; empty for other messages. Its keys
        # may differ afterwards, because members can be added or removed meanwhile.
        self._state_before: dict[object, object] = {}
        # For each leader: its term, its configuration, and each node's last response time in them.
        self._responses_by_leader: dict[
            NodeId, tuple[Term, Configuration, dict[NodeId, Micros]]
        ] = {}

    def before_message(
        self, node: "ObservedCore", message: Message, *, continues_batch: bool
    ) -> None:
        """Capture the node's state, to compare it after the message has been handled.

        The term and leader are saved for a vote request. The full state is saved for a response
        from an earlier term, which must change nothing. But within a batch, the node may do the
        work that it has deferred for the earlier events, so its state can change for that reason.
        """
        term = node.status.current_term
        is_stale_response = message.term < term and isinstance(message, _RESPONSE_TYPES)
        self._state_before = (
            _capture_state(node) if is_stale_response and not continues_batch else {}
        )
        if isinstance(message, _VOTE_REQUEST_TYPES):
            self._term_and_leader_before = term, node.status.leader

    def on_node_ended(self, node: ObservedNode) -> None:
        self.forget_leader_contact(node)

    def forget_leader_contact(self, node: ObservedNode) -> None:
        """Forget a node's last contact with its leader, so that it may vote again at once.

        Called when the node has stopped, or has learned that a peer's process died.
        """
        self._last_leader_contact.pop(node.node_id, None)

    def on_vote_granted(self, node: ObservedNode, candidate: "NodeId", now: "Micros") -> None:
        """Check that a node granted no vote or pre-vote while its leader was still active.

        Not called for leadership transfers, which are exempt.
        """
        term, leader, last_seen_at = self._last_leader_contact.get(node.node_id, (0, None, 0))
        if (
            leader is not None
            and (term, leader) == self._term_and_leader_before
            and now - last_seen_at < self._stickiness_us
        ):
            explanation = f"grants a vote or pre-vote to {candidate} only {format_duration(now - last_seen_at)} after a message from its leader {leader}"
            raise node_violation(LEADER_STICKINESS, node, explanation)

    def after_message(
        self, node: "ObservedCore", sender: "NodeId", message: Message, now: "Micros"
    ) -> None:
        """Check how a node has handled a message's term, and record contact with the sender.

        A response from an earlier term must change nothing, and a later term must be adopted. The
        contact times serve the checks of leader stickiness and check quorum.
        """
        role, term, _, _ = node.status.summary
        if self._state_before and _has_state_changed(node, self._state_before):
            raise node_violation(
                STALE_TERM_IGNORED,
                node,
                f"is in term {term}, but acts on the stale message {message}",
            )
        # Candidates must not disrupt a leader (§4.2.3), and a hung disk cannot store a term.
        if message.term > term and not (
            isinstance(message, _VOTE_REQUEST_TYPES) or node.status.disk_has_hung
        ):
            raise node_violation(
                ADOPTS_LATEST_TERM, node, f"stays in term {term} after receiving {message}"
            )
        if isinstance(message, AppendEntries):
            if (
                sender == node.status.leader
                and message.term == term
                and not node.status.disk_has_hung
            ):
                self._last_leader_contact[node.node_id] = term, sender, now
        elif (
            isinstance(message, RequestVote)
            and not message.is_transfer
            and term > self._term_and_leader_before[0]
        ):
            self.on_vote_granted(node, sender, now)
        if role is _LEADER and message.term == term and isinstance(message, _ACKNOWLEDGEMENT_TYPES):
            self._response_times(node)[sender] = now

    def on_leader_timer(self, node: ObservedNode, now: "Micros") -> None:
        """Check that a node that still leads has had recent responses from a quorum."""
        response_times, oldest_allowed_time = (
            self._response_times(node),
            now - self._quorum_timeout_us,
        )

        def has_responded(node_id: "NodeId") -> bool:  # a node's timeout starts at its first lookup
            return (
                node_id == node.node_id
                or response_times.setdefault(node_id, now) >= oldest_allowed_time
            )

        if not has_quorum(node.status.configuration, has_responded):
            raise node_violation(
                CHECK_QUORUM,
                node,
                f"remains the leader of term {node.status.current_term} without responses from a quorum",
            )

    def _response_times(self, node: ObservedNode) -> "dict[NodeId, Micros]":
        """Return each follower's last response time; reset when term or configuration changes.

        The result is the stored dictionary of the leader `node`, which callers update.
        """
        term, configuration = node.status.current_term, node.status.configuration
        cached = self._responses_by_leader.get(node.node_id)
        if cached is None or cached[0] != term or cached[1] is not configuration:
            cached = self._responses_by_leader[node.node_id] = (term, configuration, {})
        return cached[2]
