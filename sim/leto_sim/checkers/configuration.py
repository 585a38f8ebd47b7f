"""Configurations: each node acts by the last of its log, and quorums of successive ones intersect.

Else two leaders of one term could be elected, or two entries committed at one index (§4.1, §4.3).
Quorums are counted anew here: the code that is judged would hide its own mistake.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import combinations
from typing import TYPE_CHECKING, Final, Self

from leto.raft.actions import RoleName, Write
from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration, Member, MemberRole
from leto.raft.types import BEFORE_LOG, EntryId, Index, NodeId
from leto_sim.checkers.observed_node import ObservedNode, node_violation
from leto_sim.world.durable_log import DurableState, LogImage

if TYPE_CHECKING:
    from leto.raft.entries import Entry, SnapshotMark
    from leto_sim.checkers.log import CommittedLog
    from leto_sim.checkers.recovery import ForcedRecovery

QUORUMS_INTERSECT: Final = "quorums of successive configurations intersect"
ONE_CHANGE_AT_A_TIME: Final = "configurations change one at a time"
MEMBERS_ARE_DISTINCT: Final = "members have ids, names and addresses of their own"
USES_LATEST_CONFIGURATION: Final = "a node acts by the last configuration of its log"
SNAPSHOT_CONFIGURATION_MATCHES: Final = "a snapshot names the configuration as of its index"
PROMOTED_WHEN_CAUGHT_UP: Final = "a member has a vote once it has caught up"
_VOTER: Final = MemberRole.VOTER  # looked up once
_LEADER: Final = RoleName.LEADER


def has_quorum(configuration: Configuration, holds: Callable[[NodeId], bool]) -> bool:
    """Whether more than half of the voters hold; of a joint configuration, of both parts (§4.3)."""
    if not _is_majority(configuration.members, holds):
        return False
    return not configuration.outgoing or _is_majority(configuration.outgoing, holds)


def _is_majority(members: Iterable[Member], holds: Callable[[NodeId], bool]) -> bool:
    votes = [holds(member.node_id) for member in members if member.role is _VOTER]
    return 2 * sum(votes) > len(votes)


class ConfigurationChecker:
    def __init__(self, ledger: "CommittedLog") -> None:
        self._ledger = ledger
        self.latest: Configuration | None = None  # of all logs
        self.issued: dict[EntryId, Configuration] = {}  # ever, by any node
        self._latest_id: EntryId = BEFORE_LOG
        self._split_indexes: tuple[Index, ...] = ()  # behind each, other nodes continue the log
        # Of each log: where each configuration stands, oldest first.
        self._histories: dict[NodeId, list[tuple[Index, Configuration]]] = {}

    def latest_in_log(self, node: ObservedNode) -> Configuration:
        history = self._histories[node.node_id]
        return history[-1][1] if history else EMPTY_CONFIGURATION

    def configurations_since(self, node: ObservedNode, index: Index) -> Sequence[Configuration]:
        """The configuration as of that index in the node's log, and all behind it."""
        known = self._histories[node.node_id]
        first = max((at for at, (where, _) in enumerate(known) if where <= index), default=0)
        return [configuration for _, configuration in known[first:]]

    def all_committed(self) -> Iterator[Configuration]:
        return (self.issued[entry] for entry in self._committed_ids())

    def last_committed(self, until: Index | None = None) -> Configuration | None:
        """The last one that is known to be committed, until that index. O(configurations)."""
        known = [e for e in self._committed_ids() if until is None or e.index <= until]
        return self.issued[max(known)] if known else None

    def committed_and_pending(self, logs: Collection[LogImage]) -> Sequence[Configuration]:
        """The last committed one, and those behind it that one of the logs holds."""
        last = max(self._committed_ids(), default=None)
        if last is None:
            return ()
        behind = [entry for entry in self.issued if entry.index > last.index]
        held = [e for e in behind if any(log.id_at(e.index) == e for log in logs)]
        return [self.issued[entry] for entry in (last, *held)]

    def _committed_ids(self) -> Iterator[EntryId]:
        return (entry for entry in self.issued if self._ledger.id_at(entry.index) == entry)

    def on_forced_recovery(self, forcing: "ForcedRecovery") -> None:
        self.issued = {e: c for e, c in self.issued.items() if not forcing.discards_term(e.term)}
        self._latest_id = BEFORE_LOG

    def inherit(self, old: Self, until: Index) -> None:
        self.issued = {entry: one for entry, one in old.issued.items() if entry.index <= until}
        self._split_indexes = (*old._split_indexes, until)

    def on_node_joins_shard(self, node: ObservedNode, old: Self) -> None:
        self._histories[node.node_id] = list(old._histories[node.node_id])

    def on_node_started(self, node: ObservedNode) -> None:
        self._histories[node.node_id] = []
        mark = node.durable_state.snapshot
        if mark is not None:
            self._reset_to_snapshot(node, mark)
            if self.latest is None:
                self.latest = self.issued[mark.last_included] = mark.configuration
        self._record_entries(node, node.durable_state.log.entries)
        self.check_active_configuration(node)

    def on_write_issued(self, node: ObservedNode, write: Write) -> None:
        """Called before `node.memory` performs a write that changes the log or names a snapshot."""
        index, mark = write.truncate_from, write.snapshot
        if index is not None:
            history = self._histories[node.node_id]
            self._histories[node.node_id] = [known for known in history if known[0] < index]
        self._record_entries(node, write.entries)
        if mark is not None:
            expected = self.last_committed(mark.last_included.index)
            if expected is not None and mark.configuration != expected:
                what = f"names {_format_voters(mark.configuration)}, not {_format_voters(expected)}"
                raise node_violation(SNAPSHOT_CONFIGURATION_MATCHES, node, what)
            self._reset_to_snapshot(node, mark)

    def check_active_configuration(self, node: ObservedNode) -> None:
        expected, configuration = self.latest_in_log(node), node.status.configuration
        if configuration is not expected and configuration != expected:
            what = f"acts by {_format_voters(configuration)}, not {_format_voters(expected)}"
            raise node_violation(USES_LATEST_CONFIGURATION, node, what)

    def _reset_to_snapshot(self, node: ObservedNode, mark: "SnapshotMark") -> None:
        index = mark.last_included.index
        later = [known for known in self._histories[node.node_id] if known[0] > index]
        self._histories[node.node_id] = [(index, mark.configuration), *later]

    def _record_entries(self, node: ObservedNode, entries: Sequence["Entry"]) -> None:
        history = self._histories[node.node_id]
        for entry in entries:
            configuration, at = entry.payload, entry.id.index
            if type(configuration) is not Configuration or (history and at <= history[0][0]):
                continue  # or behind a snapshot
            before = (
                EMPTY_CONFIGURATION if at - 1 in self._split_indexes else self.latest_in_log(node)
            )
            _check_members(node, configuration, before)
            if node.status.role is _LEADER and not configuration.is_forced:
                self._check_change(node, entry.id, after=history[-1][0] if history else 0)
            history.append((at, configuration))
            self.issued[entry.id] = configuration
            if entry.id > self._latest_id:
                self._latest_id, self.latest = entry.id, configuration

    def check_promoted(
        self, node: ObservedNode, after: Configuration, platters: "Mapping[NodeId, DurableState]"
    ) -> None:
        """Who has joined holds the log as it was then: else a quorum would wait for it (§4.2.1)."""
        before = self.latest_in_log(node)
        for member in after.members:
            joining = before.member(member.node_id)
            if (
                member.role is not _VOTER
                or joining is None
                or joining.role is not MemberRole.JOINING
            ):
                continue
            holding = [
                at for at, one in self._histories[node.node_id] if one.member(member.node_id)
            ]
            is_known = holding[0] > self._histories[node.node_id][0][0]  # a snapshot may be later
            admitted = holding[0] if is_known else 0
            durable_state = platters.get(member.node_id)
            if durable_state is not None and durable_state.last.index < admitted:
                what = f"gives {member.name} a vote, whose log ends at {durable_state.last}, before {admitted}"
                raise node_violation(PROMOTED_WHEN_CAUGHT_UP, node, what)

    def _check_change(self, node: ObservedNode, change: EntryId, *, after: Index) -> None:
        """Needs the one before committed, and an entry of its own term (§4.1; raft-dev 2015-07)."""
        committed = self._ledger.id_at(node.status.commit_index)
        is_own = change.term == node.status.current_term  # else a copy of an earlier leader's
        is_early = committed is not None and committed.term < change.term
        if is_own and (is_early or after > node.status.commit_index):
            what = f"appends {change} after the one at {after}; committed is {committed}"
            raise node_violation(ONE_CHANGE_AT_A_TIME, node, what)


def _check_members(node: ObservedNode, after: Configuration, before: Configuration) -> None:
    ids = [member.node_id for member in after.members]
    names, addresses = {m.name for m in after.members}, {m.address for m in after.members}
    if ids != sorted(set(ids)) or len(names) != len(ids) or len(addresses) != len(ids):
        raise node_violation(MEMBERS_ARE_DISTINCT, node, f"appends the members {after.members}")
    if not after.is_forced and before.voters and not quorums_intersect(before, after):
        raise node_violation(
            QUORUMS_INTERSECT, node, f"puts {_format_voters(after)} behind {_format_voters(before)}"
        )


@lru_cache(maxsize=1_000)
def quorums_intersect(one: Configuration, other: Configuration) -> bool:
    """Whether every quorum of the one shares a node with every one of the other. O(2^voters)."""
    voters = sorted({m.node_id for c in (one, other) for m in (*c.members, *c.outgoing)})
    return not any(
        has_quorum(one, set(some).__contains__)
        and has_quorum(other, set(voters).difference(some).__contains__)
        for size in range(len(voters) + 1)
        for some in combinations(voters, size)
    )


def _format_voters(configuration: Configuration) -> str:
    names = ",".join(member.name for member in configuration.members if member.is_voter)
    outgoing = ",".join(member.name for member in configuration.outgoing)
    return f"[{names}]" + (f" from [{outgoing}]" if outgoing else "")
