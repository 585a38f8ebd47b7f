"""The requests of the log that change the table of groups, and the place where a group keeps its table.

    DATABASE 0 GROUPS DIVIDE us first-slot rows   the slots from that one on belong to a new group
    DATABASE 0 GROUPS BEGIN us                    the first command in the log of the new group
    DATABASE 0 GROUPS LEARN us rows               news from other groups, or new nodes of this one
    DATABASE 0 GROUPS SWEEP from to               delete the keys of other groups in these shards
    DATABASE 0 GROUPS RESTORED us unix-ms         the first command in the log of a restored group

Responsible for writing and for applying these requests. The table is in a database that clients cannot select, so snapshots,
backups and comparisons include it. While there is one group, that database is empty.

Invariants:
    1. Whether this group executes a request follows from the log before the request, and from nothing else.
    2. From a division until the end of the sweep, the keys of other groups are still there, and no client sees them.
    3. The sweep begins only when the new group has a majority. Until then, an operator can cancel the division.
"""

from collections.abc import Iterable
from typing import Final

import attrs

from leto.control_commands import control_command
from leto.kv.sharding.shard_map import Shard, ShardMap, decode_shards, encode_shards
from leto.kv.storage.databases import SHARD_MAP_DB, Databases
from leto.kv.storage.keyspace import BUCKET_COUNT
from leto.resp import Request

CHANGE_SHARD_MAP: Final = b"GROUPS"
SPLIT: Final = b"DIVIDE"
BEGIN: Final = b"BEGIN"
_LEARN: Final = b"LEARN"
_SWEEP: Final = b"SWEEP"
_RESTORED: Final = b"RESTORED"

# The keys in the database `GROUPS`.
_OWN_SHARD_ID_KEY: Final = b"us"
_ROWS_KEY: Final = b"rows"
_PENDING_SPLIT_SLOT_KEY: Final = (
    b"awaited"  # the first slot of the new group, until the sweep begins
)
_SWEPT_BUCKETS_KEY: Final = (
    b"swept"  # the number of shards without keys of other groups, until the sweep ends
)


def split_command(own_shard_id: int, first_slot: int, rows: Iterable[Shard]) -> Request:
    """Give the slots from `first_slot` on to the group that `rows` have there."""
    return control_command(
        CHANGE_SHARD_MAP, SPLIT, b"%d" % own_shard_id, b"%d" % first_slot, encode_shards(rows)
    )


def begin_shard_command(own_shard_id: int) -> Request:
    """From here on, the log belongs to this new group."""
    return control_command(CHANGE_SHARD_MAP, BEGIN, b"%d" % own_shard_id)


def merge_rows_command(own_shard_id: int, rows: Iterable[Shard]) -> Request:
    """Merge these rows into the table."""
    return control_command(CHANGE_SHARD_MAP, _LEARN, b"%d" % own_shard_id, encode_shards(rows))


def sweep_command(buckets: range) -> Request:
    """Delete the keys of other groups in these shards."""
    return control_command(CHANGE_SHARD_MAP, _SWEEP, b"%d" % buckets.start, b"%d" % buckets.stop)


def is_last_sweep_command(words: Request) -> bool:
    """Whether a request, without its first word, is the last part of a sweep."""
    return words[0] == _SWEEP and int(words[2]) == BUCKET_COUNT


def restored_shard_command(own_shard_id: int, unix_ms: int) -> Request:
    """From here on, the log belongs to a group that was restored from a backup at that time."""
    return control_command(CHANGE_SHARD_MAP, _RESTORED, b"%d" % own_shard_id, b"%d" % unix_ms)


class StoredShardMap:
    """The table of groups in a machine's databases."""

    def __init__(self, databases: Databases) -> None:
        self._databases = databases

    @property
    def pending_split_slot(self) -> int | None:
        """The first slot of the new group, while that group is not known to have a majority."""
        return self._get_int(_PENDING_SPLIT_SLOT_KEY)

    @property
    def swept_bucket_count(self) -> int | None:
        """How many shards are free of other groups' keys; None if all are."""
        return self._get_int(_SWEPT_BUCKETS_KEY)

    def load(self) -> ShardMap | None:
        """Read the table, and hide the keys of other groups; None while there is one group."""
        us = self._get_int(_OWN_SHARD_ID_KEY)
        table = (
            None if us is None else ShardMap(_decode_logged_rows(self._get_bytes(_ROWS_KEY)), us)
        )
        is_swept = self.swept_bucket_count is None
        self._databases.set_key_filter(None if table is None or is_swept else table.owns_key)
        return table

    def apply(self, table: ShardMap | None, words: Request) -> None:
        """Apply a request, without its first word."""
        name, number = words[0], int(words[1])
        if name == _SWEEP:
            self._sweep(range(number, int(words[2])))
            return
        rows = () if table is None else table.rows
        if name in {SPLIT, _LEARN}:
            rows += _decode_logged_rows(words[-1])
        elif name == _RESTORED and table is not None:
            rows = tuple([_row_after_restore(row, table, number, int(words[2])) for row in rows])
        if not rows:
            return  # the backup of a cluster that has never divided
        changed, stored = ShardMap(rows, number), self._databases[SHARD_MAP_DB]
        stored.put(_OWN_SHARD_ID_KEY, words[1])
        stored.put(_ROWS_KEY, encode_shards(changed.rows))
        if changed.own_shard is None:
            # A restored group has replaced this one, whose keys the operator may want.
            stored.remove(_SWEPT_BUCKETS_KEY)
        elif table is None or changed.own_slots != table.own_slots:
            stored.put(_SWEPT_BUCKETS_KEY, b"0")
        awaited = self.pending_split_slot
        if name == SPLIT:
            stored.put(_PENDING_SPLIT_SLOT_KEY, words[2])
        elif awaited is not None and (name != _LEARN or awaited in changed.own_slots):
            stored.remove(_PENDING_SPLIT_SLOT_KEY)

    def _sweep(self, shards: range) -> None:
        if shards.start != self.swept_bucket_count:
            return  # an earlier leader has written the same request
        stored = self._databases[SHARD_MAP_DB]
        stored.remove(_PENDING_SPLIT_SLOT_KEY)
        for keyspace in self._databases:
            keyspace.remove_hidden(shards)
        if shards.stop < BUCKET_COUNT:
            stored.put(_SWEPT_BUCKETS_KEY, b"%d" % shards.stop)
        else:
            stored.remove(_SWEPT_BUCKETS_KEY)

    def _get_bytes(self, key: bytes) -> bytes:
        stored = self._databases.get_if_used(SHARD_MAP_DB)
        return (stored.get_string(key) if stored is not None else None) or b""

    def _get_int(self, key: bytes) -> int | None:
        text = self._get_bytes(key)
        return int(text) if text else None


def _decode_logged_rows(data: bytes) -> tuple[Shard, ...]:
    rows = decode_shards(data)
    assert rows is not None, "only nodes write rows into the log"
    return rows


def _row_after_restore(row: Shard, table: ShardMap, us: int, unix_ms: int) -> Shard:
    """A row without nodes: a backup that is restored for a test must not disturb the groups that serve."""
    if row.shard_id != table.own_shard_id:
        return attrs.evolve(row, nodes=(), initial_nodes=())
    return Shard(
        first_slot=row.first_slot, shard_id=us, created_at_ms=max(unix_ms, row.created_at_ms + 1)
    )
