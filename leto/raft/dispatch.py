"""What every message is asked first, in every role.

Responsible for the terms (figure 3.1, "rules for servers"): a message of a stale one is
answered and no more, a newer one is entered; and for the leader of the current one. What a
message means then, its handler knows: `replication`, `election`, `reads`, `transfer`,
`snapshot_receiving`, `snapshot_sending`.
"""

from collections.abc import Callable, Mapping

from leto.raft import election, reads, replication, snapshot_receiving, snapshot_sending, transfer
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
    PreVote: election.on_pre_vote,
    PreVoteResponse: election.on_pre_vote_response,
    RequestVote: election.on_request_vote,
    RequestVoteResponse: election.on_request_vote_response,
    TimeoutNow: transfer.on_timeout_now,
}
"""Called with state, sender and message, once term and leader are considered."""


def on_message_received(state: State, event: MessageReceived) -> None:
    """A message has come."""
    sender, message = event.sender, event.message
    if sender == state.node_id:
        return  # our own votes and acknowledgements count by our own disk only
    lane = state.write_queue
    if lane.written_seq < lane.issued_seq and state.disk_has_hung:
        # Nothing that it asks for could be attested, only kept waiting.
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


def _respond_to_stale_term(state: State, sender: NodeId, message: Message) -> None:
    """Tell a leader or a candidate of an earlier term that its time is over."""
    term = state.current_term
    match message:
        case AppendEntries():
            state.send(sender, AppendEntriesResponse(term=term, round=0, match_index=0))
        case InstallSnapshot(transfer=transfer):
            state.send(sender, InstallSnapshotResponse(term=term, transfer=transfer, next_offset=0))
        case RequestVote():
            state.send(sender, RequestVoteResponse(term=term, vote_granted=False))
        case _:
            pass  # answers to what an earlier term asked


def _adopt_term(state: State, sender: NodeId, message: Message) -> bool:
    """Enter the newer term (§3.3). False if the message is to be ignored altogether."""
    if isinstance(message, PreVote):
        return True  # §9.6: it asks about a term, and no node has entered that
    if (
        isinstance(message, RequestVote)
        and not message.is_transfer
        and election.is_bound_to_leader(state)
    ):
        # §4.2.3: a server that no leader has sent does not disrupt.
        if state.is_traced:
            reason = election.ignored_vote_reason(state)
            state.trace(MessageIgnored, sender, "RequestVote", reason)
        return False
    if isinstance(state.role, Leader):
        state.trace(SteppedDown, Reason.NEWER_TERM)
    become_follower(state, message.term, None)
    return True


def _accept_leader(state: State, leader: NodeId, message: Message) -> bool:
    """Take the sender for the leader of the current term. False if that cannot be."""
    role = state.role
    if type(role) is Follower and role.leader is not None:
        state.fast_failover_until = 0  # it lives, though it may have been taken for dead
        return role.leader == leader
    if isinstance(role, Leader):
        # Figure 3.2: there is one leader a term, and that is us.
        state.trace(MessageIgnored, leader, type(message).__name__, Reason.OTHER_LEADER)
        return False
    become_follower(state, state.current_term, leader)
    return True


def _is_subject_to_term_check(message: Message) -> bool:
    # A pre-vote is about the next term, and its answer may come from behind (§9.6).
    return not isinstance(message, _PRE_VOTE_MESSAGES)
