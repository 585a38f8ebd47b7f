"""The checks that apply to every incoming message, and dispatch to its handler.

These are the "rules for all servers" of figure 3.1: a message from an older term is rejected, and a
newer term is adopted. A message from a leader also makes this node its follower. The handlers are
in `replication`, `election`, `reads`, `transfer`, `snapshot_receiving` and `snapshot_sending`.
"""

from collections.abc import Callable, Mapping

from leto.raft import (
    election,
    reads,
    replication,
    snapshot_receiving,
    snapshot_sending,
    transfer,
)
from leto.raft.events import MessageReceived
from leto.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    Message,
    PreVote,
    PreVoteResponse,
    ReadIndex,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from leto.raft.role_changes import become_follower
from leto.raft.roles import Follower, Leader
from leto.raft.state import State
from leto.raft.traces import Reason
from leto.raft.traces.elections import MessageIgnored, SteppedDown
from leto.raft.types import NodeId

_LEADER_MESSAGES = (AppendEntries, InstallSnapshot)
_PRE_VOTE_MESSAGES = (PreVote, PreVoteResponse)
_HANDLER_OF: Mapping[type[Message], Callable[..., None]] = {
    AppendEntries: replication.on_append_entries,
    AppendEntriesResponse: replication.on_append_entries_response,
    ReadIndex: reads.on_read_index,
    ReadIndexResponse: reads.on_read_index_response,
    InstallSnapshot: snapshot_receiving.on_install_snapshot,
    InstallSnapshotResponse: snapshot_sending.on_install_snapshot_response,
    PreVote: transfer.on_pre_vote,
    PreVoteResponse: election.on_pre_vote_response,
    RequestVote: election.on_request_vote,
    RequestVoteResponse: election.on_request_vote_response,
    TimeoutNow: transfer.on_timeout_now,
}
"""The handler of each message type. It is called with the state, the sender and the message."""


def on_message_received(state: State, event: MessageReceived) -> None:
    """Check a message's term and sender, and pass it to the handler for its type."""
    sender, message = event.sender, event.message
    if sender == state.node_id:
        return  # this node's own votes and acknowledgements come from `Written`
    write_queue = state.write_queue
    if write_queue.written_seq < write_queue.issued_seq and _is_blocked_by_disk(state, message):
        # A response would have to wait for the hung disk, so drop the message.
        state.trace(MessageIgnored, sender, type(message).__name__, Reason.DISK_HANGS)
        return
    term, current_term = message.term, state.hard_state.current_term
    if term < current_term and _is_subject_to_term_check(message):
        _respond_to_stale_term(state, sender, message)
        return
    if term > current_term and not _adopt_term(state, sender, message):
        return
    if isinstance(message, _LEADER_MESSAGES) and not _accept_leader(state, sender, message):
        return
    _HANDLER_OF[type(message)](state, sender, message)


def _is_blocked_by_disk(state: State, message: Message) -> bool:
    """Return whether to ignore a message because the disk hangs.

    Pre-votes are ignored first: they would encourage candidates for which this node cannot vote.
    """
    return state.disk_has_hung if type(message) is PreVote else state.ignores_messages


def _respond_to_stale_term(state: State, sender: NodeId, message: Message) -> None:
    """Reject a request from an older term, so that its sender learns the current term."""
    term = state.current_term
    match message:
        case AppendEntries():
            state.send(sender, AppendEntriesResponse(term=term, round=0, match_index=0))
        case InstallSnapshot(transfer=transfer):
            state.send(sender, InstallSnapshotResponse(term=term, transfer=transfer, next_offset=0))
        case RequestVote():
            state.send(sender, RequestVoteResponse(term=term, vote_granted=False))
        case _:
            pass  # other stale messages need no response


def _adopt_term(state: State, sender: NodeId, message: Message) -> bool:
    """Become a follower in the message's newer term (§3.3), unless an exception applies.

    Return False if the message must be ignored.
    """
    if isinstance(message, PreVote):
        return True  # §9.6: a pre-vote never changes the receiver's term
    if (
        isinstance(message, RequestVote)
        and not message.is_transfer
        and election.is_bound_to_leader(state)
    ):
        # §4.2.3: a candidate must not disrupt a live leader, except in a leadership transfer.
        if state.is_traced:
            reason = election.ignored_vote_reason(state)
            state.trace(MessageIgnored, sender, "RequestVote", reason)
        return False
    if isinstance(state.role, Leader):
        state.trace(SteppedDown, Reason.NEWER_TERM)
    become_follower(state, message.term, None)
    return True


def _accept_leader(state: State, leader: NodeId, message: Message) -> bool:
    """Follow the sender as leader of the current term; return False if the term has another.

    A message from the leader also ends a fast failover, the period of short election timeouts after
    the leader's process was reported dead.
    """
    role = state.role
    if type(role) is Follower and role.leader is not None:
        state.fast_failover_since = None  # the leader is alive, even if it was reported dead
        return role.leader == leader
    if isinstance(role, Leader):
        # Figure 3.2: a term has at most one leader, and this node is that leader.
        state.trace(MessageIgnored, leader, type(message).__name__, Reason.OTHER_LEADER)
        return False
    become_follower(state, state.current_term, leader)
    return True


def _is_subject_to_term_check(message: Message) -> bool:
    """Return whether a message is rejected if its term is older than this node's."""
    # A pre-vote is about the next term, and its response may come from an older term (§9.6).
    return not isinstance(message, _PRE_VOTE_MESSAGES)
