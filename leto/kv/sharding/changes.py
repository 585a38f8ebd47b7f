"""The log requests that change the shard map, and the storage of that map.

The map has one *row* for each shard. A *split* gives a shard's upper hash slots to a new shard, and
the *sweep* then deletes the keys of those slots, a range of hash buckets at a time. A shard that is
restored from a backup can be *held*: it owns no slots until an operator joins it to a cluster.

Each request starts with `DATABASE 0 GROUPS`. `own-id` is the id of the shard that owns the log.

    DIVIDE own-id first-slot rows   split: the slots from first-slot on belong to a new shard
    BEGIN own-id [rows]             the first command in a new shard's log, or the end of a hold
    LEARN own-id rows               updates from other shards, or new nodes of this one
    SWEEP from to                   delete other shards' keys from these keyspace buckets
    RESTORED own-id unix-ms         the first command in the log of a restored shard
    HOLD own-id first stop slot     the same, for a shard that serves only after RAFT MEET or SERVE
    IDENTIFY own-id store-id        set the store id
    FORMER own-id rows              the cluster's map just before this restored shard joined it

The *store id* is common to all shards of a cluster. It is the id that the only shard had at the
first split, so earlier backups contain it too. A held shard owns no slots, until a BEGIN gives it a
row. The sweep then deletes the keys of the backup that lie outside its slots.

The map is stored in an internal database, so snapshots, backups and consistency checks include it.
That database is empty while the cluster has only one shard.

Invariants:
    1. Whether this shard executes a request depends only on the log before that request.
    2. From a split until the end of the sweep, other shards' keys are still stored, but hidden from
       clients.
    3. The sweep starts only when the new shard has a majority. Until then, an operator can cancel
       the split.
"""

from collections.abc import Iterable
from typing import Final

import attrs

from leto.control_commands import control_command
from leto.kv.sharding.shard_map import MISSING_SHARD, Shard, ShardMap, decode_shards, encode_shards
from leto.kv.sharding.slots import NO_SLOT
from leto.kv.storage.databases import SHARD_MAP_DB, Databases
from leto.kv.storage.keyspace import BUCKET_COUNT
from leto.resp import Request

CHANGE_SHARD_MAP: Final = b"GROUPS"
SPLIT: Final = b"DIVIDE"
BEGIN: Final = b"BEGIN"
_LEARN: Final = b"LEARN"
_SWEEP: Final = b"SWEEP"
_RESTORED: Final = b"RESTORED"
_HOLD: Final = b"HOLD"
_IDENTIFY: Final = b"IDENTIFY"
_FORMER: Final = b"FORMER"

HOLD_MARKER: Final = b"\r\nGROUPS\r\n$4\r\nHOLD\r\n"
"""The bytes by which an encoded log entry with a HOLD request can be found without parsing it."""

# The keys in the database `SHARD_MAP_DB`.
_OWN_SHARD_ID_KEY: Final = b"us"
_ROWS_KEY: Final = b"rows"
# The first slot of the new shard, until the sweep starts.
_PENDING_SPLIT_SLOT_KEY: Final = b"awaited"
_SWEPT_BUCKETS_KEY: Final = b"swept"  # the number of buckets swept so far, until the sweep ends
_STORE_ID_KEY: Final = b"store"
_HELD_SLOTS_KEY: Final = b"held"  # the arguments of HOLD, until the shard owns slots
_FORMER_ROWS_KEY: Final = b"former"  # the arguments of FORMER


@attrs.frozen
class HeldSlots:
    """The slots that a held shard will take."""

    slots: range
    # If set, RAFT MEET narrows `slots` to those of the shard that owns this slot by then.
    chosen_slot: int | None = None


def split_command(own_shard_id: int, first_slot: int, rows: Iterable[Shard]) -> Request:
    """Build the request that gives the slots from `first_slot` on to a new shard in `rows`."""
    return control_command(
        CHANGE_SHARD_MAP, SPLIT, b"%d" % own_shard_id, b"%d" % first_slot, encode_shards(rows)
    )


def begin_shard_command(own_shard_id: int) -> Request:
    """Build the request that starts the log of a new shard after a split."""
    return control_command(CHANGE_SHARD_MAP, BEGIN, b"%d" % own_shard_id)


def merge_rows_command(own_shard_id: int, rows: Iterable[Shard]) -> Request:
    """Build the request that merges these rows into the shard map."""
    return control_command(CHANGE_SHARD_MAP, _LEARN, b"%d" % own_shard_id, encode_shards(rows))


def sweep_command(buckets: range) -> Request:
    """Build the request that deletes other shards' keys from these keyspace buckets."""
    return control_command(CHANGE_SHARD_MAP, _SWEEP, b"%d" % buckets.start, b"%d" % buckets.stop)


def is_last_sweep_command(args: Request) -> bool:
    """Return whether the arguments after `CHANGE_SHARD_MAP` are the last request of a sweep."""
    return args[0] == _SWEEP and int(args[2]) == BUCKET_COUNT


def restored_shard_command(own_shard_id: int, unix_ms: int) -> Request:
    """Build the request that starts the log of a shard restored from a backup at this time."""
    return control_command(CHANGE_SHARD_MAP, _RESTORED, b"%d" % own_shard_id, b"%d" % unix_ms)


def hold_shard_command(own_shard_id: int, held: HeldSlots) -> Request:
    """Build the request that starts the log of a restored shard, which must not serve yet."""
    chosen_slot = NO_SLOT if held.chosen_slot is None else held.chosen_slot
    numbers = (own_shard_id, held.slots.start, held.slots.stop, chosen_slot)
    return control_command(CHANGE_SHARD_MAP, _HOLD, *[b"%d" % number for number in numbers])


def release_shard_command(own_shard_id: int, rows: Iterable[Shard]) -> Request:
    """Build the request that ends the hold of a restored shard, which has a row among `rows`."""
    return control_command(CHANGE_SHARD_MAP, BEGIN, b"%d" % own_shard_id, encode_shards(rows))


def set_store_id_command(own_shard_id: int, store_id: int) -> Request:
    """Build the request that sets the id that all shards of the cluster have in common."""
    return control_command(CHANGE_SHARD_MAP, _IDENTIFY, b"%d" % own_shard_id, b"%d" % store_id)


def store_former_rows_command(own_shard_id: int, rows: Iterable[Shard]) -> Request:
    """Build the request that stores the cluster's map from before this restored shard joined."""
    return control_command(CHANGE_SHARD_MAP, _FORMER, b"%d" % own_shard_id, encode_shards(rows))


class StoredShardMap:
    """The shard map and the progress of a split, as stored in a machine's databases."""

    def __init__(self, databases: Databases) -> None:
        self._databases = databases

    @property
    def pending_split_slot(self) -> int | None:
        """The new shard's first slot, until that shard is known to have a majority; else None."""
        return self._get_int(_PENDING_SPLIT_SLOT_KEY)

    @property
    def swept_bucket_count(self) -> int | None:
        """The number of buckets cleared of other shards' keys; None if no sweep is pending."""
        return self._get_int(_SWEPT_BUCKETS_KEY)

    @property
    def store_id(self) -> int:
        """The id that all shards of the cluster have in common, or 0 if there is none yet."""
        return self._get_int(_STORE_ID_KEY) or 0

    @property
    def held_slots(self) -> HeldSlots | None:
        """The slots that this restored shard waits to take, or None if it is not held."""
        text = self._get_bytes(_HELD_SLOTS_KEY)
        if not text:
            return None
        start, stop, chosen_slot = map(int, text.split())
        return HeldSlots(range(start, stop), None if chosen_slot == NO_SLOT else chosen_slot)

    @property
    def former_rows(self) -> tuple[Shard, ...]:
        """The cluster's map from before this restored shard joined it; empty for other shards.

        A shard that was restored or split from this one has the same key, but another id.
        """
        shard_id, _, rows = self._get_bytes(_FORMER_ROWS_KEY).partition(b" ")
        is_own = bool(rows) and shard_id == self._get_bytes(_OWN_SHARD_ID_KEY)
        return _decode_logged_rows(rows) if is_own else ()

    def load(self) -> ShardMap | None:
        """Load the shard map, and hide other shards' keys if they have not been swept yet.

        Return None if the cluster has only one shard.
        """
        own_shard_id = self._get_int(_OWN_SHARD_ID_KEY)
        shard_map = (
            None
            if own_shard_id is None
            else ShardMap(_decode_logged_rows(self._get_bytes(_ROWS_KEY)), own_shard_id)
        )
        is_swept = self.swept_bucket_count is None and self.held_slots is None
        self._databases.set_key_filter(
            None if shard_map is None or is_swept else shard_map.owns_key
        )
        return shard_map

    def apply(self, shard_map: ShardMap | None, args: Request) -> None:
        """Apply a request, given the current map and the arguments after `CHANGE_SHARD_MAP`."""
        if args[0] == _SWEEP:
            self._sweep(range(int(args[1]), int(args[2])))
        elif args[0] == _IDENTIFY:
            self._databases[SHARD_MAP_DB].put(_STORE_ID_KEY, args[2])
        elif args[0] == _FORMER:
            if shard_map is not None:
                self._databases[SHARD_MAP_DB].put(_FORMER_ROWS_KEY, b" ".join(args[1:]))
        elif args[0] == _HOLD:
            self._hold(args[1], b" ".join(args[2:]))
        else:
            self._change_rows(shard_map, args)
            if args[0] == BEGIN and self.held_slots is not None:
                self._release()

    def _hold(self, own_shard_id: bytes, held_slots: bytes) -> None:
        """Replace the backup's shard map with one in which all slots are missing."""
        self._clear()
        stored = self._databases[SHARD_MAP_DB]
        stored.put(_OWN_SHARD_ID_KEY, own_shard_id)
        stored.put(_ROWS_KEY, encode_shards([Shard(first_slot=0, shard_id=MISSING_SHARD)]))
        stored.put(_HELD_SLOTS_KEY, held_slots)

    def _release(self) -> None:
        """End the hold. If this is the only shard of its cluster, it needs no map."""
        self._databases[SHARD_MAP_DB].remove(_HELD_SLOTS_KEY)
        if len(_decode_logged_rows(self._get_bytes(_ROWS_KEY))) == 1:
            self._clear()

    def _clear(self) -> None:
        """Delete the stored shard map, and everything else in its internal database."""
        stored = self._databases[SHARD_MAP_DB]
        for key in sorted(stored):
            stored.remove(key)

    def _change_rows(self, shard_map: ShardMap | None, args: Request) -> None:
        """Apply DIVIDE, BEGIN, LEARN or RESTORED, whose arguments the module's docstring lists.

        Store the updated map, restart the sweep if this shard's slots have changed, and set or
        clear the pending split. A split is *pending* while it can still be cancelled, before the
        sweep starts.
        """
        subcommand, own_shard_id = args[0], int(args[1])
        rows = () if shard_map is None else shard_map.rows
        if subcommand in {SPLIT, _LEARN} or (subcommand == BEGIN and args[2:]):
            rows += _decode_logged_rows(args[-1])
        elif subcommand == _RESTORED and shard_map is not None:
            rows = tuple(
                [_row_after_restore(row, shard_map, own_shard_id, int(args[2])) for row in rows]
            )
        if not rows:
            return  # a restored backup of a cluster that was never split
        new_map, stored = ShardMap(rows, own_shard_id), self._databases[SHARD_MAP_DB]
        stored.put(_OWN_SHARD_ID_KEY, args[1])
        stored.put(_ROWS_KEY, encode_shards(new_map.rows))
        if new_map.own_shard is None:
            # A restored shard has replaced this one. Keep the keys: the operator may want them.
            stored.remove(_SWEPT_BUCKETS_KEY)
        elif shard_map is None or new_map.own_slots != shard_map.own_slots:
            stored.put(_SWEPT_BUCKETS_KEY, b"0")
        pending_slot = self.pending_split_slot
        if subcommand == SPLIT:
            stored.put(_PENDING_SPLIT_SLOT_KEY, args[2])
        elif pending_slot is not None and (
            subcommand != _LEARN or pending_slot in new_map.own_slots
        ):
            stored.remove(_PENDING_SPLIT_SLOT_KEY)

    def _sweep(self, buckets: range) -> None:
        """Delete other shards' keys from the next range of buckets, and store the progress."""
        if buckets.start != self.swept_bucket_count:
            return  # a duplicate of a request from an earlier leader
        stored = self._databases[SHARD_MAP_DB]
        stored.remove(_PENDING_SPLIT_SLOT_KEY)
        for keyspace in self._databases:
            keyspace.remove_other_shards_keys(buckets)
        if buckets.stop < BUCKET_COUNT:
            stored.put(_SWEPT_BUCKETS_KEY, b"%d" % buckets.stop)
        else:
            stored.remove(_SWEPT_BUCKETS_KEY)

    def _get_bytes(self, key: bytes) -> bytes:
        stored = self._databases.get_if_used(SHARD_MAP_DB)
        return (stored.get_string(key) if stored is not None else None) or b""

    def _get_int(self, key: bytes) -> int | None:
        text = self._get_bytes(key)
        return int(text) if text else None


def _decode_logged_rows(encoded_rows: bytes) -> tuple[Shard, ...]:
    rows = decode_shards(encoded_rows)
    assert rows is not None, "only nodes write rows into the log"
    return rows


def _row_after_restore(row: Shard, shard_map: ShardMap, new_shard_id: int, unix_ms: int) -> Shard:
    """Return a row of the shard map as it must be after a restore from a backup.

    This shard's row gets the new id and a later creation time, so that it replaces the old row. All
    rows lose their nodes, so that a backup that is restored for a test cannot disturb the live
    shards.
    """
    if row.shard_id != shard_map.own_shard_id:
        return attrs.evolve(row, nodes=(), initial_nodes=())
    return Shard(
        first_slot=row.first_slot,
        shard_id=new_shard_id,
        created_at_ms=max(unix_ms, row.created_at_ms + 1),
    )
