"""Leader election with pre-vote (§3.4, §3.6.1, §9.6).

This module decides when a node campaigns and which candidate it votes for. The role transitions
themselves are in `leto.raft.role_changes`.

A voter is *bound* to a leader while it follows a live leader (§4.2.3), or while its lease promise
lasts: after acknowledging a leader, it withholds its vote for the lease duration, measured by its
own clock (§6.4.1).

In a *fast failover*, the voters know at about the same time that the leader is gone: its process
has died, or their lease promises have ended. They campaign in the order of their *rank*, a few
milliseconds apart. On a slow network these campaigns overlap, so a voter that grants a pre-vote to
a better candidate also yields to it. Otherwise both would win their pre-votes and split the vote.

Invariants:
    1. A node votes only for a candidate whose log is at least as up to date as its own (§3.6.1),
       and sends the vote only once it is durable (§3.8).
    2. RequestVote is sent only once the candidate's term, its own vote and the log that it
       advertises are durable.
    3. A voter with unapplied committed entries lets others campaign first, for at most one election
       timeout. As leader, it could serve no commands until it had applied them.
    4. A bound voter does not vote, campaign or adopt a candidate's term, except in a leadership
       transfer (§3.10).
    5. A voter with priority 0 never campaigns if it knows that this priority is committed.
       Otherwise it campaigns only as a last resort.
    6. A learner campaigns only as a last resort, if a candidate's log promotes it.
"""

from collections.abc import Callable, Iterable

from leto.raft.configuration import Configuration, Member
from leto.raft.entries import Entry, Noop
from leto.raft.events import PeerGone
from leto.raft.leases import begin_round
from leto.raft.log_updates import extend_log
from leto.raft.messages import PreVote, PreVoteResponse, RequestVote, RequestVoteResponse
from leto.raft.progress import Mode
from leto.raft.role_changes import (
    become_candidate,
    become_follower,
    become_leader,
    become_pre_candidate,
    vote_for,
)
from leto.raft.roles import Candidate, Follower, Leader, PreCandidate, PreVoteRound, Recovery
from leto.raft.slow_disks import extra_election_us
from leto.raft.state import State
from leto.raft.traces import Reason, Record
from leto.raft.traces.elections import (
    CampaignPutOff,
    ElectionTimedOut,
    LeaderDied,
    PreVoteAsked,
    PreVoteCounted,
    PreVoteGranted,
    PreVoteRefused,
    VoteAsked,
    VoteCounted,
    VoteGranted,
    VoteRefused,
)
from leto.raft.types import BEFORE_LOG, EntryId, Micros, NodeId

FAILOVER_STEP_US = 10_000
"""The interval between the campaigns of successive voters after the leader's process has died.

It is longer than a pre-vote takes in one data centre, but far shorter than an election timeout.
"""


def on_election_timer(state: State, role: Follower | PreCandidate | Candidate) -> None:
    """On an election timeout, start a pre-vote, or postpone it if the node must wait.

    A timeout in a forced recovery aborts the recovery instead. The node must wait if its disk has
    hung, if it is not an eligible voter, if it has promised not to vote during the leader's lease
    (`promised_until`), or if it has committed entries to apply first. An ineligible follower
    records in `postponed_since` when it lost its leader, which a forced recovery later checks.
    """
    if state.now < role.deadline:
        return
    is_writing_vote = state.write_queue.hard_state_seq > state.write_queue.written_seq
    if is_writing_vote and state.leader is None and not state.disk_has_hung:
        role.deadline = state.now + state.election_timeout()  # its vote has not even left yet
        return
    if isinstance(role, Candidate) and role.recovery is not None:
        _abort_recovery(state, role.recovery)
        return
    disk_has_hung = state.disk_has_hung
    if disk_has_hung or not _may_campaign(state, role):
        if isinstance(role, Follower) and role.leader is not None and not disk_has_hung:
            # Forget the silent leader, so that clients are no longer redirected to it.
            role = become_follower(state, state.current_term, None)
        role.deadline = state.now + state.election_timeout()
        if isinstance(role, Follower) and disk_has_hung:
            role.postponed_since = None  # a node with a hung disk ignores all messages
        elif isinstance(role, Follower) and role.leaderless_since is None:
            role.postponed_since = state.now
        state.trace(CampaignPutOff, Reason.DISK_HANGS if disk_has_hung else Reason.NO_VOTER)
    elif state.now < state.promised_until:
        # §6.4.1: the promise also forbids voting for itself. All promises end at about one time.
        role.deadline = _start_fast_failover(state, state.promised_until)
        state.trace(CampaignPutOff, Reason.PROMISED)
    elif isinstance(role, Follower) and _try_defer_campaign(state, role):
        state.trace(CampaignPutOff, Reason.HAS_TO_APPLY)
    else:
        state.trace(ElectionTimedOut)
        start_pre_vote(state)


def _try_defer_campaign(state: State, role: Follower) -> bool:
    """Defer the campaign by one election timeout if there are unapplied entries.

    Return whether it was deferred. A node defers only once for each loss of a leader, and never if
    it is the only voter.
    """
    is_only_voter = state.configuration.voters == (state.node_id,)
    if _has_deferred_campaign(role) or not state.has_unapplied_entries or is_only_voter:
        return False
    role.deferred_since = state.now
    role.deadline = state.now + state.election_timeout()
    return True


def on_log_applied(state: State, role: Follower) -> None:
    """Resume a deferred campaign immediately, now that all committed entries are applied."""
    if _has_deferred_campaign(role):
        role.deadline = min(role.deadline, state.now)


def _has_deferred_campaign(role: Follower) -> bool:
    """Return whether the node has let others campaign first, and has seen no leader since.

    `deferred_since` is when it skipped a campaign in order to apply its committed entries first.
    """
    since = role.deferred_since
    return since is not None and (role.leader_seen_at is None or role.leader_seen_at < since)


def on_peer_gone(state: State, event: PeerGone) -> None:
    """React to the death of a peer's process without waiting for a timeout.

    A leader sends the dead follower only heartbeats until it responds again. A follower of the dead
    leader forgets when it saw that leader and when it last put off a campaign, and starts a fast
    failover.
    """
    role, peer = state.role, event.node_id
    if isinstance(role, Leader):
        progress = role.progress.get(peer)
        if progress is not None:
            progress.is_gone = True
            if progress.mode is Mode.REPLICATE:
                progress.become_probe(progress.match_index + 1)  # the messages in flight are lost
    elif isinstance(role, Follower) and role.leader == peer:
        role.leader_seen_at = role.postponed_since = role.deferred_since = role.ahead_since = None
        role.deadline = min(role.deadline, _start_fast_failover(state, state.now))
        state.trace(LeaderDied, peer, role.deadline)


def _start_fast_failover(state: State, started_at: Micros) -> Micros:
    """Start a fast failover, and return when it is this node's turn to campaign."""
    state.fast_failover_since = started_at
    return started_at + (_failover_rank(state) + 1) * FAILOVER_STEP_US


def start_pre_vote(state: State) -> None:
    """Become a pre-candidate, and send PreVote to the other voters (§9.6).

    A fast failover repeats an undecided round, because its responses may still be on their way.
    """
    assert not is_bound_to_leader(state), (
        "§4.2.3, §6.4.1: a live leader or a lease forbids a campaign"
    )
    previous_role = state.role
    role = become_pre_candidate(state, state.new_id())
    if isinstance(previous_role, PreCandidate) and state.is_in_fast_failover:
        role.pre_vote = previous_role.pre_vote
    _send_pre_votes(state, role.pre_vote)


def start_disk_space_pre_vote(state: State, role: Follower) -> None:
    """Start a pre-vote while staying a follower, because the leader wants to hand over.

    The leader requests this when full disks keep it from committing, or to return the leadership to
    a voter with a higher priority. Only voters with free disk space grant the pre-vote. See
    `leto.raft.transfer`.
    """
    role.pre_vote = PreVoteRound(round=state.new_id(), grants={state.node_id})
    role.pre_vote_deadline = state.now + state.config.election_timeout_min_us
    _send_pre_votes(state, role.pre_vote, needs_space=True)


def _send_pre_votes(state: State, pre_vote: PreVoteRound, *, needs_space: bool = False) -> None:
    """Send PreVote to the other voters; start the election at once if no other vote is needed.

    `needs_space` means that the leader has started a transfer without a request. Only voters with
    free disk space then grant the pre-vote, and the election counts as a leadership transfer.
    """
    request = PreVote(
        term=state.current_term,
        round=pre_vote.round,
        last=_last_durable_entry(state),
        needs_space=needs_space,
    )
    state.trace(PreVoteAsked, request.last)
    for voter in _other_voters(state):
        state.send(voter, request)
    _count_pre_votes(state, pre_vote, is_transfer=needs_space)


def on_pre_vote(state: State, sender: NodeId, message: PreVote) -> None:
    """Respond whether this node would vote for the sender; keep the term and the vote (§9.6).

    Normally the node refuses while a live leader or a lease promise binds it. `message.needs_space`
    means that the leader itself has started a transfer without a request; the node then refuses
    only if its own disk is full. In both cases the sender's term and log must be up to date.
    """
    if message.last < state.log.last and not is_bound_to_leader(state):
        _record_lagging_candidate(state, message.last)
    granted = (
        message.term >= state.current_term
        and (state.has_disk_space if message.needs_space else not is_bound_to_leader(state))
        and message.last >= state.log.last  # §3.6.1
    )
    if state.is_traced:
        reason = None if granted else pre_vote_rejection_reason(state, message)
        _trace_vote_response(state, sender, reason, PreVoteGranted, PreVoteRefused)
    state.send(
        sender,
        PreVoteResponse(term=state.current_term, round=message.round, vote_granted=granted),
    )
    if granted and state.is_in_fast_failover:
        _yield_in_fast_failover(state, sender, message.last)


def _yield_in_fast_failover(state: State, candidate: NodeId, candidate_last: EntryId) -> None:
    """Postpone this node's campaign for a candidate to which it has just granted a pre-vote.

    A pre-candidate also abandons its round, but only for a longer log or a better rank, so that of
    two rivals one continues. A forced recovery never yields.
    """
    role = state.role
    if isinstance(role, Leader) or (isinstance(role, Candidate) and role.recovery is not None):
        return
    if isinstance(role, PreCandidate):
        is_better_ranked = _rank_key(state, candidate) < _rank_key(state, state.node_id)
        if not (is_better_ranked or candidate_last > state.log.last):
            return
        role.pre_vote = PreVoteRound(round=state.new_id(), grants={state.node_id})
    role.deadline = max(role.deadline, state.now + state.campaign_timeout())


def _record_lagging_candidate(state: State, candidate_last: EntryId) -> None:
    """Record when this follower first saw a candidate whose log is older than its own.

    A voter with priority 0 or a learner uses that time to decide whether it must campaign after
    all. A learner ignores a candidate that has merely missed its demotion, because the voters that
    have committed the demotion can win without it.
    """
    role = state.role
    has_missed_demotion = _own_member_as_voter(state) is None and (
        candidate_last <= state.log.id_at(state.commit_index)
    )
    if isinstance(role, Follower) and _log_ahead_since(role) is None and not has_missed_demotion:
        role.ahead_since = state.now


def _log_ahead_since(role: Follower) -> Micros | None:
    """Return since when this follower has known that its log is ahead of a candidate's.

    Return None if it has rejected no such candidate since it last saw a leader.
    """
    since, leader_seen_at = role.ahead_since, role.leader_seen_at
    return (
        since if since is not None and (leader_seen_at is None or leader_seen_at < since) else None
    )


def on_pre_vote_response(state: State, sender: NodeId, message: PreVoteResponse) -> None:
    """Count a granted pre-vote if it belongs to the current round.

    A follower runs a pre-vote only at its leader's request, so winning it is a leadership transfer.
    """
    role = state.role
    pre_vote = role.pre_vote if isinstance(role, PreCandidate | Follower) else None
    if pre_vote is not None and message.round == pre_vote.round and message.vote_granted:
        pre_vote.grants.add(sender)
        state.trace(PreVoteCounted, sender, len(pre_vote.grants))
        _count_pre_votes(state, pre_vote, is_transfer=isinstance(role, Follower))


def start_election(state: State, *, is_transfer: bool = False) -> None:
    """Become a candidate in a new term, and request votes from the other voters (§3.4)."""
    _request_votes(state, become_candidate(state), _other_voters(state), is_transfer=is_transfer)


def start_recovery(state: State, recovery: Recovery) -> None:
    """Become a candidate in a forced recovery, and request votes from the survivors only."""
    other_survivors = [node_id for node_id in recovery.survivors if node_id != state.node_id]
    _request_votes(state, become_candidate(state, recovery), other_survivors)


def _request_votes(
    state: State, role: Candidate, voters: Iterable[NodeId], *, is_transfer: bool = False
) -> None:
    """Send RequestVote to `voters` once the candidate's own vote is durable."""
    assert role.own_vote_seq == state.write_queue.latest_seq, (
        "§3.8: the vote's write must be the last, so that it covers the advertised log"
    )
    request = RequestVote(term=state.current_term, last=state.log.last, is_transfer=is_transfer)
    state.trace(VoteAsked, request.last, is_transfer)
    for voter in voters:
        # §3.8, §10.2.1: the term, the vote and the advertised log must survive a crash. Writes
        # complete in order, so waiting for the vote's write covers all three.
        state.send_after(role.own_vote_seq, voter, request)


def on_request_vote(state: State, sender: NodeId, message: RequestVote) -> None:
    """Grant or deny a vote, and send the response.

    The vote is granted if this node has not voted for another candidate in this term, no lease
    promise (`promised_until`) forbids it, and the candidate's log is at least as up to date. Voting
    also clears the times since which this node has been putting off a campaign of its own.
    """
    role = state.role
    voted_for = state.hard_state.voted_for
    granted = (
        message.term == state.current_term
        and isinstance(role, Follower)
        and voted_for in (None, sender)
        and (message.is_transfer or state.now >= state.promised_until)
        and message.last >= state.log.last  # §3.6.1: the election restriction
    )
    if granted and isinstance(role, Follower):
        if voted_for is None:
            vote_for(state, sender, message.last)
        role.deadline = state.now + state.election_timeout()  # §3.4: voting resets the timer
        role.postponed_since = role.deferred_since = role.ahead_since = None
    if state.is_traced:
        reason = None if granted else vote_rejection_reason(state, sender, message)
        _trace_vote_response(state, sender, reason, VoteGranted, VoteRefused)
    # §3.8: `send` delays the response until the vote is durable.
    state.send(sender, RequestVoteResponse(term=state.current_term, vote_granted=granted))


def on_request_vote_response(state: State, sender: NodeId, message: RequestVoteResponse) -> None:
    """Count a granted vote, ignoring duplicates. A denied vote aborts a forced recovery."""
    role = state.role
    if not isinstance(role, Candidate):
        if isinstance(role, PreCandidate) and message.vote_granted:
            state.late_vote_us = state.now - state.votes_requested_at
        return
    if message.vote_granted:
        role.votes.add(sender)
        state.trace(VoteCounted, sender, len(role.votes))
        _count_votes(state, role)
    elif role.recovery is not None:
        _abort_recovery(state, role.recovery)  # a recovery needs the vote of every survivor


def on_own_vote_written(state: State, role: Candidate) -> None:
    """Count the candidate's own vote once it is durable.

    Its requests leave only now, so this is when the short timeout of a fast failover starts.
    """
    if state.write_queue.written_seq >= role.own_vote_seq and state.node_id not in role.votes:
        state.votes_requested_at = state.now
        if extra_us := extra_election_us(state):
            role.deadline = state.now + state.campaign_timeout() + extra_us
        elif state.is_in_fast_failover:
            role.deadline = min(role.deadline, state.now + state.campaign_timeout())
        role.votes.add(state.node_id)
        state.trace(VoteCounted, state.node_id, len(role.votes))
        _count_votes(state, role)


def on_vote_written(state: State, role: Follower) -> None:
    """Give the election more time if this voter's disk was slow, since others may be too."""
    queue = state.write_queue
    if queue.written_seq == queue.hard_state_seq and (extra_us := extra_election_us(state)):
        role.deadline = max(role.deadline, state.now + extra_us)


def pre_vote_rejection_reason(state: State, message: PreVote) -> Reason:
    """Return the first reason that applies to a rejected pre-vote, for tracing.

    `message.needs_space` marks a pre-vote that only voters with free disk space may grant.
    """
    if message.term < state.current_term:
        return Reason.TERM_OVER
    if message.needs_space:
        return Reason.LOG_BEHIND if state.has_disk_space else Reason.NO_ROOM
    return _reason_not_to_vote(state) or Reason.LOG_BEHIND


def vote_rejection_reason(state: State, candidate: NodeId, message: RequestVote) -> Reason:
    """Return the first reason that applies to a rejected vote request, for tracing."""
    if not isinstance(state.role, Follower):
        return Reason.CAMPAIGNS_ITSELF
    if state.hard_state.voted_for not in (None, candidate):
        return Reason.VOTED_FOR_ANOTHER
    return Reason.LOG_BEHIND if message.last < state.log.last else Reason.PROMISED


def ignored_vote_reason(state: State) -> Reason:
    """Return why a RequestVote from a newer term was ignored, for tracing."""
    return _reason_not_to_vote(state) or Reason.FOLLOWS_A_LEADER


def _reason_not_to_vote(state: State) -> Reason | None:
    """Return why this node may not vote: a lease promise or a live leader. None if it may."""
    if state.now < state.promised_until:
        return Reason.PROMISED
    return Reason.FOLLOWS_A_LEADER if follows_live_leader(state) else None


def _trace_vote_response(
    state: State,
    candidate: NodeId,
    rejection: Reason | None,
    granted_record: Callable[[NodeId], Record],
    rejected_record: Callable[[NodeId, Reason], Record],
) -> None:
    """Trace the decision on a vote or pre-vote, which was granted if `rejection` is None."""
    if rejection is None:
        state.trace(granted_record, candidate)
    else:
        state.trace(rejected_record, candidate, rejection)


def is_bound_to_leader(state: State) -> bool:
    """Return whether a live leader or a lease promise forbids this node to vote."""
    return state.now < state.promised_until or follows_live_leader(state)


def follows_live_leader(state: State) -> bool:
    """Return whether this node leads, or saw its leader within the election timeout (§4.2.3)."""
    match state.role:
        case Leader():
            return True  # check-quorum makes a leader without a quorum step down
        case Follower(leader_seen_at=leader_seen_at) if leader_seen_at is not None:
            return state.now - leader_seen_at < state.config.election_timeout_min_us
        case _:
            return False


def _may_campaign(state: State, role: Follower | PreCandidate | Candidate) -> bool:
    """Return whether this node's role and priority allow it to campaign.

    Removed nodes and nodes without a configuration never campaign. Learners and voters with
    priority 0 do so only as a last resort. A demoted or removed voter still campaigns while that
    change may be uncommitted, because it may be the only node that can win (§4.2.2, figure 4.6).
    The vote of a candidate that is not a voter does not count.
    """
    member = _own_member_as_voter(state)
    if member is None:
        return _has_lost_promotion(state, role)
    return member.priority > 0 or _is_last_resort(state, role)


def _own_member_as_voter(state: State) -> Member | None:
    """Return this node's latest record as a voter, or None if it is certainly not a voter."""
    history = state.configurations.possible(state.commit_index)
    last_as_voter = next((c for c in reversed(history) if c.is_voter(state.node_id)), None)
    return last_as_voter.member(state.node_id) if last_as_voter is not None else None


def _has_lost_promotion(state: State, role: Follower | PreCandidate | Candidate) -> bool:
    """Return whether a learner must campaign, because it keeps the voters from electing a leader.

    Departure: in the dissertation, this schedule ends without a leader although only one node is
    down. A, B and C are voters, and A promotes the learner L in an entry that reaches no other
    node. B is elected, sends its no-op only to L, and dies. A now needs the vote of L, whose log is
    newer, and C needs that of A, whose log is longer. Only L can win.
    """
    member = state.configuration.member(state.node_id)
    if member is None or member.priority == 0 or state.node_id in state.configuration.splitting:
        return False
    if not isinstance(role, Follower):
        return True  # it already waited before its first attempt
    return _has_waited_for_leader(state, _log_ahead_since(role))


def _has_waited_for_leader(state: State, since: Micros | None) -> bool:
    return since is not None and state.now - since >= state.config.election_timeout_max_us


def _is_last_resort(state: State, role: Follower | PreCandidate | Candidate) -> bool:
    """Return whether a voter with priority 0, which should not lead, must campaign anyway.

    That is possible only while the change to priority 0 may be uncommitted. The voter may then have
    the longest log, and be the only node that can win. It campaigns once a full election timeout
    has passed since it rejected a candidate with an older log (`_log_ahead_since`), and no leader
    has appeared. If there may be no other candidate, that time starts when it loses its leader.
    """
    possible = state.configurations.possible(state.commit_index)
    before_change = [c for c in possible if _is_electable(c, state.node_id)]
    if not before_change:
        return False
    if not isinstance(role, Follower):
        return True  # it already waited before its first attempt
    since = _log_ahead_since(role)
    if any(_may_be_only_candidate(c, state.node_id) for c in before_change):
        since = role.leaderless_since
    return _has_waited_for_leader(state, since)


def _is_electable(configuration: Configuration, node_id: NodeId) -> bool:
    """Return whether a node is a voter with a priority above 0."""
    member = configuration.member(node_id)
    return member is not None and member.priority > 0 and configuration.is_voter(node_id)


def _may_be_only_candidate(configuration: Configuration, node_id: NodeId) -> bool:
    """Return whether a node forms a quorum together with the voters that have priority 0.

    The other voters, if there are any, may then be down, or not know yet that they are voters.
    """
    return configuration.has_quorum(
        lambda voter: voter == node_id or not _is_electable(configuration, voter)
    )


def _failover_rank(state: State) -> int:
    """Return this node's position among the voters that campaign after their leader is gone.

    A node with unapplied entries goes last.
    """
    rivals = [voter for voter in state.configuration.voters if voter != state.leader]
    if state.node_id not in rivals or state.has_unapplied_entries:
        return len(rivals)
    own_key = _rank_key(state, state.node_id)
    return len([voter for voter in rivals if _rank_key(state, voter) < own_key])


def _rank_key(state: State, node_id: NodeId) -> tuple[int, int]:
    """Return the key that orders voters in a fast failover: by falling priority, and then by id."""
    member = state.configuration.member(node_id)
    return (0 if member is None else -member.priority), node_id


def _count_pre_votes(state: State, pre_vote: PreVoteRound, *, is_transfer: bool) -> None:
    """Start the election if a quorum has granted its pre-vote."""
    if state.configuration.has_quorum(pre_vote.grants.__contains__):
        start_election(state, is_transfer=is_transfer)


def _count_votes(state: State, role: Candidate) -> None:
    """Become the leader if a quorum has granted its vote."""
    if state.configuration.has_quorum(role.votes.__contains__):
        start_leading(state)


def _abort_recovery(state: State, recovery: Recovery) -> None:
    """Abandon a forced recovery (an operator's election among the survivors); become a follower.

    Keep in `postponed_since` the time at which the leader was lost. A recovery requires a long time
    without a leader, so the operator can then retry immediately.
    """
    follower = become_follower(state, state.current_term, None)
    follower.postponed_since = recovery.leaderless_since
    follower.deadline = state.now


def start_leading(state: State) -> None:
    """Become the leader, and append the no-op entry that starts the term (§3.4)."""
    leader = become_leader(state)
    # §3.6.2, §6.4: committing an entry of its own term also commits those of earlier terms.
    noop_id = EntryId(state.current_term, leader.noop_index)
    extend_log(state, (Entry(noop_id, Noop()),))
    begin_round(state, leader)  # the no-op is sent to all followers in this round


def _last_durable_entry(state: State) -> EntryId:
    """Return the id of the last log entry that would survive a crash."""
    if state.write_queue.durable_index >= state.log.before_log.index:
        return state.log.id_at(state.write_queue.durable_index)
    # A leader's snapshot has replaced the log, but its metadata is not durable yet.
    return state.snapshot.last_included if state.snapshot is not None else BEFORE_LOG


def _other_voters(state: State) -> list[NodeId]:
    """Return the ids of all voters except this node, including outgoing voters."""
    node_ids = (member.node_id for member in state.configuration.everyone)
    return [
        node_id
        for node_id in node_ids
        if node_id != state.node_id and state.configuration.is_voter(node_id)
    ]
