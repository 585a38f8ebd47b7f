"""Logs: what is in them, what is committed of it, and that this stays (§3.5, §3.6, figure 3.2).

Log matching is checked by induction: an entry has the same content and predecessor in every log.
An entry is committed only if no voter without it could be elected by what is on the disks. What a
node tells others, its disk holds, and goes on holding (§3.8); a message of an earlier term than the
disk's was overtaken while it waited: no node counts it.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, Self, TypeAlias

from leto.raft.actions import RoleName, Write
from leto.raft.configuration import Configuration
from leto.raft.messages import AppendEntriesResponse, InstallSnapshotResponse
from leto.raft.types import BEFORE_LOG, EntryId, Index, NodeId, Term
from leto_sim.checkers.configuration import has_quorum
from leto_sim.checkers.observed_node import ObservedNode, node_violation

if TYPE_CHECKING:
    from leto.raft.actions import Send
    from leto.raft.entries import Entry, HardState
    from leto_sim.checkers.recovery import ForcedRecovery
    from leto_sim.world.durable_log import DurableState, LogImage

LOG_MATCHING: Final = "logs that share an entry are equal up to it"
APPEND_ONLY: Final = "a leader only appends to its log"
COMMITTED_NEVER_LOST: Final = "committed entries are never lost"
MONOTONIC_PROGRESS: Final = "terms, commit indexes and applied indexes never go back"
DURABLE_QUORUM: Final = "a committed entry is durable on a quorum"
COMMITS_OWN_TERM: Final = "a leader commits by counting only entries of its own term"
LEADER_COMPLETENESS: Final = "an entry is committed only if every later leader has it"
SENDS_ONLY_DURABLE: Final = "a node tells others only what is durable"
ACKNOWLEDGED_ENTRIES_KEPT: Final = "acknowledged entries stay until a later leader replaces them"
MATCH_INDEX_IS_DURABLE: Final = "a leader counts only entries that the follower's disk holds"
HARD_STATE_WRITTEN: Final = "a node's disk holds its term and its vote"
_ACKNOWLEDGEMENTS: Final = (AppendEntriesResponse, InstallSnapshotResponse)
_LEADER: Final = RoleName.LEADER  # looked up once

StatusSummary: TypeAlias = tuple[RoleName, Term, Index, Index]


def check_monotonic(node: ObservedNode, before: StatusSummary, truncated: Index | None) -> None:
    now = node.status.summary
    if now[1] < before[1] or now[2] < before[2] or now[3] < before[3]:
        raise node_violation(MONOTONIC_PROGRESS, node, f"goes back from {before} to {now}")
    if now[3] > now[2]:
        raise node_violation(
            MONOTONIC_PROGRESS, node, f"applies entry {now[3]}, and commits {now[2]}"
        )
    if truncated is not None and now[0] is _LEADER and now[:2] == before[:2]:
        raise node_violation(
            APPEND_ONLY, node, f"leads term {now[1]}, and truncates entry {truncated}"
        )


class LogMatchingChecker:
    def __init__(self) -> None:
        # Every one that was ever durable, with the one before it.
        self._entries: dict[tuple[Term, Index], tuple[Entry, EntryId | None]] = {}

    def on_forced_recovery(self, forcing: "ForcedRecovery") -> None:
        for key in [key for key in self._entries if forcing.discards_term(key[0])]:
            del self._entries[key]

    def on_write_durable(self, node: ObservedNode, write: Write) -> None:
        """Entries reach the disk. `node.durable_state` is still as it was before the write."""
        if not write.entries:
            return
        previous = node.durable_state.log.id_at(write.entries[0].id.index - 1)
        for entry in write.entries:
            key = (entry.id.term, entry.id.index)
            known = self._entries.setdefault(key, (entry, previous))
            if known[0] is not entry and known[0] != entry:
                raise node_violation(LOG_MATCHING, node, f"stores another entry {entry.id}")
            is_not_leader = known[1] is not previous and known[1] != previous
            if is_not_leader or (previous is not None and entry.id.term < previous.term):
                what = f"stores {entry.id} behind {previous}, after {known[1]} was there"
                raise node_violation(LOG_MATCHING, node, what)
            previous = entry.id


class CommittedLog:
    """The committed entries: what any node has taken for committed, as its log had it."""

    def __init__(self) -> None:
        self._ids: list[EntryId] = [BEFORE_LOG]
        self._terms: list[Term] = [0]  # of the node that was the first to know it committed

    @property
    def last(self) -> EntryId:
        return self._ids[-1]

    def id_at(self, index: Index) -> EntryId | None:
        return self._ids[index] if index < len(self._ids) else None

    def on_commit_advanced(self, node: ObservedNode) -> Sequence[EntryId]:
        """The node knows more entries to be committed: returns those that no node knew of."""
        commit_index = node.status.commit_index
        known = self.id_at(commit_index)
        if known is not None:
            if not node.memory_log.contains(known):
                raise node_violation(
                    COMMITTED_NEVER_LOST, node, f"commits another entry than {known}"
                )
            return ()
        fresh = [
            entry.id for entry in node.memory_log.entries_between(self.last.index, commit_index)
        ]
        if not fresh or fresh[0].index != self.last.index + 1 or fresh[-1].index != commit_index:
            raise node_violation(
                COMMITTED_NEVER_LOST, node, f"commits entry {commit_index} without it"
            )
        self._ids.extend(fresh)
        self._terms.extend([node.status.current_term] * len(fresh))
        return fresh

    def last_matching_index(self, log: "LogImage") -> Index:
        """The last committed entry that the log holds in its place. O(those that it lacks)."""
        index = min(log.last.index, self.last.index)
        while index > log.before_log.index and log.id_at(index) != self._ids[index]:
            index -= 1
        return index

    def inherit(self, old: Self, until: Index) -> None:
        self._ids, self._terms = old._ids[: until + 1], old._terms[: until + 1]

    def on_forced_recovery(self, forcing: "ForcedRecovery") -> None:
        del self._ids[forcing.last_kept_index + 1 :]
        del self._terms[forcing.last_kept_index + 1 :]

    def check_truncation(self, node: ObservedNode, write: Write) -> None:
        """What is committed stays, except in an earlier term than its commitment's (figure 3.7)."""
        index, status = write.truncate_from, node.status
        assert index is not None, "only those are shown here"
        known = self.id_at(index)
        if known is None or node.memory_log.id_at(index) != known or write.snapshot is not None:
            return  # what a snapshot replaces it also contains
        if index <= status.commit_index or status.current_term >= self._terms[index]:
            raise node_violation(COMMITTED_NEVER_LOST, node, f"drops {known} from its log")


BOOTSTRAP_ENTRY: Final = EntryId(term=1, index=1)
"""Blank nodes found a cluster by an entry that comes as if a leader had committed it."""


# --- what it takes to commit -------------------------------------------------------------------


def check_commits_own_term(node: ObservedNode) -> None:
    """A leader has committed more: entries of earlier terms only along with its own (§3.6.2)."""
    _, term, commit_index, _ = node.status.summary
    last = node.memory_log.id_at(commit_index)
    if last is not None and last.term != term:
        raise node_violation(COMMITS_OWN_TERM, node, f"leads term {term}, and commits up to {last}")


def check_committed(
    node: ObservedNode,
    entry: EntryId,
    configurations: Iterable[Configuration],
    living: "Mapping[NodeId, DurableState]",
    ever: "Mapping[NodeId, DurableState]",
) -> None:
    """The node is the first to take the entry for committed, by one of these configurations."""

    def holds(node_id: NodeId) -> bool:  # a lost disk's word still counts: it votes for no other
        return node_id in ever and ever[node_id].contains(entry)

    is_founding = entry == BOOTSTRAP_ENTRY and len(node.status.configuration.members) == 1
    if not is_founding and not any(has_quorum(one, holds) for one in configurations):
        holders = sorted(filter(holds, ever))
        raise node_violation(DURABLE_QUORUM, node, f"commits {entry}, durable only on {holders}")
    usurpers = [
        _find_electable_without(entry, living, configuration) for configuration in configurations
    ]
    if None not in usurpers:
        what = f"commits {entry}, and {usurpers[0]} could be elected without it"
        raise node_violation(LEADER_COMPLETENESS, node, what)


def _find_electable_without(
    entry: EntryId, platters: "Mapping[NodeId, DurableState]", configuration: Configuration
) -> NodeId | None:
    """A voter without the entry for whose log a quorum would vote (§3.6.1)."""
    for candidate in configuration.voters:
        durable_state = platters.get(candidate)
        if durable_state is None or durable_state.contains(entry):
            continue
        would_vote = {
            voter for voter, other in platters.items() if durable_state.last >= other.last
        }
        if has_quorum(configuration, would_vote.__contains__):
            return candidate
    return None


# --- what disks go on holding --------------------------------------------------------------------


class DurabilityChecker:
    def __init__(self, nodes: Mapping[NodeId, ObservedNode]) -> None:
        self._nodes = nodes
        self._acked: dict[NodeId, tuple[Term, Index]] = {}  # the most, in the latest term

    def on_node_started(self, node: ObservedNode) -> None:
        found, last = node.durable_state.hard_state, node.durable_state.log.last_index
        check_hard_state_written(node, found)
        term, acked = self._acked.get(node.node_id, (0, 0))
        if (found.current_term, last) < (term, acked):
            what = f"finds a log up to {last}, and has acknowledged entry {acked}"
            raise node_violation(ACKNOWLEDGED_ENTRIES_KEPT, node, what)

    def check_truncation(self, node: ObservedNode, write: "Write") -> None:
        """A write that truncates is about to be durable. `node.durable_state` is as before it."""
        index, hard_state = write.truncate_from, write.hard_state or node.durable_state.hard_state
        assert index is not None, "only those are shown here"
        term, acked = self._acked.get(node.node_id, (0, 0))
        # What a snapshot replaces it also contains.
        if hard_state.current_term <= term and index <= acked and write.snapshot is None:
            what = f"drops entry {index}, and has acknowledged entry {acked}"
            raise node_violation(ACKNOWLEDGED_ENTRIES_KEPT, node, what)

    def on_send(self, node: ObservedNode, send: "Send") -> None:
        message, durable_state = send.message, node.durable_state
        term, durable_term = message.term, durable_state.hard_state.current_term
        if durable_term < term:
            raise node_violation(
                SENDS_ONLY_DURABLE, node, f"speaks in term {term}, not {durable_term}"
            )
        if durable_term == term and isinstance(message, _ACKNOWLEDGEMENTS):
            index = message.match_index
            if index > durable_state.log.last_index:
                what = f"acknowledges entry {index}, and holds {durable_state.last}"
                raise node_violation(SENDS_ONLY_DURABLE, node, what)
            if index and (term, index) > self._acked.get(node.node_id, (0, 0)):
                self._acked[node.node_id] = term, index

    def check_match_index(self, node: ObservedNode, sender: NodeId) -> None:
        """A leader has handled what a follower answers: of whatever term that was."""
        follower, view = self._nodes.get(sender), node.status.followers_by_id.get(sender)
        if follower is None or view is None or not view.match_index:
            return
        counted, durable_state = node.memory_log.id_at(view.match_index), follower.durable_state
        if counted is None or durable_state.contains(counted):
            return
        if durable_state.hard_state.current_term <= node.status.current_term:
            raise node_violation(
                MATCH_INDEX_IS_DURABLE, node, f"counts {sender} for {counted}: {durable_state.last}"
            )


def check_hard_state_written(node: ObservedNode, written: "HardState") -> None:
    """The node has started, or handled an event: this is the last that was written of it."""
    known = node.status.hard_state
    if known != written:
        raise node_violation(HARD_STATE_WRITTEN, node, f"is {known}; written is {written}")
