"""Linearizable reads without a log entry: ReadIndex on leader and followers (§6.4).

Responsible for learning the index at which a read may be answered, and for
answering once the state machine is there. It does not read.

    leader    waits until an entry of its own term is committed, notes the commit
              index, lets a quorum confirm in a new round that it still leads
    follower  asks the leader for that index, many reads at a time

Invariants:
    1. A read's index was the commit index of a leader after the read was requested.
    2. It counts only if a quorum acknowledged a round that began after that.
"""

from typing import Final

from leto.raft.actions import Answer, Readable, Refusal, Refused
from leto.raft.events import ReadPolicy, ReadRequested
from leto.raft.leases import lease_end
from leto.raft.messages import ReadIndex, ReadIndexResponse
from leto.raft.read_queue import Confirmation, ReadableAt, RemoteReader
from leto.raft.replication import send_heartbeats
from leto.raft.roles import Follower, Leader
from leto.raft.state import State
from leto.raft.traces.reads import ReadIndexAsked, ReadReleased, ReadsConfirmed, ReadsIssued
from leto.raft.types import Index, Micros, NodeId, RequestId

NEVER: Final = 1 << 62
"""A time that does not come."""


def on_read_requested(state: State, event: ReadRequested) -> None:
    """A client of this node wants to read."""
    request_id = event.request_id
    if event.policy is ReadPolicy.STALE:
        readable = Readable(state.last_applied, ReadPolicy.STALE)
        state.actions.append(Answer(request_id, readable))
        return
    match state.role:
        case Leader() as leader if event.policy is ReadPolicy.LEASE and _try_lease_read(
            state, leader, request_id
        ):
            pass
        case Leader() as leader:
            leader.waiting_reads.append(request_id)
        case Follower(leader=known) if known is not None:
            state.follower_reads.waiting.append(request_id)
            _request_read_index(state)
        case _:
            _reject(state, request_id, Refusal.NOT_LEADER)


def _try_lease_read(state: State, leader: Leader, request_id: RequestId) -> bool:
    """Answer at once if the lease and the state machine allow it."""
    end = lease_end(state, leader)
    if end is None or state.last_applied < state.commit_index:
        return False
    state.actions.append(Answer(request_id, Readable(state.last_applied, ReadPolicy.LEASE, end)))
    return True


def on_read_index(state: State, sender: NodeId, message: ReadIndex) -> None:
    """A follower asks. It asks one thing at a time, so the latest replaces what waits."""
    leader = state.role
    if isinstance(leader, Leader):
        leader.waiting_reads = [
            reader
            for reader in leader.waiting_reads
            if not (isinstance(reader, RemoteReader) and reader.node_id == sender)
        ]
        leader.waiting_reads.append(RemoteReader(sender, message.read_id))
    else:
        response = ReadIndexResponse(term=state.current_term, read_id=message.read_id, index=None)
        state.send(sender, response)


def on_read_index_response(state: State, _: NodeId, message: ReadIndexResponse) -> None:
    """The leader answers; anything but the answer to what is asked now is too old."""
    reads = state.follower_reads
    if reads.read_id == 0 or message.read_id != reads.read_id:
        return
    asked, reads.in_flight, reads.read_id = reads.in_flight, [], 0
    for request_id in asked:
        if message.index is None:
            _reject(state, request_id, Refusal.LEADER_NOT_READY)
        else:
            _wait_for_apply(state, message.index, request_id)
    _request_read_index(state)


def confirm_reads(state: State, leader: Leader) -> None:
    """Let the reads that wait count on a new round, if none runs.

    It goes to those alone that were the first to confirm the last one; after a while to all.
    """
    confirmation = leader.confirmation
    if confirmation is not None:
        if (
            confirmation.broadcast_deadline is not None
            and state.now >= confirmation.broadcast_deadline
        ):
            confirmation.broadcast_deadline = None
            send_heartbeats(state, leader)
        return
    # §6.4: until an entry of its own term is committed, a leader does not know
    # what is committed.
    if state.commit_index < leader.noop_index:
        return
    if not leader.waiting_reads:
        return
    coming_round, delay_us = leader.round + 1, state.config.commit_delay_us
    readers, leader.waiting_reads = leader.waiting_reads, []
    asked = leader.confirmers if delay_us else ()
    others_due = None
    if asked:
        others_due = state.now + delay_us
        for reader in readers:
            if isinstance(reader, RemoteReader):  # it is to hear the commit index, too
                asked += (reader.node_id,)
    leader.confirmation = Confirmation(coming_round, state.commit_index, readers, others_due)
    if state.is_traced:
        state.trace(ReadsIssued, coming_round, state.commit_index, len(readers))
    send_heartbeats(state, leader, asked)
    if len(state.configurations.effective.voters) == 1:  # only then may the leader be a quorum
        finish_confirmed_reads(state, leader)


def finish_confirmed_reads(state: State, leader: Leader) -> None:
    """Release the reads whose round a quorum has acknowledged."""
    confirmation = leader.confirmation
    if confirmation is None or confirmed_round(state, leader) < confirmation.round:
        return
    leader.confirmation = None
    if confirmation.broadcast_deadline is None:
        leader.confirmers = tuple(
            progress.node_id
            for progress in leader.progress.values()
            if progress.acked_round >= confirmation.round
        )
    if state.is_traced:
        readers = len(confirmation.readers)
        state.trace(ReadsConfirmed, confirmation.round, confirmation.index, readers)
    for reader in confirmation.readers:
        if isinstance(reader, RemoteReader):
            response = ReadIndexResponse(
                term=state.current_term, read_id=reader.read_id, index=confirmation.index
            )
            state.send(reader.node_id, response)
        else:
            _wait_for_apply(state, confirmation.index, reader)


def _wait_for_apply(state: State, index: Index, request_id: RequestId) -> None:
    give_up_at = state.now + state.config.election_timeout_max_us
    state.reads_awaiting_apply.append(ReadableAt(index, request_id, state.commit_index, give_up_at))


def confirmed_round(state: State, leader: Leader) -> int:
    """The latest round in which a quorum still followed."""
    acked_round = {node_id: progress.acked_round for node_id, progress in leader.progress.items()}
    acked_round[state.node_id] = leader.round
    return state.configuration.quorum_value(acked_round.__getitem__)


def release_applied_reads(state: State) -> None:
    """Answer the reads whose index the state machine has reached."""
    still_ahead = [read for read in state.reads_awaiting_apply if read.index > state.last_applied]
    if len(still_ahead) == len(state.reads_awaiting_apply):
        return
    for read in state.reads_awaiting_apply:
        if read.index <= state.last_applied:
            if state.is_traced:
                state.trace(ReadReleased, read.request_id, read.index)
            state.actions.append(Answer(read.request_id, Readable(read.index)))
    state.reads_awaiting_apply.clear()
    state.reads_awaiting_apply.extend(still_ahead)


def reject_unconfirmed_reads(state: State, leader: Leader) -> None:
    """Refuse what a former leader can no longer confirm."""
    readers = leader.confirmation.readers if leader.confirmation is not None else []
    for reader in (*readers, *leader.waiting_reads):
        if isinstance(reader, RemoteReader):
            response = ReadIndexResponse(
                term=state.current_term, read_id=reader.read_id, index=None
            )
            state.send(reader.node_id, response)
        else:
            _reject(state, reader, Refusal.NOT_LEADER)


def reject_unapplied_reads(state: State) -> None:
    """Refuse the reads that wait until their index is applied."""
    while state.reads_awaiting_apply:
        _reject(state, state.reads_awaiting_apply.popleft().request_id, Refusal.NOT_LEADER)


def on_leader_changed(state: State) -> None:
    """The leader changed: ask the new one, or refuse while there is none."""
    reads = state.follower_reads
    reads.waiting[:0], reads.in_flight, reads.read_id = reads.in_flight, [], 0
    if isinstance(state.role, Follower) and state.role.leader is not None:
        _request_read_index(state)
        return
    waiting, reads.waiting = reads.waiting, []
    for request_id in waiting:
        _reject(state, request_id, Refusal.NOT_LEADER)


def pending_read_ids(state: State) -> list[RequestId]:
    """Every read of this node's own clients whose answer is still owed."""
    own = [*state.follower_reads.in_flight, *state.follower_reads.waiting]
    own += [read.request_id for read in state.reads_awaiting_apply]
    if isinstance(state.role, Leader):
        confirmation = state.role.confirmation
        readers = [*(confirmation.readers if confirmation else ()), *state.role.waiting_reads]
        own += [reader for reader in readers if not isinstance(reader, RemoteReader)]
    return own


def next_deadline(state: State) -> Micros:
    """When a node must look at its reads: at those, too, that it waited for when it was elected."""
    reads = state.follower_reads
    ask_again_at = reads.retry_at if reads.read_id else NEVER
    # The reads were appended in the order of time.
    return (
        min(ask_again_at, state.reads_awaiting_apply[0].deadline)
        if state.reads_awaiting_apply
        else ask_again_at
    )


def on_reads_timer(state: State) -> None:
    """Ask again what may have been lost, and give up in the end."""
    _expire_stalled_reads(state)
    reads = state.follower_reads
    if reads.read_id == 0 or state.now < reads.retry_at:
        return
    if state.now >= reads.deadline:
        asked, reads.in_flight, reads.read_id = reads.in_flight, [], 0
        for request_id in asked:
            _reject(state, request_id, Refusal.TIMED_OUT)
        _request_read_index(state)
        return
    _send_read_index(state)


def _expire_stalled_reads(state: State) -> None:
    """Refuse reads whose index comes no closer: this node may have been removed meanwhile.

    A follower that only lags keeps waiting: with a new request it would get a newer index each time.
    """
    while state.reads_awaiting_apply and state.reads_awaiting_apply[0].deadline <= state.now:
        read = state.reads_awaiting_apply.popleft()
        lags = isinstance(state.role, Follower) and state.commit_index > read.commit_index
        if read.index > state.commit_index and not lags:
            _reject(state, read.request_id, Refusal.TIMED_OUT)
        else:
            _wait_for_apply(state, read.index, read.request_id)


def _request_read_index(state: State) -> None:
    reads = state.follower_reads
    if reads.read_id or not reads.waiting or state.leader is None:
        return  # without a leader they are refused, once the event has been considered
    reads.read_id = state.new_id()
    reads.in_flight, reads.waiting = reads.waiting, []
    reads.deadline = state.now + state.config.election_timeout_max_us
    state.trace(ReadIndexAsked, state.leader, len(reads.in_flight))
    _send_read_index(state)


def _send_read_index(state: State) -> None:
    reads = state.follower_reads
    assert isinstance(state.role, Follower), "only a follower asks"
    assert state.role.leader is not None, "it asks its leader"
    reads.retry_at = state.now + state.config.heartbeat_interval_us
    state.send(state.role.leader, ReadIndex(term=state.current_term, read_id=reads.read_id))


def _reject(state: State, request_id: RequestId, refusal: Refusal) -> None:
    state.actions.append(Answer(request_id, Refused(refusal, state.leader)))
