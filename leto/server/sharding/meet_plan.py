"""The checks of RAFT MEET, and the rows that it adds to the shard map. This module does no I/O.

RAFT MEET joins two shard maps: that of this node, and that of the node at the given address.
Usually one side is a *newcomer*, a restored shard that knows no other shard's nodes, and the other
side is *established*. The newcomer takes its slots in the established map.

Invariants:
    1. A shard that answers keeps all its slots.
    2. A shard that does not answer keeps all its slots or loses all of them. A shard without slots
       keeps its keys, so the data on its disks is never deleted.
    3. Unless the operator says REPLACE, a newcomer replaces only a shard with exactly its slots.
"""

from collections.abc import Sequence

import attrs

from leto.kv.sharding.changes import HeldSlots
from leto.kv.sharding.shard_map import MISSING_SHARD, NO_SHARD, Shard, ShardMap
from leto.kv.sharding.slots import SLOT_COUNT, format_slot_range
from leto.raft.errors import LetoError
from leto.server.admin.error_codes import ErrorCode


class MeetRejected(LetoError):
    """The reason why RAFT MEET changes nothing, with what the operator can do instead."""


@attrs.frozen(kw_only=True)
class MeetSide:
    """The view that one of the two nodes in a RAFT MEET has of its cluster."""

    shard_map: ShardMap
    store_id: int  # 0 if the cluster has none yet

    @property
    def is_alone(self) -> bool:
        """True if this side knows no nodes of any other shard."""
        own_id = self.shard_map.own_shard_id
        return all(shard.shard_id == own_id or not shard.nodes for shard in self.shard_map.shards)

    @property
    def known_ids(self) -> list[int]:
        """The store id and the ids of all shards. Unrelated clusters have none in common."""
        ids = [self.store_id, *[shard.shard_id for shard in self.shard_map.shards]]
        return [known_id for known_id in ids if known_id not in {NO_SHARD, MISSING_SHARD}]

    def knows_nodes_of(self, other_side: MeetSide) -> bool:
        """Return whether this side already gossips with the shard of the other side."""
        shard = self.shard_map.find_shard(other_side.shard_map.own_shard_id)
        return shard is not None and bool(shard.nodes)

    def is_unrelated_to(self, other_side: MeetSide) -> bool:
        """Return whether the two sides certainly belong to different clusters."""
        have_store_ids = bool(self.store_id and other_side.store_id)
        return have_store_ids and set(self.known_ids).isdisjoint(other_side.known_ids)


@attrs.frozen(kw_only=True)
class Survey:
    """The established side's shard map, after all of its nodes have been asked."""

    shard_map: ShardMap
    silent_shard_ids: tuple[int, ...]  # no node answers, and requests have failed for ten seconds
    pending_split_slots: tuple[int, ...]  # the first slots of new shards that have never served


def choose_slots(held: HeldSlots, established: ShardMap) -> range:
    """Return the slots that a restored shard will take in the cluster that it joins.

    These are the slots given to `leto restore` or, if it was given a single `chosen_slot`, all
    slots of the shard that owns that slot in the `established` map.
    """
    if held.chosen_slot is None:
        return held.slots
    return established.slots_of(established.owner_of(held.chosen_slot))


def plan_replacement(
    newcomer: Shard, slots: range, survey: Survey, confirmed_slots: range | None
) -> list[Shard]:
    """Return the shard map rows that give `slots` to a restored shard, the `newcomer`.

    A replaced owner's slots outside `slots` get a `MISSING_SHARD` row, which means that no shard
    serves them. A `NO_SHARD` row cancels a row that starts inside `slots`.

    Args:
        newcomer: The newcomer's row, which starts at the first of `slots`.
        slots: The slots for which the newcomer has data.
        survey: The shard map of the cluster that it joins, and which of those shards are silent.
        confirmed_slots: The argument of the operator's REPLACE, or None.

    Raises:
        MeetRejected: An owner must not be replaced.
    """
    established = survey.shard_map
    owners = [shard for shard in established.shards if _overlap(established.slots_of(shard), slots)]
    _check_replaceable([shard for shard in owners if shard.nodes], slots, survey, confirmed_slots)
    rows = [newcomer]
    for shard in owners:
        if shard.first_slot != slots.start:
            successor_id = MISSING_SHARD if shard.first_slot < slots.start else NO_SHARD
            rows.append(Shard(first_slot=shard.first_slot, shard_id=successor_id))
    if slots.stop < established.slots_of(owners[-1]).stop:
        rows.append(Shard(first_slot=slots.stop, shard_id=MISSING_SHARD))
    return [_with_newer_creation_time(row, established) for row in rows]


def plan_serving_alone(newcomer: Shard, slots: range) -> list[Shard]:
    """Return the rows of a shard map in which the restored shard `newcomer` owns `slots`.

    The slots below and above get `MISSING_SHARD` rows, which means that no shard serves them.
    """
    missing_rows = [
        Shard(first_slot=first_slot, shard_id=MISSING_SHARD)
        for first_slot in (0, slots.stop)
        if first_slot not in {slots.start, SLOT_COUNT}
    ]
    return [newcomer, *missing_rows]


def check_other_slots_unchanged(before: ShardMap, after: ShardMap, replaced_slots: range) -> None:
    """Raise `MeetRejected` if a shard with nodes, outside `replaced_slots`, gets other slots."""
    for shard in before.shards:
        slots, successor = before.slots_of(shard), after.find_shard(shard.shard_id)
        is_unchanged = successor is not None and after.slots_of(successor) == slots
        if shard.nodes and not is_unchanged and not _overlap(slots, replaced_slots):
            raise MeetRejected(
                "this node and the node at that address disagree about the slots"
                f" {format_slot_range(slots)} of {_node_names([shard])}. Check the address. To"
                " replace a lost shard, restore only that shard with leto restore --slots, and"
                " send RAFT MEET to the restored node"
            )


def _check_replaceable(
    owners: Sequence[Shard], slots: range, survey: Survey, confirmed_slots: range | None
) -> None:
    """Raise `MeetRejected` unless a restored shard with `slots` may replace all the `owners`.

    Each owner must be silent, and must have served before. Together they must have exactly `slots`,
    or else the `confirmed_slots` that the operator gave after REPLACE.
    """
    if not owners:
        return
    owned_slots = [survey.shard_map.slots_of(shard) for shard in owners]
    is_exact_match = owned_slots == [slots]
    for shard, shard_slots in zip(owners, owned_slots, strict=True):
        shard_description = (
            f"the shard of the slots {format_slot_range(shard_slots)} ({_node_names([shard])})"
        )
        if shard.shard_id not in survey.silent_shard_ids:
            remedy = (
                "If it has lost its majority, send RAFT RECOVER to a survivor. To replace it with"
                " the backup, stop its nodes first, and wait ten seconds"
                if is_exact_match
                else (
                    f"The restored shard has the slots {format_slot_range(slots)}: restore only"
                    " the lost slots, with leto restore --slots FIRST-LAST"
                )
            )
            raise MeetRejected(
                f"{shard_description} is still running. {remedy} {ErrorCode.SHARD_RUNNING}"
            )
        if shard.first_slot in survey.pending_split_slots:
            raise MeetRejected(
                f"{shard_description} has never served, so its keys are still in the shard that it"
                " was split from: send RAFT SPLIT CANCEL to that older shard"
            )
    lost_slots = range(owned_slots[0].start, owned_slots[-1].stop)
    if not is_exact_match and confirmed_slots != lost_slots:
        ranges_text = " and ".join([format_slot_range(slot_range) for slot_range in owned_slots])
        raise MeetRejected(
            f"the restored shard has the slots {format_slot_range(slots)}, but"
            f" {_node_names(owners)} had {ranges_text}. Restore each lost shard with leto restore"
            " --slots FIRST-LAST. To give up all these nodes and their data instead, send RAFT"
            f" MEET to the restored shard, and add REPLACE {format_slot_range(lost_slots)} after"
            " the address"
        )


def _with_newer_creation_time(row: Shard, shard_map: ShardMap) -> Shard:
    """Return `row`, with a creation time that makes it win against the map's row at its slot."""
    existing_row = shard_map.row_at(row.first_slot)
    if existing_row is None or existing_row.created_at_ms < row.created_at_ms:
        return row
    return attrs.evolve(row, created_at_ms=existing_row.created_at_ms + 1)


def _overlap(slots: range, other_slots: range) -> bool:
    return max(slots.start, other_slots.start) < min(slots.stop, other_slots.stop)


def _node_names(shards: Sequence[Shard]) -> str:
    return ", ".join([node.name for shard in shards for node in shard.nodes])
