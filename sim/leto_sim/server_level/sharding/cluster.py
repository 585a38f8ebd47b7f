"""A cluster of several groups: each group has checkers of its own.

A node belongs to the new group's checkers from the moment at which it orders the write that names
the group. Its disk follows when that write is durable. After a crash, the disk decides.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from typing import Final

from leto.kv import unwrap_envelope
from leto.raft.actions import RoleName, Write
from leto.raft.configuration import Configuration
from leto.raft.entries import Command
from leto.raft.types import EntryId
from leto.resp import Reply, Request
from leto.server import world
from leto.wal import ClusterJoined, Record
from leto_sim.checkers.coverage import CoveragePoint
from leto_sim.checkers.observed_node import node_violation
from leto_sim.server_level.cluster import ServerCluster, ServerMachine, leader_among
from leto_sim.server_level.key_comparison import ReplyComparer
from leto_sim.server_level.observer import ServerIncarnation
from leto_sim.server_level.process import Process
from leto_sim.server_level.redis_client import is_moved
from leto_sim.server_level.scenario import ServerScenario
from leto_sim.server_level.sharding.ownership import OwnershipChecker, Shard
from leto_sim.server_level.sharding.splits import SplitPhase
from leto_sim.server_level.user_machine import UserMachine

COMMON_LOG: Final = (
    "a new group continues the log from the dividing entry, with the dividing members"
)
SHARDS_SHARE_CLUSTER: Final = "no node takes another group for another cluster"
_FIRST_ENTRIES: Final = 2  # of a new group: its configuration and its first command


class ShardedCluster(ServerCluster):
    def __init__(self, scenario: ServerScenario, *_: object, traced: bool, **__: object) -> None:
        self.ownership = OwnershipChecker()
        self.on_split_phase: Callable[[SplitPhase, ServerMachine], None] = (
            lambda _moment, _machine: None
        )
        self.new_shards: dict[int, Shard] = {}  # by cluster id
        self.shard_on_disk: dict[
            str, Shard
        ] = {}  # by the names of machines that are in a new group
        super().__init__(scenario, traced=traced, reply_checker=self.ownership)
        count = 1 + max(max(division.nodes, default=0) for division in scenario.divisions)
        self.extra_machines = [self.add_machine(self.addresses[0]) for _number in range(count)]

    @cached_property
    def first_shard(self) -> Shard:
        return Shard("the first group", self.checker_set)

    @property
    def shards(self) -> Sequence[Shard]:
        return [self.first_shard, *self.new_shards.values()]

    def has_shard(self, cluster_id: int) -> bool:
        return cluster_id in self.new_shards or super().has_shard(cluster_id)

    def shard_of(self, machine: ServerMachine) -> Shard:
        """The group that the machine's disk names."""
        return self.shard_on_disk.get(machine.name, self.first_shard)

    def machines_of(self, group: Shard) -> Sequence[ServerMachine]:
        return [machine for machine in self.machines if self.shard_of(machine) is group]

    def leader_of(self, group: Shard) -> ServerIncarnation | None:
        return leader_among(self.machines_of(group))

    @property
    def leader(self) -> ServerIncarnation | None:
        """The leader of the first group."""
        return self.leader_of(self.first_shard)

    @property
    def is_fully_formed(self) -> bool:
        """Never: so the usual operator, who knows one group, destroys no disks."""
        return False

    def wipe(self, machine: ServerMachine, join: str) -> None:
        super().wipe(machine, join)
        self.shard_on_disk.pop(machine.name, None)

    def _new_incarnation(
        self, machine: ServerMachine, own_machine: UserMachine | None
    ) -> ServerIncarnation:
        del own_machine  # only keys and values can be divided
        return _ShardIncarnation(self, machine)


class _ShardIncarnation(ServerIncarnation):
    _cluster: ShardedCluster

    def __init__(self, cluster: ShardedCluster, machine: ServerMachine) -> None:
        super().__init__(cluster, machine)
        self.reply_comparer = ReplyComparer(self._on_reply)
        self._switch_shard(cluster.shard_of(machine))

    def on_ended(self) -> None:
        super().on_ended()
        if self._shard is not self._cluster.shard_of(self._machine):
            self._checkers.coverage.record(CoveragePoint.MOVE_INTERRUPTED)

    def on_order(self, process: Process, order: world.Order) -> None:
        if type(order) is world.LogLine and order.event.startswith("TWO CLUSTERS"):
            raise node_violation(SHARDS_SHARE_CLUSTER, self, f"logs {order.event}")
        super().on_order(process, order)

    def _switch_shard(self, group: Shard) -> None:
        self._shard = group
        self._checkers = self.connection_checker.checkers = group.checker_set

    def _report_phase(self, moment: SplitPhase) -> None:
        self._cluster.on_split_phase(moment, self._machine)

    def _records_in(self, job: world.DiskJob) -> Iterator[Record]:
        for record in super()._records_in(job):
            if isinstance(record, ClusterJoined):
                self._on_joined(self._cluster.new_shards.get(record.cluster_id))
            yield record

    def _on_joined(self, group: Shard | None) -> None:
        """An empty node has asked the first group, and another one has answered."""
        cluster = self._cluster
        cluster.shard_on_disk[self.name] = group = group or cluster.first_shard
        if group is not self._shard:
            self._switch_shard(group)
            self._checkers.on_node_started(self)
            self._checkers.coverage.record(CoveragePoint.JOINED_NEW_GROUP)

    def _on_write_issued(self, write: Write) -> None:
        if write.cluster_id is not None:
            self._move_to_new_shard(write, write.cluster_id)
        was_marked = self._checkers.configurations.latest_in_log(self).splitting
        super()._on_write_issued(write)
        for entry in write.entries:
            match entry.payload:
                case Configuration(splitting=dividing) if dividing and not was_marked:
                    self._report_phase(SplitPhase.MARKED)
                case Configuration(splitting=dividing) as new if len(dividing) < len(was_marked):
                    if write.cluster_id is None:
                        self._report_phase(SplitPhase.REMOVING)
                    if self.status.role is RoleName.LEADER and all(map(new.member, was_marked)):
                        self._checkers.coverage.record(CoveragePoint.DIVISION_UNDONE)
                case Command(data=data) if b"\r\nDIVIDE\r\n" in data:
                    self._report_phase(SplitPhase.WRITTEN)
                case _:
                    pass

    def _move_to_new_shard(self, write: Write, cluster_id: int) -> None:
        """The node has applied the dividing entry in this turn, or in the last one."""
        if self._applied:
            self._check_applied()
        cluster, old, index = self._cluster, self._shard, self._applied_until
        first = write.entries[-_FIRST_ENTRIES:]
        group = cluster.new_shards.get(cluster_id)
        if group is None:
            name, inherited = f"the group of {self.name}", {**old.inherited, old: index}
            group = Shard(
                name, old.checker_set.fork_for_split(index), inherited, first, checked_index=index
            )
            cluster.new_shards[cluster_id] = group
        before = old.checker_set.configurations.last_committed(index)
        new = first[0].payload if first and first[0].id.index == index + 1 else None
        is_right = isinstance(new, Configuration) and before and new.voters == before.splitting
        if not is_right or first != group.first_entries or group.inherited.get(old) != index:
            what = f"has applied entry {index}, and moves with {[one.id for one in write.entries]}"
            raise node_violation(COMMON_LOG, self, what)
        if self.memory_log.last_index > index:
            old.checker_set.coverage.record(CoveragePoint.LOG_CUT_BY_A_MOVE)
        if group.checker_set.elections:
            old.checker_set.coverage.record(CoveragePoint.MOVED_LATE)
        group.checker_set.on_node_joins_shard(self, old.checker_set, index)
        self._switch_shard(group)
        self._report_phase(SplitPhase.MOVING)

    def _on_write_durable(self, write: Write) -> None:
        cluster, in_memory = self._cluster, self._shard
        group = cluster.shard_of(self._machine)
        self.node_id = self._disk.node_id or self.node_id
        if write.cluster_id is not None:
            old, group = group, cluster.new_shards[write.cluster_id]
            group.checker_set.on_disk_joins_shard(self, old.checker_set)
            group.checker_set.coverage.record(CoveragePoint.NODE_MOVED)
            cluster.shard_on_disk[self.name] = group
            self._report_phase(SplitPhase.MOVED)
        self._switch_shard(group)
        super()._on_write_durable(write)
        if self.has_started:
            self._switch_shard(in_memory)

    def _on_reply(self, entry: EntryId, request: Request, reply: Reply) -> None:
        words = unwrap_envelope(request)[:2]
        if words in {(b"GROUPS", b"DIVIDE"), (b"GROUPS", b"SWEEP")}:
            self._report_phase(SplitPhase.APPLIED if words[1] == b"DIVIDE" else SplitPhase.SWEEPING)
        if entry.index <= self._shard.checked_index:
            return
        if is_moved(reply):
            self._checkers.coverage.record(CoveragePoint.WRITE_OVERTAKEN)
        else:
            self._cluster.ownership.on_executed(self._shard, entry, request)

    def _check_applied(self) -> None:
        super()._check_applied()
        self._shard.checked_index = max(self._shard.checked_index, self._applied_until)
