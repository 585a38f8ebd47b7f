"""Construction of a node's initial state from what was stored on disk (§3.8).

The stored data is validated first. Entries that the snapshot covers, or that a state machine on
disk has applied, are known to be committed. The commit index is not stored, so the node has to
learn again which later entries are committed.
"""

from leto.raft.config import Config
from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration, ConfigurationHistory
from leto.raft.entries import Restored
from leto.raft.errors import InvalidRestored
from leto.raft.leases import LEASE_MAX_US
from leto.raft.log import Log
from leto.raft.roles import Follower
from leto.raft.snapshot_state import SnapshotState
from leto.raft.state import State
from leto.raft.types import BEFORE_LOG, Rng
from leto.raft.write_queue import WriteQueue


def initial_state(config: Config, restored: Restored, rng: Rng) -> State:
    """Build the state of a starting node. Its clock and timers are set by the first event."""
    snapshot = restored.snapshot
    log = _restore_log(restored)
    snapshot_index = snapshot.last_included.index if snapshot is not None else 0
    needs_restore = restored.applied.index < snapshot_index
    _check_applied(restored, log)
    return State(
        config=config,
        node_id=restored.node_id,
        incarnation=restored.incarnation,
        rng=rng,
        now=0,
        hard_state=restored.hard_state,
        log=log,
        configurations=_restore_configurations(restored),
        snapshot=snapshot,
        write_queue=WriteQueue(durable_index=log.last.index),
        role=Follower(leader=None, deadline=0),
        commit_index=max(snapshot_index, restored.applied.index),
        last_applied=0 if needs_restore else restored.applied.index,
        last_index_at_start=log.last.index,
        snapshots=SnapshotState(
            to_restore=snapshot if needs_restore else None,
            partial=restored.part,
            may_be_awaited=config.has_initial_state,
        ),
    )


def check_restored(restored: Restored) -> None:
    """Raise `InvalidRestored` unless the stored log, snapshot and applied entry fit together."""
    _check_applied(restored, _restore_log(restored))


def _check_applied(restored: Restored, log: Log) -> None:
    """Raise `InvalidRestored` if the state machine's own files do not fit the snapshot and log.

    `restored.applied` is the last entry that an on-disk state machine has applied. It may be behind
    an ordinary snapshot, which is then loaded, but not behind a checkpoint, which has no content to
    load.
    """
    applied, snapshot = restored.applied, restored.snapshot
    if snapshot is not None and applied.index < snapshot.last_included.index:
        if snapshot.is_checkpoint:
            raise InvalidRestored(
                f"the state machine has applied the log only up to entry {applied}, but its"
                f" checkpoint is at entry {snapshot.last_included}"
            )
    elif not log.contains(applied):
        raise InvalidRestored(
            f"the state machine has applied entry {applied}, which is not in the log"
            f" {log.before_log}..{log.last}"
        )


def _restore_log(restored: Restored) -> Log:
    """Build the in-memory log from the stored entries, and check it against the snapshot and term.

    `before_log` is the id of the last compacted entry, which the first stored entry must follow.
    """
    snapshot = restored.snapshot
    log = Log(snapshot.before_log if snapshot is not None else BEFORE_LOG)
    previous_id = log.before_log
    for entry in restored.entries:
        if entry.id.index != previous_id.index + 1 or entry.id.term < previous_id.term:
            raise InvalidRestored(f"the log has {entry.id} after {previous_id}")
        previous_id = entry.id
    log.append(restored.entries)
    if snapshot is not None and not log.contains(snapshot.last_included):
        raise InvalidRestored(
            f"the log {log.before_log}..{log.last} does not contain the entry"
            f" {snapshot.last_included} of its snapshot"
        )
    if restored.hard_state.current_term < log.last.term:
        raise InvalidRestored(
            f"the log ends in term {log.last.term}, but the stored current term is only"
            f" {restored.hard_state.current_term} (§3.8: a term must be durable before its"
            " entries)"
        )
    return log


def _restore_configurations(restored: Restored) -> ConfigurationHistory:
    """Build the configuration history from the snapshot and the configuration entries after it."""
    snapshot = restored.snapshot
    if snapshot is None:
        history = ConfigurationHistory([(0, EMPTY_CONFIGURATION)])
    else:
        history = ConfigurationHistory([(snapshot.last_included.index, snapshot.configuration)])
    for entry in restored.entries:
        if isinstance(entry.payload, Configuration) and entry.id.index > history.effective_index:
            history.append(entry.id.index, entry.payload)
    if history.longest_lease_us > LEASE_MAX_US:
        # Voters cap their promises at LEASE_MAX_US, so a longer lease would be unsafe (§6.4.1).
        raise InvalidRestored(
            f"a configuration has leases of {history.longest_lease_us} us, but voters grant leases"
            f" of at most {LEASE_MAX_US} us"
        )
    return history
