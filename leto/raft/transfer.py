"""Handing leadership over: TimeoutNow and the wait for its target (§3.10).

Responsible for choosing the target, for letting it catch up while no new
proposals are taken, and for going on as before if nothing comes of it. And for
a leader that can commit no commands, since its own disk is full, or too many of those that
it hears: it asks, without a request, whether another node could.

Invariants:
    1. The target is asked only when it holds the leader's whole log, durably.
    2. A leader that has asked gives no lease reads for the rest of its term:
       voters may forget their promise for a candidate that it sent itself.
    3. Leadership goes to no node that has yet to apply much of the log: until it has, the cluster would
       take no commands. A target that has a little left applies that first.
    4. A leader hands over without a request only if full disks have kept it from committing
       commands for an election timeout; and then only to a voter that a quorum with room
       would vote for.
"""

from leto.raft.actions import Answer, Outcome, Refusal, Refused, Transferred, Unknown
from leto.raft.election import start_disk_space_pre_vote, start_election
from leto.raft.events import TransferRequested
from leto.raft.messages import TimeoutNow
from leto.raft.progress import Mode, Progress
from leto.raft.replication import quorum_lacks_space
from leto.raft.roles import Follower, Leader, LeadershipTransfer
from leto.raft.state import State
from leto.raft.traces.cluster import TransferAsked, TransferGivenUp, TransferStarted
from leto.raft.traces.reads import LeaseVoided
from leto.raft.types import NodeId, RequestId


def on_transfer_requested(state: State, event: TransferRequested) -> None:
    """Begin to hand over, or say why not."""
    leader = state.role
    if not isinstance(leader, Leader):
        _complete_request(state, event.request_id, Refused(Refusal.NOT_LEADER, state.leader))
    elif leader.leadership_transfer is not None:
        _complete_request(state, event.request_id, Refused(Refusal.TRANSFER_PENDING, state.leader))
    else:
        target = event.to if event.to is not None else _best_target(state, leader)
        if target is None or not _can_lead(state, leader, target):
            _complete_request(state, event.request_id, Refused(Refusal.CANNOT_LEAD, state.leader))
        else:
            _start_transfer(state, leader, event.request_id, target)


def transfer_if_disk_full(state: State, leader: Leader) -> None:
    """Hand over without a request, once full disks have blocked commits for an election timeout.

    To a follower that has said of late that it has room; and only if that may help: if those whose
    disks are not known to be full are a quorum. Whether it does, the target finds out: it may
    hear others than this node does. After an attempt that came to nothing this one leads on as
    long again, for an operator may want to change things, and asks another one then.
    """
    if state.has_disk_space and not quorum_lacks_space(state, leader):
        leader.disk_full_transfer_at = None
        return
    if leader.disk_full_transfer_at is None:
        since = state.now if state.disk_full_since is None else state.disk_full_since
        leader.disk_full_transfer_at = since + state.config.election_timeout_max_us
    if state.now < leader.disk_full_transfer_at or leader.leadership_transfer is not None:
        return

    def may_have_room(node_id: NodeId) -> bool:
        is_own = node_id == state.node_id
        return state.has_disk_space if is_own else not leader.progress[node_id].is_disk_full

    target = _best_target(state, leader)
    if target is None or not _follower_has_space(state, leader, leader.progress[target]):
        return
    if state.configuration.has_quorum(may_have_room):
        _start_transfer(state, leader, None, target)


def send_timeout_now_when_ready(state: State, leader: Leader) -> None:
    """Ask the target to campaign once it holds everything (§3.10)."""
    hand_over = leader.leadership_transfer
    if hand_over is None or hand_over.has_sent_timeout_now:
        return
    progress = leader.progress.get(hand_over.to)
    if progress is not None and progress.match_index == state.log.last.index:
        hand_over.has_sent_timeout_now = leader.has_sent_timeout_now = True
        state.trace(TransferAsked, hand_over.to)
        if state.configuration.lease_us:
            state.trace(LeaseVoided)
        # An operator knows what a transfer is for; unasked, its target looks whether it helps.
        needs_room = hand_over.request_id is None
        state.send(hand_over.to, TimeoutNow(term=state.current_term, needs_space=needs_room))


def abort_if_timed_out(state: State, leader: Leader) -> None:
    """The target did not take over in time: lead on (§3.10)."""
    hand_over = leader.leadership_transfer
    if hand_over is not None and state.now >= hand_over.deadline:
        leader.leadership_transfer = None
        leader.disk_full_transfer_at = state.now + state.config.election_timeout_max_us
        leader.progress[hand_over.to].failed_transfer_count += 1
        state.trace(TransferGivenUp, hand_over.to)
        refused = Refused(Refusal.TIMED_OUT, state.leader)
        # The target may campaign yet: the message may be late.
        outcome = Unknown(state.leader) if hand_over.has_sent_timeout_now else refused
        _complete_request(state, hand_over.request_id, outcome)


def on_leadership_ended(state: State, leader: Leader) -> None:
    """This node leads no more, for whatever reason."""
    hand_over = leader.leadership_transfer
    if hand_over is None:
        return
    if hand_over.has_sent_timeout_now:
        _complete_request(state, hand_over.request_id, Transferred(hand_over.to))
    else:
        _complete_request(state, hand_over.request_id, Refused(Refusal.NOT_LEADER, state.leader))


def on_timeout_now(state: State, sender: NodeId, message: TimeoutNow) -> None:
    """Campaign at once: the leader wants it (§3.10)."""
    role = state.role
    if (
        not isinstance(role, Follower)
        or role.leader != sender
        or not state.configuration.is_voter(state.node_id)
    ):
        return
    if message.needs_space:
        if state.has_disk_space:
            start_disk_space_pre_vote(state, role)
    elif state.has_unapplied_entries:
        role.takeover_deadline = state.now + state.config.election_timeout_min_us
    else:
        start_election(state, is_transfer=True)


def on_log_applied(state: State, role: Follower) -> None:
    """Nothing is left to apply: take over now, if the leader still waits for that."""
    if state.now < role.takeover_deadline:
        start_election(state, is_transfer=True)


def _start_transfer(
    state: State, leader: Leader, request_id: RequestId | None, target: NodeId
) -> None:
    give_up_at = state.now + state.config.election_timeout_max_us
    leader.leadership_transfer = LeadershipTransfer(request_id, target, give_up_at)
    state.trace(TransferStarted, target)


def _complete_request(state: State, request_id: RequestId | None, outcome: Outcome) -> None:
    if request_id is not None:
        state.actions.append(Answer(request_id, outcome))


def _best_target(state: State, leader: Leader) -> NodeId | None:
    """The follower that would lead best.

    Its disk has room; of those it was asked in vain least often; then it has the highest
    priority, and then it lacks least of the log.
    """

    def merit(progress: Progress) -> tuple[bool, int, int, int, int]:
        member = state.configuration.member(progress.node_id)
        priority = member.priority if member is not None else 0
        has_room = _follower_has_space(state, leader, progress)
        vain = progress.failed_transfer_count
        return has_room, -vain, priority, progress.match_index, -progress.node_id

    candidates = [p for p in leader.progress.values() if _can_lead(state, leader, p.node_id)]
    return max(candidates, key=merit).node_id if candidates else None


def _follower_has_space(state: State, leader: Leader, progress: Progress) -> bool:
    """Whether it has said so lately: in this term, and as lately as a quorum has to be heard."""
    is_heard = state.now - progress.last_ack_at < state.config.election_timeout_min_us
    return is_heard and progress.match_index >= leader.noop_index and not progress.is_disk_full


def _can_lead(state: State, leader: Leader, node_id: NodeId) -> bool:
    member = state.configuration.member(node_id)
    progress = leader.progress.get(node_id)
    return (
        member is not None
        and member.is_voter
        and member.priority > 0
        and progress is not None
        and progress.mode is not Mode.SNAPSHOT
        and not progress.is_lagging
    )
