"""A simulated cluster of several shards, each with its own set of checkers.

A split moves some members (the splitting members) to a new shard, whose log continues the old one
after the split entry.

A node moves to the new shard's checkers when it issues the write that names that shard. Its disk
follows when the write is durable. After a crash, the disk determines the node's shard.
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
from leto_sim.checkers import Checkers
from leto_sim.checkers.coverage import CoveragePoint
from leto_sim.checkers.observed_node import node_violation
from leto_sim.systems.servers.checks.key_comparison import ReplyComparer
from leto_sim.systems.servers.clients.redis_client import is_moved
from leto_sim.systems.servers.cluster import ServerCluster, ServerMachine, leader_among
from leto_sim.systems.servers.observer import ServerIncarnation
from leto_sim.systems.servers.process import SansIoProcess
from leto_sim.systems.servers.scenario import ServerScenario
from leto_sim.systems.servers.sharding.ownership import OwnershipChecker, Shard
from leto_sim.systems.servers.sharding.splits import SplitPhase
from leto_sim.systems.servers.user_machine import UserStateMachine

COMMON_LOG: Final = "a new shard starts at the split entry with the chosen members"
SHARDS_SHARE_CLUSTER: Final = "no node mistakes another shard for a foreign cluster"
_INITIAL_ENTRY_COUNT: Final = 2  # a new shard's log starts with a configuration and a command


class ShardedCluster(ServerCluster):
    """A `ServerCluster` with extra machines that can be split off as new shards."""

    def __init__(self, scenario: ServerScenario, *_: object, traced: bool, **__: object) -> None:
        """Create the first shard, and add the extra machines that the splits will move."""
        self.ownership = OwnershipChecker()
        self.on_split_phase: Callable[[SplitPhase, ServerMachine], None] = lambda _phase, _machine: (
            None
        )
        self.new_shards: dict[int, Shard] = {}  # by cluster ID
        self.shard_on_disk: dict[
            str, Shard
        ] = {}  # by machine name; absent for machines that have never left the first shard
        super().__init__(scenario, traced=traced, reply_checker=self.ownership)
        extra_count = 1 + max(max(split.nodes, default=0) for split in scenario.planned_splits)
        self.extra_machines = [
            self.add_machine(self.addresses[0]) for _number in range(extra_count)
        ]

    @cached_property
    def first_shard(self) -> Shard:
        """The original shard, which uses the cluster's own checkers."""
        return Shard("the first shard", self.checker_set)

    @property
    def shards(self) -> Sequence[Shard]:
        return [self.first_shard, *self.new_shards.values()]

    def has_shard(self, cluster_id: int) -> bool:
        """Return whether `cluster_id` belongs to the first shard, or to one that was split off."""
        return cluster_id in self.new_shards or super().has_shard(cluster_id)

    def shard_of(self, machine: ServerMachine) -> Shard:
        """Return the shard that the machine belongs to according to its disk."""
        return self.shard_on_disk.get(machine.name, self.first_shard)

    def machines_of(self, shard: Shard) -> Sequence[ServerMachine]:
        return [machine for machine in self.machines if self.shard_of(machine) is shard]

    def shard_mates(self, machine: ServerMachine) -> Sequence[ServerMachine]:
        return self.machines_of(self.shard_of(machine))

    def checkers_of(self, machine: ServerMachine) -> Checkers:
        return self.shard_of(machine).checker_set

    def leader_of(self, shard: Shard) -> ServerIncarnation | None:
        return leader_among(self.machines_of(shard))

    @property
    def leader(self) -> ServerIncarnation | None:
        """The leader of the first shard."""
        return self.leader_of(self.first_shard)

    @property
    def is_fully_formed(self) -> bool:
        """Always False, so that the operator, which knows only one shard, destroys no disks."""
        return False

    def wipe(self, machine: ServerMachine, join: str) -> None:
        super().wipe(machine, join)
        self._assign_to_shard(machine, join)

    def _new_machine(self, join: str | None) -> ServerMachine:
        machine = super()._new_machine(join)
        if join and self.new_shards:
            self._assign_to_shard(machine, join)
        return machine

    def _assign_to_shard(self, machine: ServerMachine, join: str) -> None:
        """Count a machine with an empty disk to the shard that it will join."""
        contact = self.machine_at(join.partition(":")[0])
        self.shard_on_disk[machine.name] = self.shard_of(contact) if contact else self.first_shard

    def _new_incarnation(
        self, machine: ServerMachine, user_state_machine: UserStateMachine | None
    ) -> ServerIncarnation:
        """Create an observer that follows the server when a split moves it to another shard."""
        del user_state_machine  # only the key-value store can be split
        return _ShardIncarnation(self, machine)


class _ShardIncarnation(ServerIncarnation):
    """A server's observer that reports to its current shard's checkers, and follows splits."""

    _cluster: ShardedCluster
    _host_machine: ServerMachine

    def __init__(self, cluster: ShardedCluster, machine: ServerMachine) -> None:
        """Create the observer, and report to the shard that the machine's disk belongs to."""
        super().__init__(cluster, machine)
        self.reply_comparer = ReplyComparer(self._on_reply)
        self._switch_shard(cluster.shard_of(machine))

    def on_ended(self) -> None:
        """Report the end of the process, and record whether it interrupted a move to a shard."""
        super().on_ended()
        if self._shard is not self._cluster.shard_of(self._host_machine):
            self._checkers.coverage.record(CoveragePoint.MOVE_INTERRUPTED)

    def on_action(self, process: SansIoProcess, action: world.ServerAction) -> None:
        """Observe one of the server's actions; fail the run if it logs seeing two clusters."""
        if type(action) is world.LogLine and action.event.startswith("TWO CLUSTERS"):
            raise node_violation(SHARDS_SHARE_CLUSTER, self, f"logs {action.event}")
        super().on_action(process, action)

    def _switch_shard(self, shard: Shard) -> None:
        """Report this server's events to the checkers of `shard` from now on."""
        self._shard = shard
        self._checkers = self.connection_checker.checkers = shard.checker_set

    def _report_phase(self, phase: SplitPhase) -> None:
        """Tell the nemesis that this node has reached a split phase, which may trigger faults."""
        self._cluster.on_split_phase(phase, self._host_machine)

    def _records_in(self, job: world.DiskJob) -> Iterator[Record]:
        """Yield the log records that a disk job writes, and follow the node if it joins a shard."""
        for record in super()._records_in(job):
            if isinstance(record, ClusterJoined):
                self._on_joined(self._cluster.new_shards.get(record.cluster_id))
            yield record

    def _on_joined(self, shard: Shard | None) -> None:
        """Move an empty node to the shard that admitted it, which may not be the first shard."""
        cluster = self._cluster
        cluster.shard_on_disk[self.name] = shard = shard or cluster.first_shard
        if shard is not self._shard:
            self._switch_shard(shard)
            self._checkers.on_node_started(self)
            self._checkers.coverage.record(CoveragePoint.JOINED_NEW_GROUP)

    def _on_write_issued(self, write: Write) -> None:
        """Report a log write to the checkers, and report any split phase that it begins.

        A write with a `cluster_id` moves the node to that new shard. A configuration's `splitting`
        lists the members that are to move, and DIVIDE is the command of the split entry. If members
        leave `splitting` but stay in the configuration, the split was cancelled.
        """
        if write.cluster_id is not None:
            self._move_to_new_shard(write, write.cluster_id)
        old_splitting = self._checkers.configurations.latest_in_log(self).splitting
        super()._on_write_issued(write)
        for entry in write.entries:
            match entry.payload:
                case Configuration(splitting=splitting) if splitting and not old_splitting:
                    self._report_phase(SplitPhase.MARKED)
                case Configuration(splitting=splitting) as configuration if len(splitting) < len(
                    old_splitting
                ):
                    if write.cluster_id is None:
                        self._report_phase(SplitPhase.REMOVING)
                    if self.status.role is RoleName.LEADER and all(
                        map(configuration.member, old_splitting)
                    ):
                        self._checkers.coverage.record(CoveragePoint.DIVISION_UNDONE)
                case Command(data=data) if b"\r\nDIVIDE\r\n" in data:
                    self._report_phase(SplitPhase.WRITTEN)
                case _:
                    pass

    def _move_to_new_shard(self, write: Write, cluster_id: int) -> None:
        """Switch the node to a new shard's checkers, and check that its log continues the old one.

        The node has just applied the split entry. The first node to move creates the shard's
        checkers.
        """
        if self._unchecked_entries:
            self._check_applied()
        cluster, old_shard, split_index = self._cluster, self._shard, self._applied_until
        first_entries = write.entries[-_INITIAL_ENTRY_COUNT:]
        shard = cluster.new_shards.get(cluster_id)
        if shard is None:
            name, inherited = (
                f"the shard of {self.name}",
                {**old_shard.last_shared_indexes, old_shard: split_index},
            )
            shard = Shard(
                name,
                old_shard.checker_set.fork_for_split(split_index),
                inherited,
                first_entries,
                checked_index=split_index,
            )
            cluster.new_shards[cluster_id] = shard
        old_configuration = old_shard.checker_set.configurations.last_committed(split_index)
        new_configuration = (
            first_entries[0].payload
            if first_entries and first_entries[0].id.index == split_index + 1
            else None
        )
        has_split_voters = (
            isinstance(new_configuration, Configuration)
            and old_configuration
            and new_configuration.voters == old_configuration.splitting
        )
        if (
            not has_split_voters
            or first_entries != shard.first_entries
            or shard.last_shared_indexes.get(old_shard) != split_index
        ):
            message = f"has applied the split entry {split_index}, but starts the new shard with the entries {[entry.id for entry in write.entries]}"
            raise node_violation(COMMON_LOG, self, message)
        if self.memory_log.last_index > split_index:
            old_shard.checker_set.coverage.record(CoveragePoint.LOG_CUT_BY_A_MOVE)
        if shard.checker_set.elections:
            old_shard.checker_set.coverage.record(CoveragePoint.MOVED_LATE)
        shard.checker_set.on_node_joins_shard(self, old_shard.checker_set, split_index)
        self._switch_shard(shard)
        self._report_phase(SplitPhase.MOVING)

    def _on_write_durable(self, write: Write) -> None:
        """Report a durable write to the checkers of the shard that the disk belongs to.

        The running node may already be in a newer shard than its disk, so switch checkers only for
        this call. A write with a `cluster_id` moves the disk to that shard.
        """
        cluster, current_shard = self._cluster, self._shard
        shard = cluster.shard_of(self._host_machine)
        self.node_id = self._disk.node_id or self.node_id
        if write.cluster_id is not None:
            old_shard, shard = shard, cluster.new_shards[write.cluster_id]
            shard.checker_set.on_disk_joins_shard(self, old_shard.checker_set)
            shard.checker_set.coverage.record(CoveragePoint.NODE_MOVED)
            cluster.shard_on_disk[self.name] = shard
            self._report_phase(SplitPhase.MOVED)
        self._switch_shard(shard)
        super()._on_write_durable(write)
        if self.has_started:
            self._switch_shard(current_shard)

    def _on_reply(self, entry: EntryId, request: Request, reply: Reply) -> None:
        """Report split phases, and check slot ownership when a shard first executes a request.

        `GROUPS DIVIDE` is the split entry, and `GROUPS SWEEP` deletes keys that the shard no longer
        owns. Entries up to `checked_index` were already checked at another node. A MOVED reply
        means that the split overtook the request, which was not executed.
        """
        args = unwrap_envelope(request)[:2]
        if args in {(b"GROUPS", b"DIVIDE"), (b"GROUPS", b"SWEEP")}:
            self._report_phase(SplitPhase.APPLIED if args[1] == b"DIVIDE" else SplitPhase.SWEEPING)
        if entry.index <= self._shard.checked_index:
            return
        if is_moved(reply):
            self._checkers.coverage.record(CoveragePoint.WRITE_OVERTAKEN)
        else:
            self._cluster.ownership.on_executed(self._shard, entry, request)

    def _check_applied(self) -> None:
        """Check the newly applied entries, and advance the shard's last checked index."""
        super()._check_applied()
        self._shard.checked_index = max(self._shard.checked_index, self._applied_until)
