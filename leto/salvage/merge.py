"""The combination of several scanned logs into one log that has every committed entry.

The merge starts at the entry with the greatest term and index. The leader that created it had all
entries that were committed before (§3.6.1), so they are among its predecessors. The merge walks
back through these until it reaches an intact snapshot.

The predecessor of entry i@t is (i-1)@t if any log has that, because a leader never overwrites its
own entries. Otherwise it is the entry that precedes it in some log (§3.5); see `leto.salvage.scan`.

Invariants:
    1. The result is a prefix of a log that some leader has had.
    2. If each committed entry is intact in some log or covered by an intact snapshot, the result
       has all of them, or it has a `gap`.
"""

from collections.abc import Sequence
from typing import Final

import attrs

from leto.raft.configuration import EMPTY_CONFIGURATION, Configuration, Member
from leto.raft.entries import Entry, SnapshotMark
from leto.raft.types import EntryId, Index
from leto.salvage.scan import CannotSalvage, LogScan
from leto.wire.values import NO_CLUSTER

_EMPTY_STATE: Final = SnapshotMark(configuration=EMPTY_CONFIGURATION)


@attrs.frozen
class Gap:
    """A place at which no log has the next entry, or proves which entry that is.

    Attributes:
        index: The index of the missing entry.
        last_index: The index at which the log ended before the damage.
    """

    index: Index
    last_index: Index


@attrs.frozen(kw_only=True)
class MergedLog:
    """A snapshot and the consecutive entries after it.

    Attributes:
        snapshot: The metadata of an intact snapshot. It has no file if the log starts at index 1.
        entries: The entries after the snapshot.
        gap: The reason why later entries are missing, or None if the log is complete.
    """

    snapshot: SnapshotMark
    entries: tuple[Entry, ...]
    gap: Gap | None = None

    @property
    def last_id(self) -> EntryId:
        """The id of the last entry, which may be covered by the snapshot."""
        return self.entries[-1].id if self.entries else self.snapshot.last_included

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the entries, or else that of the snapshot."""
        for entry in reversed(self.entries):
            if isinstance(entry.payload, Configuration):
                return entry.payload
        return self.snapshot.configuration


def merge_logs(scans: Sequence[LogScan], intact_snapshots: Sequence[SnapshotMark]) -> MergedLog:
    """Return the longest log that the scans prove; at a gap, return what lies before the gap.

    Args:
        scans: The finished scan of each node's log.
        intact_snapshots: The snapshots whose content is available and matches its checksum.

    Raises:
        CannotSalvage: The logs belong to different clusters, or a split is in progress.
    """
    if len({scan.cluster_id for scan in scans} - {NO_CLUSTER}) > 1:
        raise CannotSalvage(
            "the directories belong to different clusters or shards: pass only the directories of"
            " one shard"
        )
    pool = _EntryPool(scans, intact_snapshots)
    snapshot_ids = [snapshot.last_included for scan in scans for snapshot in scan.snapshots]
    candidate_last_ids = sorted(
        [*pool.entries, *snapshot_ids, _EMPTY_STATE.last_included], reverse=True
    )
    merged = pool.walk_back(candidate_last_ids[0])
    if not isinstance(merged, MergedLog):
        merged = _merge_before_gap(pool, candidate_last_ids, merged)
    if merged.configuration.splitting:
        raise CannotSalvage("the shard was being split, which cannot be repaired: restore a backup")
    return merged


def _merge_before_gap(
    pool: _EntryPool, candidate_last_ids: Sequence[EntryId], gap_id: EntryId
) -> MergedLog:
    """Return the latest complete log that ends before a missing entry, marked with that gap.

    `candidate_last_ids` has the ids at which a log may end, in descending order. `gap_id` is the
    greatest id that the missing entry can have. `walk_back` returns either a complete log, or the
    id of an even earlier gap.
    """
    for last_id in candidate_last_ids:
        if last_id.index <= gap_id.index and last_id.term <= gap_id.term:
            merged = pool.walk_back(last_id)
            if isinstance(merged, MergedLog):
                return attrs.evolve(merged, gap=Gap(gap_id.index, candidate_last_ids[0].index))
            gap_id = merged
    raise CannotSalvage("no directory has an intact snapshot: restore a backup")


class _EntryPool:
    """The entries, predecessors and intact snapshots of all logs."""

    def __init__(self, scans: Sequence[LogScan], intact_snapshots: Sequence[SnapshotMark]) -> None:
        """Combine the scans; raise `CannotSalvage` if two entries with one id differ."""
        self.entries: dict[EntryId, Entry] = {}
        self._predecessors: dict[EntryId, EntryId] = {}
        for scan in scans:
            self._predecessors |= scan.predecessors
            for entry_id, entry in scan.entries.items():
                if self.entries.setdefault(entry_id, entry) != entry:
                    raise CannotSalvage(
                        f"the directories differ in entry {entry_id.index} of term {entry_id.term},"
                        " so they do not belong to one cluster"
                    )
        self._snapshots = {snapshot.last_included.index: snapshot for snapshot in intact_snapshots}
        # A cluster that was restored from a backup at index 0 does not start empty.
        if not any(
            snapshot.last_included.index == 0 for scan in scans for snapshot in scan.snapshots
        ):
            self._snapshots[0] = _EMPTY_STATE

    def walk_back(self, last_id: EntryId) -> MergedLog | EntryId:
        """Collect the log that ends with `last_id`, by following predecessors back to a snapshot.

        If an entry on the way is missing, return the greatest id that it can have instead. A
        snapshot covers only committed entries, so its index suffices to end the walk.
        """
        entries: list[Entry] = []
        entry_id = last_id
        while entry_id.index not in self._snapshots:
            entry = self.entries.get(entry_id)
            if entry is None:
                return entry_id
            entries.append(entry)
            entry_id = self._predecessors.get(entry_id, EntryId(entry_id.term, entry_id.index - 1))
        return MergedLog(snapshot=self._snapshots[entry_id.index], entries=tuple(reversed(entries)))


def find_missing_voters(merged: MergedLog, scans: Sequence[LogScan]) -> list[Member]:
    """Return the voters for which there is no scan; an acknowledged write may be only on them.

    A log does not name its node (`owner`) if the first record of every segment is damaged. If there
    are as many of those logs as there are voters without a log, none is missing.
    """
    configuration = merged.configuration
    voters = {
        member.node_id: member
        for member in (*configuration.members, *configuration.outgoing)
        if member.is_voter
    }
    scanned_ids = {scan.owner.node_id for scan in scans if scan.owner is not None}
    missing = [member for node_id, member in voters.items() if node_id not in scanned_ids]
    unidentified_log_count = sum([scan.owner is None and bool(scan.entries) for scan in scans])
    return missing if len(missing) > unidentified_log_count else []
