"""A cluster of key-value servers that splits into shards.

All machines join the first shard. Then the clients, the faults and the splits start. After healing,
every split must complete. A shard has swept once it has deleted the keys that it no longer owns.
"""

from collections.abc import Collection, Sequence
from functools import partial
from random import Random
from typing import Final

from leto.resp import OK
from leto_sim.systems.servers.disk import DiskTiming
from leto_sim.systems.servers.key_value_system import KeyValueSystem, store_of
from leto_sim.systems.servers.network import StreamConditions
from leto_sim.systems.servers.sharding.cluster import ShardedCluster
from leto_sim.systems.servers.sharding.nemesis import SplitNemesis
from leto_sim.systems.servers.sharding.ownership import Shard
from leto_sim.world.time import MS

_POLL_INTERVAL_US: Final = 10 * MS
_EVENTS_AFTER_SPLIT: Final = 500  # how long faults continue after the last split


class ShardedSystem(KeyValueSystem):
    """Key-value servers, of which the extra machines will be split off."""

    cluster: ShardedCluster
    nemesis: SplitNemesis
    _cluster_kind = ShardedCluster
    _nemesis_kind = SplitNemesis
    _has_begun_splitting = False

    @property
    def shards(self) -> Sequence[Shard]:
        return self.cluster.shards

    def form_cluster(self) -> None:
        """Run the simulation until all nodes, including those to be split off, have joined."""
        self.run_until(self._have_all_joined, "the nodes do not join")

    @property
    def is_waiting_for_split(self) -> bool:
        """True if a split is still to come, but no leader has made any member a splitting one."""
        return bool(self.nemesis.pending_splits) and not any(
            incarnation.status.configuration.splitting
            for _, incarnation in (leader.process_and_incarnation for leader in self.leaders())
        )

    @property
    def has_split(self) -> bool:
        """True if no split is pending, and the disks of all extra machines are in new shards."""
        cluster = self.cluster
        return not self.nemesis.pending_splits and all(
            cluster.shard_of(machine) is not cluster.first_shard
            for machine in cluster.extra_machines
        )

    def begin_splitting(self) -> None:
        """Request the scenario's splits, each until it succeeds."""
        if not self._has_begun_splitting:
            self._has_begun_splitting = True
            self.nemesis.start_plan()

    # --- Timed plans ---

    def start_clients(self) -> None:
        """Form the cluster and make the extra machines learners, before the clients start."""
        # Form the cluster at normal speeds: the slowest ones can prevent any membership change.
        self.nemesis.set_speeds(StreamConditions(), DiskTiming())
        self.form_cluster()
        for machine in self.cluster.extra_machines:
            args = ("RAFT", "ROLE", machine.name, "LEARNER")
            send = partial(self.nemesis.send_to_leader, self.cluster.first_shard, args)
            while self.await_reply(send, f"{args} is not answered") != OK:
                self.run_for(self.scenario.config.heartbeat_interval_us)
        super().start_clients()
        self.nemesis.set_speeds(self.scenario.network_conditions, self.scenario.disk)

    def run_fault_phase(self) -> None:
        """Run the splits under load and faults."""
        scheduler, journal, scenario = self.scheduler, self.journal, self.scenario
        self.begin_splitting()
        end_us = scheduler.now + scenario.duration_us
        # Count events from the first split request, so that a split overlaps with the faults.
        self.run_for(scenario.planned_splits[0].after_us)
        events_max = journal.events + scenario.events_max
        while scheduler.now < end_us and journal.events < events_max:
            self.run_for(_POLL_INTERVAL_US)
            if not self.nemesis.pending_splits and self._are_moved_keys_deleted:
                events_max = min(events_max, journal.events + _EVENTS_AFTER_SPLIT)

    @property
    def _are_moved_keys_deleted(self) -> bool:
        """True if all nodes run, have deleted other shards' keys, and have no split in progress."""
        incarnations = [machine.incarnation for machine in self.cluster.machines]
        return all(
            incarnation
            and incarnation.has_started
            and not incarnation.status.configuration.splitting
            and store_of(incarnation).shard_map is not None
            and store_of(incarnation).stored_shard_map.swept_bucket_count is None
            for incarnation in incarnations
        )

    def _have_all_joined(self) -> bool:
        """Return whether the first shard's committed configuration includes every machine."""
        leader = self.cluster.leader
        members = leader.status.committed_configuration.members if leader else ()
        return len(members) == len(self.node_names)

    # --- The ending ---

    def _choose_quorum(self, rng: Random) -> Collection[str]:
        """Return no nodes: each shard would need a quorum of its own."""
        del rng
        return ()

    def quiesce(self) -> None:
        """Also wait for all planned splits. Under load, their nodes may never catch up."""
        self.begin_splitting()
        for clients in self.clients:
            clients.stop()
        self.run_until(lambda: not self.nemesis.pending_splits, "RAFT SPLIT does not return OK")
        super().quiesce()

    @property
    def is_converged(self) -> bool:
        """True if all planned splits are complete and the cluster is stable.

        No node may await replacement, and each shard's nodes must have caught up.
        """
        shards = self.cluster.shards
        has_split = len(shards) == 1 + len(self.scenario.planned_splits)
        is_stable = not self.nemesis.to_replace and self.operator.has_no_pending_change
        return has_split and is_stable and all(map(self._is_settled, shards))

    def _is_settled(self, shard: Shard) -> bool:
        """Return whether a shard's members are exactly its machines, all caught up and swept."""
        leader, machines = self.cluster.leader_of(shard), self.cluster.machines_of(shard)
        if leader is None or not leader.status.is_ready:
            return False
        status, store = leader.status, store_of(leader)
        members = {member.node_id for member in status.configuration.members}
        return (
            members == {machine.node_id for machine in machines}
            and store.stored_shard_map.swept_bucket_count is None
            and all(
                node.incarnation
                and node.is_active
                and node.incarnation.status.last_applied == status.last_log.index
                for node in machines
            )
        )
