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
from leto_sim.checkers.log import FOUNDING
from leto_sim.checkers.memory import holdings_of
from leto_sim.checkers.observed import Observed, violated
from leto_sim.world.time import duration

if TYPE_CHECKING:
    from leto.raft.entries import HardState
    from leto.raft.types import EntryId, Micros, NodeId, Term
    from leto_sim.checkers.memory import Core
    from leto_sim.checkers.recovery import Forcing
    from leto_sim.world.log_on_disk import Platter

ONE_LEADER: Final = "a term has at most one leader"
ONE_VOTE: Final = "a node votes once in a term"
ELECTED: Final = "a leader is elected by the votes of a quorum"
BEGUN_BY_A_CANDIDATE: Final = "a term begins with a candidate"
UP_TO_DATE: Final = "a vote goes only to a candidate whose log is up to date"
PRE_VOTES: Final = "a candidate has the pre-votes of a quorum, or is sent by the leader"
SUCCESSOR: Final = "a leader hands over only to a voter that holds its whole log"
EARLIER_TERM: Final = "what was said in an earlier term counts for nothing"
LATEST_TERM: Final = "a node that has heard of a later term is in it"
BOUND: Final = "a voter that follows a live leader elects no other"
ANSWERED: Final = "a leader that no quorum answers steps down"
_LEADER: Final = RoleName.LEADER  # looked up once


class Elections:
    def __init__(self) -> None:
        self.leaders: dict[Term, NodeId] = {}
        self._votes: dict[tuple[NodeId, Term], NodeId] = {}  # a node without its disk is a new one
        self._voters: dict[tuple[Term, NodeId], set[NodeId]] = {}  # durable, by candidate
        self._candidates: dict[Term, dict[NodeId, EntryId]] = {}  # and where their logs ended
        self._known: dict[NodeId, tuple[Term, NodeId | None]] = {}  # term and vote of each node
        self._rounds: dict[NodeId, int] = {}  # the latest round of pre-votes
        self._grants: dict[tuple[NodeId, int], set[NodeId]] = {}
        self.has_granted = False  # a pre-vote, since this was last set
        self._successors: set[tuple[NodeId, Term]] = set()  # sent by a leader

    def was_sent(self, node_id: "NodeId", term: "Term") -> bool:
        """Whether a leader has asked this node to lead in its place, in that term."""
        return (node_id, term) in self._successors

    def forced(self, forcing: "Forcing") -> None:
        self.leaders = {t: n for t, n in self.leaders.items() if not forcing.is_new(t)}

    def moved(self, node: Observed, old: Self) -> None:
        """A node brings its term and its vote from another group, where that term has begun."""
        term = node.status.current_term
        self._candidates[term] = old._candidates.get(term, {}) | self._candidates.get(term, {})
        if node.node_id in old._known:
            self._known[node.node_id] = old._known[node.node_id]

    def write_issued(self, node: Observed, hard_state: "HardState") -> None:
        term, voted_for = hard_state.current_term, hard_state.voted_for
        if self._known.get(node.node_id) == (term, voted_for) and voted_for != node.node_id:
            return  # something else has changed; a candidate may have lost its vote, and found more
        self._known[node.node_id] = term, voted_for
        own = node.memory.last
        if voted_for == node.node_id:
            self._candidates.setdefault(term, {})[voted_for] = own
            return
        candidates = self._candidates.get(term, {})
        is_founding = term == FOUNDING.term and own == BEFORE_LOG
        if term and not candidates and not is_founding:
            raise violated(BEGUN_BY_A_CANDIDATE, node, f"enters term {term}, which has none")
        if voted_for is None:
            return
        last = candidates.get(voted_for)
        if last is None:
            raise violated(BEGUN_BY_A_CANDIDATE, node, f"votes in term {term} for {voted_for}")
        if last < own:
            raise violated(UP_TO_DATE, node, f"has {own}, and votes for {voted_for} with {last}")

    def became_durable(self, node: Observed, hard_state: "HardState") -> None:
        """Term and vote are replaced on the disk. `node.platter` still holds the old ones."""
        before, term = node.platter.hard_state, hard_state.current_term
        if term < before.current_term:
            raise violated(ONE_VOTE, node, f"forgets its term: {before} -> {hard_state}")
        if hard_state.voted_for is not None:
            self._voted(node, term, hard_state.voted_for)
            self._voters.setdefault((term, hard_state.voted_for), set()).add(node.node_id)
        elif term == before.current_term and before.voted_for is not None:
            raise violated(ONE_VOTE, node, f"forgets a vote on its disk: {before}")

    def voters_of(self, term: "Term", candidate: "NodeId") -> AbstractSet["NodeId"]:
        return self._voters.get((term, candidate), frozenset())

    def sent(self, node: Observed, send: Send) -> None:
        match send.message:
            case RequestVote(term=term):
                self._gave(node, term, node.node_id)
            case RequestVoteResponse(term=term, vote_granted=True):
                self._gave(node, term, send.to)
            case PreVote(round=number):
                self._rounds[node.node_id] = number
            case PreVoteResponse(round=number, vote_granted=True):
                self._grants.setdefault((send.to, number), set()).add(node.node_id)
                self.has_granted = True
            case _:
                pass

    def _gave(self, node: Observed, term: "Term", candidate: "NodeId") -> None:
        self._voted(node, term, candidate)
        durable = node.platter.hard_state
        vote = (durable.current_term, durable.voted_for)
        if vote[0] <= term and vote != (term, candidate):
            raise violated(ONE_VOTE, node, f"votes for {candidate}; {durable} is durable")

    def _voted(self, node: Observed, term: "Term", candidate: "NodeId") -> None:
        first = self._votes.setdefault((node.node_id, term), candidate)
        if first != candidate:
            raise violated(ONE_VOTE, node, f"votes in term {term} for {candidate} after {first}")

    def hands_over(self, node: Observed, send: Send, platter: "Platter | None") -> None:
        """A leader asks another node, which has that disk, to campaign (§3.10)."""
        message, to = send.message, send.to
        assert type(message) is TimeoutNow, "only those are shown here"
        if not message.needs_room:  # else it needs pre-votes, too
            self._successors.add((to, message.term + 1))
        member = node.status.configuration.member(to)
        if member is None or not member.is_voter or not member.priority:
            raise violated(SUCCESSOR, node, f"asks {to} to lead, which may not")
        if platter is None or platter.hard_state.current_term > node.status.current_term:
            return  # it is gone, or follows another one by now
        if not platter.holds(node.memory.last):
            raise violated(SUCCESSOR, node, f"asks {to} to lead, which ends with {platter.last}")

    def campaigned(self, node: Observed, before: Configuration) -> None:
        """The node has become a candidate, and no operator has ordered it."""
        term = node.status.current_term
        grants = self._grants.get((node.node_id, self._rounds.get(node.node_id, 0)), set())
        is_sent = self.was_sent(node.node_id, term)
        if not is_sent and not has_quorum(before, (grants | {node.node_id}).__contains__):
            raise violated(PRE_VOTES, node, f"campaigns in term {term}, granted by {grants}")

    def elected(self, node: Observed) -> None:
        term = node.status.current_term
        if term in self.leaders:
            raise violated(ONE_LEADER, node, f"leads term {term} after {self.leaders[term]}")
        self.leaders[term] = node.node_id
        voters = self.voters_of(term, node.node_id)
        if not has_quorum(node.status.configuration, voters.__contains__):
            raise violated(ELECTED, node, f"leads term {term} by the votes of {sorted(voters)}")


_ANSWERS: Final = (
    AppendEntriesResponse,
    InstallSnapshotResponse,
    ReadIndexResponse,
    RequestVoteResponse,
)


def _knowledge(node: "Core") -> dict[object, object]:
    known: dict[object, object] = {"standing": node.status.standing}
    for node_id, each in node.status.followers_by_id.items():
        known[node_id] = each.match_index, each.next_index, each.acked_round
    return known | {
        held.path: held.size for held in holdings_of(node) if held.place != "Leader.progress"
    }


class Terms:
    """What a node makes of the terms that it hears of, where the world shows what it is told."""

    def __init__(self, config: Config) -> None:
        self._patience_us = 2 * config.election_timeout_max_us
        self._bound_us = config.election_timeout_min_us  # so long a leader's word binds a voter
        # Of each follower: its term, the leader in it, and when it last heard that.
        self._followed: dict[NodeId, tuple[Term, NodeId | None, Micros]] = {}
        self._following: tuple[Term, NodeId | None] = 0, None  # before it hears a candidate
        # What a node knew that hears something of an earlier term; members may come and go with it.
        self._before: dict[object, object] = {}
        # Of each leader: its term and configuration, and when each node answered in that.
        self._answered: dict[NodeId, tuple[Term, Configuration, dict[NodeId, Micros]]] = {}

    def hears(self, node: "Core", message: Message) -> None:
        is_late = message.term < node.status.current_term and isinstance(message, _ANSWERS)
        self._before = _knowledge(node) if is_late else {}
        self._following = node.status.current_term, node.status.leader

    def leader_lost(self, node: Observed) -> None:
        """The node has been told that a peer has died, or has died itself."""
        self._followed.pop(node.node_id, None)

    def elects(self, node: Observed, candidate: "NodeId", now: "Micros") -> None:
        """The node has granted a candidate something, which no leader has sent."""
        term, leader, heard_at = self._followed.get(node.node_id, (0, None, 0))
        if (
            leader is not None
            and (term, leader) == self._following
            and now - heard_at < self._bound_us
        ):
            what = f"supports {candidate} {duration(now - heard_at)} after a word of {leader}, which leads"
            raise violated(BOUND, node, what)

    def heard(self, node: "Core", sender: "NodeId", message: Message, now: "Micros") -> None:
        role, term, _, _ = node.status.standing
        known = _knowledge(node) if self._before else {}
        if any(known.get(what, before) != before for what, before in self._before.items()):
            raise violated(EARLIER_TERM, node, f"counts in term {term} {message}")
        # Candidates may not disturb a leader (§4.2.3), and a hung disk cannot store a term.
        is_free = isinstance(message, PreVote | RequestVote) or node.status.disk_has_hung
        if message.term > term and not is_free:
            raise violated(LATEST_TERM, node, f"stays in term {term} after {message}")
        if sender == node.status.leader and message.term == term and not node.status.disk_has_hung:
            if isinstance(message, AppendEntries):
                self._followed[node.node_id] = term, sender, now
        elif (
            isinstance(message, RequestVote)
            and not message.is_transfer
            and term > self._following[0]
        ):
            self.elects(node, sender, now)
        is_answer = isinstance(message, AppendEntriesResponse | InstallSnapshotResponse)
        if role is _LEADER and is_answer and message.term == term:
            self._answers(node)[sender] = now

    def woken(self, node: Observed, now: "Micros") -> None:
        answers, since = self._answers(node), now - self._patience_us

        def is_heard(node_id: "NodeId") -> bool:  # from when it is first looked for, at least
            return node_id == node.node_id or answers.setdefault(node_id, now) >= since

        if not has_quorum(node.status.configuration, is_heard):
            raise violated(ANSWERED, node, f"leads term {node.status.current_term}, unanswered")

    def _answers(self, node: Observed) -> dict["NodeId", "Micros"]:
        term, configuration = node.status.current_term, node.status.configuration
        known = self._answered.get(node.node_id)
        if known is None or known[0] != term or known[1] is not configuration:
            known = self._answered[node.node_id] = (term, configuration, {})
        return known[2]
