"""Replicating the log: the leader's AppendEntries and the follower's consent (§3.5).

Responsible for what is sent to each follower and when, for the consistency check, and
for finding again where two logs agree. When entries count as committed is
`leto.raft.commitment`; snapshots for those too far behind, `leto.raft.snapshot_sending`.

Invariants:
    1. A follower truncates only at an entry that contradicts the leader's, and
       never a committed one.
    2. What a follower acknowledges is in its log durably, and is the leader's.
"""

from collections.abc import Collection
from itertools import takewhile
from typing import Final

from leto.raft.actions import Answer, ReadEntries, Refusal, Refused, Unknown
from leto.raft.entries import Command, Entry
from leto.raft.errors import EventOutOfOrder
from leto.raft.events import CommandsProposed, EntriesRead
from leto.raft.leases import LEASE_MAX_US, begin_round
from leto.raft.log_updates import extend_log, truncate_log
from leto.raft.messages import NO_SPACE, AppendEntries, AppendEntriesResponse, Conflict
from leto.raft.progress import Mode, Progress
from leto.raft.roles import Follower, Leader
from leto.raft.snapshot_sending import start_transfer
from leto.raft.state import State
from leto.raft.traces.log import EntriesRejected, FollowerBackedUp, FollowerMatched
from leto.raft.types import BEFORE_LOG, EntryId, Index, Micros, NodeId

# Looked up once: they are asked for every follower at every event.
_PROBE, _REPLICATE, _SNAPSHOT = Mode.PROBE, Mode.REPLICATE, Mode.SNAPSHOT
_LAG_THRESHOLD_ENTRIES: Final = 1_000  # a node applies them while leadership is handed to it

# --- the leader ----------------------------------------------------------------------


def on_commands_proposed(state: State, event: CommandsProposed) -> None:
    """Append the commands, or refuse all of them definitely."""
    refusal, term = _check_proposal(state, may_grow=event.may_grow), state.hard_state.current_term
    if event.term not in {0, term}:
        refusal = Refusal.NOT_LEADER
    if refusal is not None:
        refused = Refused(refusal, state.leader)
        for proposal in event.proposals:
            state.actions.append(Answer(proposal.request_id, refused))
        return
    entries: list[Entry] = []
    for index, proposal in enumerate(event.proposals, state.log.last.index + 1):
        entry = Entry(EntryId(term, index), Command(proposal.data, proposal.checksum))
        entries.append(entry)
        state.proposals.append((entry.id, proposal.request_id))
    if entries:
        extend_log(state, tuple(entries))
    if event.awaited_by:
        assert isinstance(state.role, Leader), "it had no objection"
        for node_id in event.awaited_by:
            if node_id in state.role.progress:
                state.role.progress[node_id].awaited_commit = state.log.last.index


def _check_proposal(state: State, *, may_grow: bool) -> Refusal | None:
    if not isinstance(state.role, Leader):
        return Refusal.NOT_LEADER
    if state.role.leadership_transfer is not None:
        return Refusal.TRANSFER_PENDING  # §3.10: so that the target can catch up
    full = check_disk_space(state, state.role)
    if full is not None and (may_grow or not (state.has_disk_space or state.has_disk_reserve)):
        return full
    state.role.is_freeing_space = full is not None
    if _uncommitted_bytes(state) > state.config.uncommitted_bytes_max:
        return Refusal.TOO_MUCH_UNCOMMITTED
    return None


def check_disk_space(state: State, leader: Leader) -> Refusal | None:
    """Which full disks keep it from taking commands, but for those that make room."""
    if state.disk_full_since is not None:
        return Refusal.DISK_FULL
    is_lacking = leader.is_any_disk_full and quorum_lacks_space(state, leader)
    return Refusal.DISKS_FULL if is_lacking else None


def _is_freeing_space(state: State, leader: Leader) -> bool:
    """Whether followers are to take commands into the reserve of a full disk."""
    leader.is_freeing_space = (
        leader.is_freeing_space and check_disk_space(state, leader) is not None
    )
    return leader.is_freeing_space


def quorum_lacks_space(state: State, leader: Leader) -> bool:
    """Whether full disks keep it from committing commands: with those that it hears and
    that have room it is not a quorum.
    """
    if not leader.is_any_disk_full:
        return False
    progress = leader.progress
    leader.is_any_disk_full = any(follower.is_disk_full for follower in progress.values())

    def may_take_commands(node_id: NodeId) -> bool:
        return node_id == state.node_id or (
            not progress[node_id].is_disk_full
            and _is_recent_ack(state, progress[node_id].last_ack_at)
        )

    return leader.is_any_disk_full and not state.configuration.has_quorum(may_take_commands)


def _uncommitted_bytes(state: State) -> int:
    first = max(state.commit_index, state.log.before_log.index) + 1
    return state.log.size_of(first, until=state.log.last.index)


def replicate(state: State, leader: Leader) -> None:
    """Send every follower what its window takes, and in time the commit index to the idle ones."""
    last_index, commit_index, due = (
        state.log.last.index,
        state.commit_index,
        leader.commit_notify_deadline,
    )
    is_owed = False
    for progress in leader.progress.values():
        if progress.mode is not _REPLICATE:
            replicate_to(state, leader, progress)
            continue
        if progress.next_index <= last_index:
            replicate_to(state, leader, progress)
        if progress.commit_sent >= commit_index:
            continue
        awaited = progress.awaited_commit
        if progress.commit_sent < awaited <= commit_index and awaited < progress.next_index:
            _send_heartbeat(state, leader, progress)
        elif not progress.in_flight:
            is_due = not state.config.commit_delay_us if due is None else state.now >= due
            if is_due:
                _send_heartbeat(state, leader, progress)
            else:
                is_owed = True
    if is_owed != (due is not None):
        leader.commit_notify_deadline = (
            state.now + state.config.commit_delay_us if is_owed else None
        )


def replicate_to(state: State, leader: Leader, progress: Progress) -> None:
    """Send one follower what it may be sent now."""
    if progress.mode is _SNAPSHOT:
        return
    if progress.next_index <= state.log.before_log.index:
        if not progress.is_disk_full:
            start_transfer(state, progress)
    elif progress.next_index <= state.log.released_index:
        _read_entries(state, leader, progress)
    elif progress.mode is _PROBE:
        if progress.probe is None and (
            not progress.is_disk_full
            or _is_next_entry_internal(state, progress)
            or (progress.next_index <= state.log.last.index and _is_freeing_space(state, leader))
        ):
            _send_next_entries(state, leader, progress)
    else:
        while progress.next_index <= state.log.last.index and progress.has_capacity(
            appends_max=state.config.appends_in_flight_max,
            bytes_max=state.config.bytes_in_flight_max,
        ):
            _send_next_entries(state, leader, progress)


def _read_entries(state: State, leader: Leader, progress: Progress) -> None:
    """Order the driver to read the follower's next entries, which only the disk has.

    There is one such order at a time for each follower, and none while the leader may not send.
    """
    config, log = state.config, state.log
    if progress.mode is _PROBE:
        may_send = progress.probe is None
    else:
        may_send = progress.has_capacity(
            appends_max=config.appends_in_flight_max, bytes_max=config.bytes_in_flight_max
        )
    if (
        progress.pending_read_id
        or not may_send
        or (progress.is_disk_full and not _is_freeing_space(state, leader))
    ):
        return
    order = ReadEntries(
        read=state.new_id(),
        first=log.id_at(progress.next_index),
        last_index=log.released_batch_end(progress.next_index, bytes_max=config.append_bytes_max),
    )
    progress.pending_read_id = order.read
    state.entry_reads[order.read] = order
    state.actions.append(order)


def on_entries_read(state: State, event: EntriesRead) -> None:
    """Send the entries to the follower for which they were read, if it still needs them.

    Raises:
        EventOutOfOrder: the node has not ordered these entries.
    """
    order = state.entry_reads.get(event.read)
    if order is None or not _entries_match_request(order, event.entries):
        raise EventOutOfOrder(f"these are not the entries of read {event.read}: {order}")
    del state.entry_reads[event.read]
    leader, index = state.role, order.first.index
    if not isinstance(leader, Leader):
        return
    for progress in leader.progress.values():
        if progress.pending_read_id == event.read:
            progress.pending_read_id = 0
            if progress.next_index == index > state.log.before_log.index:
                _send_entries(state, leader, progress, event.entries)


def _entries_match_request(order: ReadEntries, entries: tuple[Entry, ...]) -> bool:
    """Whether these are the first of the entries that were ordered."""
    last_index = order.first.index + len(entries) - 1
    return (
        order.first.index <= last_index <= order.last_index
        and entries[0].id == order.first
        and entries[-1].id == EntryId(order.first.term, last_index)
    )


def _is_next_entry_internal(state: State, progress: Progress) -> bool:
    """Whether the next entry is Raft's own, which a full disk's reserve still takes."""
    index = progress.next_index
    following = state.log.entries_from(index, until=index, bytes_max=1)
    return bool(following) and not isinstance(following[0].payload, Command)


def send_heartbeats(state: State, leader: Leader, only: Collection[NodeId] = ()) -> None:
    """Tell every follower that this node leads, or `only` some. It never waits behind entries."""
    begin_round(state, leader)
    for progress in leader.progress.values():
        if not only or progress.node_id in only:
            _send_heartbeat(state, leader, progress)


def reset_probes(leader: Leader) -> None:
    """Let what may have been lost be sent again, once a heartbeat interval."""
    for progress in leader.progress.values():
        progress.probe = None


def _send_heartbeat(state: State, leader: Leader, progress: Progress) -> None:
    prev_index = progress.next_index - 1
    if progress.mode is _SNAPSHOT or prev_index < state.log.before_log.index:
        prev = BEFORE_LOG  # says nothing of the log
    else:
        # Behind all that was sent: if some of it was lost, the answer says so.
        prev = state.log.id_at(prev_index)
        progress.commit_sent = min(state.commit_index, prev_index)
    _send_append(state, leader, progress, prev, ())


def _send_next_entries(state: State, leader: Leader, progress: Progress) -> None:
    """Send what fits into one message. The last follower has often got the same entries."""
    latest, last = leader.last_append, state.log.last
    entries = () if latest is None else latest.entries
    if not entries or entries[0].id.index != progress.next_index or entries[-1].id is not last:
        entries = state.log.entries_from(
            progress.next_index, until=last.index, bytes_max=state.config.append_bytes_max
        )
    _send_entries(state, leader, progress, entries)


def _send_entries(
    state: State, leader: Leader, progress: Progress, entries: tuple[Entry, ...]
) -> None:
    """Send the follower's next entries."""
    index = progress.next_index
    last_index = index - 1 + len(entries)
    progress.commit_sent = min(state.commit_index, last_index)
    _send_append(state, leader, progress, state.log.id_at(index - 1), entries)
    sent = last_index, state.log.size_of(index, until=last_index)
    if progress.mode is _PROBE:
        progress.probe = sent
    else:
        progress.record_sent(*sent)


def _send_append(
    state: State, leader: Leader, progress: Progress, prev: EntryId, entries: tuple[Entry, ...]
) -> None:
    message, lease_us = leader.last_append, state.configurations.effective.lease_us
    makes_room = leader.is_freeing_space and bool(entries) and _is_freeing_space(state, leader)
    if (
        message is None
        or message.prev is not prev
        or len(message.entries) != len(entries)  # of one log, behind one entry: else the same
        or message.round != leader.round
        or message.leader_commit != state.commit_index
        or message.lease_us != lease_us
        or message.frees_space != makes_room
    ):
        message = leader.last_append = AppendEntries(
            term=state.hard_state.current_term,
            round=leader.round,
            prev=prev,
            entries=entries,
            leader_commit=state.commit_index,
            lease_us=lease_us,
            frees_space=makes_room,
        )
    # §10.2.1: entries go out while they are still being written here.
    state.send(progress.node_id, message)


def on_append_entries_response(
    state: State, sender: NodeId, message: AppendEntriesResponse
) -> None:
    """Note what the follower attests, and go on from there."""
    leader = state.role
    if not isinstance(leader, Leader):
        return
    progress = leader.progress.get(sender)
    if (
        progress is None
        or message.round > leader.round
        or message.match_index > state.log.last.index
    ):
        return  # not of our configuration, or nothing that we can have sent
    progress.last_ack_at = state.now
    progress.acked_round = max(progress.acked_round, message.round)
    progress.is_lagging = message.is_lagging
    if progress.advance(message.match_index):
        leader.may_commit = True
    if message.conflict is None:
        progress.is_disk_full = False
        if progress.mode is _PROBE and progress.match_index + 1 >= progress.next_index:
            progress.become_replicate()
            state.trace(FollowerMatched, sender, progress.match_index)
    elif message.conflict == NO_SPACE:
        _on_follower_disk_full(leader, progress)
    else:
        _on_log_conflict(state, progress, message.conflict)


def _on_follower_disk_full(leader: Leader, progress: Progress) -> None:
    """Send no commands until a heartbeat is answered without that word."""
    progress.is_disk_full = leader.is_any_disk_full = True
    if progress.mode is _REPLICATE:
        progress.become_probe(progress.match_index + 1)


def _on_log_conflict(state: State, progress: Progress, conflict: Conflict) -> None:
    """Try again where the logs may agree (§3.5's optimization: a term at a time)."""
    if progress.mode is _SNAPSHOT or conflict.rejected.index <= progress.match_index:
        return  # late: what was rejected then has matched since
    if progress.mode is _PROBE and conflict.rejected.index != progress.next_index - 1:
        return  # answers an earlier probe
    agreed = state.log.last_not_after(conflict.hint)
    progress.become_probe(min(agreed.index + 1, conflict.rejected.index))
    state.trace(FollowerBackedUp, progress.node_id, progress.next_index)


def has_lost_quorum(state: State, leader: Leader) -> bool:
    """Check-quorum (§6.2): whether too few have acknowledged for an election timeout."""

    def last_ack_at(node_id: NodeId) -> Micros:
        return state.now if node_id == state.node_id else leader.progress[node_id].last_ack_at

    return not _is_recent_ack(state, state.configuration.quorum_value(last_ack_at))


def must_step_down_for_hung_disk(state: State) -> bool:
    """Whether the disk has hung for an election timeout, and another leader may have better luck.

    A quorum of one waits: no other node could write in its place, and a slow disk refuses nothing.
    """
    return state.disk_has_hung and not state.configuration.has_quorum(
        lambda node_id: node_id == state.node_id
    )


def _is_recent_ack(state: State, last_ack_at: Micros) -> bool:
    """Whether that was within an election timeout."""
    return state.now - last_ack_at <= state.config.election_timeout_min_us


def abandon_proposals(state: State) -> None:
    """Leadership is lost, or was not won: what becomes of what is uncommitted, others decide."""
    while state.proposals and not _is_committed(state, state.proposals[-1][0]):
        _, request_id = state.proposals.pop()
        state.actions.append(Answer(request_id, Unknown(state.leader)))


def _is_committed(state: State, entry: EntryId) -> bool:
    # The message that ended the leadership may have put another entry in its
    # place and committed that: the index alone proves nothing.
    return entry.index <= state.commit_index and state.log.contains(entry)


def abandon_joint_request(state: State, leader: Leader) -> None:
    """Whether the change that is half done is completed, others decide too."""
    if leader.joint_request is not None:
        state.actions.append(Answer(leader.joint_request, Unknown(state.leader)))
        leader.joint_request = None


# --- the follower --------------------------------------------------------------------


def on_append_entries(state: State, sender: NodeId, message: AppendEntries) -> None:
    """Append what follows the common prefix, and say how far the log agrees (§3.5)."""
    role = state.role
    assert isinstance(role, Follower), "AppendEntries makes a follower of every node"
    entries, prev, now = message.entries, message.prev, state.now
    if prev.term > message.term or (entries and not _is_well_formed(message)):
        return
    role.deadline = now + state.election_timeout()
    role.leader_seen_at = now
    if role.pre_vote is not None and now >= role.pre_vote_deadline:
        role.pre_vote = None  # the leader leads on
    if message.lease_us > 0:
        # §6.4.1: a promise of this node's own clock, kept whatever becomes of the leader.
        lease_us = min(message.lease_us, LEASE_MAX_US)
        state.promised_until = max(state.promised_until, state.now + lease_us)
    if entries and _contradicts_committed(state, entries):
        return  # figure 3.2: no leader of this cluster can have sent it
    if not _log_matches(state, prev):
        conflict = Conflict(message.prev, state.log.last_not_after(message.prev))
        state.trace(EntriesRejected, sender, prev, conflict.hint)
        _send_append_response(state, sender, role, message.round, conflict)
        return
    if not (state.has_disk_space or (message.frees_space and state.has_disk_reserve)):
        entries = _without_new_commands(state, message)
    last_new = prev.index + len(entries)
    appended = bool(entries) and _append_missing(state, entries)
    role.matched_index = max(role.matched_index, last_new)
    # Not our own last index: what lies behind `last_new` may contradict the leader.
    state.commit_index = max(state.commit_index, min(message.leader_commit, last_new))
    role.leader_commit = message.leader_commit
    if message.round > role.acked_round or (not appended and _needs_response(state, role, message)):
        _send_append_response(state, sender, role, message.round, None)
    if appended:
        role.is_ack_pending = True  # another response follows the write of these entries


def _needs_response(state: State, role: Follower, message: AppendEntries) -> bool:
    """Whether the leader learns anything from the answer: not if it only told a commit index."""
    return bool(message.entries) or _match_index(state, role) > role.acked_index


def _match_index(state: State, role: Follower) -> Index:
    return min(state.write_queue.durable_index, role.matched_index)


def acknowledge_written(state: State, role: Follower) -> None:
    """Entries have become durable: say so."""
    if role.is_ack_pending and role.leader is not None:
        role.is_ack_pending = state.write_queue.durable_index < role.matched_index
        _send_append_response(state, role.leader, role, role.acked_round, None)


def _send_append_response(
    state: State, leader: NodeId, role: Follower, message_round: int, conflict: Conflict | None
) -> None:
    role.acked_round = max(role.acked_round, message_round)
    role.acked_index = match_index = _match_index(state, role)
    if conflict is None and not state.has_disk_space:
        conflict = NO_SPACE
    state.send(
        leader,
        AppendEntriesResponse(
            term=state.hard_state.current_term,
            round=message_round,
            match_index=match_index,
            conflict=conflict,
            is_lagging=state.commit_index - state.last_applied > _LAG_THRESHOLD_ENTRIES,
        ),
    )


def _is_well_formed(message: AppendEntries) -> bool:
    """Whether the entries follow `prev` without a gap, in terms a leader could have seen."""
    before, term = message.prev, message.term
    for entry in message.entries:
        here = entry.id
        if here.index != before.index + 1 or not before.term <= here.term <= term:
            return False
        before = here
    return True


def _log_matches(state: State, prev: EntryId) -> bool:
    """The consistency check (§3.5). What is compacted was committed, so it agrees."""
    return prev.index < state.log.before_log.index or state.log.contains(prev)


def _contradicts_committed(state: State, entries: tuple[Entry, ...]) -> bool:
    if entries[0].id.index > state.commit_index:
        return False
    return any(
        not state.log.contains(entry.id)
        for entry in entries
        # What is compacted below cannot be compared any more.
        if state.log.before_log.index <= entry.id.index <= state.commit_index
    )


def _without_new_commands(state: State, message: AppendEntries) -> tuple[Entry, ...]:
    """What a full disk takes: what is there, and Raft's own, for which it has a reserve."""
    before_log = state.log.before_log.index
    return tuple(
        takewhile(
            lambda entry: (
                entry.id.index <= before_log
                or state.log.contains(entry.id)
                or not isinstance(entry.payload, Command)
            ),
            message.entries,
        )
    )


def _append_missing(state: State, entries: tuple[Entry, ...]) -> bool:
    """Append the entries that are not in the log. Whether there were any."""
    for position, entry in enumerate(entries):
        if entry.id.index <= state.log.before_log.index or state.log.contains(entry.id):
            continue
        # Only a contradiction truncates: a late, short message must not.
        if entry.id.index <= state.log.last.index:
            truncate_log(state, entry.id.index)
        extend_log(state, entries[position:])
        return True
    return False
