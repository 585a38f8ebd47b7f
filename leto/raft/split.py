"""Splitting a cluster: some learners leave and form a new cluster, keeping their log.

The dissertation has no such mechanism. The leader first gives some learners the role `SPLITTING`,
and then commits a command that the driver recognizes as the *split entry*. Each of these learners
applies the log up to that entry, and its driver reports `SplitApplied`. The node then drops all
later entries, and appends the new cluster's configuration and first command. The new cluster elects
a leader, which commits both entries. The old leader removes the learners once they have left.

Invariants:
    1. A splitting member never becomes a voter of the old cluster, so its acknowledgements never
       count there (`leto.raft.membership`, `leto.raft.forced_recovery`). That is why it may drop
       committed entries.
    2. No node takes a snapshot while there are splitting members. So each of them receives the
       split entry itself, never a snapshot that covers it (`leto.raft.snapshots`,
       `leto.raft.snapshot_receiving`).
    3. The new cluster's first two entries are derived from the shared log, so they are identical on
       all of its nodes.
    4. A single write changes both the log and the cluster id, so after a crash the node belongs to
       exactly one of the two clusters.
"""

import attrs

from leto.raft.actions import Refusal
from leto.raft.configuration import Configuration, MemberRole
from leto.raft.election import FAILOVER_STEP_US
from leto.raft.entries import Command, Entry
from leto.raft.events import SplitApplied
from leto.raft.lag import LagMeter
from leto.raft.log_updates import extend_log, truncate_log
from leto.raft.reads import reject_unapplied_reads
from leto.raft.role_changes import become_follower
from leto.raft.snapshots import reject_snapshot_requests
from leto.raft.state import State
from leto.raft.types import EntryId


def on_split_applied(state: State, event: SplitApplied) -> None:
    """Move this node to the new cluster, replacing the log after the split entry."""
    index = event.index
    old_configuration = state.configurations.as_of(index)
    state.applying_index, state.apply_lag = 0, LagMeter()
    state.commit_index = state.last_applied = index
    if state.log.last.index > index:
        truncate_log(state, index + 1)
    term, new_configuration = state.log.last.term, _new_shard_configuration(old_configuration)
    extend_log(
        state,
        (
            Entry(EntryId(term, index + 1), new_configuration),
            Entry(EntryId(term, index + 2), Command(event.first_command)),
        ),
    )
    state.write_queue.record_cluster(event.cluster_id)
    reject_unapplied_reads(state)  # their read indexes refer to the old cluster's log
    reject_snapshot_requests(state, Refusal.SPLIT_PENDING)  # they waited for this `Apply`
    state.promised_until = state.now  # §6.4.1: the old leader's lease does not depend on a learner
    # The new cluster has no leader yet, so its nodes campaign in turn, as in a fast failover.
    state.fast_failover_since = state.now
    role = become_follower(state, state.current_term, None)
    role.deadline = (
        state.now + (new_configuration.voters.index(state.node_id) + 1) * FAILOVER_STEP_US
    )


def _new_shard_configuration(old_configuration: Configuration) -> Configuration:
    """Return the new cluster's configuration, in which the splitting members are the voters.

    Each gets a priority of at least 1, so that the cluster can always elect a leader.
    """
    members = [
        attrs.evolve(member, role=MemberRole.VOTER, priority=max(member.priority, 1))
        for member in old_configuration.members
        if member.role is MemberRole.SPLITTING
    ]
    return Configuration(
        tuple(members), lease_us=old_configuration.lease_us, lineage=old_configuration.lineage
    )
