"""The rules by which slow disks slow a cluster down, and do not stop it.

A leader applies an entry only once it has stored the entry itself, so its disk sets the pace. But
another leader helps only if other disks are faster. The evidence for that is an *overtaken* write:
the followers have committed its entries in less than half the time that the leader has waited.

An election needs two syncs in a row, of the candidate and of the voter. Its timeouts therefore grow
by the time that those have taken. Leases and the timeout for a silent leader never change.
"""

from typing import Final

from leto.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Message,
    ReadIndex,
    ReadIndexResponse,
)
from leto.raft.roles import Leader, OvertakenWrite
from leto.raft.state import State
from leto.raft.types import Micros

_SLOW_WRITES_PER_TIMEOUT: Final = 5  # a write is slow if fewer fit into an election timeout
_OVERTAKEN_IN_A_ROW_MAX: Final = 5
_SLOW_MAJORITY_TIMEOUTS: Final = 3
_EXTRA_TIMEOUTS_MAX: Final = 10


def is_slow(state: State, write_us: Micros) -> bool:
    """Return whether a write that takes this long matters to the timing of the protocol."""
    return write_us * _SLOW_WRITES_PER_TIMEOUT > state.config.election_timeout_min_us


def extra_election_us(state: State) -> Micros:
    """Return how much longer an election may take, once this node's own vote is durable."""
    slowest_us = max(state.write_queue.last_write_us, state.late_vote_us)
    extra_max_us = _EXTRA_TIMEOUTS_MAX * state.config.election_timeout_min_us
    return min(2 * slowest_us, extra_max_us) if is_slow(state, slowest_us) else 0


def must_ignore(state: State, message: Message) -> bool:
    """Return whether to drop a message because this node's disk has hung.

    Heartbeats and reads continue for longer while nothing has been committed without this node. The
    disks of a majority are then slow, and an election would only add to the pause.
    """
    if not state.disk_has_hung:
        return False
    if isinstance(message, AppendEntries) and not message.entries:
        commit_index = message.leader_commit
    elif isinstance(message, AppendEntriesResponse | ReadIndex | ReadIndexResponse):
        commit_index = state.commit_index
    else:
        return True
    queue, timeout_us = state.write_queue, state.config.election_timeout_min_us
    return not (
        message.term == state.current_term
        and commit_index <= queue.durable_index < state.log.last.index
        and queue.pending_us(state.now) <= _SLOW_MAJORITY_TIMEOUTS * timeout_us
    )


def compare_with_followers(state: State, leader: Leader) -> None:
    """Record whether the leader's oldest write has been overtaken. This runs at each heartbeat."""
    queue, overtaken = state.write_queue, leader.overtaken_write
    seq, pending_us = queue.written_seq + 1, queue.pending_us(state.now)
    if overtaken is None or overtaken.seq != seq:
        if pending_us and state.commit_index > queue.durable_index:
            leader.overtaken_write = OvertakenWrite(seq, pending_us)
        if overtaken is not None and not overtaken.is_counted:
            was_slow = _is_far_behind(state, overtaken, queue.last_write_us)
            leader.overtaken_count = leader.overtaken_count + 1 if was_slow else 0
            overtaken.is_counted = True
        elif not is_slow(state, queue.last_write_us):
            leader.overtaken_count = 0


def _is_far_behind(state: State, overtaken: OvertakenWrite, write_us: Micros) -> bool:
    return is_slow(state, write_us) and write_us > 2 * overtaken.committed_after_us


def must_step_down(state: State, leader: Leader) -> bool:
    """Return whether the leader's disk has hung for an election timeout, while others work.

    Without entries there is nothing to compare, so the disk's own recent speed decides. A leader
    that is a quorum by itself keeps waiting, because no other node could take over.
    """
    queue, overtaken = state.write_queue, leader.overtaken_write
    pending_us = queue.pending_us(state.now)
    if pending_us <= state.config.election_timeout_min_us:
        return False
    if overtaken is not None and overtaken.seq > queue.written_seq:
        return _is_far_behind(state, overtaken, pending_us)
    return (
        queue.durable_index == state.log.last.index
        and state.disk_has_hung
        and not state.configuration.has_quorum(lambda node_id: node_id == state.node_id)
    )


def should_hand_over(leader: Leader) -> bool:
    """Return whether the leader's disk works, but has been far slower than the others."""
    return leader.overtaken_count >= _OVERTAKEN_IN_A_ROW_MAX
