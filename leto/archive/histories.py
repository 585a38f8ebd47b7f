"""The copies of logs that an operator has, grouped into histories (see `leto.lineage`).

A copy names its history in its lineage. But no record is written at older command levels, or when
somebody puts back old files. So copies that name one history are also compared with each other, and
those that contradict each other count as separate histories.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from enum import Enum, auto
from itertools import pairwise
from typing import Final
from zlib import crc32

import attrs

from leto.archive.outline import Outline, Sample
from leto.lineage import Branch, Lineage, history_id_of
from leto.raft.types import EntryId, Index

EVERY_INDEX: Final = 1 << 63

_DEPOSED_LEADER_MS: Final = 10_000  # how long a leader without a quorum may still append entries
_CLOCK_SKEW_MS: Final = 1_000


class Medium(Enum):
    """Where a copy of a log is."""

    FOLDER = auto()
    BACKUP = auto()
    DIRECTORY = auto()
    NODE = auto()


@attrs.frozen(kw_only=True, eq=False)
class LogCopy:
    """A folder of an archive, a shard's backup, a data directory, or the log of a running node.

    Attributes:
        medium: Which of these it is.
        location: Its path, or the address of the node; empty if that node has stopped since.
        node_name: The node that has written it.
        cluster_id: The id of the cluster or shard.
        store_id: The id that all shards of the cluster have in common, or 0.
        predecessor_id: The cluster to which the node's directory belonged before, or 0.
        lineage: The records of its history.
        outline: Its entries.
        committed_index: The entries up to here are known to be committed.
        is_leading: Whether it is the log of a leader, which has all committed entries.
        is_excluded: Whether its node knows that a forced recovery has continued without it.
        is_reverted: Whether its node has found that its earlier folder contradicts its log.
        is_restored: Whether its node began the cluster from a backup file, with a new log.
        slots: The shard's slots, or None if they are unknown.
        slots_index: The entry at which the shard had these slots.
        lifetime_ms: Some times at which a folder or backup shows its node alive, in their order.
        describe_size: Returns the amount of data in words. It may have to read the data.
    """

    medium: Medium
    location: str
    node_name: str = ""
    cluster_id: int
    store_id: int = 0
    predecessor_id: int = 0
    lineage: Lineage = ()
    outline: Outline
    committed_index: Index = EVERY_INDEX
    is_leading: bool = False
    is_excluded: bool = False
    is_reverted: bool = False
    is_restored: bool = False
    slots: range | None = None
    slots_index: Index = 0
    lifetime_ms: tuple[int, ...] = ()
    describe_size: Callable[[], str] = str

    @property
    def history_id(self) -> int:
        """The history that the copy names."""
        return history_id_of(self.lineage, self.cluster_id)

    @property
    def last_index(self) -> Index:
        """The last intact entry."""
        return self.outline.last_id.index

    @property
    def ancestor_ids(self) -> frozenset[int]:
        """The cluster's own id, and those of the clusters from which it may descend."""
        ids = [each for b in self.lineage for each in (b.cluster_id, b.parent_cluster_id)]
        return frozenset({self.cluster_id, self.predecessor_id, self.store_id, *ids} - {0})

    def last_index_before(self, branch: Branch) -> Index:
        """Return the last entry of this copy that a branch from its history has kept.

        A survivor's log may end with uncommitted entries, which a later leader had replaced.
        """
        later = [each for each in self.outline.samples if each.term > branch.term > 0]
        return min(branch.index, later[0].entry_index - 1) if later else branch.index


@attrs.frozen(eq=False)
class History:
    """Copies that agree with each other, so that their entry ids can be compared.

    Attributes:
        copies: The copies, the longest first.
        names: The words by which an operator can choose it. The first one is shown.
        slots: The slots of its shard, or None if they are unknown.
    """

    copies: tuple[LogCopy, ...]
    names: tuple[str, ...]
    slots: range | None

    @property
    def history_id(self) -> int:
        """Its recorded id, which it shares with any branch that was not recorded."""
        return self.copies[0].history_id

    @property
    def cluster_id(self) -> int:
        """The id of its cluster or shard."""
        return self.copies[0].cluster_id

    @property
    def lineage(self) -> Lineage:
        """Its records, and those of its ancestors."""
        return max([copy.lineage for copy in self.copies], key=len)

    @property
    def node_names(self) -> frozenset[str]:
        """The nodes that have written its copies."""
        return frozenset({copy.node_name for copy in self.copies} - {""})

    @property
    def last_index(self) -> Index:
        """The last entry that any copy has."""
        return self.copies[0].last_index

    @property
    def last_write(self) -> Sample:
        """No later entry of any copy changes the data."""
        write = max([copy.outline.last_write for copy in self.copies])
        # A backup counts as a write, unless some log shows that its last entries were none.
        for copy in self.copies:
            if (
                any(write.entry_index in run for run in copy.outline.runs)
                and copy.outline.term_at(write.entry_index) >= write.term
            ):
                return copy.outline.last_write
        return write

    @property
    def samples(self) -> list[Sample]:
        """The samples of all copies, in their order."""
        return sorted({sample for copy in self.copies for sample in copy.outline.samples})

    @property
    def forced_ids(self) -> frozenset[EntryId]:
        """The forced configurations that its copies show."""
        return frozenset({each for copy in self.copies for each in copy.outline.forced_ids})

    @property
    def lifetime_ms(self) -> tuple[int, ...]:
        """When its folders and backups show it alive, first and last; empty if it has none."""
        times_ms = [each for copy in self.copies for each in copy.lifetime_ms]
        return (min(times_ms), max(times_ms)) if times_ms else ()

    @property
    def last_seen_ms(self) -> int:
        """The last time that its longest copy shows, even if the clock was set back; or 0."""
        return next((copy.lifetime_ms[-1] for copy in self.copies if copy.lifetime_ms), 0)

    def has_medium(self, *media: Medium) -> bool:
        """Return whether it has such a copy."""
        return any(copy.medium in media for copy in self.copies)

    def has_fewer_slots_than(self, other: History) -> bool:
        """Return whether its shard is known to be the smaller one, as after a split."""
        return bool(self.slots and other.slots and len(self.slots) < len(other.slots))

    def names_as_ancestor(self, other: History) -> bool:
        """Return whether it is of the same cluster as `other`, or says that it descends from it."""
        return any(other.cluster_id in copy.ancestor_ids for copy in self.copies)

    def is_sibling_of(self, other: History) -> bool:
        """Return whether both began with a plain restore of the same parent."""
        parent_ids = [
            branch.parent_id
            for history in (self, other)
            for branch in history.lineage[-1:]
            if branch.history_id == history.history_id and not branch.replaced
        ]
        return len(parent_ids) > len(set(parent_ids))

    def contains(self, copy: LogCopy) -> bool:
        """Return whether a copy is of this cluster, and has no entry that this history has left."""
        shared_index = self.last_shared_index(copy)
        return (
            copy.cluster_id == self.cluster_id
            and shared_index is not None
            and copy.last_index <= shared_index
        )

    def last_shared_index(self, copy: LogCopy) -> Index | None:
        """Return up to which entry a copy is part of this history, or None if it is not."""
        if copy in self.copies:
            return EVERY_INDEX
        history_id, index = self.history_id, EVERY_INDEX
        for branch in reversed(self.lineage):
            if branch.history_id == history_id:
                if branch.parent_id == copy.history_id:
                    return min(index, copy.last_index_before(branch))
                history_id, index = branch.parent_id, min(index, branch.index)
        return None


def overlap(slots: range | None, other: range | None) -> bool:
    """Return whether two shards may have a slot in common. None stands for unknown slots."""
    return (
        slots is None
        or other is None
        or max(slots.start, other.start) < min(slots.stop, other.stop)
    )


def find_related_ids(copies: Sequence[LogCopy], cluster_ids: Collection[int]) -> frozenset[int]:
    """Return the clusters that a chain of splits and restores connects with the given ones."""
    ids = frozenset(cluster_ids)
    while True:
        more = ids.union(*[copy.ancestor_ids for copy in copies if ids & copy.ancestor_ids])
        if more == ids:
            return ids
        ids = more


def group_into_histories(copies: Iterable[LogCopy]) -> list[History]:
    """Group copies by the history that they name, and separate those that have diverged."""
    groups_by_id: dict[int, list[list[LogCopy]]] = {}
    for copy in sorted(copies, key=lambda copy: (-copy.last_index, copy.location)):
        groups = groups_by_id.setdefault(copy.history_id, [])
        fitting = [g for g in groups if not any(have_diverged(copy, other) for other in g)]
        for group in fitting:
            group.append(copy)
        if not fitting:
            groups.append([copy])
    return [
        History(tuple(group), _name_group(group, groups), _find_slots(group))
        for _, groups in sorted(groups_by_id.items())
        for group in groups
    ]


def _name_group(group: list[LogCopy], groups: Sequence[list[LogCopy]]) -> tuple[str, ...]:
    """Name a history. A branch without a record is named after the copies that only it has."""
    name = f"{group[0].history_id:016x}"
    own = [copy for copy in group if all(copy not in g or g is group for g in groups)]
    own.sort(key=lambda copy: (copy.medium.value, copy.location))  # files outlast nodes
    long_names = [f"{name}-{crc32(ascii(_label(copy)).encode()):08x}" for copy in own]
    return (name, *long_names) if len(groups) == 1 else (*long_names, name)


def _label(copy: LogCopy) -> str:
    """Return what identifies a copy in the next run. An archive may then have another path."""
    if copy.medium is Medium.NODE:
        return copy.node_name
    return copy.location.rpartition("/")[2] if copy.medium is Medium.FOLDER else copy.location


def _find_slots(group: Sequence[LogCopy]) -> range | None:
    """Return the latest slots. A node that has left in a split knows only those of both shards."""
    return max(group, key=lambda copy: (copy.slots is not None, copy.slots_index)).slots


def have_diverged(copy: LogCopy, other: LogCopy) -> bool:
    """Return whether Raft alone cannot have produced both copies."""
    return _contradicts(copy, other) or _contradicts(other, copy)


def _contradicts(copy: LogCopy, other: LogCopy) -> bool:
    """Return whether `other` lacks something of `copy` that it would have in one history."""
    own_id, other_id = copy.outline.last_id, other.outline.last_id
    committed = [s for s in copy.outline.samples if s.entry_index <= copy.committed_index]
    if any(_lacks_forced_entry(other, forced_id) for forced_id in copy.outline.forced_ids):
        return True
    if not own_id.term:  # an old backup: it was taken after every entry that it contains
        earlier = [s for s in other.outline.samples if s.stamp_ms and s.entry_index <= own_id.index]
        taken_ms = copy.outline.last_write.unix_ms
        return bool(earlier) and earlier[-1].unix_ms - _CLOCK_SKEW_MS > taken_ms > 0
    # §3.6.1: a leader, and any log with a later term, has every committed entry.
    is_complete = other_id.term > own_id.term or (
        other.is_leading and copy.medium is not Medium.NODE
    )
    if is_complete and committed and committed[-1].entry_index > other_id.index:
        return True
    if other_id.term < own_id.term:
        return False  # `other` may end with uncommitted entries; the reverse call examines that
    # §3.5: two logs agree up to the last term that they have in common.
    common_term = max(
        {s.term for s in copy.outline.samples} & {s.term for s in other.outline.samples}, default=0
    )
    if not _is_ordered([*committed, *other.outline.samples]) or not _is_ordered(
        [s for s in (*copy.outline.samples, *other.outline.samples) if s.term == common_term]
    ):
        return True
    deposed_ms = copy.outline.last_write.stamp_ms - _DEPOSED_LEADER_MS
    return any(s.term > own_id.term and 0 < s.stamp_ms < deposed_ms for s in other.outline.samples)


def _lacks_forced_entry(copy: LogCopy, forced_id: EntryId) -> bool:
    """Return whether a copy has continued without a forced configuration."""
    outline = copy.outline
    if forced_id in outline.forced_ids:
        return False
    if outline.last_id.index < forced_id.index:
        return outline.last_id.term > forced_id.term
    return any(forced_id.index in run for run in outline.runs)


def _is_ordered(samples: Iterable[Sample]) -> bool:
    """Return whether one log can have all these samples."""
    ordered = sorted(samples)
    terms = [(each.entry_index, each.term) for each in ordered if each.term]
    stamps = [(each.entry_index, each.stamp_ms) for each in ordered if each.stamp_ms]
    return all(
        value == next_value if index == next_index else value <= next_value
        for values in (terms, stamps)
        for (index, value), (next_index, next_value) in pairwise(values)
    )
