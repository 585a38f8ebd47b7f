"""The follower's side of InstallSnapshot (figure 5.3).

The follower stores the chunks in order, and requests each one after the previous one is durable. A
transfer can resume after a restart or a change of leader. When the snapshot is complete it replaces
the log, and `leto.raft.snapshots` records it and restores the state machine. The core does not
interpret the content; the driver stores it.

Invariants:
    1. A received snapshot is installed only if its checksum is correct.
"""

import zlib

import attrs

from leto.raft.entries import SnapshotChunk, SnapshotMark
from leto.raft.log_updates import replace_log
from leto.raft.messages import InstallSnapshot, InstallSnapshotResponse
from leto.raft.roles import Follower
from leto.raft.snapshot_state import IncomingSnapshot
from leto.raft.snapshots import acknowledge_installed, record_snapshot
from leto.raft.state import State
from leto.raft.traces.snapshots import SnapshotInstalled, SnapshotReceiveStarted, SnapshotSpoiled
from leto.raft.types import NodeId


def on_install_snapshot(state: State, sender: NodeId, message: InstallSnapshot) -> None:
    """Store a snapshot chunk and request the next, or install the snapshot if it is complete.

    The chunk is ignored while another snapshot's metadata is being written (`recording`). It is
    also ignored by a member that is about to split off into a new cluster, if the snapshot is from
    after its departure: that member needs the log entry that orders the split.
    """
    role = state.role
    assert isinstance(role, Follower), "dispatch has made this node a follower"
    snapshot_state = state.snapshots
    # A follower keeps no trailing entries. Normalizing `before_log` also makes the metadata equal
    # for equal content, so a new leader can resume another leader's transfer.
    snapshot = attrs.evolve(message.snapshot, before_log=message.snapshot.last_included)
    if snapshot.last_included.term > message.term:
        return  # invalid: a leader cannot have an entry from a future term
    role.deadline = state.now + state.election_timeout()
    role.leader_seen_at = state.now
    if snapshot.last_included.index <= state.commit_index or state.log.contains(
        snapshot.last_included
    ):
        # Figure 5.3: the log already has these entries, and the snapshot proves them committed.
        state.commit_index = max(state.commit_index, snapshot.last_included.index)
        snapshot_state.receiving = None
        acknowledge_installed(state, sender, message.transfer, snapshot)
        return
    if state.node_id in state.configuration.splitting and not snapshot.configuration.member(
        state.node_id
    ):
        return  # this node was removed, and the snapshot could replace the split entry
    if snapshot_state.recording is not None or not _has_space_for(state, snapshot):
        return  # busy with another snapshot, or the disk is full; the leader will retry
    if snapshot_state.receiving is None or snapshot_state.receiving.snapshot != snapshot:
        snapshot_state.receiving = _start_receiving(state, snapshot)
        offset = snapshot_state.receiving.next_offset
        state.trace(SnapshotReceiveStarted, sender, snapshot.last_included, offset)
    is_expected_chunk = message.offset == snapshot_state.receiving.next_offset
    if (
        is_expected_chunk
        and _store_chunk(state, message)
        and snapshot_state.receiving.next_offset == snapshot.size_bytes
    ):
        _install(state, sender, message.transfer)
        return
    _request_next_chunk(state, sender, message.transfer)


def _has_space_for(state: State, snapshot: SnapshotMark) -> bool:
    """Return whether the disk can take a snapshot beside the data that it is going to replace.

    A full disk has space for one more snapshot only, which may be this node's own.
    """
    return state.has_disk_space or (
        state.snapshots.taking is None
        and 0 < snapshot.size_bytes <= state.snapshots.acceptable_bytes
    )


def _start_receiving(state: State, snapshot: SnapshotMark) -> IncomingSnapshot:
    """Return the state for a new transfer, resuming one from before a restart if possible."""
    received_prefix, state.snapshots.partial = state.snapshots.partial, None
    if received_prefix is None or received_prefix.last_included != snapshot.last_included:
        return IncomingSnapshot(snapshot)
    if received_prefix.size_bytes >= snapshot.size_bytes:
        return IncomingSnapshot(snapshot)  # too long to be a prefix of this snapshot
    return IncomingSnapshot(snapshot, received_prefix.size_bytes, received_prefix.checksum)


def _store_chunk(state: State, message: InstallSnapshot) -> bool:
    """Queue the chunk's write and update the checksum; return False if it overruns the snapshot."""
    receiving = state.snapshots.receiving
    assert receiving is not None, "a chunk belongs to a snapshot being received"
    end_offset = message.offset + len(message.data)
    if end_offset > receiving.snapshot.size_bytes:
        return False
    receiving.next_offset = end_offset
    receiving.checksum = zlib.crc32(message.data, receiving.checksum)
    last_included = receiving.snapshot.last_included
    state.write_queue.record_chunk(
        SnapshotChunk(last_included=last_included, offset=message.offset, data=message.data)
    )
    return True


def _install(state: State, sender: NodeId, transfer_id: int) -> None:
    """Replace the log with the fully received snapshot, or start over if its checksum is wrong."""
    snapshot_state = state.snapshots
    receiving, snapshot_state.receiving = snapshot_state.receiving, None
    assert receiving is not None, "a snapshot must have been received"
    if receiving.checksum != receiving.snapshot.checksum:  # invariant 1: restart the transfer
        state.trace(SnapshotSpoiled, sender, receiving.snapshot.last_included)
        state.send_after(
            state.write_queue.latest_seq,
            sender,
            InstallSnapshotResponse(term=state.current_term, transfer=transfer_id, next_offset=0),
        )
        return
    state.trace(SnapshotInstalled, sender, receiving.snapshot.last_included)
    replace_log(state, receiving.snapshot)
    # The snapshot covers only committed entries. It is restored once its metadata is durable.
    state.commit_index = receiving.snapshot.last_included.index
    record_snapshot(state, receiving.snapshot, received_from=sender, transfer=transfer_id)


def _request_next_chunk(state: State, leader: NodeId, transfer_id: int) -> None:
    """Request the next chunk from the leader, once the chunks received so far are durable."""
    receiving = state.snapshots.receiving
    next_offset = receiving.next_offset if receiving is not None else 0
    response = InstallSnapshotResponse(
        term=state.current_term, transfer=transfer_id, next_offset=next_offset
    )
    state.send_after(state.write_queue.latest_seq, leader, response)
