"""Forced recovery: continuing with the surviving nodes after a quorum is permanently lost.

Raft cannot distinguish lost nodes from unreachable ones, so only an operator can decide that this
is safe. The dissertation has no such mechanism.

The node starts a new term and requests votes from the survivors, which apply the normal voting
rules, including lease promises. When all of them have voted for it, the node becomes leader and
appends a configuration of the survivors, marked as forced. If that does not happen, only the term
has changed, and the request is rejected. Entries that only the lost nodes stored are lost.

Invariants:
    1. A node that may still be in contact with a quorum forces nothing.
    2. Every survivor voted for the node in the term in which it forces the configuration. So no
       survivor had a more up-to-date log (§3.6.1) or a later term, and two recoveries that share a
       survivor never succeed in the same term. Recoveries with disjoint survivors create two
       clusters; only the operator can prevent that.
    3. A candidate that gets the votes of a quorum becomes a normal leader, and forces nothing.
"""

import attrs

from leto.raft.actions import Answer, Refusal, Refused
from leto.raft.configuration import Configuration, Member, MemberRole
from leto.raft.election import start_leading, start_recovery
from leto.raft.entries import Command, Entry, Payload
from leto.raft.events import ConfigurationForced
from leto.raft.log_updates import extend_log
from leto.raft.roles import Candidate, Follower, PreCandidate, Recovery
from leto.raft.state import State
from leto.raft.traces.cluster import QuorumGivenUp, SurvivorsAsked
from leto.raft.types import EntryId, Micros, NodeId, RequestId


def on_configuration_forced(state: State, event: ConfigurationForced) -> None:
    """Start a forced recovery by requesting the survivors' votes, or reject the request."""
    request_id, survivors, leaderless_since = (
        event.request_id,
        event.survivors,
        without_quorum_since(state),
    )
    rejection = _check_survivors(state, survivors, event.learners)
    if isinstance(state.role, Candidate) and state.role.recovery is not None:
        _reject(state, request_id, Refusal.CHANGE_PENDING)  # another recovery is in progress
    elif leaderless_since is None:
        _reject(state, request_id, Refusal.QUORUM_ALIVE)
    elif rejection is not None:
        _reject(state, request_id, rejection)
    else:
        state.trace(SurvivorsAsked, survivors)
        start_recovery(
            state,
            Recovery(
                request_id=request_id,
                survivors=survivors,
                leaderless_since=leaderless_since,
                command=event.command,
                lineage=event.lineage or state.configuration.lineage,
                learners=event.learners,
            ),
        )


def force_if_all_voted(state: State, candidate: Candidate) -> None:
    """Append the forced configuration and become leader, if every survivor has granted its vote."""
    recovery = candidate.recovery
    if recovery is None or not candidate.votes.issuperset(recovery.survivors):
        return
    candidate.recovery = None
    state.trace(QuorumGivenUp, recovery.survivors)
    # The command comes first, so every log that has the configuration also has the command.
    payloads: list[Payload] = [] if recovery.command is None else [Command(recovery.command)]
    configuration = _forced_configuration(state, recovery)
    payloads.append(attrs.evolve(configuration, lineage=recovery.lineage))
    entries = tuple(
        Entry(EntryId(state.current_term, index), payload)
        for index, payload in enumerate(payloads, state.log.last.index + 1)
    )
    # The configuration takes effect at once (§4.1), so the lost nodes never become followers.
    extend_log(state, entries)
    state.proposals.append((entries[-1].id, recovery.request_id))
    start_leading(state)


def on_candidacy_ended(state: State, candidate: Candidate) -> None:
    """Reject the unfinished recovery request, if any, of a node that is no longer a candidate."""
    if candidate.recovery is None:
        return
    if state.failed:
        refusal = Refusal.FAILED
    else:  # if there is a leader, perhaps this node (invariant 3), it has a quorum
        refusal = Refusal.SURVIVOR_SILENT if state.leader is None else Refusal.QUORUM_ALIVE
    _reject(state, candidate.recovery.request_id, refusal)


def _reject(state: State, request_id: RequestId, refusal: Refusal) -> None:
    state.actions.append(Answer(request_id, Refused(refusal, state.leader)))


def without_quorum_since(state: State) -> Micros | None:
    """Return when this node lost its leader, or None if it is too early to force a recovery.

    The node must have been without a leader for the maximum election timeout, and any promise not
    to vote during a leader's lease must have expired.
    """
    match state.role:
        case PreCandidate(since=since):
            pass  # its pre-votes have not reached a quorum
        case Follower(leaderless_since=int(since)):
            pass  # it has timed out, but its role or priority forbids a campaign
        case _:
            return None
    is_long_enough = state.now - since >= state.config.election_timeout_max_us
    # §6.4.1: the lease promise also forbids voting for itself.
    return since if is_long_enough and state.now >= state.promised_until else None


def _check_survivors(
    state: State, survivors: tuple[NodeId, ...], learners: tuple[NodeId, ...]
) -> Refusal | None:
    """Return why these survivors cannot form a cluster led by this node, or None if they can."""
    members = _known_survivors(state, survivors)
    if len(members) < len(set(survivors)):
        return Refusal.NOT_A_MEMBER
    if any(member.role is MemberRole.SPLITTING for member in members):
        return Refusal.SPLIT_PENDING  # a splitting member may drop acknowledged entries
    if not Configuration(members).has_distinct_members:
        return Refusal.ALREADY_MEMBER  # a member and its replacement share a name or address
    will_vote = state.node_id in survivors and state.node_id not in learners
    return None if will_vote else Refusal.CANNOT_LEAD


def _forced_configuration(state: State, recovery: Recovery) -> Configuration:
    """Return a configuration in which every survivor is a voter, unless the request exempts it.

    That includes learners and outgoing voters, which may be the only nodes left. Splitting members
    stay in the configuration unchanged, because they may still need to learn that the split entry
    is committed.
    """
    survivors = [
        attrs.evolve(member, role=MemberRole.LEARNER)
        if member.node_id in recovery.learners
        else _as_voter(state, member)
        for member in _known_survivors(state, recovery.survivors)
    ]
    splitting = [m for m in state.configuration.members if m.role is MemberRole.SPLITTING]
    return Configuration((*survivors, *splitting), is_forced=True)


def _known_survivors(state: State, survivors: tuple[NodeId, ...]) -> tuple[Member, ...]:
    """Return the `Member` of each survivor that this node knows as a possible member."""
    # Include nodes whose removal may be uncommitted: it can be rolled back (§4.1), and they may be
    # the only nodes left.
    possible = state.configurations.possible_members(state.commit_index)
    return tuple(member for member in possible.values() if member.node_id in survivors)


def _as_voter(state: State, member: Member) -> Member:
    """Return a copy of `member` as a voter; if it is this node, with a priority of at least 1."""
    # This node must be able to lead after a restart, so the recovery overrides priority 0.
    priority = max(member.priority, 1) if member.node_id == state.node_id else member.priority
    return attrs.evolve(member, role=MemberRole.VOTER, priority=priority)
