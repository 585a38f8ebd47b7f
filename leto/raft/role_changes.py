"""How a node changes its role: the one door between the roles (figure 3.3).

Responsible for what must hold on the way in and out, and for the term and the vote,
which change with the role.

Invariants:
    1. Terms never go back (§3.3).
    2. A node votes once in a term (§3.4): the vote is cleared by a new term only.
    3. Only a candidate of the current term becomes its leader, once.
"""

import attrs

from leto.raft.entries import HardState
from leto.raft.progress import Progress
from leto.raft.roles import (
    LEGAL_TRANSITIONS,
    Candidate,
    Follower,
    Leader,
    PreCandidate,
    PreVoteRound,
    Recovery,
    Role,
)
from leto.raft.state import State
from leto.raft.traces.elections import (
    BecameCandidate,
    BecameFollower,
    BecameLeader,
    BecamePreCandidate,
)
from leto.raft.types import EntryId, NodeId, Term


def become_follower(state: State, term: Term, leader: NodeId | None) -> Follower:
    """Follow in `term`, which is the current one or a later one."""
    assert term >= state.current_term, f"§3.3: term went back: {term} < {state.current_term}"
    if term > state.current_term:
        _set_hard_state(state, attrs.evolve(state.hard_state, current_term=term, voted_for=None))
    if leader is not None:
        state.fast_failover_until = 0
    role = Follower(leader=leader, deadline=state.now + state.election_timeout())
    _enter_role(state, role)
    state.trace(BecameFollower, leader)
    return role


def become_pre_candidate(state: State, pre_vote_round: int) -> PreCandidate:
    """Sound the others out. Neither term nor vote changes (§9.6)."""
    may_count = state.configurations.since(state.commit_index)
    assert any(c.is_voter(state.node_id) for c in may_count), "only a voter campaigns"
    before = state.role
    role = PreCandidate(
        pre_vote=PreVoteRound(round=pre_vote_round, grants={state.node_id}),
        since=state.now,
        deadline=state.now + state.campaign_timeout(),
    )
    if isinstance(before, PreCandidate):
        role.since = before.since
    elif isinstance(before, Follower) and before.leaderless_since is not None:
        role.since = before.leaderless_since
    _enter_role(state, role)
    state.trace(BecamePreCandidate)
    return role


def become_candidate(state: State, recovery: Recovery | None = None) -> Candidate:
    """Begin a new term and vote for oneself (§3.4)."""
    term = state.current_term + 1
    _set_hard_state(
        state, attrs.evolve(state.hard_state, current_term=term, voted_for=state.node_id)
    )
    role = Candidate(
        deadline=state.now + state.campaign_timeout(),
        own_vote_seq=state.write_queue.hard_state_seq,
        recovery=recovery,
    )
    _enter_role(state, role)
    state.trace(BecameCandidate)
    return role


def become_leader(state: State) -> Leader:
    """Lead the term that was won."""
    assert isinstance(state.role, Candidate), "§3.4: only a candidate is elected"
    assert state.hard_state.voted_for == state.node_id, "§3.4: it voted for itself"
    next_index = state.log.last.index + 1
    role = Leader(
        noop_index=next_index,
        heartbeat_deadline=state.now + state.config.heartbeat_interval_us,
        progress={
            member.node_id: Progress(member.node_id, next_index, last_ack_at=state.now)
            for member in state.configuration.everyone
            if member.node_id != state.node_id
        },
    )
    _enter_role(state, role)
    state.trace(BecameLeader, next_index)
    return role


def _enter_role(state: State, role: Role) -> None:
    before = state.role
    assert type(role) in LEGAL_TRANSITIONS[type(before)], (
        f"figure 3.3: {before.name} -> {role.name}"
    )
    state.role = role


def _set_hard_state(state: State, hard_state: HardState) -> None:
    before = state.hard_state
    assert hard_state.current_term > before.current_term or before.voted_for is None, (
        f"§3.4: one vote a term: {before} -> {hard_state}"
    )
    assert hard_state.current_term >= before.current_term, "§3.3: terms never go back"
    state.hard_state = hard_state
    state.write_queue.record_hard_state(hard_state)


def vote_for(state: State, candidate: NodeId, last: EntryId) -> None:
    """Give the term's one vote to a candidate whose log ends with `last`."""
    assert isinstance(state.role, Follower), "§3.4: a candidate has voted for itself"
    assert last >= state.log.last, f"§3.6.1: its log ends with {last}, ours with {state.log.last}"
    _set_hard_state(state, attrs.evolve(state.hard_state, voted_for=candidate))
