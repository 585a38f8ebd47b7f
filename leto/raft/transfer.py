"""Leadership transfer (§3.10).

The leader chooses a target, rejects proposals while the target catches up, and then sends it
TimeoutNow. If the target does not take over in time, the leader resumes normal operation. A leader
also starts a transfer by itself if it cannot commit commands because its own disk, or too many of
its followers' disks, are full. With `Config.hand_back_after_us`, it also hands the leadership back
to a voter with a higher priority. The target of such an automatic transfer first runs a pre-vote,
so one that cannot win does not end the term.

Invariants:
    1. TimeoutNow is sent only when the leader's whole log is durable on the target.
    2. A leader that has sent TimeoutNow serves no lease reads for the rest of its term, because
       voters ignore their lease promise in a transfer.
    3. A node with many unapplied entries is never the target, because the cluster could serve no
       commands until it had applied them. A target with a few applies them first.
    4. A leader starts a transfer by itself only after full disks have blocked commands for an
       election timeout, or to hand back. Either succeeds only if a quorum with free space would
       vote for the target.
    5. A hand-back goes only to a higher priority, so the leadership comes to rest.
"""

from typing import Final

from leto.raft.actions import Answer, Outcome, Refusal, Refused, Transferred, Unknown
from leto.raft.election import start_disk_space_pre_vote, start_election
from leto.raft.events import TransferRequested
from leto.raft.messages import TimeoutNow
from leto.raft.progress import Mode, Progress
from leto.raft.replication import check_disk_space, is_caught_up, quorum_lacks_space
from leto.raft.roles import Follower, Leader, LeadershipTransfer
from leto.raft.state import State
from leto.raft.traces.cluster import TransferAsked, TransferGivenUp, TransferStarted
from leto.raft.traces.reads import LeaseVoided
from leto.raft.types import NodeId, RequestId

_HAND_BACK_DOUBLINGS_MAX: Final = 6


def on_transfer_requested(state: State, event: TransferRequested) -> None:
    """Start a leadership transfer, or reject the request."""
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
    """Start a leadership transfer if full disks have blocked commands for an election timeout.

    The target must have recently reported free space, and the voters not known to be full must form
    a quorum. The target then checks with a pre-vote whether it can do better, since it may reach
    nodes that this leader cannot. After a failed attempt the leader waits another election timeout,
    which lets an operator make changes, and then prefers a different target.
    """
    if state.has_disk_space and not quorum_lacks_space(state, leader):
        leader.disk_full_transfer_at = None
        return
    if leader.disk_full_transfer_at is None:
        full_since = state.now if state.disk_full_since is None else state.disk_full_since
        leader.disk_full_transfer_at = full_since + state.config.election_timeout_max_us
    if state.now < leader.disk_full_transfer_at or leader.leadership_transfer is not None:
        return

    def may_have_space(node_id: NodeId) -> bool:
        is_self = node_id == state.node_id
        return state.has_disk_space if is_self else not leader.progress[node_id].is_disk_full

    target = _best_target(state, leader)
    if target is None or not _follower_has_space(state, leader, leader.progress[target]):
        return
    if state.configuration.has_quorum(may_have_space):
        _start_transfer(state, leader, None, target)


def hand_back_if_due(state: State, leader: Leader) -> None:
    """Transfer the leadership to a voter with a higher priority that has kept up for long enough.

    This runs at each heartbeat. A follower's wait, which ends at `hand_back_at`, restarts whenever
    it fails to keep up, and in each term. The wait doubles with each failed transfer, because an
    attempt stops writes for up to an election timeout, and lease reads for the rest of the term.
    """
    now, config = state.now, state.config
    own_priority = _priority_of(state, state.node_id)
    ready_targets: list[tuple[int, int, NodeId]] = []
    for node_id, progress in leader.progress.items():
        priority = _priority_of(state, node_id)
        if priority <= own_priority or not _is_ready_to_take_over(state, leader, progress):
            progress.hand_back_at = None
        elif progress.hand_back_at is None:
            doublings = min(progress.failed_transfer_count, _HAND_BACK_DOUBLINGS_MAX)
            progress.hand_back_at = now + (config.hand_back_after_us << doublings)
        elif (
            now >= progress.hand_back_at
            # Do not stop writes for a follower that may just have failed.
            and now - progress.last_ack_at <= 2 * config.heartbeat_interval_us
        ):
            ready_targets.append((priority, progress.match_index, node_id))
    is_changing_members = (
        leader.is_changing_membership or state.configurations.effective_index > state.commit_index
    )
    if ready_targets and not is_changing_members and check_disk_space(state, leader) is None:
        _, _, target = max(ready_targets)
        _start_transfer(state, leader, None, target, is_hand_back=True)


def _is_ready_to_take_over(state: State, leader: Leader, progress: Progress) -> bool:
    """Return whether a transfer to this follower could start now, and would be quick."""
    return (
        leader.leadership_transfer is None
        and _can_lead(state, leader, progress.node_id)
        and is_caught_up(state, progress)
        and _follower_has_space(state, leader, progress)
    )


def _priority_of(state: State, node_id: NodeId) -> int:
    """Return a node's election priority, or 0 if it is not a member."""
    member = state.configuration.member(node_id)
    return member.priority if member is not None else 0


def send_timeout_now_when_ready(state: State, leader: Leader) -> None:
    """Send TimeoutNow to the transfer's target once it has the leader's whole log (§3.10)."""
    transfer = leader.leadership_transfer
    if transfer is None or transfer.has_sent_timeout_now:
        return
    progress = leader.progress.get(transfer.to)
    if progress is not None and progress.match_index == state.log.last.index:
        transfer.has_sent_timeout_now = leader.has_sent_timeout_now = True
        state.trace(TransferAsked, transfer.to)
        if state.configuration.lease_us:
            state.trace(LeaseVoided)
        # In an automatic transfer, the target first runs a pre-vote among the nodes with space.
        needs_space = transfer.request_id is None
        state.send(transfer.to, TimeoutNow(term=state.current_term, needs_space=needs_space))


def abort_if_timed_out(state: State, leader: Leader) -> None:
    """Abort a leadership transfer that has passed its deadline, and answer its request (§3.10).

    Also delay the next automatic transfer, which full disks would trigger, by an election timeout.
    """
    transfer = leader.leadership_transfer
    if transfer is not None and state.now >= transfer.deadline:
        leader.leadership_transfer = None
        leader.disk_full_transfer_at = state.now + state.config.election_timeout_max_us
        leader.progress[transfer.to].failed_transfer_count += 1
        state.trace(TransferGivenUp, transfer.to)
        refused = Refused(Refusal.TIMED_OUT, state.leader)
        # If TimeoutNow was sent, it may only be delayed, and the target may still campaign.
        outcome = Unknown(state.leader) if transfer.has_sent_timeout_now else refused
        _complete_request(state, transfer.request_id, outcome)


def on_leadership_ended(state: State, leader: Leader) -> None:
    """Answer the pending transfer request, if any, of a node that is no longer the leader."""
    transfer = leader.leadership_transfer
    if transfer is None:
        return
    if transfer.has_sent_timeout_now:
        _complete_request(state, transfer.request_id, Transferred(transfer.to))
    else:
        _complete_request(state, transfer.request_id, Refused(Refusal.NOT_LEADER, state.leader))


def on_timeout_now(state: State, sender: NodeId, message: TimeoutNow) -> None:
    """Start an election at the leader's request (§3.10).

    If there are unapplied entries, the election waits until they are applied, but at most until
    `takeover_deadline`. If the leader has started the transfer itself (`needs_space`), start with
    a pre-vote among the nodes that have free space.
    """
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
    """Start the election that TimeoutNow requested, if it waited for entries to be applied.

    `takeover_deadline` is when that request expires, and is 0 if there was none.
    """
    if state.now < role.takeover_deadline:
        start_election(state, is_transfer=True)


def _start_transfer(
    state: State,
    leader: Leader,
    request_id: RequestId | None,
    target: NodeId,
    *,
    is_hand_back: bool = False,
) -> None:
    """Begin a transfer to `target`. `request_id` is None if the leader started it by itself."""
    deadline = state.now + state.config.election_timeout_max_us
    leader.leadership_transfer = LeadershipTransfer(request_id, target, deadline, is_hand_back)
    state.trace(TransferStarted, target)


def _complete_request(state: State, request_id: RequestId | None, outcome: Outcome) -> None:
    """Answer a transfer request. A transfer that the leader started itself has none to answer."""
    if request_id is not None:
        state.actions.append(Answer(request_id, outcome))


def _best_target(state: State, leader: Leader) -> NodeId | None:
    """Return the most suitable follower to become leader, or None if none is eligible.

    Prefer, in this order: free disk space, fewer failed transfers, a higher priority, a longer
    matching log, and a lower id.
    """

    def rank(progress: Progress) -> tuple[bool, int, int, int, int]:
        priority = _priority_of(state, progress.node_id)
        has_space = _follower_has_space(state, leader, progress)
        failure_count = progress.failed_transfer_count
        return has_space, -failure_count, priority, progress.match_index, -progress.node_id

    candidates = [p for p in leader.progress.values() if _can_lead(state, leader, p.node_id)]
    return max(candidates, key=rank).node_id if candidates else None


def _follower_has_space(state: State, leader: Leader, progress: Progress) -> bool:
    """Return whether the follower has reported free disk space in this term, and recently.

    It has responded in this term if it stores the no-op entry with which the term began.
    """
    is_responsive = state.now - progress.last_ack_at < state.config.election_timeout_min_us
    return is_responsive and progress.match_index >= leader.noop_index and not progress.is_disk_full


def _can_lead(state: State, leader: Leader, node_id: NodeId) -> bool:
    """Return whether the node is a voter with a priority above 0 that is not far behind."""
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
