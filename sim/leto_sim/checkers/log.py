"""Checks of log replication, commitment and durability (§3.5, §3.6, figure 3.2).

Invariants:
    1. Log matching, by induction: an entry has the same content and predecessor in every log.
    2. An entry is committed only if, given the disks' contents, no voter without it can be elected.
    3. A node sends only what is durable, and keeps what it has acknowledged (§3.8). A message of an
       earlier term than the disk's is exempt: it became stale while it was queued, and no node
       counts it.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Self, TypeAlias, get_args

from leto.raft.actions import RoleName, Send, Write
from leto.raft.configuration import Configuration
from leto.raft.entries import Entry, HardState
from leto.raft.messages import AppendEntriesResponse, InstallSnapshotResponse, Message
from leto.raft.types import BEFORE_LOG, EntryId, Index, NodeId, Term
from leto_sim.checkers.checker import Checker
from leto_sim.checkers.observed_node import ObservedNode, node_violation
from leto_sim.checkers.quorum import has_quorum
from leto_sim.world.durable_log import DurableState, LogImage
lazy from leto_sim.checkers.forced_recovery import ForcedRecovery

LOG_MATCHING: Final = "Log Matching"
APPEND_ONLY: Final = "Leader Append-Only"
COMMITTED_NEVER_LOST: Final = "Leader Completeness"
MONOTONIC_PROGRESS: Final = "terms, commit indexes and applied indexes never decrease"
DURABLE_QUORUM: Final = "a committed entry is durable on a quorum"
COMMITS_OWN_TERM: Final = "a leader counts replicas only for entries of its own term"
LEADER_COMPLETENESS: Final = "an entry is committed only if every later leader has it"
SENDS_ONLY_DURABLE: Final = "a node persists its state before it sends messages"
ACKNOWLEDGED_ENTRIES_KEPT: Final = "a follower truncates acknowledged entries only on a conflict"
MATCH_INDEX_IS_DURABLE: Final = "a follower's match index covers only durable entries"
HARD_STATE_WRITTEN: Final = "a node persists its term and its vote"
_ACKNOWLEDGEMENTS: Final = (AppendEntriesResponse, InstallSnapshotResponse)
_LEADER: Final = RoleName.LEADER  # cached for speed

StatusSummary: TypeAlias = tuple[RoleName, Term, Index, Index]


def check_monotonic(
    node: ObservedNode, before: StatusSummary, truncated_from: Index | None
) -> None:
    """Check that term, commit index and applied index never decrease, and leaders only append.

    A summary is (role, term, commit index, last applied). `truncated_from` is the first index that
    the current event has truncated, if any.
    """
    after = node.status.summary
    if after[1] < before[1] or after[2] < before[2] or after[3] < before[3]:
        raise node_violation(
            MONOTONIC_PROGRESS,
            node,
            f"moves its (term, commit index, applied index) back from {before[1:]} to {after[1:]}",
        )
    if after[3] > after[2]:
        raise node_violation(
            MONOTONIC_PROGRESS,
            node,
            f"has applied entry {after[3]}, but its commit index is only {after[2]}",
        )
    if truncated_from is not None and after[0] is _LEADER and after[:2] == before[:2]:
        raise node_violation(
            APPEND_ONLY,
            node,
            f"truncates its log at entry {truncated_from} while it is the leader of term {after[1]}",
        )


class LogMatchingChecker(Checker):
    """A checker of the log matching property (figure 3.2)."""

    def __init__(self) -> None:
        # Every entry that was ever durable on any node, with the id of its predecessor.
        self._entries: dict[tuple[Term, Index], tuple[Entry, EntryId | None]] = {}

    def on_forced_recovery(self, recovery: "ForcedRecovery") -> None:
        """Forget the entries of the terms that a forced recovery discards."""
        for key in [key for key in self._entries if recovery.discards_term(key[0])]:
            del self._entries[key]

    def on_write_durable(self, node: ObservedNode, write: Write) -> None:
        """Check that each entry has the same content and predecessor as in every other log.

        Called before the write is applied to `node.durable_state`.
        """
        if not write.entries:
            return
        previous_id = node.durable_state.log.id_at(write.entries[0].id.index - 1)
        for entry in write.entries:
            key = (entry.id.term, entry.id.index)
            first_seen = self._entries.setdefault(key, (entry, previous_id))
            if first_seen[0] is not entry and first_seen[0] != entry:
                raise node_violation(
                    LOG_MATCHING,
                    node,
                    f"stores an entry {entry.id} that differs from an earlier entry with that index and term",
                )
            has_other_predecessor = (
                first_seen[1] is not previous_id and first_seen[1] != previous_id
            )
            if has_other_predecessor or (
                previous_id is not None and entry.id.term < previous_id.term
            ):
                explanation = f"stores {entry.id} after {previous_id}, but in another log that entry follows {first_seen[1]}"
                raise node_violation(LOG_MATCHING, node, explanation)
            previous_id = entry.id


class CommittedLog(Checker):
    """The ids of all entries that any node has considered committed."""

    def __init__(self) -> None:
        self._ids: list[EntryId] = [BEFORE_LOG]
        self._terms: list[Term] = [0]  # the term in which each entry was first seen committed

    @property
    def last(self) -> EntryId:
        return self._ids[-1]

    def id_at(self, index: Index) -> EntryId | None:
        return self._ids[index] if index < len(self._ids) else None

    def on_commit_advanced(self, node: ObservedNode) -> Sequence[EntryId]:
        """Check the node's commit index against this log; return the newly committed entries.

        If the index is already known to be committed, the node must hold the same entry there.
        Otherwise its log must supply all entries up to it, which are recorded.
        """
        commit_index = node.status.commit_index
        known_committed_id = self.id_at(commit_index)
        if known_committed_id is not None:
            if not node.memory_log.contains(known_committed_id):
                own_id = node.memory_log.id_at(commit_index) or commit_index
                raise node_violation(
                    COMMITTED_NEVER_LOST,
                    node,
                    f"committed its own entry {own_id}, but the cluster had already committed"
                    f" entry {known_committed_id}",
                )
            return ()
        newly_committed = [
            entry.id for entry in node.memory_log.entries_between(self.last.index, commit_index)
        ]
        if (
            not newly_committed
            or newly_committed[0].index != self.last.index + 1
            or newly_committed[-1].index != commit_index
        ):
            raise node_violation(
                COMMITTED_NEVER_LOST, node, f"commits entry {commit_index}, which is not in its log"
            )
        self._ids.extend(newly_committed)
        self._terms.extend([node.status.current_term] * len(newly_committed))
        return newly_committed

    def last_matching_index(self, log: "LogImage") -> Index:
        """Return the index of the last committed entry that `log` holds. O(mismatching entries)."""
        index = min(log.last.index, self.last.index)
        while index > log.before_log.index and log.id_at(index) != self._ids[index]:
            index -= 1
        return index

    def inherit(self, parent: Self, until: Index) -> None:
        """Copy the parent shard's committed entries up to `until`, the index of the split."""
        self._ids, self._terms = parent._ids[: until + 1], parent._terms[: until + 1]

    def on_forced_recovery(self, recovery: "ForcedRecovery") -> None:
        """Forget the committed entries that a forced recovery has lost."""
        del self._ids[recovery.last_kept_index + 1 :]
        del self._terms[recovery.last_kept_index + 1 :]

    def check_truncation(self, node: ObservedNode, write: Write) -> None:
        """Check that a truncation drops no committed entry.

        A node may drop one only in a term before the one in which it was committed (figure 3.7).
        """
        index, status = write.truncate_from, node.status
        assert index is not None, "the caller passes only writes that truncate"
        committed = self.id_at(index)
        if (
            committed is None
            or node.memory_log.id_at(index) != committed
            or write.snapshot is not None
        ):
            return  # no committed entry is dropped, or the snapshot contains it
        if index <= status.commit_index or status.current_term >= self._terms[index]:
            raise node_violation(
                COMMITTED_NEVER_LOST, node, f"deletes the committed entry {committed} from its log"
            )


BOOTSTRAP_ENTRY: Final = EntryId(term=1, index=1)
"""The first entry of a new cluster. Blank nodes treat it as if a leader had committed it."""


# --- Conditions for committing -----------------------------------------------------------------


def check_commits_own_term(node: ObservedNode) -> None:
    """Check that a leader advances its commit index only to an entry of its own term (§3.6.2)."""
    _, term, commit_index, _ = node.status.summary
    committed_id = node.memory_log.id_at(commit_index)
    if committed_id is not None and committed_id.term != term:
        raise node_violation(
            COMMITS_OWN_TERM,
            node,
            f"is the leader of term {term}, but advances its commit index to {committed_id}, which"
            " is an entry of an earlier term",
        )


def check_committed(
    node: ObservedNode,
    entry: EntryId,
    configurations: Iterable[Configuration],
    live_disks: "Mapping[NodeId, DurableState]",
    all_disks: "Mapping[NodeId, DurableState]",
) -> None:
    """Check that a newly committed entry is durable on a quorum, and every future leader has it.

    Each condition must hold in at least one of `configurations`. `live_disks` are the disks that
    still exist; `all_disks` includes the lost ones.
    """

    def has_entry(node_id: NodeId) -> bool:  # a lost disk counts: its node never votes again
        return node_id in all_disks and all_disks[node_id].contains(entry)

    is_bootstrap = entry == BOOTSTRAP_ENTRY and len(node.status.configuration.members) == 1
    if not is_bootstrap and not any(
        has_quorum(candidate_configuration, has_entry) for candidate_configuration in configurations
    ):
        holders = sorted(filter(has_entry, all_disks))
        raise node_violation(
            DURABLE_QUORUM, node, f"commits {entry}, which is durable only on {holders}"
        )
    electable = [
        _find_electable_without(entry, live_disks, configuration)
        for configuration in configurations
    ]
    if None not in electable:
        explanation = f"commits {entry}, although {electable[0]} could still be elected without it"
        raise node_violation(LEADER_COMPLETENESS, node, explanation)


def _find_electable_without(
    entry: EntryId, durable_states: "Mapping[NodeId, DurableState]", configuration: Configuration
) -> NodeId | None:
    """Return a voter that lacks `entry` but could still win an election (§3.6.1), or None."""
    for candidate in configuration.voters:
        durable_state = durable_states.get(candidate)
        if durable_state is None or durable_state.contains(entry):
            continue
        would_vote = {
            voter
            for voter, voter_state in durable_states.items()
            if durable_state.last >= voter_state.last
        }
        if has_quorum(configuration, would_vote.__contains__):
            return candidate
    return None


# --- Durability ----------------------------------------------------------------------------------


class DurabilityChecker(Checker):
    """A checker that nodes send only durable state, and keep the entries that they acknowledge."""

    message_types = get_args(Message)

    def __init__(self, nodes: Mapping[NodeId, ObservedNode]) -> None:
        self._nodes = nodes
        self._highest_ack: dict[
            NodeId, tuple[Term, Index]
        ] = {}  # each node's highest acknowledgement

    def on_node_started(self, node: ObservedNode) -> None:
        """Check that a node has recovered its hard state and every entry that it acknowledged."""
        hard_state, last_index = node.durable_state.hard_state, node.durable_state.log.last_index
        check_hard_state_written(node, hard_state)
        acked_term, acked_index = self._highest_ack.get(node.node_id, (0, 0))
        if (hard_state.current_term, last_index) < (acked_term, acked_index):
            explanation = f"restarts with a log that ends at index {last_index}, although it acknowledged entry {acked_index}"
            raise node_violation(ACKNOWLEDGED_ENTRIES_KEPT, node, explanation)

    def check_truncation(self, node: ObservedNode, write: Write) -> None:
        """Check that a truncation drops acknowledged entries only in a later term.

        Called before the write is applied to `node.durable_state`.
        """
        truncate_from, hard_state = (
            write.truncate_from,
            write.hard_state or node.durable_state.hard_state,
        )
        assert truncate_from is not None, "the caller passes only writes that truncate"
        acked_term, acked_index = self._highest_ack.get(node.node_id, (0, 0))
        # A snapshot contains the entries that it replaces.
        if (
            hard_state.current_term <= acked_term
            and truncate_from <= acked_index
            and write.snapshot is None
        ):
            explanation = f"truncates its log at entry {truncate_from}, although it acknowledged entries up to {acked_index}"
            raise node_violation(ACKNOWLEDGED_ENTRIES_KEPT, node, explanation)

    def on_send(self, node: ObservedNode, send: "Send") -> None:
        """Check that a message's term and match index are durable; record the acknowledgement."""
        message, durable_state = send.message, node.durable_state
        term, durable_term = message.term, durable_state.hard_state.current_term
        if durable_term < term:
            raise node_violation(
                SENDS_ONLY_DURABLE,
                node,
                f"sends a message in term {term}, but its durable term is {durable_term}",
            )
        if durable_term == term and isinstance(message, _ACKNOWLEDGEMENTS):
            index = message.match_index
            if index > durable_state.log.last_index:
                explanation = f"acknowledges entry {index}, but the log on its disk ends at {durable_state.last}"
                raise node_violation(SENDS_ONLY_DURABLE, node, explanation)
            if index and (term, index) > self._highest_ack.get(node.node_id, (0, 0)):
                self._highest_ack[node.node_id] = term, index

    def check_match_index(self, node: ObservedNode, sender: NodeId) -> None:
        """Check that the leader's match index for `sender` is durable on that follower.

        Called after each response, whatever its term. A follower in a later term is exempt.
        """
        follower, progress = self._nodes.get(sender), node.status.followers_by_id.get(sender)
        if follower is None or progress is None or not progress.match_index:
            return
        matched_entry, durable_state = (
            node.memory_log.id_at(progress.match_index),
            follower.durable_state,
        )
        if matched_entry is None or durable_state.contains(matched_entry):
            return
        if durable_state.hard_state.current_term <= node.status.current_term:
            raise node_violation(
                MATCH_INDEX_IS_DURABLE,
                node,
                f"counts {sender} as a replica of {matched_entry}, but the log on that node's disk ends at {durable_state.last}",
            )


def check_hard_state_written(node: ObservedNode, written: "HardState") -> None:
    """Check that the node's term and vote equal the hard state that it last wrote."""
    in_memory = node.status.hard_state
    if in_memory != written:
        raise node_violation(
            HARD_STATE_WRITTEN, node, f"has {in_memory} in memory, but wrote {written}"
        )
