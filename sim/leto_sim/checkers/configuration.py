"""Checks of cluster configurations and membership changes (§4.1, §4.3).

Invariants:
    1. Each node uses the last configuration in its log.
    2. Quorums of successive configurations intersect. Otherwise two leaders could be elected in one
       term, or two entries committed at one index.

Quorum counting is reimplemented here, so that a bug in the code under test cannot hide itself.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import combinations
from typing import Final, Self

from leto.raft.actions import RoleName, Write
from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration, MemberRole
from leto.raft.entries import Entry, SnapshotMark
from leto.raft.types import BEFORE_LOG, EntryId, Index, NodeId
from leto_sim.checkers.checker import Checker
from leto_sim.checkers.observed_node import ObservedNode, node_violation
from leto_sim.checkers.quorum import has_quorum
from leto_sim.world.durable_log import DurableState, LogImage
lazy from leto_sim.checkers.forced_recovery import ForcedRecovery
lazy from leto_sim.checkers.log import CommittedLog

QUORUMS_INTERSECT: Final = "quorums of successive configurations intersect"
ONE_CHANGE_AT_A_TIME: Final = "configurations change one at a time"
MEMBERS_ARE_DISTINCT: Final = "members have unique ids, names and addresses"
USES_LATEST_CONFIGURATION: Final = "a node uses the latest configuration in its log"
SNAPSHOT_CONFIGURATION_MATCHES: Final = "a snapshot contains the configuration at its last index"
PROMOTED_WHEN_CAUGHT_UP: Final = "a new member is promoted only after it has caught up"
_VOTER: Final = MemberRole.VOTER  # cached for speed
_LEADER: Final = RoleName.LEADER


class ConfigurationChecker(Checker):
    """A checker that tracks the configuration entries of each node's log, and validates them."""

    def __init__(self, committed_log: "CommittedLog") -> None:
        self._committed_log = committed_log
        self.latest: Configuration | None = None  # the newest one in any log
        self.appended_configurations: dict[
            EntryId, Configuration
        ] = {}  # all that any node has ever appended
        self._latest_id: EntryId = BEFORE_LOG
        self._split_indexes: tuple[Index, ...] = ()  # where this shard split off with new members
        # For each node, the configurations in its log with their indexes, oldest first.
        self._histories: dict[NodeId, list[tuple[Index, Configuration]]] = {}

    def latest_in_log(self, node: ObservedNode) -> Configuration:
        """Return the last configuration in the node's log, whether or not it is committed."""
        history = self._histories[node.node_id]
        return history[-1][1] if history else EMPTY_CONFIGURATION

    def configurations_since(self, node: ObservedNode, index: Index) -> Sequence[Configuration]:
        """Return the configuration in effect at `index` in the node's log, and all later ones."""
        history = self._histories[node.node_id]
        first = max(
            (position for position, (entry_index, _) in enumerate(history) if entry_index <= index),
            default=0,
        )
        return [configuration for _, configuration in history[first:]]

    def all_committed(self) -> Iterator[Configuration]:
        """Yield every configuration whose log entry has been committed."""
        return (self.appended_configurations[entry] for entry in self._committed_ids())

    def committed_after(self, index: Index) -> Iterator[Configuration]:
        """Yield the committed configurations whose entries follow `index`."""
        return (
            self.appended_configurations[entry_id]
            for entry_id in self._committed_ids()
            if entry_id.index > index
        )

    def last_committed_index(self) -> Index:
        """Return the index of the last committed configuration, or 0. O(configurations)."""
        return max((entry_id.index for entry_id in self._committed_ids()), default=0)

    def last_committed(self, until: Index | None = None) -> Configuration | None:
        """Return the last committed configuration, up to index `until`. O(configurations)."""
        entry_ids = [
            entry_id
            for entry_id in self._committed_ids()
            if until is None or entry_id.index <= until
        ]
        return self.appended_configurations[max(entry_ids)] if entry_ids else None

    def committed_and_pending(self, logs: Collection[LogImage]) -> Sequence[Configuration]:
        """Return the last committed configuration, and the later ones that nodes may yet use.

        Those are in one of `logs`, or are newer than all committed entries: a message may still
        deliver such an entry, even if its leader has lost it in a crash.
        """
        last_committed_id = max(self._committed_ids(), default=None)
        if last_committed_id is None:
            return ()
        later_ids = [
            entry_id
            for entry_id in self.appended_configurations
            if entry_id.index > last_committed_id.index
        ]
        pending_ids = [
            entry_id
            for entry_id in later_ids
            if entry_id > self._committed_log.last
            or any(log.id_at(entry_id.index) == entry_id for log in logs)
        ]
        return [
            self.appended_configurations[entry_id] for entry_id in (last_committed_id, *pending_ids)
        ]

    def _committed_ids(self) -> Iterator[EntryId]:
        """Yield the ids of the configuration entries that are in the committed log."""
        return (
            entry_id
            for entry_id in self.appended_configurations
            if self._committed_log.id_at(entry_id.index) == entry_id
        )

    def on_forced_recovery(self, recovery: "ForcedRecovery") -> None:
        """Forget the configurations of the terms that a forced recovery discards."""
        self.appended_configurations = {
            entry_id: configuration
            for entry_id, configuration in self.appended_configurations.items()
            if not recovery.discards_term(entry_id.term)
        }
        self._latest_id = BEFORE_LOG

    def inherit(self, parent: Self, until: Index) -> None:
        """Copy the parent shard's configurations up to `until`, the index of the split."""
        self.appended_configurations = {
            entry_id: configuration
            for entry_id, configuration in parent.appended_configurations.items()
            if entry_id.index <= until
        }
        self._split_indexes = (*parent._split_indexes, until)

    def on_node_joins_shard(self, node: ObservedNode, previous_shard: Self) -> None:
        """Copy a node's configuration history from the checker of the shard that it leaves."""
        self._histories[node.node_id] = list(previous_shard._histories[node.node_id])

    def on_node_started(self, node: ObservedNode) -> None:
        """Rebuild a node's configuration history from its disk, and check which one it uses."""
        self._histories[node.node_id] = []
        snapshot = node.durable_state.snapshot
        if snapshot is not None:
            self._reset_to_snapshot(node, snapshot)
            if self.latest is None:
                self.latest = self.appended_configurations[snapshot.last_included] = (
                    snapshot.configuration
                )
        self._record_entries(node, node.durable_state.log.entries)
        self.check_active_configuration(node)

    def on_log_written(self, node: ObservedNode, write: Write) -> None:
        """Update a node's configuration history for a write that changes its log or snapshot.

        Called before the write is applied to `node.memory_log`. A snapshot must carry the
        configuration that was committed as of its index.
        """
        truncate_from, snapshot = write.truncate_from, write.snapshot
        if truncate_from is not None:
            history = self._histories[node.node_id]
            self._histories[node.node_id] = [item for item in history if item[0] < truncate_from]
        self._record_entries(node, write.entries)
        if snapshot is not None:
            expected = self.last_committed(snapshot.last_included.index)
            if expected is not None and snapshot.configuration != expected:
                explanation = f"stores a snapshot with the voters {_format_voters(snapshot.configuration)}, not {_format_voters(expected)}"
                raise node_violation(SNAPSHOT_CONFIGURATION_MATCHES, node, explanation)
            self._reset_to_snapshot(node, snapshot)

    def check_active_configuration(self, node: ObservedNode) -> None:
        """Check that the node uses the last configuration in its log (§4.1)."""
        expected, configuration = self.latest_in_log(node), node.status.configuration
        if configuration is not expected and configuration != expected:
            explanation = (
                f"uses the voters {_format_voters(configuration)}, not {_format_voters(expected)}"
            )
            raise node_violation(USES_LATEST_CONFIGURATION, node, explanation)

    def _reset_to_snapshot(self, node: ObservedNode, snapshot: "SnapshotMark") -> None:
        """Replace the node's configuration history up to the snapshot with the snapshot's own."""
        index = snapshot.last_included.index
        later = [item for item in self._histories[node.node_id] if item[0] > index]
        self._histories[node.node_id] = [(index, snapshot.configuration), *later]

    def _record_entries(self, node: ObservedNode, entries: "Sequence[Entry]") -> None:
        """Check the configurations among `entries`, and append them to the node's history.

        The first configuration after a shard split has entirely new members, so it is not compared
        with its predecessor. A leader's changes must also come one at a time.
        """
        history = self._histories[node.node_id]
        for entry in entries:
            configuration, index = entry.payload, entry.id.index
            if type(configuration) is not Configuration or (history and index <= history[0][0]):
                continue  # not a configuration, or covered by the snapshot
            previous = (
                EMPTY_CONFIGURATION
                if index - 1 in self._split_indexes
                else self.latest_in_log(node)
            )
            _check_members(node, configuration, previous)
            if node.status.role is _LEADER and not configuration.is_forced:
                self._check_one_change_at_a_time(
                    node, entry.id, after=history[-1][0] if history else 0
                )
            history.append((index, configuration))
            self.appended_configurations[entry.id] = configuration
            if entry.id > self._latest_id:
                self._latest_id, self.latest = entry.id, configuration

    def check_promoted(
        self,
        node: ObservedNode,
        new_configuration: Configuration,
        durable_states: Mapping[NodeId, DurableState],
    ) -> None:
        """Check that each joining member that is being promoted to voter has caught up (§4.2.1).

        The leader `node` is about to append `new_configuration`. The member's disk, in
        `durable_states`, must hold the log up to the entry that added the member; otherwise a
        quorum would have to wait for it.
        """
        previous = self.latest_in_log(node)
        for member in new_configuration.members:
            old_member = previous.member(member.node_id)
            if (
                member.role is not _VOTER
                or old_member is None
                or old_member.role is not MemberRole.JOINING
            ):
                continue
            member_indexes = [
                index
                for index, configuration in self._histories[node.node_id]
                if configuration.member(member.node_id)
            ]
            # The first item of the history may stem from a snapshot, which hides the entry that
            # added the member.
            has_adding_entry = member_indexes[0] > self._histories[node.node_id][0][0]
            added_index = member_indexes[0] if has_adding_entry else 0
            durable_state = durable_states.get(member.node_id)
            if durable_state is not None and durable_state.last.index < added_index:
                explanation = (
                    f"promotes {member.name}, although that member was added in entry"
                    f" {added_index}, and its log ends at {durable_state.last}"
                )
                raise node_violation(PROMOTED_WHEN_CAUGHT_UP, node, explanation)

    def _check_one_change_at_a_time(
        self, node: ObservedNode, change: EntryId, *, after: Index
    ) -> None:
        """Check that a leader does not append a configuration change too early.

        The previous configuration, at index `after`, must be committed, and so must an entry of the
        leader's own term (§4.1; raft-dev 2015-07).
        """
        committed = self._committed_log.id_at(node.status.commit_index)
        is_own_term = change.term == node.status.current_term  # else appended by an earlier leader
        lacks_own_term_commit = committed is not None and committed.term < change.term
        if is_own_term and (lacks_own_term_commit or after > node.status.commit_index):
            explanation = f"appends the configuration {change} too early: the previous one is entry {after}, and the last committed entry is {committed}"
            raise node_violation(ONE_CHANGE_AT_A_TIME, node, explanation)


def _check_members(
    node: ObservedNode, new_configuration: Configuration, old_configuration: Configuration
) -> None:
    """Check that a new configuration has distinct members, and a quorum overlap with the old one.

    A configuration from a forced recovery needs no overlap.
    """
    ids = [member.node_id for member in new_configuration.members]
    names, addresses = (
        {member.name for member in new_configuration.members},
        {member.address for member in new_configuration.members},
    )
    if ids != sorted(set(ids)) or len(names) != len(ids) or len(addresses) != len(ids):
        raise node_violation(
            MEMBERS_ARE_DISTINCT,
            node,
            f"appends a configuration with duplicate or unsorted members: {new_configuration.members}",
        )
    if (
        not new_configuration.is_forced
        and old_configuration.voters
        and not quorums_intersect(old_configuration, new_configuration)
    ):
        raise node_violation(
            QUORUMS_INTERSECT,
            node,
            f"changes the voters from {_format_voters(old_configuration)} to {_format_voters(new_configuration)} in one step",
        )


@lru_cache(maxsize=1_000)
def quorums_intersect(first: Configuration, second: Configuration) -> bool:
    """Return whether every quorum of `first` overlaps every quorum of `second`. O(2^voters)."""
    voters = sorted({m.node_id for c in (first, second) for m in (*c.members, *c.outgoing)})
    return not any(
        has_quorum(first, set(subset).__contains__)
        and has_quorum(second, set(voters).difference(subset).__contains__)
        for size in range(len(voters) + 1)
        for subset in combinations(voters, size)
    )


def _format_voters(configuration: Configuration) -> str:
    """Format the voters' names; for a joint configuration, also the old (outgoing) voters."""
    names = ",".join(member.name for member in configuration.members if member.is_voter)
    outgoing = ",".join(member.name for member in configuration.outgoing)
    return f"[{names}]" + (f" from [{outgoing}]" if outgoing else "")
