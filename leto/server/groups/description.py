"""The groups as operators and clients see them: the section `groups` of INFO, warnings, and the shards of CLUSTER.

Responsible for the texts. `leto status`, the node's page and the metrics read these fields.
"""

from collections.abc import Iterator

import attrs

from leto.kv import KeyValueMachine
from leto.kv.groups.slots import SLOT_COUNT, written
from leto.kv.groups.table import Group, GroupTable
from leto.kv.storage.keyspace import SHARD_COUNT
from leto.raft.configuration import MemberRole
from leto.raft.types import NodeId
from leto.server.addresses import parse_address
from leto.server.admin.leadership import Seen, Shard
from leto.server.admin.status import Fields, ServerStatus
from leto.server.groups.directing import Directing
from leto.server.groups.neighbours import Neighbour, Neighbours
from leto.server.groups.report import SHARED


@attrs.define(eq=False)
class Description:
    """Describes the groups, as far as this node knows them."""

    _status: ServerStatus
    _machine: KeyValueMachine
    _neighbours: Neighbours
    _directing: Directing

    @property
    def own_slots(self) -> range:
        """The slots of this group."""
        table = self._neighbours.table or self._machine.groups
        return range(SLOT_COUNT) if table is None else table.own_slots

    @property
    def _dividing_names(self) -> list[str]:
        raft = self._status.raft
        members = () if raft is None else raft.configuration.members
        return sorted([member.name for member in members if member.role is MemberRole.DIVIDING])

    # --- INFO ----------------------------------------------------------------------------

    def fields(self, section: str) -> Fields:
        """The fields of a section."""
        table = self._neighbours.table
        if section == "Raft" and table is not None:
            others = [group.group_id for group in table.groups if group.group_id != table.us]
            yield "other_groups", ",".join([f"{group_id:016x}" for group_id in others])
        if section != "Groups":
            return
        swept = self._machine.stored_groups.swept_shards
        yield "groups", 1 if table is None else len(table.groups)
        yield "slots", written(self.own_slots)
        yield "division_waits_for", ",".join(self._dividing_names)
        yield "swept_percent", 100 if swept is None else 100 * swept // SHARD_COUNT
        yield "writes", self._status.settings.writes.value
        for number, fields in enumerate(self.groups()):
            yield f"group{number}", ",".join([f"{key}={value}" for key, value in fields.items()])
        for name, crossing in sorted(self._directing.crossings.items()):
            ago_s = max(self._status.turn.unix_ms - crossing.last_ms, 0) // 1000
            yield f"crossslot_{name}", f"calls={crossing.count},seconds_ago={ago_s}"

    def groups(self) -> list[dict[str, str]]:
        """The fields of each group, in the order of their slots; none while there is one group."""
        table = self._neighbours.table
        return [] if table is None else [self._fields_of(table, group) for group in table.groups]

    def _fields_of(self, table: GroupTable, group: Group) -> dict[str, str]:
        neighbour = self._neighbours.by_id.get(group.group_id)
        report = neighbour.report if neighbour is not None else None
        if group.group_id == table.us:
            state, report = "own", self._neighbours.report()
        elif neighbour is None:
            state = "missing"
        else:
            state = "silent" if neighbour.is_silent else "up"
        leaders = [node for node in group.nodes if report and node.node_id == report.leader_id]
        is_led = bool(leaders) and state != "silent"
        return {
            "id": f"{group.group_id:016x}",
            "slots": written(table.slots_of(group)),
            "state": state,
            "leader": leaders[0].name if is_led else "",
            "leader_address": leaders[0].address if is_led else "",
            "keys": str(report.key_count) if report else "",
            "nodes": ";".join([f"{node.name}@{node.address}" for node in group.nodes]),
            "differs": ";".join(self._differences(neighbour)) if neighbour else "",
        }

    def _differences(self, neighbour: Neighbour) -> list[str]:
        """Which of the users, functions and settings are not as in this group."""
        if neighbour.report is None or neighbour.is_silent:
            return []
        digests = zip(
            SHARED, self._machine.shared_digests(), neighbour.report.digests, strict=False
        )
        return [name for name, ours, theirs in digests if ours != theirs]

    # --- warnings ------------------------------------------------------------------------

    def warnings(self) -> Iterator[tuple[str, str]]:
        """Warnings with their remedies: see `leto.server.admin.health`."""
        table, names = self._neighbours.table, self._dividing_names
        if names and table is not None:
            yield "division_waits", self._waiting_for(names)
        if table is None:
            return
        if table.own is None:
            yield (
                "group_replaced",
                (
                    f"a restored group has replaced the group of {self._status.settings.name}, which owns no"
                    " slots any more: stop its nodes"
                ),
            )
        for group in table.groups:
            if group.group_id != table.us:
                yield from self._warnings_of(group, written(table.slots_of(group)))

    def _waiting_for(self, names: list[str]) -> str:
        listed = " and ".join(names)
        waits = f"the division waits for {listed}, and the log grows until then: start {listed}."
        if self._machine.stored_groups.awaited_slot is None:
            return f"{waits} If {names[0]} is lost for good, send LEAVE {names[0]} to the new group"
        return (
            f"{waits} The slots of the new group are not served until a majority of its nodes runs. Only if"
            " all of them are lost for good: RAFT DIVIDE CANCEL"
        )

    def _warnings_of(self, group: Group, slots: str) -> Iterator[tuple[str, str]]:
        neighbour, first = self._neighbours.by_id.get(group.group_id), group.first_slot
        if neighbour is None:
            yield (
                f"slots_missing_{first}",
                (
                    f"no node is known for the slots {slots}: restore the backup of that group, then send RAFT"
                    " MEET with the address of one of its nodes"
                ),
            )
        elif neighbour.is_silent:
            yield (
                f"group_silent_{first}",
                f"the group of the slots {slots} does not answer ({neighbour.complaint}): start its nodes",
            )
        elif differences := self._differences(neighbour):
            yield (
                f"group_differs_{first}",
                (
                    f"the {' and '.join(differences)} of the slots {slots} differ from those of the slots"
                    f" {written(self.own_slots)}: send ACL SETUSER, FUNCTION LOAD and CONFIG SET to each group"
                ),
            )

    # --- CLUSTER -------------------------------------------------------------------------

    def other_shards(self) -> list[Shard]:
        """The other groups whose nodes are known."""
        table = self._neighbours.table
        if table is None:
            return []
        return [
            Shard(table.slots_of(neighbour.group), _nodes_of(neighbour))
            for neighbour in self._neighbours.by_id.values()
        ]


def _nodes_of(neighbour: Neighbour) -> list[Seen]:
    """The nodes of another group, the leader first."""
    report = neighbour.report
    nodes = [
        Seen(
            node_id=NodeId(node.node_id),
            address=address,
            is_here=False,
            is_up=node == neighbour.node or report is None or node.node_id in report.up_ids,
            leads=node == neighbour.node,
            last_index=0,
        )
        for node in neighbour.group.nodes
        if (address := parse_address(node.address)) is not None
    ]
    return sorted(nodes, key=lambda node: not node.leads)
