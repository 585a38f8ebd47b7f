"""A run of whole servers in which the cluster divides.

All machines join the first group, and the further ones become its learners. Then clients and storm
begin. In the calm, every division has to end. At last each group is asked to write in the slots at
the groups' edges and in those of the clients' keys: exactly one group does it. The clients'
history is judged as that of one store.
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
from leto_sim.result import PropertyViolated
from leto_sim.server_level.applications.blocking_workers import jobs_in
from leto_sim.server_level.applications.list_append import ListRequests
from leto_sim.server_level.disk import DiskTiming
from leto_sim.server_level.network import StreamConditions
from leto_sim.server_level.observer import ServerIncarnation
from leto_sim.server_level.operator import is_acknowledged
from leto_sim.server_level.redis_client import (
    ClientBehaviour,
    ClientRequest,
    RequestSource,
    is_moved,
)
from leto_sim.server_level.reply_checker import ACKNOWLEDGED_SURVIVES
from leto_sim.server_level.run import ServerLevelRun
from leto_sim.server_level.sharding import clients
from leto_sim.server_level.sharding.cluster import ShardedCluster
from leto_sim.server_level.sharding.nemesis import SplitNemesis
from leto_sim.server_level.sharding.ownership import ONE_OWNER, Shard
from leto_sim.server_level.workloads import RandomRequests, persistent_keys, recorded_key_request
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS

EVERY_SLOT_SERVED: Final = "each slot is served after the storm"
NO_FOREIGN_KEYS: Final = "a group keeps no keys of other groups"
_FINAL_CLIENT_BEHAVIOUR: Final = ClientBehaviour(
    think_us=MS, leave_chance=0.0, hurry_chance=0.0, follows=False
)
_AS_CLUSTER_CLIENT: Final = (b"CLUSTER", b"SLOTS")  # from then on, no request is passed on
_PROBE_VALUE: Final = b"kept"
_HALF: Final = 0.5
_POLL_INTERVAL_US: Final = 10 * MS
_EVENTS_AFTER_SPLIT: Final = 500  # of the storm, when the last division has ended
_IDLE_CHECK_SEED_INTERVAL: Final = (
    4  # one seed of so many waits until the nodes hold nothing, which takes time
)


class SplitRun(ServerLevelRun):
    cluster: ShardedCluster
    nemesis: SplitNemesis
    _cluster_kind = ShardedCluster
    _nemesis_kind = SplitNemesis

    def _start_clients(self) -> None:
        """The clients begin with the storm."""
        self._lists, self._jobs = clients.TaggedListHistory(), clients.Jobs()

    def _start_workload(self) -> None:
        scenario, history, session_ids = self._scenario, self.key_history, set[int]()
        counts = scenario.workload
        for letter, total in zip(
            "cslq", (counts.clients, counts.counters, counts.lists, counts.queues), strict=True
        ):
            for name in [f"{letter}{number + 1}" for number in range(total)]:
                rng = stream(scenario.seed, "errands", name)
                is_plain = scenario.writes is WriteMode.FORWARD and rng.random() < _HALF
                workload = attrs.evolve(counts, echoes=0.0) if is_plain else counts
                asking: RequestSource
                match letter:
                    case "c":
                        asking = RandomRequests(name, workload, history, rng)
                    case "s":
                        asking = clients.SessionForKey(name, workload, history, rng, session_ids)
                    case "l":
                        asking = ListRequests(self._lists, name, rng)
                    case _:
                        asking = clients.Worker(self._jobs, rng)
                at_once = 1 if letter in "lq" else scenario.manners.outstanding_max
                manners = attrs.evolve(scenario.manners, is_plain=is_plain, outstanding_max=at_once)
                self._run_client(name, self.cluster.addresses, asking, manners)

    # --- storm and calm -------------------------------------------------------------------

    def _run_fault_phase(self) -> None:
        scheduler, journal, scenario = self.scheduler, self.journal, self._scenario
        # With the worst lines and disks, no leader lasts, or no change is answered in time.
        self.nemesis.set_speeds(StreamConditions(), DiskTiming())
        self.run_until(self._have_all_joined, "the nodes do not join")
        for machine in self.cluster.extra_machines:
            words = ("RAFT", "ROLE", machine.name, "LEARNER")
            tell = partial(self.nemesis.send_to_leader, self.cluster.first_shard, words)
            while self._await_reply(tell, f"{words} is not answered") != OK:
                self._run_for(scenario.config.heartbeat_interval_us)
        probes = [word for key in self._probe_keys for word in (key, _PROBE_VALUE)]
        self._execute_on_shard(self.cluster.first_shard, [(b"MSET", *probes)])
        self.nemesis.set_speeds(scenario.weather, scenario.disk)
        self._start_workload()
        self.nemesis.start_plan()
        end_us = scheduler.now + scenario.duration_us
        # The storm's events count from the first order, so that a division falls into the storm.
        self._run_for(scenario.divisions[0].after_us)
        events_max = journal.events + scenario.events_max
        while scheduler.now < end_us and journal.events < events_max:
            self._run_for(_POLL_INTERVAL_US)
            if not self.nemesis.pending_splits and self._has_swept:
                events_max = min(events_max, journal.events + _EVENTS_AFTER_SPLIT)

    @property
    def _has_swept(self) -> bool:
        """Whether all nodes run, have swept, and wait for no dividing member."""
        lives = [machine.incarnation for machine in self.cluster.machines]
        return all(
            life
            and life.has_started
            and not life.status.configuration.splitting
            and _store_of(life).shard_map is not None
            and _store_of(life).stored_shard_map.swept_bucket_count is None
            for life in lives
        )

    def _have_all_joined(self) -> bool:
        leader = self.cluster.leader
        members = leader.status.committed_configuration.members if leader else ()
        return len(members) == len(self.node_names)

    def _run_recovery_phase(self) -> None:
        self._custom_faults.heal()
        self.view.heal_links()
        self.nemesis.heal_all()
        self._stop_clients()
        self.run_until(lambda: not self.nemesis.pending_splits, "RAFT DIVIDE is not answered OK")
        self.run_until(self._are_clients_answered, "clients are not answered")
        self.run_until(lambda: self.is_converged, "the division does not end")

    @property
    def is_converged(self) -> bool:
        groups = self.cluster.shards
        has_divided = len(groups) == 1 + len(self._scenario.divisions)
        return has_divided and not self.nemesis.to_replace and all(map(self._is_settled, groups))

    def _is_settled(self, group: Shard) -> bool:
        """Whether the group's members are the nodes that belong to it, and all have swept."""
        leader, machines = self.cluster.leader_of(group), self.cluster.machines_of(group)
        if leader is None or not leader.status.is_ready:
            return False
        status, held = leader.status, _store_of(leader)
        members = {member.node_id for member in status.configuration.members}
        return (
            members == {machine.node_id for machine in machines}
            and held.stored_shard_map.swept_bucket_count is None
            and all(
                one.incarnation
                and one.is_active
                and one.incarnation.status.last_applied == status.last_log.index
                for one in machines
            )
        )

    # --- judgement ------------------------------------------------------------------------

    def _run_final_checks(self) -> None:
        self._kill_clients()
        keys, owners = self._keys, self._find_owners()
        left: list[bytes] = []
        for group in self.cluster.shards:
            self._run_final_reads(
                group, [key for key in keys if owners[slot_of(key)] is group], left
            )
        self.run_until(lambda: self.is_converged, "the nodes do not come to agree")
        for group in self.cluster.shards:
            self._check_contents(group, owners)
        self._jobs.check(left)
        self._lists.check()
        self._check_when_idle()

    @property
    def _probe_keys(self) -> Sequence[bytes]:
        """A key in each slot at the edge of a group, and in each slot of the clients' keys."""
        edges = [one.first_slot - side for one in self._scenario.divisions for side in (0, 1)]
        slots = {0, SLOT_COUNT - 1, *edges, *map(slot_of, self._keys)}
        return [_keys_by_slot()[slot] for slot in sorted(slots)]

    @property
    def _keys(self) -> Sequence[bytes]:
        return [*persistent_keys(self._scenario.workload), *clients.QUEUES]

    def _find_owners(self) -> dict[int, Shard]:
        """Which group writes each probe, and still has its value from before the storm."""
        writes = [(b"SET", key, _PROBE_VALUE, b"GET") for key in self._probe_keys]
        answers = {group: self._execute_on_shard(group, writes) for group in self.cluster.shards}
        owners: dict[int, Shard] = {}
        for number, slot in enumerate(map(slot_of, self._probe_keys)):
            told = {group: replies[number] for group, replies in answers.items()}
            serving = [group for group, reply in told.items() if not is_moved(reply)]
            what = f"a write in slot {slot} finds { {one.name: told[one] for one in told} }"
            if len(serving) != 1:
                raise PropertyViolated(ONE_OWNER if serving else EVERY_SLOT_SERVED, what)
            if told[serving[0]] != _PROBE_VALUE:
                raise PropertyViolated(ACKNOWLEDGED_SURVIVES, what)
            owners[slot] = serving[0]
        return owners

    def _execute_on_shard(self, group: Shard, requests: Sequence[Request]) -> Sequence[Reply]:
        """The answers of a group's leader: each request is done, or sent to another group."""
        ours = [machine.client_address for machine in self.cluster.machines_of(group)]
        answers: dict[int, Reply] = {}

        def heard(number: int, reply: Reply) -> None:
            is_foreign = is_moved(reply) and not any(f" {one}" in str(reply) for one in ours)
            if is_foreign or is_acknowledged(reply):
                answers[number] = reply

        give_up_at = self.scheduler.now + self._progress_timeout_us
        while missing := [number for number in range(len(requests)) if number not in answers]:
            if self.scheduler.now > give_up_at:
                raise PropertyViolated(
                    EVERY_SLOT_SERVED, f"{group.name} refuses {requests[missing[0]]}"
                )
            self._send_pipeline(
                group, [ClientRequest(requests[one], partial(heard, one)) for one in missing]
            )
        return [answers[number] for number in range(len(requests))]

    def _send_pipeline(self, group: Shard, questions: Sequence[ClientRequest]) -> None:
        """Send one pipeline to a group's leader, and wait for the answers."""
        cluster, pipelines = self.cluster, [[ClientRequest(_AS_CLUSTER_CLIENT), *questions]]
        self.run_until(lambda: cluster.leader_of(group) is not None, f"{group.name} has no leader")
        leader = cluster.leader_of(group)
        assert leader is not None, "the run has waited for one"
        address = cluster.machine_of(leader).client_address
        client = cluster.run_client(
            "last", [address], lambda: pipelines.pop() if pipelines else (), _FINAL_CLIENT_BEHAVIOUR
        )
        self.run_until(lambda: not pipelines and client.is_idle, "the last requests fail")
        cluster.clients.pop("last").kill()

    def _run_final_reads(self, group: Shard, keys: Sequence[bytes], jobs: list[bytes]) -> None:
        """Read the group's keys for the history, and add the jobs that are in its queues."""
        strings = [key for key in keys if key not in clients.QUEUES]
        reads = [
            recorded_key_request(self.key_history, key, KeyCommand(Verb.GET)) for key in strings
        ]
        queues = [(b"LRANGE", key, b"0", b"-1") for key in keys if key in clients.QUEUES]
        replies = self._execute_on_shard(group, [*[read.arguments for read in reads], *queues])
        for read, reply in zip(reads, replies, strict=False):
            read.on_reply(reply)
        jobs += jobs_in(tuple(replies[len(reads) :]))

    def _check_contents(self, group: Shard, owners: dict[int, Shard]) -> None:
        for machine in self.cluster.machines_of(group):
            _, life = machine.running
            held = _store_of(life)
            for key, _, _ in held.keyspace(0).freeze().entries():
                if owners.get(slot_of(key), group) is not group:
                    raise PropertyViolated(
                        NO_FOREIGN_KEYS, f"{life.name} holds {key!r}", node=life.name
                    )
            content = b"".join(held.snapshot())
            group.checker_set.safety.check_content(life, life.status.last_applied, content)

    def _check_idle_memory(self) -> None:
        if not self._scenario.seed % _IDLE_CHECK_SEED_INTERVAL:
            super()._check_idle_memory()


def _store_of(life: ServerIncarnation) -> KeyValueMachine:
    held = life.server.status.machine
    assert isinstance(held, KeyValueMachine), "only keys and values are divided"
    return held


@cache
def _keys_by_slot() -> Mapping[int, bytes]:
    """The checksum of two bytes takes each of its values once."""
    keys = [b"probe" + number.to_bytes(2) for number in range(1 << 16)]
    return {slot_of(key): key for key in keys}
