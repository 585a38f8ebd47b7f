"""A cluster of several groups: each group has checkers of its own.

A node belongs to the new group's checkers from the moment at which it orders the write that names
the group. Its disk follows when that write is durable. After a crash, the disk decides.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from typing import Final

from leto.kv import command_in
from leto.raft.actions import RoleName, Write
from leto.raft.configuration import Configuration
from leto.raft.entries import Command
from leto.raft.types import EntryId
from leto.resp import Reply, Request
from leto.server import world
from leto.wal import ClusterJoined, Record
from leto_sim.checkers.observed import violated
from leto_sim.checkers.situations import Situation
from leto_sim.server_level.cluster import ServerCluster, ServerMachine, leader_among
from leto_sim.server_level.groups.divisions import Moment
from leto_sim.server_level.groups.owners import Group, Owners
from leto_sim.server_level.key_comparison import Answers
from leto_sim.server_level.observer import ServerLife
from leto_sim.server_level.own_machine import OwnMachine
from leto_sim.server_level.process import Process
from leto_sim.server_level.redis_client import is_moved
from leto_sim.server_level.scenario import ServerScenario

COMMON_LOG: Final = (
    "a new group continues the log from the dividing entry, with the dividing members"
)
ONE_STORE: Final = "no node takes another group for another cluster"
_FIRST_ENTRIES: Final = 2  # of a new group: its configuration and its first command


class DividingCluster(ServerCluster):
    def __init__(self, scenario: ServerScenario, *_: object, traced: bool, **__: object) -> None:
        self.owners = Owners()
        self.on_moment: Callable[[Moment, ServerMachine], None] = lambda _moment, _machine: None
        self.new_groups: dict[int, Group] = {}  # by cluster id
        self.on_disk: dict[str, Group] = {}  # by the names of machines that are in a new group
        super().__init__(scenario, traced=traced, promises=self.owners)
        count = 1 + max(max(division.nodes, default=0) for division in scenario.divisions)
        self.further = [self.add_machine(self.addresses[0]) for _number in range(count)]

    @cached_property
    def first_group(self) -> Group:
        return Group("the first group", self.panel)

    @property
    def groups(self) -> Sequence[Group]:
        return [self.first_group, *self.new_groups.values()]

    def has_group(self, cluster_id: int) -> bool:
        return cluster_id in self.new_groups or super().has_group(cluster_id)

    def group_of(self, machine: ServerMachine) -> Group:
        """The group that the machine's disk names."""
        return self.on_disk.get(machine.name, self.first_group)

    def machines_of(self, group: Group) -> Sequence[ServerMachine]:
        return [machine for machine in self.machines if self.group_of(machine) is group]

    def leader_of(self, group: Group) -> ServerLife | None:
        return leader_among(self.machines_of(group))

    @property
    def leader(self) -> ServerLife | None:
        """The leader of the first group."""
        return self.leader_of(self.first_group)

    @property
    def is_whole(self) -> bool:
        """Never: so the usual operator, who knows one group, destroys no disks."""
        return False

    def wipe(self, machine: ServerMachine, join: str) -> None:
        super().wipe(machine, join)
        self.on_disk.pop(machine.name, None)

    def _new_life(self, machine: ServerMachine, own_machine: OwnMachine | None) -> ServerLife:
        del own_machine  # only keys and values can be divided
        return _Life(self, machine)


class _Life(ServerLife):
    _cluster: DividingCluster

    def __init__(self, cluster: DividingCluster, machine: ServerMachine) -> None:
        super().__init__(cluster, machine)
        self.answers = Answers(self._answered)
        self._enter(cluster.group_of(machine))

    def ended(self) -> None:
        super().ended()
        if self._group is not self._cluster.group_of(self._machine):
            self._checkers.situations.occurred(Situation.MOVE_INTERRUPTED)

    def ordered(self, process: Process, order: world.Order) -> None:
        if type(order) is world.Log and order.event.startswith("TWO CLUSTERS"):
            raise violated(ONE_STORE, self, f"logs {order.event}")
        super().ordered(process, order)

    def _enter(self, group: Group) -> None:
        self._group = group
        self._checkers = self.clients.checkers = group.panel

    def _reach(self, moment: Moment) -> None:
        self._cluster.on_moment(moment, self._machine)

    def _records_in(self, job: world.DiskJob) -> Iterator[Record]:
        for record in super()._records_in(job):
            if isinstance(record, ClusterJoined):
                self._join(self._cluster.new_groups.get(record.cluster_id))
            yield record

    def _join(self, group: Group | None) -> None:
        """An empty node has asked the first group, and another one has answered."""
        cluster = self._cluster
        cluster.on_disk[self.name] = group = group or cluster.first_group
        if group is not self._group:
            self._enter(group)
            self._checkers.node_started(self)
            self._checkers.situations.occurred(Situation.JOINED_NEW_GROUP)

    def _write_issued(self, write: Write) -> None:
        if write.cluster_id is not None:
            self._move(write, write.cluster_id)
        was_marked = self._checkers.configurations.last_of(self).dividing
        super()._write_issued(write)
        for entry in write.entries:
            match entry.payload:
                case Configuration(dividing=dividing) if dividing and not was_marked:
                    self._reach(Moment.MARKED)
                case Configuration(dividing=dividing) as new if len(dividing) < len(was_marked):
                    if write.cluster_id is None:
                        self._reach(Moment.REMOVING)
                    if self.status.role is RoleName.LEADER and all(map(new.member, was_marked)):
                        self._checkers.situations.occurred(Situation.DIVISION_UNDONE)
                case Command(data=data) if b"\r\nDIVIDE\r\n" in data:
                    self._reach(Moment.WRITTEN)
                case _:
                    pass

    def _move(self, write: Write, cluster_id: int) -> None:
        """The node has applied the dividing entry in this turn, or in the last one."""
        if self._applied:
            self._check_applied()
        cluster, old, index = self._cluster, self._group, self._applied_until
        first = write.entries[-_FIRST_ENTRIES:]
        group = cluster.new_groups.get(cluster_id)
        if group is None:
            name, inherited = f"the group of {self.name}", {**old.inherited, old: index}
            group = Group(name, old.panel.divided(index), inherited, first, read_until=index)
            cluster.new_groups[cluster_id] = group
        before = old.panel.configurations.committed(index)
        new = first[0].payload if first and first[0].id.index == index + 1 else None
        is_right = isinstance(new, Configuration) and before and new.voters == before.dividing
        if not is_right or first != group.first_entries or group.inherited.get(old) != index:
            what = f"has applied entry {index}, and moves with {[one.id for one in write.entries]}"
            raise violated(COMMON_LOG, self, what)
        if self.memory.last_index > index:
            old.panel.situations.occurred(Situation.LOG_CUT_BY_A_MOVE)
        if group.panel.elections:
            old.panel.situations.occurred(Situation.MOVED_LATE)
        group.panel.node_moves(self, old.panel, index)
        self._enter(group)
        self._reach(Moment.MOVING)

    def _write_durable(self, write: Write) -> None:
        cluster, in_memory = self._cluster, self._group
        group = cluster.group_of(self._machine)
        self.node_id = self._disk.node_id or self.node_id
        if write.cluster_id is not None:
            old, group = group, cluster.new_groups[write.cluster_id]
            group.panel.disk_moves(self, old.panel)
            group.panel.situations.occurred(Situation.NODE_MOVED)
            cluster.on_disk[self.name] = group
            self._reach(Moment.MOVED)
        self._enter(group)
        super()._write_durable(write)
        if self.has_begun:
            self._enter(in_memory)

    def _answered(self, entry: EntryId, request: Request, reply: Reply) -> None:
        words = command_in(request)[:2]
        if words in {(b"GROUPS", b"DIVIDE"), (b"GROUPS", b"SWEEP")}:
            self._reach(Moment.APPLIED if words[1] == b"DIVIDE" else Moment.SWEEPING)
        if entry.index <= self._group.read_until:
            return
        if is_moved(reply):
            self._checkers.situations.occurred(Situation.WRITE_OVERTAKEN)
        else:
            self._cluster.owners.executed(self._group, entry, request)

    def _check_applied(self) -> None:
        super()._check_applied()
        self._group.read_until = max(self._group.read_until, self._applied_until)
