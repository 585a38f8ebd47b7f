"""Transitions between roles (figure 3.3), and updates of the term and the vote.

Every role change goes through these functions, which assert its preconditions.

Invariants:
    1. The term never decreases (§3.3).
    2. A node votes at most once in a term (§3.4): only a new term clears the vote.
    3. Only a candidate of the current term becomes its leader, and only once.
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
    """Become a follower of `leader` (None if unknown) in `term`. A new term clears the vote.

    A known leader also ends a fast failover, the period of short election timeouts after the
    previous leader's process died.
    """
    assert term >= state.current_term, f"§3.3: term went back: {term} < {state.current_term}"
    if term > state.current_term:
        _set_hard_state(state, attrs.evolve(state.hard_state, current_term=term, voted_for=None))
    if leader is not None:
        state.fast_failover_since, state.late_vote_us = None, 0
    role = Follower(leader=leader, deadline=state.now + state.election_timeout())
    _enter_role(state, role)
    state.trace(BecameFollower, leader)
    return role


def become_pre_candidate(state: State, pre_vote_round: int) -> PreCandidate:
    """Become a pre-candidate, without changing the term or the vote (§9.6).

    `role.since` is when the node lost its leader, so it is carried over from the previous role.
    """
    configurations = state.configurations.since(state.commit_index)
    was_voter = any(c.is_voter(state.node_id) for c in configurations)
    assert was_voter or state.configuration.member(state.node_id), "a removed node never campaigns"
    previous_role = state.role
    role = PreCandidate(
        pre_vote=PreVoteRound(round=pre_vote_round, grants={state.node_id}),
        since=state.now,
        deadline=state.now + state.campaign_timeout(),
    )
    if isinstance(previous_role, PreCandidate):
        role.since = previous_role.since
    elif isinstance(previous_role, Follower) and previous_role.leaderless_since is not None:
        role.since = previous_role.leaderless_since
    _enter_role(state, role)
    state.trace(BecamePreCandidate)
    return role


def become_candidate(state: State, recovery: Recovery | None = None) -> Candidate:
    """Become a candidate: increment the term, and vote for this node (§3.4)."""
    term = state.current_term + 1
    _set_hard_state(
        state, attrs.evolve(state.hard_state, current_term=term, voted_for=state.node_id)
    )
    role = Candidate(
        deadline=state.now + state.election_timeout(),
        own_vote_seq=state.write_queue.hard_state_seq,
        recovery=recovery,
    )
    _enter_role(state, role)
    state.trace(BecameCandidate)
    return role


def become_leader(state: State) -> Leader:
    """Become the leader of the current term, and initialize the progress of every follower."""
    assert isinstance(state.role, Candidate), "§3.4: only a candidate is elected"
    assert state.hard_state.voted_for == state.node_id, "§3.4: a candidate votes for itself"
    state.late_vote_us = 0
    next_index = state.log.last.index + 1
    role = Leader(
        noop_index=next_index,
        heartbeat_deadline=state.now + state.config.heartbeat_interval_us,
        leased_until=state.now,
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
    """Set the node's role, asserting that the transition is legal."""
    previous_role = state.role
    assert type(role) in LEGAL_TRANSITIONS[type(previous_role)], (
        f"figure 3.3: illegal role change {previous_role.name} -> {role.name}"
    )
    state.role = role


def _set_hard_state(state: State, hard_state: HardState) -> None:
    """Update the term and the vote, and queue their write."""
    previous = state.hard_state
    assert hard_state.current_term > previous.current_term or previous.voted_for is None, (
        f"§3.4: one vote a term: {previous} -> {hard_state}"
    )
    assert hard_state.current_term >= previous.current_term, "§3.3: terms never go back"
    state.hard_state = hard_state
    state.write_queue.record_hard_state(hard_state)


def vote_for(state: State, candidate: NodeId, candidate_last: EntryId) -> None:
    """Record this term's vote for `candidate`, whose last log entry is `candidate_last`."""
    assert isinstance(state.role, Follower), "§3.4: a candidate has voted for itself"
    assert candidate_last >= state.log.last, (
        f"§3.6.1: its log ends with {candidate_last}, ours with {state.log.last}"
    )
    _set_hard_state(state, attrs.evolve(state.hard_state, voted_for=candidate))
