"""The shard map: which shard owns which hash slots, and the addresses of its nodes.

Each shard is a Raft cluster, and has one *row* (a `Shard`) in the map, identified by its first
slot.

A shard has its own log. It owns the slots from its first slot up to the first slot of the next
shard. A split gives away the upper slots, so a shard's first slot never changes, and each split
only adds a row. Shards exchange their maps by gossip. Maps can be merged in any order with the same
result.

This module also builds the errors for requests whose keys belong to another shard.

Invariants:
    1. There is a row for slot 0, so each slot has exactly one owner.
    2. If two rows have the same first slot, the one that was created later wins. This is how a
       restored shard replaces a lost one.
"""

import json
from bisect import bisect_right
from collections.abc import Iterable
from typing import Final

import attrs

from leto.kv.sharding.slots import NO_SLOT, SEVERAL_SLOTS, SLOT_COUNT, slot_of, slot_of_request
from leto.resp import ErrorReply, Request

NO_SHARD: Final = 0
"""The shard id in a row that owns no slots: that of a cancelled split, or of an absorbed shard."""

MISSING_SHARD: Final = 1
"""The shard id in a row whose slots wait for a restored shard. Such a row has no nodes."""

CROSS_SLOT: Final = ErrorReply("CROSSSLOT Keys in request don't hash to the same slot")
SLOT_NOT_SERVED: Final = ErrorReply("CLUSTERDOWN Hash slot not served")

_UINT64_LIMIT: Final = 1 << 64


@attrs.frozen
class ShardNode:
    """A node of a shard, with its addresses."""

    node_id: int
    name: str
    address: str  # the address for clients
    inner_address: str  # the address of the same port for nodes of other shards


@attrs.frozen(kw_only=True)
class Shard:
    """A row of the shard map.

    Only the shard's own leader changes `nodes`, and it increments `revision` each time.
    """

    first_slot: int
    shard_id: int  # the cluster id of the shard's nodes
    created_at_ms: int = 0  # the Unix time of the split or restore; 0 for the first shard
    revision: int = 0
    nodes: tuple[ShardNode, ...] = ()  # empty if the shard must be restored from its backup
    initial_nodes: tuple[ShardNode, ...] = ()  # the nodes that the split assigned to the shard

    def is_newer_than(self, other: Shard) -> bool:
        """Return whether this row supersedes another row with the same first slot."""
        return self != other and _precedence(self) > _precedence(other)


def _precedence(row: Shard) -> tuple[int, int, int, int, bytes]:
    """Return the sort key that decides between rows with the same first slot. The highest wins."""
    # The encoding breaks ties, which RAFT RECOVER can cause.
    return row.created_at_ms, row.shard_id, row.revision, len(row.nodes), encode_shards([row])


class ShardMap:
    """An immutable map of all shards, as seen by the shard `own_shard_id`.

    The constructor merges the given rows: it keeps the newest row for each first slot.
    """

    def __init__(self, rows: Iterable[Shard], own_shard_id: int) -> None:
        newest: dict[int, Shard] = {}
        for row in rows:
            known = newest.get(row.first_slot)
            if known is None or row.is_newer_than(known):
                newest[row.first_slot] = row
        self.own_shard_id = own_shard_id
        self.rows = tuple([newest[slot] for slot in sorted(newest)])
        self.shards = tuple([row for row in self.rows if row.shard_id != NO_SHARD])
        self._first_slots = [shard.first_slot for shard in self.shards]
        # None if a restored shard has replaced this one, or if this one is held after a restore.
        self.own_shard = self.find_shard(own_shard_id)
        self.own_slots = range(0) if self.own_shard is None else self.slots_of(self.own_shard)
        self._own_slots_start, self._own_slots_stop = self.own_slots.start, self.own_slots.stop

    def find_shard(self, shard_id: int) -> Shard | None:
        """Return the shard with this id, or None if there is none."""
        return next((shard for shard in self.shards if shard.shard_id == shard_id), None)

    def row_at(self, first_slot: int) -> Shard | None:
        """Return the row with this first slot, even if its split was cancelled, or None."""
        return next((row for row in self.rows if row.first_slot == first_slot), None)

    def owner_of(self, slot: int) -> Shard:
        """Return the shard that owns a slot."""
        return self.shards[bisect_right(self._first_slots, slot) - 1]

    def slots_of(self, shard: Shard) -> range:
        """Return the range of slots that a shard owns."""
        slot_boundaries = [*self._first_slots, SLOT_COUNT]
        return range(
            shard.first_slot, slot_boundaries[bisect_right(self._first_slots, shard.first_slot)]
        )

    def owns_key(self, key: bytes) -> bool:
        """Return whether this shard owns the slot of a key."""
        return self._own_slots_start <= slot_of(key) < self._own_slots_stop

    def check(self, request: Request) -> ErrorReply | None:
        """Return the error if this shard must not execute a request, or None. See `check_slot`."""
        return self.check_slot(slot_of_request(request))

    def serves_slot(self, slot: int) -> bool:
        """Return whether this shard serves a slot. It serves `NO_SLOT`, but not `SEVERAL_SLOTS`."""
        return self._own_slots_start <= slot < self._own_slots_stop or slot == NO_SLOT

    def check_slot(self, slot: int) -> ErrorReply | None:
        """Return None if this shard serves a slot, or else CROSSSLOT, MOVED or CLUSTERDOWN."""
        if self.serves_slot(slot):
            return None
        if slot == SEVERAL_SLOTS:
            return CROSS_SLOT
        nodes = self.owner_of(slot).nodes
        return moved_error(slot, nodes[0].address) if nodes else SLOT_NOT_SERVED


def moved_error(slot: int, address: str) -> ErrorReply:
    """Return the MOVED error that redirects a Redis Cluster client to this address."""
    # Omit IPv6 brackets: clients split at the last colon, and resolve the text before it.
    return ErrorReply(f"MOVED {slot} {address.replace('[', '').replace(']', '')}")


def is_moved(reply: object) -> bool:
    """Return whether a reply is a MOVED error."""
    return isinstance(reply, ErrorReply) and reply.message.startswith("MOVED ")


# --- encoding of rows, for the log and for gossip ---------------------------------------------


def encode_shards(rows: Iterable[Shard]) -> bytes:
    """Encode rows as JSON, with an array of fields for each row."""
    return json.dumps([attrs.astuple(row) for row in rows], separators=(",", ":")).encode()


def decode_shards(encoded: bytes) -> tuple[Shard, ...] | None:
    """Decode a complete shard map from `encode_shards`. Return None if the data is invalid."""
    try:
        encoded_rows = json.loads(encoded)
        rows = tuple([_decode_shard(row_fields) for row_fields in encoded_rows])
    except ValueError, TypeError, RecursionError:
        return None
    slot_zero_ids = [row.shard_id for row in rows if row.first_slot == 0]
    return rows if slot_zero_ids and NO_SHARD not in slot_zero_ids else None  # invariant 1


def _decode_shard(fields: object) -> Shard:
    """Build a `Shard` from its JSON array, or raise `ValueError` if the array is invalid."""
    # Later releases may add fields at the end.
    match fields:
        case [
            int(first_slot),
            int(shard_id),
            int(created_at_ms),
            int(revision),
            [*nodes],
            [*initial_nodes],
            *_,
        ] if (
            0 <= first_slot < SLOT_COUNT
            and min(shard_id, created_at_ms, revision) >= 0
            and max(shard_id, created_at_ms, revision) < _UINT64_LIMIT
        ):
            return Shard(
                first_slot=first_slot,
                shard_id=shard_id,
                created_at_ms=created_at_ms,
                revision=revision,
                nodes=tuple([_decode_node(node) for node in nodes]),
                initial_nodes=tuple([_decode_node(node) for node in initial_nodes]),
            )
    raise ValueError("this is not a shard")


def _decode_node(fields: object) -> ShardNode:
    """Build a `ShardNode` from its JSON array, or raise `ValueError` if the array is invalid."""
    match fields:
        case [int(node_id), str(name), str(address), str(inner_address), *_] if (
            0 <= node_id < _UINT64_LIMIT and (name + address + inner_address).isprintable()
        ):
            return ShardNode(node_id, name, address, inner_address)
    raise ValueError("this is not a node")
