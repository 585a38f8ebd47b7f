"""The table of groups: which group of nodes owns which slots, and where clients find its nodes.

A *group* is a Raft cluster with a log of its own. A group owns the slots from its first slot up to the first slot of the next
group. A division gives away upper slots, so the first slot of a group never changes, and each division only adds a row.
Groups tell each other their tables. Tables can be merged in any order, and the result is the same.

Responsible for the rows, for merging them, and for the answer to a request whose keys are not this group's.

Invariants:
    1. There is a row for slot 0, so each slot has exactly one owner in a table.
    2. Of two rows with the same first slot, the one that was born later counts. A restored group replaces the lost one in that way.
"""

import json
from bisect import bisect_right
from collections.abc import Iterable
from typing import Final

import attrs

from leto.kv.sharding.slots import NO_SLOT, SEVERAL_SLOTS, SLOT_COUNT, slot_of, slot_of_request
from leto.resp import ErrorReply, Request

NO_SHARD: Final = 0
"""The id in the row of a division that an operator has cancelled. Such a row owns nothing."""

CROSS_SLOT: Final = ErrorReply("CROSSSLOT Keys in request don't hash to the same slot")
SLOT_NOT_SERVED: Final = ErrorReply("CLUSTERDOWN Hash slot not served")

_UINT64_LIMIT: Final = 1 << 64


@attrs.frozen
class ShardNode:
    """A node of a group."""

    node_id: int
    name: str
    address: str  # for clients
    inner_address: str  # of the same port, for nodes of other groups


@attrs.frozen(kw_only=True)
class Shard:
    """A row of the table. Only the group's own leader changes `nodes`, and counts these changes in `revision`."""

    first_slot: int
    shard_id: int  # the cluster id of its nodes
    created_at_ms: int = 0  # Unix time of the division or the restore; 0 for the first group
    revision: int = 0
    nodes: tuple[ShardNode, ...] = ()  # empty: the group has to be restored from its backup
    initial_nodes: tuple[ShardNode, ...] = ()  # the nodes that the division has named

    def is_newer_than(self, other: "Shard") -> bool:
        """Whether this row replaces another one with the same first slot."""
        return self != other and _precedence(self) > _precedence(other)


def _precedence(row: Shard) -> tuple[int, int, int, int, bytes]:
    # The text decides between rows with equal numbers, which RAFT RECOVER can cause.
    return row.created_at_ms, row.shard_id, row.revision, len(row.nodes), encode_shards([row])


class ShardMap:
    """The groups, as the group `own_shard_id` knows them. Never changed."""

    def __init__(self, rows: Iterable[Shard], own_shard_id: int) -> None:
        newest: dict[int, Shard] = {}
        for row in rows:
            known = newest.get(row.first_slot)
            if known is None or row.is_newer_than(known):
                newest[row.first_slot] = row
        self.own_shard_id = own_shard_id
        self.rows = tuple([newest[slot] for slot in sorted(newest)])
        self.shards = tuple([row for row in self.rows if row.shard_id != NO_SHARD])
        self._first_slots = [group.first_slot for group in self.shards]
        self.own_shard = self.find_shard(
            own_shard_id
        )  # None: a restored group has replaced this one
        self.own_slots = range(0) if self.own_shard is None else self.slots_of(self.own_shard)
        self._own_slots_start, self._own_slots_stop = self.own_slots.start, self.own_slots.stop

    def find_shard(self, shard_id: int) -> Shard | None:
        """The group with that id."""
        return next((group for group in self.shards if group.shard_id == shard_id), None)

    def row_at(self, first_slot: int) -> Shard | None:
        """The row that begins with that slot, even if its division was cancelled."""
        return next((row for row in self.rows if row.first_slot == first_slot), None)

    def owner_of(self, slot: int) -> Shard:
        """The group that owns a slot."""
        return self.shards[bisect_right(self._first_slots, slot) - 1]

    def slots_of(self, group: Shard) -> range:
        """The slots that a group owns."""
        ends = [*self._first_slots, SLOT_COUNT]
        return range(group.first_slot, ends[bisect_right(self._first_slots, group.first_slot)])

    def owns_key(self, key: bytes) -> bool:
        """Whether a key belongs to this group."""
        return self._own_slots_start <= slot_of(key) < self._own_slots_stop

    def check(self, request: Request) -> ErrorReply | None:
        """Why this group does not execute a request, or None."""
        return self.check_slot(slot_of_request(request))

    def serves_slot(self, slot: int) -> bool:
        """Whether this group executes requests of that slot, which may be `NO_SLOT` or `SEVERAL_SLOTS`."""
        return self._own_slots_start <= slot < self._own_slots_stop or slot == NO_SLOT

    def check_slot(self, slot: int) -> ErrorReply | None:
        """Why this group does not execute requests of that slot, or None."""
        if self.serves_slot(slot):
            return None
        if slot == SEVERAL_SLOTS:
            return CROSS_SLOT
        nodes = self.owner_of(slot).nodes
        return moved_error(slot, nodes[0].address) if nodes else SLOT_NOT_SERVED


def moved_error(slot: int, address: str) -> ErrorReply:
    """The error that sends a client of Redis Cluster to another node."""
    # Without the brackets of IPv6: clients look for the last colon, and resolve what is before it.
    return ErrorReply(f"MOVED {slot} {address.replace('[', '').replace(']', '')}")


def is_moved(reply: object) -> bool:
    """Whether a reply is such an error."""
    return isinstance(reply, ErrorReply) and reply.message.startswith("MOVED ")


# --- rows as bytes: in the log, and between groups ------------------------------------------------


def encode_shards(rows: Iterable[Shard]) -> bytes:
    """The rows as JSON: an array of fields for each."""
    return json.dumps([attrs.astuple(row) for row in rows], separators=(",", ":")).encode()


def decode_shards(data: bytes) -> tuple[Shard, ...] | None:
    """Undo `encode_shards` of a whole table; None if the bytes are something else."""
    try:
        fields = json.loads(data)
        rows = tuple([_decode_shard(one) for one in fields])
    except (ValueError, TypeError, RecursionError):
        return None
    at_zero = [row.shard_id for row in rows if row.first_slot == 0]
    return rows if at_zero and NO_SHARD not in at_zero else None  # invariant 1


def _decode_shard(fields: object) -> Shard:
    # Later releases may add fields at the end.
    match fields:
        case [int(first), int(group_id), int(born), int(revision), [*nodes], [*founders], *_] if (
            0 <= first < SLOT_COUNT
            and min(group_id, born, revision) >= 0
            and max(group_id, born, revision) < _UINT64_LIMIT
        ):
            return Shard(
                first_slot=first,
                shard_id=group_id,
                created_at_ms=born,
                revision=revision,
                nodes=tuple([_decode_node(node) for node in nodes]),
                initial_nodes=tuple([_decode_node(node) for node in founders]),
            )
    raise ValueError("this is not a group")


def _decode_node(fields: object) -> ShardNode:
    match fields:
        case [int(node_id), str(name), str(address), str(inner_address), *_] if (
            0 <= node_id < _UINT64_LIMIT and (name + address + inner_address).isprintable()
        ):
            return ShardNode(node_id, name, address, inner_address)
    raise ValueError("this is not a node")
