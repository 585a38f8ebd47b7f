"""Cluster membership changes on the leader (chapter 4).

This module validates and proposes changes, completes joint consensus, promotes joining members, and
handles removals, including the leader's own. `leto.raft.configuration` computes the new
configurations, and `leto.raft.log_updates` makes them effective.

Invariants:
    1. At most one configuration is uncommitted at a time (§4.1), and joint consensus is completed
       before the next change (§4.3).
    2. A leader proposes no change until it has committed an entry of its own term. Otherwise two
       leaders could commit conflicting single-server changes (raft-dev, 2015-07).
"""

from typing import assert_never

from leto.raft.actions import Answer, Refusal, Refused
from leto.raft.configuration import (
    AddMember,
    ChangeAddress,
    ChangeLease,
    ChangePriority,
    ChangeRole,
    Configuration,
    ConfigurationChange,
    Member,
    MemberRole,
    RemoveMember,
)
from leto.raft.entries import Entry
from leto.raft.events import ChangeRequested
from leto.raft.leases import LEASE_MAX_US, shorten_leases
from leto.raft.log_updates import extend_log
from leto.raft.progress import Mode, Progress
from leto.raft.roles import Leader
from leto.raft.snapshots import lacks_initial_snapshot
from leto.raft.state import State
from leto.raft.traces.cluster import MemberPromoted
from leto.raft.types import EntryId, Micros


def on_change_requested(state: State, event: ChangeRequested) -> None:
    """Append a configuration with the requested changes, or reject the request."""
    refusal = _check_change_request(state, event.changes)
    if refusal is not None:
        state.actions.append(Answer(event.request_id, Refused(refusal, state.leader)))
        return
    leader = state.role
    assert isinstance(leader, Leader), "only a leader passes the check above"
    entry_id = _propose_configuration(state, leader, state.configuration.changed(event.changes))
    if state.configuration.is_joint:
        leader.joint_request = event.request_id  # answered when C_new is committed
    else:
        state.proposals.append((entry_id, event.request_id))


def leave_joint(state: State, leader: Leader) -> None:
    """Propose C_new once the joint configuration C_old,new is committed (§4.3).

    Any leader does this, so a change is completed even if the leader that started it has failed.
    """
    if not state.configuration.is_joint or _check_ready_for_change(state, leader) is not None:
        return
    entry_id = _propose_configuration(state, leader, state.configuration.left())
    if leader.joint_request is not None:
        state.proposals.append((entry_id, leader.joint_request))
        leader.joint_request = None


def promote_caught_up_members(state: State, leader: Leader, previous_heartbeat_at: Micros) -> None:
    """Promote a joining member to voter if it has caught up (§4.2.1).

    This runs at every heartbeat, and each heartbeat interval is one catch-up round. A member has
    caught up if it responded during the round, and stores all entries up to `catch_up_to`, which is
    where the leader's log ended when the round began.
    """
    for progress in leader.progress.values():
        member = state.configuration.member(progress.node_id)
        if member is None or member.role is not MemberRole.JOINING:
            continue
        caught_up = (
            progress.mode is Mode.REPLICATE
            and progress.catch_up_to
            and progress.match_index >= progress.catch_up_to
            and progress.last_ack_at >= previous_heartbeat_at
        )
        promotion = (ChangeRole(member.node_id, MemberRole.VOTER),)
        if caught_up and _check_change_request(state, promotion) is None:
            state.trace(MemberPromoted, member.node_id)
            _propose_configuration(state, leader, state.configuration.changed(promotion))
        progress.catch_up_to = state.log.last.index


def is_removed(state: State, leader: Leader) -> bool:
    """Return whether this leader's removal or demotion is committed (§4.2.2).

    A learner that was elected as a last resort first commits its no-op, so that voters can win.
    """
    return not state.configuration.is_voter(state.node_id) and state.commit_index >= max(
        state.configurations.effective_index, leader.noop_index
    )


def drop_removed_members(state: State, leader: Leader) -> None:
    """Stop replicating to removed members that know of their removal or have timed out.

    Also update `leader.is_changing_membership`, which says whether a change needs further work.
    """
    departed = [p.node_id for p in leader.progress.values() if _has_departed(state, p)]
    for node_id in departed:
        del leader.progress[node_id]
    leader.is_changing_membership = (
        state.configuration.is_joint
        or not state.configuration.is_voter(state.node_id)
        or any(progress.leaving_since is not None for progress in leader.progress.values())
    )


def _has_departed(state: State, progress: Progress) -> bool:
    """Return whether a follower's removal is committed and replication to it can stop.

    The leader continues until it has sent the follower that commit index, or for one election
    timeout.
    """
    if progress.leaving_since is None or state.configuration.member(progress.node_id) is not None:
        return False
    removal_index = state.configurations.effective_index
    if removal_index > state.commit_index:
        return False  # the removal can still be rolled back
    is_notified = progress.match_index >= removal_index and progress.commit_sent >= removal_index
    return is_notified or state.now - progress.leaving_since > state.config.election_timeout_max_us


def _propose_configuration(state: State, leader: Leader, configuration: Configuration) -> EntryId:
    """Append a configuration entry to the leader's log, and return its id."""
    assert state.commit_index >= leader.noop_index, (
        "a leader must first commit an entry of its term"
    )
    assert state.configurations.effective_index <= state.commit_index, (
        "§4.1: the previous configuration must be committed"
    )
    shorten_leases(state, leader, configuration.lease_us)
    entry_id = EntryId(state.current_term, state.log.last.index + 1)
    extend_log(state, (Entry(entry_id, configuration),))
    return entry_id


def _check_change_request(state: State, changes: tuple[ConfigurationChange, ...]) -> Refusal | None:
    """Return why this node cannot propose `changes` now, or None if it can.

    A single node whose state machine did not start empty must first take a snapshot, from which new
    members get that data.
    """
    if not isinstance(state.role, Leader):
        return Refusal.NOT_LEADER
    if lacks_initial_snapshot(state):
        return Refusal.LEADER_NOT_READY
    refusal = _check_ready_for_change(state, state.role)
    if refusal is None and state.configuration.is_joint:
        refusal = Refusal.CHANGE_PENDING
    return refusal if refusal is not None else _check_changes(state.configuration, changes)


def _check_ready_for_change(state: State, leader: Leader) -> Refusal | None:
    """Return why the leader cannot append any configuration yet, or None if it can."""
    if state.commit_index < leader.noop_index:
        return Refusal.LEADER_NOT_READY  # first commit an entry of this term
    if state.configurations.effective_index > state.commit_index:
        return Refusal.CHANGE_PENDING  # one change at a time
    return Refusal.TRANSFER_PENDING if leader.leadership_transfer is not None else None


def _check_changes(
    configuration: Configuration, changes: tuple[ConfigurationChange, ...]
) -> Refusal | None:
    """Return why applying `changes` in order would be invalid, or None if it is valid."""
    before = configuration.members
    for change in changes:
        refusal = _check_change(configuration, change)
        if refusal is not None:
            return refusal
        if isinstance(change, ChangeRole) and not _may_take_role(configuration, change):
            return Refusal.SPLIT_PENDING
        configuration = configuration.with_change(change)
    if not all(_is_storable(member) for member in configuration.members if member not in before):
        return Refusal.INVALID_MEMBER
    if not configuration.voters:
        return Refusal.LAST_VOTER
    has_eligible_leader = any(
        member.is_voter and member.priority > 0 for member in configuration.members
    )
    return None if has_eligible_leader else Refusal.NOBODY_TO_LEAD


def _is_storable(member: Member) -> bool:
    """Return whether `leto.wire` can encode the member. If not, its entry would stop every node."""
    try:
        text_bytes = max(len(member.name.encode()), len(member.address.encode()))
    except UnicodeEncodeError:
        return False
    return 0 <= member.node_id < 1 << 64 and 0 <= member.priority < 1 << 32 and text_bytes < 1 << 16


def _check_change(configuration: Configuration, change: ConfigurationChange) -> Refusal | None:
    """Return why a single change is invalid for `configuration`, or None if it is valid."""
    match change:
        case AddMember(member=member):
            return Refusal.ALREADY_MEMBER if _conflicts_with_member(configuration, member) else None
        case ChangeAddress(node_id=node_id, address=address):
            if configuration.member(node_id) is None:
                return Refusal.NOT_A_MEMBER
            is_address_taken = any(m.address == address for m in configuration.members)
            return Refusal.ALREADY_MEMBER if is_address_taken else None
        case ChangeLease(lease_us=lease_us):
            # Voters cap their promises at the maximum, so a longer lease would be unsafe.
            return None if 0 <= lease_us <= LEASE_MAX_US else Refusal.LEASE_TOO_LONG
        case (
            ChangeRole(node_id=node_id)
            | ChangePriority(node_id=node_id)
            | RemoveMember(node_id=node_id)
        ):
            return Refusal.NOT_A_MEMBER if configuration.member(node_id) is None else None
        case _:
            assert_never(change)


def _may_take_role(configuration: Configuration, change: ChangeRole) -> bool:
    """Return whether the role change is allowed: a splitting member may only become a learner.

    A splitting member is about to leave for a new shard's cluster. It must not get a vote, because
    it may drop entries that it has acknowledged.
    """
    return change.node_id not in configuration.splitting or change.role is MemberRole.LEARNER


def _conflicts_with_member(configuration: Configuration, new_member: Member) -> bool:
    """Return whether an existing member has the same id, name or address as `new_member`."""
    return any(
        m.node_id == new_member.node_id
        or m.name == new_member.name
        or m.address == new_member.address
        for m in configuration.members
    )
