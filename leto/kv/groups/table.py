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

from leto.kv.groups.slots import NO_SLOT, SEVERAL_SLOTS, SLOT_COUNT, slot_in, slot_of
from leto.resp import ErrorReply, Request

NO_GROUP: Final = 0
"""The id in the row of a division that an operator has cancelled. Such a row owns nothing."""

CROSS_SLOT: Final = ErrorReply("CROSSSLOT Keys in request don't hash to the same slot")
NOT_SERVED: Final = ErrorReply("CLUSTERDOWN Hash slot not served")

_NUMBERS_END: Final = 1 << 64


@attrs.frozen
class GroupNode:
    """A node of a group."""

    node_id: int
    name: str
    address: str  # for clients
    inner_address: str  # of the same port, for nodes of other groups


@attrs.frozen(kw_only=True)
class Group:
    """A row of the table. Only the group's own leader changes `nodes`, and counts these changes in `revision`."""

    first_slot: int
    group_id: int  # the cluster id of its nodes
    born_ms: int = 0  # Unix time of the division or the restore; 0 for the first group
    revision: int = 0
    nodes: tuple[GroupNode, ...] = ()  # empty: the group has to be restored from its backup
    founders: tuple[GroupNode, ...] = ()  # the nodes that the division has named

    def is_newer_than(self, other: "Group") -> bool:
        """Whether this row replaces another one with the same first slot."""
        return self != other and _rank(self) > _rank(other)


def _rank(row: Group) -> tuple[int, int, int, int, bytes]:
    # The text decides between rows with equal numbers, which RAFT RECOVER can cause.
    return row.born_ms, row.group_id, row.revision, len(row.nodes), encode_groups([row])


class GroupTable:
    """The groups, as the group `us` knows them. Never changed."""

    def __init__(self, rows: Iterable[Group], us: int) -> None:
        newest: dict[int, Group] = {}
        for row in rows:
            known = newest.get(row.first_slot)
            if known is None or row.is_newer_than(known):
                newest[row.first_slot] = row
        self.us = us
        self.rows = tuple([newest[slot] for slot in sorted(newest)])
        self.groups = tuple([row for row in self.rows if row.group_id != NO_GROUP])
        self._first_slots = [group.first_slot for group in self.groups]
        self.own = self.group(us)  # None: a restored group has replaced this one
        self.own_slots = range(0) if self.own is None else self.slots_of(self.own)
        self._first, self._end = self.own_slots.start, self.own_slots.stop

    def group(self, group_id: int) -> Group | None:
        """The group with that id."""
        return next((group for group in self.groups if group.group_id == group_id), None)

    def row_at(self, first_slot: int) -> Group | None:
        """The row that begins with that slot, even if its division was cancelled."""
        return next((row for row in self.rows if row.first_slot == first_slot), None)

    def owner_of(self, slot: int) -> Group:
        """The group that owns a slot."""
        return self.groups[bisect_right(self._first_slots, slot) - 1]

    def slots_of(self, group: Group) -> range:
        """The slots that a group owns."""
        ends = [*self._first_slots, SLOT_COUNT]
        return range(group.first_slot, ends[bisect_right(self._first_slots, group.first_slot)])

    def owns_key(self, key: bytes) -> bool:
        """Whether a key belongs to this group."""
        return self._first <= slot_of(key) < self._end

    def objection_to(self, request: Request) -> ErrorReply | None:
        """Why this group does not execute a request, or None."""
        return self.objection_to_slot(slot_in(request))

    def serves(self, slot: int) -> bool:
        """Whether this group executes requests of that slot, which may be `NO_SLOT` or `SEVERAL_SLOTS`."""
        return self._first <= slot < self._end or slot == NO_SLOT

    def objection_to_slot(self, slot: int) -> ErrorReply | None:
        """Why this group does not execute requests of that slot, or None."""
        if self.serves(slot):
            return None
        if slot == SEVERAL_SLOTS:
            return CROSS_SLOT
        nodes = self.owner_of(slot).nodes
        return moved(slot, nodes[0].address) if nodes else NOT_SERVED


def moved(slot: int, address: str) -> ErrorReply:
    """The error that sends a client of Redis Cluster to another node."""
    # Without the brackets of IPv6: clients look for the last colon, and resolve what is before it.
    return ErrorReply(f"MOVED {slot} {address.replace('[', '').replace(']', '')}")


def is_moved(reply: object) -> bool:
    """Whether a reply is such an error."""
    return isinstance(reply, ErrorReply) and reply.message.startswith("MOVED ")


# --- rows as bytes: in the log, and between groups ------------------------------------------------


def encode_groups(rows: Iterable[Group]) -> bytes:
    """The rows as JSON: an array of fields for each."""
    return json.dumps([attrs.astuple(row) for row in rows], separators=(",", ":")).encode()


def decode_groups(data: bytes) -> tuple[Group, ...] | None:
    """Undo `encode_groups` of a whole table; None if the bytes are something else."""
    try:
        fields = json.loads(data)
        rows = tuple([_group_of(one) for one in fields])
    except (ValueError, TypeError, RecursionError):
        return None
    at_zero = [row.group_id for row in rows if row.first_slot == 0]
    return rows if at_zero and NO_GROUP not in at_zero else None  # invariant 1


def _group_of(fields: object) -> Group:
    # Later releases may add fields at the end.
    match fields:
        case [int(first), int(group_id), int(born), int(revision), [*nodes], [*founders], *_] if (
            0 <= first < SLOT_COUNT
            and min(group_id, born, revision) >= 0
            and max(group_id, born, revision) < _NUMBERS_END
        ):
            return Group(
                first_slot=first,
                group_id=group_id,
                born_ms=born,
                revision=revision,
                nodes=tuple([_node_of(node) for node in nodes]),
                founders=tuple([_node_of(node) for node in founders]),
            )
    raise ValueError("this is not a group")


def _node_of(fields: object) -> GroupNode:
    match fields:
        case [int(node_id), str(name), str(address), str(inner_address), *_] if (
            0 <= node_id < _NUMBERS_END and (name + address + inner_address).isprintable()
        ):
            return GroupNode(node_id, name, address, inner_address)
    raise ValueError("this is not a node")
