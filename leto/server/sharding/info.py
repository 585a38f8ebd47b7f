"""The groups as operators and clients see them: the section `shard_fields` of INFO, warnings, and the shards of CLUSTER.

Responsible for the texts. `leto status`, the node's page and the metrics read these fields.
"""

from collections.abc import Iterator

import attrs

from leto.kv import KeyValueMachine
from leto.kv.sharding.shard_map import Shard, ShardMap
from leto.kv.sharding.slots import SLOT_COUNT, format_slot_range
from leto.kv.storage.keyspace import BUCKET_COUNT
from leto.raft.configuration import MemberRole
from leto.raft.types import NodeId
from leto.server.addresses import parse_address
from leto.server.admin.status import InfoFields, ServerStatus
from leto.server.admin.topology import ShardView, TopologyNode
from leto.server.sharding.gossip import RemoteShard, ShardGossip
from leto.server.sharding.gossip_report import SHARED_STATE_NAMES
from leto.server.sharding.redirect import Redirector


@attrs.define(eq=False)
class ShardInfo:
    """Describes the groups, as far as this node knows them."""

    _status: ServerStatus
    _machine: KeyValueMachine
    _gossip: ShardGossip
    _redirector: Redirector

    @property
    def own_slots(self) -> range:
        """The slots of this group."""
        table = self._gossip.shard_map or self._machine.shard_map
        return range(SLOT_COUNT) if table is None else table.own_slots

    @property
    def _splitting_node_names(self) -> list[str]:
        raft = self._status.raft
        members = () if raft is None else raft.configuration.members
        return sorted([member.name for member in members if member.role is MemberRole.SPLITTING])

    # --- INFO ----------------------------------------------------------------------------

    def info_fields(self, section: str) -> InfoFields:
        """The fields of a section."""
        table = self._gossip.shard_map
        if section == "Raft" and table is not None:
            others = [
                group.shard_id for group in table.shards if group.shard_id != table.own_shard_id
            ]
            yield "other_groups", ",".join([f"{group_id:016x}" for group_id in others])
        if section != "Groups":
            return
        swept = self._machine.stored_shard_map.swept_bucket_count
        yield "groups", 1 if table is None else len(table.shards)
        yield "slots", format_slot_range(self.own_slots)
        yield "division_waits_for", ",".join(self._splitting_node_names)
        yield "swept_percent", 100 if swept is None else 100 * swept // BUCKET_COUNT
        yield "writes", self._status.settings.writes.value
        for number, fields in enumerate(self.shard_fields()):
            yield f"group{number}", ",".join([f"{key}={value}" for key, value in fields.items()])
        for name, crossing in sorted(self._redirector.cross_slot_stats.items()):
            ago_s = max(self._status.turn.unix_ms - crossing.last_seen_ms, 0) // 1000
            yield f"crossslot_{name}", f"calls={crossing.count},seconds_ago={ago_s}"

    def shard_fields(self) -> list[dict[str, str]]:
        """The fields of each group, in the order of their slots; none while there is one group."""
        table = self._gossip.shard_map
        return (
            [] if table is None else [self._describe_shard(table, group) for group in table.shards]
        )

    def _describe_shard(self, table: ShardMap, group: Shard) -> dict[str, str]:
        neighbour = self._gossip.remote_shards.get(group.shard_id)
        report = neighbour.report if neighbour is not None else None
        if group.shard_id == table.own_shard_id:
            state, report = "own", self._gossip.build_report()
        elif neighbour is None:
            state = "missing"
        else:
            state = "silent" if neighbour.is_silent else "up"
        leaders = [node for node in group.nodes if report and node.node_id == report.leader_id]
        is_led = bool(leaders) and state != "silent"
        return {
            "id": f"{group.shard_id:016x}",
            "slots": format_slot_range(table.slots_of(group)),
            "state": state,
            "leader": leaders[0].name if is_led else "",
            "leader_address": leaders[0].address if is_led else "",
            "keys": str(report.key_count) if report else "",
            "nodes": ";".join([f"{node.name}@{node.address}" for node in group.nodes]),
            "differs": ";".join(self._differing_shared_state(neighbour)) if neighbour else "",
        }

    def _differing_shared_state(self, neighbour: RemoteShard) -> list[str]:
        """Which of the users, functions and settings are not as in this group."""
        if neighbour.report is None or neighbour.is_silent:
            return []
        digests = zip(
            SHARED_STATE_NAMES,
            self._machine.shared_digests(),
            neighbour.report.digests,
            strict=False,
        )
        return [name for name, ours, theirs in digests if ours != theirs]

    # --- warnings ------------------------------------------------------------------------

    def warnings(self) -> Iterator[tuple[str, str]]:
        """Warnings with their remedies: see `leto.server.admin.health`."""
        table, names = self._gossip.shard_map, self._splitting_node_names
        if names and table is not None:
            yield "division_waits", self._describe_stalled_split(names)
        if table is None:
            return
        if table.own_shard is None:
            yield (
                "group_replaced",
                (
                    f"a restored group has replaced the group of {self._status.settings.name}, which owns no"
                    " slots any more: stop its nodes"
                ),
            )
        for group in table.shards:
            if group.shard_id != table.own_shard_id:
                yield from self._shard_warnings(group, format_slot_range(table.slots_of(group)))

    def _describe_stalled_split(self, names: list[str]) -> str:
        listed = " and ".join(names)
        waits = f"the division waits for {listed}, and the log grows until then: start {listed}."
        if self._machine.stored_shard_map.pending_split_slot is None:
            return f"{waits} If {names[0]} is lost for good, send LEAVE {names[0]} to the new group"
        return (
            f"{waits} The slots of the new group are not served until a majority of its nodes runs. Only if"
            " all of them are lost for good: RAFT DIVIDE CANCEL"
        )

    def _shard_warnings(self, group: Shard, slots: str) -> Iterator[tuple[str, str]]:
        neighbour, first = self._gossip.remote_shards.get(group.shard_id), group.first_slot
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
                f"the group of the slots {slots} does not answer ({neighbour.last_error}): start its nodes",
            )
        elif differences := self._differing_shared_state(neighbour):
            yield (
                f"group_differs_{first}",
                (
                    f"the {' and '.join(differences)} of the slots {slots} differ from those of the slots"
                    f" {format_slot_range(self.own_slots)}: send ACL SETUSER, FUNCTION LOAD and CONFIG SET to each group"
                ),
            )

    # --- CLUSTER -------------------------------------------------------------------------

    def other_shards(self) -> list[ShardView]:
        """The other groups whose nodes are known."""
        table = self._gossip.shard_map
        if table is None:
            return []
        return [
            ShardView(table.slots_of(neighbour.shard), _node_views(neighbour))
            for neighbour in self._gossip.remote_shards.values()
        ]


def _node_views(neighbour: RemoteShard) -> list[TopologyNode]:
    """The nodes of another group, the leader first."""
    report = neighbour.report
    nodes = [
        TopologyNode(
            node_id=NodeId(node.node_id),
            address=address,
            is_self=False,
            is_up=node == neighbour.likely_leader
            or report is None
            or node.node_id in report.up_node_ids,
            is_leader=node == neighbour.likely_leader,
            last_index=0,
        )
        for node in neighbour.shard.nodes
        if (address := parse_address(node.address)) is not None
    ]
    return sorted(nodes, key=lambda node: not node.is_leader)
