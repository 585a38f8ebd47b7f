"""Who votes, who may be elected, and who leads (§3.4, §3.6.1, §3.10, §9.6).

Votes are counted on the voters' disks: so a vote that a candidate counts twice is noticed.
"""

from collections.abc import Set as AbstractSet
from typing import TYPE_CHECKING, Final, Self

from leto.raft import Config
from leto.raft.actions import RoleName, Send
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
from leto.raft.types import BEFORE_LOG
from leto_sim.checkers.configuration import has_quorum
from leto_sim.checkers.log import BOOTSTRAP_ENTRY
from leto_sim.checkers.memory import core_container_sizes
from leto_sim.checkers.observed_node import ObservedNode, node_violation
from leto_sim.world.time import format_duration

if TYPE_CHECKING:
    from leto.raft.entries import HardState
    from leto.raft.types import EntryId, Micros, NodeId, Term
    from leto_sim.checkers.memory import ObservedCore
    from leto_sim.checkers.recovery import ForcedRecovery
    from leto_sim.world.durable_log import DurableState

ONE_LEADER: Final = "a term has at most one leader"
ONE_VOTE: Final = "a node votes once in a term"
ELECTED_BY_QUORUM: Final = "a leader is elected by the votes of a quorum"
TERM_HAS_CANDIDATE: Final = "a term begins with a candidate"
CANDIDATE_UP_TO_DATE: Final = "a vote goes only to a candidate whose log is up to date"
PRE_VOTE_QUORUM: Final = "a candidate has the pre-votes of a quorum, or is sent by the leader"
TRANSFER_TARGET_UP_TO_DATE: Final = "a leader hands over only to a voter that holds its whole log"
STALE_TERM_IGNORED: Final = "what was said in an earlier term counts for nothing"
ADOPTS_LATEST_TERM: Final = "a node that has heard of a later term is in it"
LEADER_STICKINESS: Final = "a voter that follows a live leader elects no other"
CHECK_QUORUM: Final = "a leader that no quorum answers steps down"
_LEADER: Final = RoleName.LEADER  # looked up once


class ElectionChecker:
    def __init__(self) -> None:
        self.leaders: dict[Term, NodeId] = {}
        self._votes: dict[tuple[NodeId, Term], NodeId] = {}  # a node without its disk is a new one
        self._voters: dict[tuple[Term, NodeId], set[NodeId]] = {}  # durable, by candidate
        self._candidates: dict[Term, dict[NodeId, EntryId]] = {}  # and where their logs ended
        self._term_and_vote: dict[
            NodeId, tuple[Term, NodeId | None]
        ] = {}  # term and vote of each node
        self._pre_vote_rounds: dict[NodeId, int] = {}  # the latest round of pre-votes
        self._pre_vote_grants: dict[tuple[NodeId, int], set[NodeId]] = {}
        self.has_granted_pre_vote = False  # a pre-vote, since this was last set
        self._transfer_targets: set[tuple[NodeId, Term]] = set()  # sent by a leader

    def is_transfer_target(self, node_id: "NodeId", term: "Term") -> bool:
        """Whether a leader has asked this node to lead in its place, in that term."""
        return (node_id, term) in self._transfer_targets

    def on_forced_recovery(self, forcing: "ForcedRecovery") -> None:
        self.leaders = {t: n for t, n in self.leaders.items() if not forcing.discards_term(t)}

    def on_node_joins_shard(self, node: ObservedNode, old: Self) -> None:
        """A node brings its term and its vote from another group, where that term has begun."""
        term = node.status.current_term
        self._candidates[term] = old._candidates.get(term, {}) | self._candidates.get(term, {})
        if node.node_id in old._term_and_vote:
            self._term_and_vote[node.node_id] = old._term_and_vote[node.node_id]

    def on_write_issued(self, node: ObservedNode, hard_state: "HardState") -> None:
        term, voted_for = hard_state.current_term, hard_state.voted_for
        if self._term_and_vote.get(node.node_id) == (term, voted_for) and voted_for != node.node_id:
            return  # something else has changed; a candidate may have lost its vote, and found more
        self._term_and_vote[node.node_id] = term, voted_for
        own = node.memory_log.last
        if voted_for == node.node_id:
            self._candidates.setdefault(term, {})[voted_for] = own
            return
        candidates = self._candidates.get(term, {})
        is_founding = term == BOOTSTRAP_ENTRY.term and own == BEFORE_LOG
        if term and not candidates and not is_founding:
            raise node_violation(TERM_HAS_CANDIDATE, node, f"enters term {term}, which has none")
        if voted_for is None:
            return
        last = candidates.get(voted_for)
        if last is None:
            raise node_violation(TERM_HAS_CANDIDATE, node, f"votes in term {term} for {voted_for}")
        if last < own:
            raise node_violation(
                CANDIDATE_UP_TO_DATE, node, f"has {own}, and votes for {voted_for} with {last}"
            )

    def on_write_durable(self, node: ObservedNode, hard_state: "HardState") -> None:
        """Term and vote are replaced on the disk. `node.durable_state` still holds the old ones."""
        before, term = node.durable_state.hard_state, hard_state.current_term
        if term < before.current_term:
            raise node_violation(ONE_VOTE, node, f"forgets its term: {before} -> {hard_state}")
        if hard_state.voted_for is not None:
            self._record_vote(node, term, hard_state.voted_for)
            self._voters.setdefault((term, hard_state.voted_for), set()).add(node.node_id)
        elif term == before.current_term and before.voted_for is not None:
            raise node_violation(ONE_VOTE, node, f"forgets a vote on its disk: {before}")

    def voters_of(self, term: "Term", candidate: "NodeId") -> AbstractSet["NodeId"]:
        return self._voters.get((term, candidate), frozenset())

    def on_send(self, node: ObservedNode, send: Send) -> None:
        match send.message:
            case RequestVote(term=term):
                self._check_vote_durable(node, term, node.node_id)
            case RequestVoteResponse(term=term, vote_granted=True):
                self._check_vote_durable(node, term, send.to)
            case PreVote(round=number):
                self._pre_vote_rounds[node.node_id] = number
            case PreVoteResponse(round=number, vote_granted=True):
                self._pre_vote_grants.setdefault((send.to, number), set()).add(node.node_id)
                self.has_granted_pre_vote = True
            case _:
                pass

    def _check_vote_durable(self, node: ObservedNode, term: "Term", candidate: "NodeId") -> None:
        self._record_vote(node, term, candidate)
        durable = node.durable_state.hard_state
        vote = (durable.current_term, durable.voted_for)
        if vote[0] <= term and vote != (term, candidate):
            raise node_violation(ONE_VOTE, node, f"votes for {candidate}; {durable} is durable")

    def _record_vote(self, node: ObservedNode, term: "Term", candidate: "NodeId") -> None:
        first = self._votes.setdefault((node.node_id, term), candidate)
        if first != candidate:
            raise node_violation(
                ONE_VOTE, node, f"votes in term {term} for {candidate} after {first}"
            )

    def on_timeout_now(
        self, node: ObservedNode, send: Send, durable_state: "DurableState | None"
    ) -> None:
        """A leader asks another node, which has that disk, to campaign (§3.10)."""
        message, to = send.message, send.to
        assert type(message) is TimeoutNow, "only those are shown here"
        if not message.needs_space:  # else it needs pre-votes, too
            self._transfer_targets.add((to, message.term + 1))
        member = node.status.configuration.member(to)
        if member is None or not member.is_voter or not member.priority:
            raise node_violation(
                TRANSFER_TARGET_UP_TO_DATE, node, f"asks {to} to lead, which may not"
            )
        if (
            durable_state is None
            or durable_state.hard_state.current_term > node.status.current_term
        ):
            return  # it is gone, or follows another one by now
        if not durable_state.contains(node.memory_log.last):
            raise node_violation(
                TRANSFER_TARGET_UP_TO_DATE,
                node,
                f"asks {to} to lead, which ends with {durable_state.last}",
            )

    def on_became_candidate(self, node: ObservedNode, before: Configuration) -> None:
        """The node has become a candidate, and no operator has ordered it."""
        term = node.status.current_term
        grants = self._pre_vote_grants.get(
            (node.node_id, self._pre_vote_rounds.get(node.node_id, 0)), set()
        )
        is_sent = self.is_transfer_target(node.node_id, term)
        if not is_sent and not has_quorum(before, (grants | {node.node_id}).__contains__):
            raise node_violation(
                PRE_VOTE_QUORUM, node, f"campaigns in term {term}, granted by {grants}"
            )

    def on_elected(self, node: ObservedNode) -> None:
        term = node.status.current_term
        if term in self.leaders:
            raise node_violation(ONE_LEADER, node, f"leads term {term} after {self.leaders[term]}")
        self.leaders[term] = node.node_id
        voters = self.voters_of(term, node.node_id)
        if not has_quorum(node.status.configuration, voters.__contains__):
            raise node_violation(
                ELECTED_BY_QUORUM, node, f"leads term {term} by the votes of {sorted(voters)}"
            )


_RESPONSE_TYPES: Final = (
    AppendEntriesResponse,
    InstallSnapshotResponse,
    ReadIndexResponse,
    RequestVoteResponse,
)


def _capture_state(node: "ObservedCore") -> dict[object, object]:
    known: dict[object, object] = {"standing": node.status.summary}
    for node_id, each in node.status.followers_by_id.items():
        known[node_id] = each.match_index, each.next_index, each.acked_round
    return known | {
        held.path: held.size
        for held in core_container_sizes(node)
        if held.field != "Leader.progress"
    }


class TermChecker:
    """What a node makes of the terms that it hears of, where the world shows what it is told."""

    def __init__(self, config: Config) -> None:
        self._quorum_timeout_us = 2 * config.election_timeout_max_us
        self._stickiness_us = (
            config.election_timeout_min_us
        )  # so long a leader's word binds a voter
        # Of each follower: its term, the leader in it, and when it last heard that.
        self._last_leader_contact: dict[NodeId, tuple[Term, NodeId | None, Micros]] = {}
        self._term_and_leader_before: tuple[Term, NodeId | None] = (
            0,
            None,
        )  # before it hears a candidate
        # What a node knew that hears something of an earlier term; members may come and go with it.
        self._state_before: dict[object, object] = {}
        # Of each leader: its term and configuration, and when each node answered in that.
        self._responses_by_leader: dict[
            NodeId, tuple[Term, Configuration, dict[NodeId, Micros]]
        ] = {}

    def before_message(self, node: "ObservedCore", message: Message) -> None:
        is_late = message.term < node.status.current_term and isinstance(message, _RESPONSE_TYPES)
        self._state_before = _capture_state(node) if is_late else {}
        self._term_and_leader_before = node.status.current_term, node.status.leader

    def on_leader_lost(self, node: ObservedNode) -> None:
        """The node has been told that a peer has died, or has died itself."""
        self._last_leader_contact.pop(node.node_id, None)

    def on_vote_granted(self, node: ObservedNode, candidate: "NodeId", now: "Micros") -> None:
        """The node has granted a candidate something, which no leader has sent."""
        term, leader, heard_at = self._last_leader_contact.get(node.node_id, (0, None, 0))
        if (
            leader is not None
            and (term, leader) == self._term_and_leader_before
            and now - heard_at < self._stickiness_us
        ):
            what = f"supports {candidate} {format_duration(now - heard_at)} after a word of {leader}, which leads"
            raise node_violation(LEADER_STICKINESS, node, what)

    def after_message(
        self, node: "ObservedCore", sender: "NodeId", message: Message, now: "Micros"
    ) -> None:
        role, term, _, _ = node.status.summary
        known = _capture_state(node) if self._state_before else {}
        if any(known.get(what, before) != before for what, before in self._state_before.items()):
            raise node_violation(STALE_TERM_IGNORED, node, f"counts in term {term} {message}")
        # Candidates may not disturb a leader (§4.2.3), and a hung disk cannot store a term.
        is_free = isinstance(message, PreVote | RequestVote) or node.status.disk_has_hung
        if message.term > term and not is_free:
            raise node_violation(ADOPTS_LATEST_TERM, node, f"stays in term {term} after {message}")
        if sender == node.status.leader and message.term == term and not node.status.disk_has_hung:
            if isinstance(message, AppendEntries):
                self._last_leader_contact[node.node_id] = term, sender, now
        elif (
            isinstance(message, RequestVote)
            and not message.is_transfer
            and term > self._term_and_leader_before[0]
        ):
            self.on_vote_granted(node, sender, now)
        is_answer = isinstance(message, AppendEntriesResponse | InstallSnapshotResponse)
        if role is _LEADER and is_answer and message.term == term:
            self._response_times(node)[sender] = now

    def on_leader_timer(self, node: ObservedNode, now: "Micros") -> None:
        answers, since = self._response_times(node), now - self._quorum_timeout_us

        def is_heard(node_id: "NodeId") -> bool:  # from when it is first looked for, at least
            return node_id == node.node_id or answers.setdefault(node_id, now) >= since

        if not has_quorum(node.status.configuration, is_heard):
            raise node_violation(
                CHECK_QUORUM, node, f"leads term {node.status.current_term}, unanswered"
            )

    def _response_times(self, node: ObservedNode) -> dict["NodeId", "Micros"]:
        term, configuration = node.status.current_term, node.status.configuration
        known = self._responses_by_leader.get(node.node_id)
        if known is None or known[0] != term or known[1] is not configuration:
            known = self._responses_by_leader[node.node_id] = (term, configuration, {})
        return known[2]
