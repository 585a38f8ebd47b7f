"""Appending to, truncating and replacing the log.

These functions update the in-memory log, the write queue and the configuration history together, so
that the three stay consistent.

Invariants:
    1. A leader never removes or overwrites an entry of its log (figure 3.2).
    2. A committed entry is removed only when a snapshot covers it (§5.1).
    3. The effective configuration is the last one in the log, or else the snapshot's (§4.1).
    4. Once the stored state proves that this node was a member, it always will.
"""

import attrs

from leto.raft.configuration import Configuration
from leto.raft.entries import Entry, SnapshotMark
from leto.raft.progress import Progress
from leto.raft.roles import Leader
from leto.raft.state import State
from leto.raft.traces.cluster import ConfigurationAppended, ConfigurationRolledBack
from leto.raft.traces.log import EntriesAppended, LogReplaced, LogTruncated
from leto.raft.types import Index


def extend_log(state: State, entries: tuple[Entry, ...]) -> None:
    """Append entries and queue their write. A configuration takes effect immediately (§4.1)."""
    state.log.append(entries)
    state.write_queue.record_entries(entries)
    if state.is_traced:
        state.trace(EntriesAppended, entries[0].id, entries[-1].id)
    for entry in entries:
        if isinstance(entry.payload, Configuration):
            state.configurations.append(entry.id.index, entry.payload)
            _trace_configuration(state)
            _update_progress_for_members(state)


def truncate_log(state: State, index: Index) -> None:
    """Remove the entries from `index` on, and roll back any configuration among them (§4.1).

    If the removed entries were the only proof that this node was once admitted as a member, record
    that in the hard state instead.
    """
    assert not isinstance(state.role, Leader), "figure 3.2: a leader's log only grows"
    assert index > state.commit_index, f"figure 3.2: {index} is committed ({state.commit_index})"
    state.log.truncate_from(index)
    state.write_queue.record_truncation(index)
    state.trace(LogTruncated, index)
    old_config_index = state.configurations.effective_index
    loses_proof_of_membership = old_config_index >= index and _is_admission_proved(state)
    state.configurations.truncate_from(index)
    new_config_index = state.configurations.effective_index
    assert new_config_index <= state.log.last.index, (
        f"§4.1: the configuration is past the end of the log, at {new_config_index}"
    )
    _persist_admission(state, was_admitted=loses_proof_of_membership)
    if old_config_index >= index:
        state.trace(ConfigurationRolledBack, old_config_index, new_config_index)


def replace_log(state: State, snapshot: SnapshotMark) -> None:
    """Discard the whole log in favour of a leader's snapshot (figure 5.3).

    This is for a log that ends before the snapshot's last entry, or conflicts with it. If the log
    was the only proof that this node was once admitted as a member, record that in the hard state
    instead.
    """
    assert not isinstance(state.role, Leader), "figure 3.2: a leader's log only grows"
    assert snapshot.last_included.index > state.commit_index, "a snapshot covers what it replaces"
    was_admitted = state.was_admitted
    state.write_queue.record_truncation(state.log.first_index)
    state.log.reset_to(snapshot.last_included)
    state.trace(LogReplaced, snapshot.last_included)
    state.configurations.truncate_from(snapshot.last_included.index + 1)
    state.configurations.start_from(snapshot.last_included.index, snapshot.configuration)
    _persist_admission(state, was_admitted=was_admitted)
    assert state.configuration is snapshot.configuration, (
        "§5.1: with an empty log, the snapshot's configuration must be in effect"
    )


def _persist_admission(state: State, *, was_admitted: bool) -> None:
    """Set `was_admitted` in the hard state if the log no longer proves that this node was a member.

    Without the flag, a removed node would assume after a restart that it had never been added. The
    flag is stored in the same write as the change to the log, so the two are atomic.
    """
    if was_admitted and not _is_admission_proved(state):
        state.hard_state = attrs.evolve(state.hard_state, was_admitted=True)
        state.write_queue.record_admission(state.hard_state)


def _is_admission_proved(state: State) -> bool:
    """Return whether the stored state alone proves that this node was once a member.

    The commit index is not stored, so the configurations are checked with a commit index of 0.
    """
    is_in_log = state.configurations.has_admitted(state.node_id, 0)
    return is_in_log or state.hard_state.was_admitted


def _trace_configuration(state: State) -> None:
    configuration = state.configuration
    outgoing = tuple(member.node_id for member in configuration.outgoing)
    index = state.configurations.effective_index
    state.trace(ConfigurationAppended, index, configuration.voters, outgoing)


def _update_progress_for_members(state: State) -> None:
    """On a leader, start tracking newly added members, and mark removed members as leaving.

    The two flags make the leader recompute its commit index and continue the membership change
    after the current event.
    """
    leader = state.role
    if not isinstance(leader, Leader):
        return
    leader.may_commit = leader.is_changing_membership = True
    for progress in leader.progress.values():
        is_member = state.configuration.member(progress.node_id) is not None
        if is_member:
            progress.leaving_since = None
        elif progress.leaving_since is None:
            progress.leaving_since = state.now
    for member in state.configuration.everyone:
        if member.node_id not in leader.progress and member.node_id != state.node_id:
            leader.progress[member.node_id] = Progress(
                member.node_id, state.log.last.index + 1, last_ack_at=state.now
            )
