"""Committing entries, and passing them to the state machine (§3.5, §3.6.2).

This module advances the leader's commit index, emits committed entries in `Apply` actions, one
batch at a time, and answers proposals once their entries are applied.

Invariants:
    1. The commit and applied indexes never decrease, and `last_applied <= commit_index`.
    2. A leader counts replicas only for entries of its own term (§3.6.2).
    3. An entry is applied only when it is both committed and durable on this node, so a snapshot is
       never ahead of the stored log.
"""

from leto.raft.actions import Answer, Apply, Committed
from leto.raft.errors import EventOutOfOrder
from leto.raft.leases import limit_to_holders
from leto.raft.roles import Leader
from leto.raft.state import State
from leto.raft.traces.log import EntriesApplied
from leto.raft.types import Index


def advance_commit_index(state: State, leader: Leader) -> None:
    """Advance the commit index to the last entry of this term that is durable on a quorum.

    Also clear `leader.may_commit`, the flag that requests this check when a match index changes.
    """
    leader.may_commit = False
    if state.commit_index == state.log.last.index:
        return

    match_index = {node_id: progress.match_index for node_id, progress in leader.progress.items()}
    # The leader counts as a replica only once its own write is durable (§10.2.1).
    match_index[state.node_id] = state.write_queue.durable_index
    index = state.configurations.effective.quorum_value(match_index.__getitem__)
    if leader.shares_until is not None:
        index = limit_to_holders(state, leader, index)
    # §3.6.2: count replicas only for entries of the current term. Earlier entries are committed
    # indirectly; figure 3.7 shows why counting them would be unsafe.
    if index > state.commit_index and state.log.term_at(index) == state.hard_state.current_term:
        state.commit_index = index


def apply_committed(state: State) -> None:
    """Emit `Apply` for the next batch of committed entries, unless the state machine is busy.

    It is busy while it applies an earlier batch (`applying_index` is that batch's last index, or
    else 0), or while it must load a snapshot. `applied_bytes` counts towards the next snapshot.
    """
    last_applicable_index = min(state.commit_index, state.write_queue.durable_index)
    if (
        state.applying_index
        or state.snapshots.needs_restore
        or last_applicable_index <= state.last_applied
    ):
        return
    entries = state.log.entries_from(
        state.last_applied + 1, until=last_applicable_index, bytes_max=state.config.apply_bytes_max
    )
    state.applying_index = entries[-1].id.index
    state.apply_lag.start(last_applicable_index, state.now)
    state.applied_bytes += state.log.size_of(state.last_applied + 1, until=state.applying_index)
    state.actions.append(Apply(entries))


def on_applied(state: State, index: Index) -> None:
    """Record that the pending `Apply` is complete, and answer the proposals up to `index`.

    If the log's memory is limited, also drop old applied entries from memory; they stay on disk.

    Raises:
        EventOutOfOrder: `index` is not the last index of the pending `Apply`.
    """
    if index != state.applying_index or not index:
        raise EventOutOfOrder(
            f"Applied({index}) does not match the pending Apply: {state.applying_index or 'none'}"
        )
    state.applying_index = 0
    assert index <= state.commit_index, f"§3.5: applied the uncommitted entry {index}"
    state.last_applied = index
    state.apply_lag.advance(index, state.commit_index, state.now)
    if state.config.log_memory_bytes:
        state.log.release(index, bytes_max=state.config.log_memory_bytes)
    if state.is_traced:
        state.trace(EntriesApplied, index)
    while state.proposals and state.proposals[0][0].index <= index:
        entry_id, request_id = state.proposals.popleft()
        state.actions.append(Answer(request_id, Committed(entry_id)))
