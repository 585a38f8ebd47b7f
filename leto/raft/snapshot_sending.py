"""The leader's side of InstallSnapshot, for followers that need compacted entries (§5.1).

Each transfer has one chunk in flight: the driver reads it, the leader sends it, and the follower
requests the next. All transfers share one flow-control window, and unacknowledged chunks are
resent. The follower's side is `leto.raft.snapshot_receiving`.

A snapshot would hide that a follower has lost acknowledged entries. So with
`Config.checks_snapshot_receivers`, heartbeats name the last entry that the follower acknowledged,
and the first chunk and each resent one wait until the follower has accepted a new heartbeat.
"""

from leto.raft.actions import ReadSnapshotChunk
from leto.raft.config import KIB
from leto.raft.errors import EventOutOfOrder
from leto.raft.events import SnapshotChunkRead
from leto.raft.messages import InstallSnapshot, InstallSnapshotResponse
from leto.raft.progress import Progress, SnapshotTransfer
from leto.raft.roles import Leader
from leto.raft.state import State
from leto.raft.traces.snapshots import SnapshotSendAbandoned, SnapshotSendStarted, SnapshotSent
from leto.raft.types import BEFORE_LOG, EntryId, NodeId

HEARTBEATS_BEFORE_RESENDING = 5
"""The base timeout for a chunk, in heartbeat intervals. It includes the follower's fsync."""

BYTES_PER_HEARTBEAT = 64 * KIB
"""The assumed throughput of a slow link. A chunk's timeout grows with its size at this rate."""


def start_transfer(state: State, leader: Leader, progress: Progress) -> None:
    """Start sending the current snapshot to a follower that needs compacted entries (§5.1)."""
    assert state.snapshot is not None, "a compacted log must have a snapshot"
    if state.snapshots.is_storage_damaged:
        return  # wait for the snapshot that replaces the damaged files
    if state.snapshot.is_checkpoint:
        return  # wait for a snapshot with content, which the next heartbeat orders
    progress.become_snapshot(
        SnapshotTransfer(
            state.new_id(), state.snapshot, offset=0, is_reading=False, requested_at=state.now
        )
    )
    state.trace(SnapshotSendStarted, progress.node_id, state.snapshot.last_included)
    _require_check(state, leader, progress)
    _queue_chunk_read(state, progress)
    _read_queued_chunks(state)


def entry_to_check(state: State, leader: Leader, progress: Progress) -> EntryId:
    """Return the `prev` of a heartbeat for a follower that needs a snapshot.

    This is the last entry that the follower acknowledged, or else `BEFORE_LOG`, which always
    matches. The entry may be compacted, so its term is known only if this leader has appended it.
    """
    if state.config.checks_snapshot_receivers and progress.match_index >= leader.noop_index:
        return EntryId(state.current_term, progress.match_index)
    return BEFORE_LOG


def _require_check(state: State, leader: Leader, progress: Progress) -> None:
    """Hold the next chunk until the follower accepts a new heartbeat, if that checks an entry."""
    assert progress.transfer is not None, "a follower in snapshot mode must have a transfer"
    if entry_to_check(state, leader, progress) != BEFORE_LOG:
        progress.transfer.required_round = leader.round + 1


def _is_held_back(state: State, progress: Progress, transfer: SnapshotTransfer) -> bool:
    """Return whether the follower has lost acknowledged entries, or has yet to show otherwise."""
    return state.config.checks_snapshot_receivers and (
        progress.has_lost_entries or progress.acked_round < transfer.required_round
    )


def _queue_chunk_read(state: State, progress: Progress) -> None:
    """Mark the follower's next chunk as waiting for capacity in the shared window."""
    transfer = progress.transfer
    assert transfer is not None, "a follower in snapshot mode must have a transfer"
    transfer.is_waiting, transfer.requested_at = True, state.now


def _read_queued_chunks(state: State) -> None:
    """Start reading the waiting chunks, as far as the shared window allows.

    The longest-waiting transfer goes first, except that transfers that timed out go last. Sharing
    the window leaves network and disk bandwidth for heartbeats and entries, however many followers
    need a snapshot.
    """
    leader = state.role
    assert isinstance(leader, Leader), "only a leader sends snapshots"
    transfers = [p.transfer for p in leader.progress.values() if p.transfer is not None]
    in_flight_bytes = sum(_current_chunk_size(state, t) for t in transfers if not t.is_waiting)
    waiting = [
        p.transfer
        for p in leader.progress.values()
        if p.transfer is not None
        and p.transfer.is_waiting
        and not _is_held_back(state, p, p.transfer)
    ]
    for transfer in sorted(waiting, key=lambda t: (t.was_lost, t.requested_at)):
        size_bytes = _current_chunk_size(state, transfer)
        if (
            in_flight_bytes
            and in_flight_bytes + size_bytes > state.config.snapshot_bytes_in_flight_max
        ):
            return
        in_flight_bytes += size_bytes
        _read_chunk(state, transfer)


def _current_chunk_size(state: State, transfer: SnapshotTransfer) -> int:
    """Return the size of the transfer's current chunk."""
    remaining = transfer.snapshot.size_bytes - transfer.offset
    return min(remaining, state.config.snapshot_chunk_bytes)


def _read_chunk(state: State, transfer: SnapshotTransfer) -> None:
    """Emit `ReadSnapshotChunk` for the transfer's current chunk."""
    transfer.is_waiting, transfer.is_reading, transfer.requested_at = False, True, state.now
    transfer.required_round = 0
    state.snapshots.reading[transfer.id] = transfer.snapshot.last_included
    state.actions.append(
        ReadSnapshotChunk(
            transfer=transfer.id,
            last_included=transfer.snapshot.last_included,
            offset=transfer.offset,
            size_bytes=_current_chunk_size(state, transfer),
        )
    )


def on_snapshot_chunk_read(state: State, event: SnapshotChunkRead) -> None:
    """Send a chunk that the driver has read, unless its transfer has ended in the meantime.

    Raises:
        EventOutOfOrder: No `ReadSnapshotChunk` is pending for this transfer.
    """
    if state.snapshots.reading.pop(event.transfer, None) is None:
        raise EventOutOfOrder(f"no ReadSnapshotChunk is pending for transfer {event.transfer}")
    if not isinstance(state.role, Leader):
        return
    for progress in state.role.progress.values():
        transfer = progress.transfer
        if transfer is not None and transfer.id == event.transfer and transfer.is_reading:
            transfer.is_reading, transfer.requested_at = False, state.now
            message = InstallSnapshot(
                term=state.current_term,
                transfer=transfer.id,
                snapshot=transfer.snapshot,
                offset=event.offset,
                data=event.data,
            )
            state.send(progress.node_id, message)


def on_install_snapshot_response(
    state: State, sender: NodeId, message: InstallSnapshotResponse
) -> None:
    """Queue the chunk that the follower requests, or resume replication if it has the snapshot."""
    leader = state.role
    if not isinstance(leader, Leader):
        return
    progress = leader.progress.get(sender)
    if progress is None or message.match_index > state.log.last.index:
        return
    progress.last_ack_at = state.now
    if progress.advance(message.match_index):
        leader.may_commit = True
        progress.matched_round = leader.round
    transfer = progress.transfer
    if transfer is None or transfer.id != message.transfer:
        return
    # On a slow link, every response may arrive after its timeout, while the resend awaits a check.
    if transfer.is_reading or (transfer.is_waiting and not transfer.required_round):
        return  # a late or duplicate response
    if message.match_index >= transfer.snapshot.last_included.index:
        state.trace(SnapshotSent, sender, transfer.snapshot.last_included)
        progress.become_probe(message.match_index + 1)
    elif 0 <= message.next_offset <= transfer.snapshot.size_bytes:
        transfer.offset, transfer.was_lost = message.next_offset, False
        _queue_chunk_read(state, progress)
    _read_queued_chunks(state)


def resend_lost_chunks(state: State, leader: Leader) -> None:
    """Resend timed-out chunks, or abandon their transfer if a newer snapshot exists."""
    for progress in leader.progress.values():
        transfer = progress.transfer
        if transfer is None or transfer.is_reading:
            continue
        timeout_heartbeats = (
            HEARTBEATS_BEFORE_RESENDING
            + _current_chunk_size(state, transfer) // BYTES_PER_HEARTBEAT
        )
        if (
            state.now - transfer.requested_at
            < timeout_heartbeats * state.config.heartbeat_interval_us
        ):
            continue
        if state.snapshot is not None and transfer.snapshot != state.snapshot:
            last_included = transfer.snapshot.last_included
            state.trace(SnapshotSendAbandoned, progress.node_id, last_included)
            progress.become_probe(progress.match_index + 1)  # start over with the newer snapshot
        elif not transfer.is_waiting:
            transfer.was_lost = True
            _require_check(state, leader, progress)  # the follower may have restarted
            _queue_chunk_read(state, progress)
    _read_queued_chunks(state)
