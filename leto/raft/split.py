"""Learners become a cluster of their own, with the log that they have.

Responsible for the step in which a node leaves its cluster for the new one. The dissertation has nothing of the kind.

The leader first gives some learners the role `DIVIDING`, and then commits a command. The driver knows that this command
divides the cluster. Each of these learners applies the log up to that entry, and reports `SplitApplied`. The node then drops all
later entries, and appends the configuration of the new cluster and its first command. The new cluster elects a leader, which
commits both entries. The old leader removes the learners when they have left.

Invariants:
    1. A dividing member never gets a vote in the old cluster, so its acknowledgements never count there
       (`leto.raft.membership`, `leto.raft.forced_recovery`). That is why it may drop committed entries.
    2. While there are dividing members, no node takes a snapshot. So each of them can get the dividing entry, and never gets a
       snapshot that replaces the entry (`leto.raft.snapshots`, `leto.raft.snapshot_receiving`).
    3. The first two entries of the new cluster follow from the common log, so they are equal on all its nodes.
    4. One write changes the log and names the new cluster: after a crash, the node belongs to one of the two.
"""

import attrs

from leto.raft.configuration import Configuration, MemberRole
from leto.raft.election import FAILOVER_STEP_US
from leto.raft.entries import Command, Entry
from leto.raft.errors import EventOutOfOrder
from leto.raft.events import SplitApplied
from leto.raft.log_updates import extend_log, truncate_log
from leto.raft.reads import reject_unapplied_reads
from leto.raft.role_changes import become_follower
from leto.raft.state import State
from leto.raft.types import EntryId


def on_split_applied(state: State, event: SplitApplied) -> None:
    """The state machine has applied the dividing entry: continue the log in the new cluster.

    Raises:
        EventOutOfOrder: the entry was not being applied, or this node is not a dividing member.
    """
    index = event.index
    if not state.last_applied < index <= state.applying_index:
        raise EventOutOfOrder(f"divided at {index}, which was not ordered to be applied")
    before = state.configurations.as_of(index)
    if state.node_id not in before.splitting:
        raise EventOutOfOrder(f"divided at {index}, where this node is not a dividing member")
    state.applying_index = 0
    state.commit_index = state.last_applied = index
    if state.log.last.index > index:
        truncate_log(state, index + 1)
    term, after = state.log.last.term, _new_configuration(before)
    extend_log(
        state,
        (
            Entry(EntryId(term, index + 1), after),
            Entry(EntryId(term, index + 2), Command(event.first_command)),
        ),
    )
    state.write_queue.record_cluster(event.cluster_id)
    reject_unapplied_reads(state)  # their indexes are places in the log of the old cluster
    state.promised_until = 0  # §6.4.1: no lease of the old leader depends on a learner
    # There is no leader to wait for. The nodes campaign one after the other, as after a leader's death.
    state.fast_failover_until = state.now + state.config.election_timeout_max_us
    role = become_follower(state, state.current_term, None)
    role.deadline = state.now + (after.voters.index(state.node_id) + 1) * FAILOVER_STEP_US


def _new_configuration(before: Configuration) -> Configuration:
    """The dividing members as voters. Each of them may lead, or the new cluster might never have a leader."""
    members = [
        attrs.evolve(member, role=MemberRole.VOTER, priority=max(member.priority, 1))
        for member in before.members
        if member.role is MemberRole.SPLITTING
    ]
    return Configuration(tuple(members), lease_us=before.lease_us)
