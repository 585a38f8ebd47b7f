"""The identity and the ancestors of a cluster's history, like the timelines of PostgreSQL.

A *history* is a log in which no committed entry was ever discarded. Entry ids can be compared only
within one history. A bootstrap, a split, a restore and a repair each begin one, whose id is that of
the new cluster. A forced recovery keeps the cluster's id, so its history gets a random one.

From `LINEAGE_LEVEL` on, each operation that can discard entries records a `Branch`. The *lineage*
lists these records, oldest first, as JSON. It is part of the Raft configuration. So every snapshot
has it, for any kind of state machine, and a node knows it without a leader. Backups copy it.
"""

import json
from collections.abc import Iterable, Sequence
from typing import Final, TypeAlias

import attrs

_BRANCHES_MAX: Final = 32  # bounds the size of a configuration; the oldest are forgotten
_REPLACED_MAX: Final = 64

HistoryEnds: TypeAlias = tuple[tuple[int, int], ...]
"""Pairs of a history's id and the index of its last known entry."""


@attrs.frozen(kw_only=True)
class Branch:
    """The record of how a history began.

    Attributes:
        history_id: The new history.
        cluster_id: Its cluster or shard.
        parent_id: The history whose entries it has kept.
        parent_cluster_id: The cluster of that history.
        index: The last entry that it has kept.
        term: The term of that entry, or 0 if it is unknown.
        parent_last_index: The last entry of the parent that was known at that time.
        unix_ms: When it began.
        slots: The first hash slot that it has kept, and the one after the last; empty for all.
        replaced: The histories whose place it takes, each with the last entry that was knowingly
            discarded. A plain restore may be only a trial, so it replaces nothing.
        excluded_ids: The nodes that a forced recovery has excluded.
    """

    history_id: int = 0
    cluster_id: int = 0
    parent_id: int
    parent_cluster_id: int
    index: int
    term: int = 0
    parent_last_index: int = 0
    unix_ms: int
    slots: tuple[int, ...] = ()
    replaced: HistoryEnds = ()
    excluded_ids: tuple[int, ...] = ()

    @property
    def is_forced(self) -> bool:
        """True if a forced recovery has begun the history."""
        return self.cluster_id == self.parent_cluster_id


Lineage: TypeAlias = tuple[Branch, ...]


def history_id_of(lineage: Lineage, cluster_id: int) -> int:
    """Return the id of a cluster's present history. A new shard has only its parent's records."""
    is_own = bool(lineage) and lineage[-1].cluster_id == cluster_id
    return lineage[-1].history_id if is_own else cluster_id


def lineage_at(lineage: Lineage, cluster_id: int, index: int) -> Lineage:
    """Return the lineage that a cluster had at one of its earlier entries."""
    return tuple(
        [
            branch
            for branch in lineage
            if not (branch.is_forced and branch.cluster_id == cluster_id and branch.index >= index)
        ]
    )


def assign_cluster_id(lineage: Lineage, cluster_id: int) -> Lineage:
    """Complete the last record, of a restore or a repair, with the id of the new cluster."""
    if not lineage:
        return lineage
    return (*lineage[:-1], attrs.evolve(lineage[-1], history_id=cluster_id, cluster_id=cluster_id))


def related_cluster_ids(lineage: Lineage) -> frozenset[int]:
    """Return the ids of the clusters and histories that a lineage continues or has replaced."""
    ids: set[int] = set()
    for branch in lineage:
        ids.update([branch.cluster_id, branch.parent_cluster_id, *dict(branch.replaced)])
    return frozenset(ids)


def merge_ends(ends: Iterable[tuple[int, int]]) -> HistoryEnds:
    """Return the greatest index of each history."""
    return tuple(dict(sorted(ends)).items())


def format_ends(ends: HistoryEnds) -> str:
    """Format the ends of histories as `id:index,id:index`."""
    return ",".join([f"{history_id:016x}:{index}" for history_id, index in ends])


def parse_ends(text: str) -> HistoryEnds:
    """Parse the result of `format_ends`.

    Raises:
        ValueError: The text has another form.
    """
    pairs = [part.partition(":") for part in text.split(",") if part]
    ends = merge_ends([(int(hex_id, 16), int(index)) for hex_id, _, index in pairs])
    if len(ends) > _REPLACED_MAX or not all(0 <= n < 1 << 64 for end in ends for n in end):
        raise ValueError("too many histories, or a number that is out of range")
    return ends


def encode_lineage(lineage: Sequence[Branch]) -> str:
    """Encode a lineage as one line of ASCII; an empty one as an empty string."""
    records = [
        {
            "history": f"{branch.history_id:016x}",
            "cluster": f"{branch.cluster_id:016x}",
            "parent": f"{branch.parent_id:016x}",
            "parent_cluster": f"{branch.parent_cluster_id:016x}",
            "index": branch.index,
            "term": branch.term,
            "parent_last_index": branch.parent_last_index,
            "unix_ms": branch.unix_ms,
            "slots": branch.slots,
            "replaced": format_ends(branch.replaced[:_REPLACED_MAX]),
            "excluded": [f"{node_id:016x}" for node_id in branch.excluded_ids],
        }
        for branch in lineage[-_BRANCHES_MAX:]
    ]
    return json.dumps(records, separators=(",", ":")) if records else ""


def decode_lineage(text: str) -> Lineage:
    """Decode a lineage. Unknown fields are ignored, and invalid text counts as no record."""
    try:
        return tuple(
            [
                Branch(
                    history_id=int(record["history"], 16),
                    cluster_id=int(record["cluster"], 16),
                    parent_id=int(record["parent"], 16),
                    parent_cluster_id=int(record["parent_cluster"], 16),
                    index=int(record["index"]),
                    term=int(record["term"]),
                    parent_last_index=int(record["parent_last_index"]),
                    unix_ms=int(record["unix_ms"]),
                    slots=tuple([int(slot) for slot in record["slots"][:2]]),
                    replaced=parse_ends(str(record["replaced"])),
                    excluded_ids=tuple([int(hex_id, 16) for hex_id in record["excluded"]]),
                )
                for record in json.loads(text or "[]")
            ]
        )
    except ValueError, TypeError, KeyError, OverflowError, RecursionError:
        return ()
