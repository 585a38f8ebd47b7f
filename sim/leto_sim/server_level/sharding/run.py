"""A server-level run in which the cluster splits into shards. Probe keys, one for each hash slot of
interest, show which shard serves that slot. A shard has swept once it has deleted the keys that it
no longer owns.

All machines join the first shard, and the extra ones become learners. Then the clients and the
faults start. After healing, every split must complete. Finally each shard is sent writes for the
slots at the shard boundaries and for those of the clients' keys, and exactly one shard must execute
each. The clients' history is checked as that of a single store.
"""

from collections.abc import Mapping, Sequence
from functools import cache, partial
from typing import Final

import attrs

from leto.kv import KeyValueMachine
from leto.kv.sharding.slots import SLOT_COUNT, slot_of
from leto.resp import OK, Reply, Request
from leto.server import WriteMode
from leto_sim.lincheck.strings import KeyCommand, Verb
from leto_sim.server_level.disk import DiskTiming
from leto_sim.server_level.network import StreamConditions
from leto_sim.server_level.observer import ServerIncarnation
from leto_sim.server_level.operator import is_acknowledged
from leto_sim.server_level.redis_client import (
    ClientBehaviour,
    ClientRequest,
    is_moved,
)
from leto_sim.server_level.reply_checker import ACKNOWLEDGED_SURVIVES
from leto_sim.server_level.run import ServerSystem
from leto_sim.server_level.sharding.clients import SessionForKey
from leto_sim.server_level.sharding.cluster import ShardedCluster
from leto_sim.server_level.sharding.nemesis import SplitNemesis
from leto_sim.server_level.sharding.ownership import ONE_OWNER, Shard
from leto_sim.server_level.workloads import RandomKeyClient, persistent_keys, recorded_key_request
from leto_sim.world.randomness import stream
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS

EVERY_SLOT_SERVED: Final = "every slot is served after faults end"
NO_FOREIGN_KEYS: Final = "a shard keeps no keys of other shards"
_FINAL_CLIENT_BEHAVIOUR: Final = ClientBehaviour(
    think_us=MS, leave_chance=0.0, hurry_chance=0.0, follows=False
)
_AS_CLUSTER_CLIENT: Final = (b"CLUSTER", b"SLOTS")  # turns off proxying for the connection
_PROBE_VALUE: Final = b"kept"
_HALF: Final = 0.5
_POLL_INTERVAL_US: Final = 10 * MS
_EVENTS_AFTER_SPLIT: Final = 500  # how long faults continue after the last split
_IDLE_CHECK_SEED_INTERVAL: Final = 4  # one seed in this many runs the slow check of idle memory


class ShardedSystem(ServerSystem):
    """A run that splits the cluster while clients work and faults are injected."""

    cluster: ShardedCluster
    nemesis: SplitNemesis
    _cluster_kind = ShardedCluster
    _nemesis_kind = SplitNemesis

    def _start_clients(self) -> None:
        """Start none yet: `_start_workload` does that once the cluster has formed."""

    def _start_workload(self) -> None:
        """Start the random (c) and session (s) clients.

        A plain client is not cluster-aware, and relies on the nodes to proxy its requests. It sends
        no keyless commands (`echoes`), since CLUSTER SLOTS would turn proxying off.
        """
        scenario, history, session_ids = self._scenario, self.key_history, set[int]()
        scenario_workload = scenario.workload
        for prefix, total in (("c", scenario_workload.clients), ("s", scenario_workload.counters)):
            for name in [f"{prefix}{index + 1}" for index in range(total)]:
                rng = stream(scenario.seed, "errands", name)
                is_plain = scenario.writes is WriteMode.FORWARD and rng.random() < _HALF
                workload = (
                    attrs.evolve(scenario_workload, echoes=0.0) if is_plain else scenario_workload
                )
                source = (
                    RandomKeyClient(name, workload, history, rng)
                    if prefix == "c"
                    else SessionForKey(name, workload, history, rng, session_ids)
                )
                behaviour = attrs.evolve(scenario.client_behaviour, is_plain=is_plain)
                self._run_client(name, self.cluster.addresses, source, behaviour)

    # --- Fault and recovery phases ---

    def run_fault_phase(self) -> None:
        """Form the cluster, write the probe keys, then run the splits under load and faults."""
        scheduler, journal, scenario = self.scheduler, self.journal, self._scenario
        # Form the cluster at normal speeds: the slowest ones can prevent any membership change.
        self.nemesis.set_speeds(StreamConditions(), DiskTiming())
        self.run_until(self._have_all_joined, "the nodes do not join")
        for machine in self.cluster.extra_machines:
            args = ("RAFT", "ROLE", machine.name, "LEARNER")
            send = partial(self.nemesis.send_to_leader, self.cluster.first_shard, args)
            while self._await_reply(send, f"{args} is not answered") != OK:
                self._run_for(scenario.config.heartbeat_interval_us)
        probes = [arg for key in self._probe_keys for arg in (key, _PROBE_VALUE)]
        self._execute_on_shard(self.cluster.first_shard, [(b"MSET", *probes)])
        self.nemesis.set_speeds(scenario.network_conditions, scenario.disk)
        self._start_workload()
        self.nemesis.start_plan()
        end_us = scheduler.now + scenario.duration_us
        # Count events from the first split request, so that a split overlaps with the faults.
        self._run_for(scenario.planned_splits[0].after_us)
        events_max = journal.events + scenario.events_max
        while scheduler.now < end_us and journal.events < events_max:
            self._run_for(_POLL_INTERVAL_US)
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
            and _store_of(incarnation).shard_map is not None
            and _store_of(incarnation).stored_shard_map.swept_bucket_count is None
            for incarnation in incarnations
        )

    def _have_all_joined(self) -> bool:
        """Return whether the first shard's committed configuration includes every machine."""
        leader = self.cluster.leader
        members = leader.status.committed_configuration.members if leader else ()
        return len(members) == len(self.node_names)

    def _run_recovery_phase(self) -> None:
        """Heal everything, stop the clients, and wait for all splits to complete."""
        self._custom_faults.heal()
        self.view.heal_links()
        self.nemesis.heal_all()
        self._stop_clients()
        self.run_until(lambda: not self.nemesis.pending_splits, "RAFT SPLIT does not return OK")
        self.run_until(self._are_clients_answered, "clients are not answered")
        self.run_until(lambda: self.is_converged, "the split does not finish")

    @property
    def is_converged(self) -> bool:
        """True if all planned splits are complete and the cluster is stable.

        No node may await replacement, and each shard's nodes must have caught up.
        """
        shards = self.cluster.shards
        has_split = len(shards) == 1 + len(self._scenario.planned_splits)
        return has_split and not self.nemesis.to_replace and all(map(self._is_settled, shards))

    def _is_settled(self, shard: Shard) -> bool:
        """Return whether a shard's members are exactly its machines, all caught up and swept."""
        leader, machines = self.cluster.leader_of(shard), self.cluster.machines_of(shard)
        if leader is None or not leader.status.is_ready:
            return False
        status, store = leader.status, _store_of(leader)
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

    # --- Final checks ---

    def _run_final_checks(self) -> None:
        """Check slot ownership, each shard's data and the clients' histories."""
        self._kill_clients()
        keys, owners = persistent_keys(self._scenario.workload), self._find_owners()
        for shard in self.cluster.shards:
            self._run_final_reads(shard, [key for key in keys if owners[slot_of(key)] is shard])
        self.run_until(lambda: self.is_converged, "the nodes do not converge")
        for shard in self.cluster.shards:
            self._check_contents(shard, owners)
        self._check_when_idle()

    @property
    def _probe_keys(self) -> Sequence[bytes]:
        """One key for each slot at a shard boundary, and for each slot of the clients' keys."""
        boundary_slots = [
            split.first_slot - side for split in self._scenario.planned_splits for side in (0, 1)
        ]
        key_slots = map(slot_of, persistent_keys(self._scenario.workload))
        slots = {0, SLOT_COUNT - 1, *boundary_slots, *key_slots}
        return [_keys_by_slot()[slot] for slot in sorted(slots)]

    def _find_owners(self) -> dict[int, Shard]:
        """Return the owner of each probe key's slot, found by writing the key on every shard.

        Check that exactly one shard accepts the write, and that it still had the initial value.
        """
        writes = [(b"SET", key, _PROBE_VALUE, b"GET") for key in self._probe_keys]
        replies_by_shard = {
            shard: self._execute_on_shard(shard, writes) for shard in self.cluster.shards
        }
        owners: dict[int, Shard] = {}
        for index, slot in enumerate(map(slot_of, self._probe_keys)):
            slot_replies = {shard: replies[index] for shard, replies in replies_by_shard.items()}
            serving = [shard for shard, reply in slot_replies.items() if not is_moved(reply)]
            message = f"the shards reply to a write in slot {slot} with { {queried.name: slot_replies[queried] for queried in slot_replies} }"
            if len(serving) != 1:
                raise PropertyViolated(ONE_OWNER if serving else EVERY_SLOT_SERVED, message)
            if slot_replies[serving[0]] != _PROBE_VALUE:
                raise PropertyViolated(ACKNOWLEDGED_SURVIVES, message)
            owners[slot] = serving[0]
        return owners

    def _execute_on_shard(self, shard: Shard, requests: Sequence[Request]) -> Sequence[Reply]:
        """Send requests to a shard's leader until each is executed or redirected to another shard.

        Return the replies in the order of the requests.
        """
        own_addresses = [machine.client_address for machine in self.cluster.machines_of(shard)]
        replies: dict[int, Reply] = {}

        def on_reply(index: int, reply: Reply) -> None:
            """Keep a reply if the request was executed, or redirected to another shard."""
            is_foreign = is_moved(reply) and not any(
                f" {address}" in str(reply) for address in own_addresses
            )
            if is_foreign or is_acknowledged(reply):
                replies[index] = reply

        give_up_at = self.scheduler.now + self._progress_timeout_us
        while missing := [index for index in range(len(requests)) if index not in replies]:
            if self.scheduler.now > give_up_at:
                raise PropertyViolated(
                    EVERY_SLOT_SERVED, f"{shard.name} refuses {requests[missing[0]]}"
                )
            self._send_pipeline(
                shard,
                [
                    ClientRequest(requests[request_index], partial(on_reply, request_index))
                    for request_index in missing
                ],
            )
        return [replies[index] for index in range(len(requests))]

    def _send_pipeline(self, shard: Shard, requests: Sequence[ClientRequest]) -> None:
        """Send one pipeline to a shard's leader as a cluster client, and wait for the replies."""
        cluster, pipelines = self.cluster, [[ClientRequest(_AS_CLUSTER_CLIENT), *requests]]
        self.run_until(lambda: cluster.leader_of(shard) is not None, f"{shard.name} has no leader")
        leader = cluster.leader_of(shard)
        assert leader is not None, "`run_until` has waited for a leader"
        address = cluster.machine_of(leader).client_address
        client = cluster.run_client(
            "last", [address], lambda: pipelines.pop() if pipelines else (), _FINAL_CLIENT_BEHAVIOUR
        )
        self.run_until(
            lambda: not pipelines and client.is_idle, "the final requests do not succeed"
        )
        cluster.clients.pop("last").kill()

    def _run_final_reads(self, shard: Shard, keys: Sequence[bytes]) -> None:
        """Read some of the shard's keys into the history."""
        reads = [recorded_key_request(self.key_history, key, KeyCommand(Verb.GET)) for key in keys]
        replies = self._execute_on_shard(shard, [read.arguments for read in reads])
        for read, reply in zip(reads, replies, strict=True):
            read.on_reply(reply)

    def _check_contents(self, shard: Shard, owners: dict[int, Shard]) -> None:
        """Check that the shard's nodes have only its own keys, and match the reference model."""
        for machine in self.cluster.machines_of(shard):
            _, incarnation = machine.process_and_incarnation
            store = _store_of(incarnation)
            for key, _, _ in store.keyspace(0).freeze().entries():
                if owners.get(slot_of(key), shard) is not shard:
                    raise PropertyViolated(
                        NO_FOREIGN_KEYS, f"{incarnation.name} holds {key!r}", node=incarnation.name
                    )
            content = b"".join(store.snapshot())
            shard.checker_set.safety.check_content(
                incarnation, incarnation.status.last_applied, content
            )

    def _check_idle_memory(self) -> None:
        """Check the memory use of idle servers, but only for some seeds, because that is slow."""
        if not self._scenario.seed % _IDLE_CHECK_SEED_INTERVAL:
            super()._check_idle_memory()


def _store_of(incarnation: ServerIncarnation) -> KeyValueMachine:
    """Return the key-value store of a running server."""
    store = incarnation.server.status.machine
    assert isinstance(store, KeyValueMachine), "a sharded server must run the key-value store"
    return store


@cache
def _keys_by_slot() -> Mapping[int, bytes]:
    """Return a key for every hash slot. A two-byte suffix produces every CRC16 value once."""
    keys = [b"probe" + suffix.to_bytes(2) for suffix in range(1 << 16)]
    return {slot_of(key): key for key in keys}
