"""A walk over servers under steady load, in which work and bytes take time.

The other walks over servers require progress only after their faults have healed. Here a healthy
quorum always exists, because only one node at a time is *impaired*: it is down or catching up, or
its disk, links or state machine are slow. So nothing justifies an error or an outage at the other
nodes, and the walk checks that all the time. The servers have their default timeouts.

Every fourth seed is a run of `sick_node` or `sick_shard` instead, with other settings and clients.
"""

from collections.abc import Callable
from functools import cache
from random import Random
from typing import Any, Final

import attrs

from leto.raft.config import KIB
from leto.raft.types import Micros
from leto_sim import faults
from leto_sim.checkers.liveness import ANSWERS_IN_TIME
from leto_sim.checkers.traffic import BOUNDED_TRAFFIC, TrafficChecker
from leto_sim.runs.level import Level
from leto_sim.runs.system_under_test import KEYS_AND_VALUES, SystemUnderTest
from leto_sim.runs.walk import Walk, action
from leto_sim.runs.walk_scenario import WalkScenario
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.key_value_system import KeyValueSystem
from leto_sim.systems.servers.load_walk.limits import LOAD_LIMITS, VOTER_COUNT, load_scenario
from leto_sim.systems.servers.load_walk.load import GETS_REAL_RESULT, Load
from leto_sim.systems.servers.load_walk.mixed_load import NO_NEEDLESS_ERROR, TOTAL_MAX_US, MixedLoad
from leto_sim.systems.servers.load_walk.sick_node import SICK_NODE_IS_HARMLESS, SickNodeWalk
from leto_sim.systems.servers.load_walk.sick_shard import SickShardWalk
from leto_sim.systems.servers.model.clients import ModelClients
from leto_sim.systems.servers.nemesis import ServerNemesis
from leto_sim.systems.servers.server_walk.faults import create_servers
from leto_sim.systems.servers.server_walk.turns import TurnRecorder
from leto_sim.systems.servers.sharding.system import ShardedSystem
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, SECOND, format_duration

CATCHES_UP: Final = "a follower catches up while the writes continue"
BACKLOG_IS_BOUNDED: Final = "a node has no backlog soon after an overload has ended"
IDLE_TRAFFIC_IS_LOW: Final = "an idle cluster sends few bytes"
_SICK_NODE_INTERVAL: Final = 4  # in seeds
_SICK_SHARD_INTERVAL: Final = 32
_CATCH_UP_US: Final = 15 * SECOND
_POLL_INTERVAL_US: Final = 50 * MS
_ENTRY_BYTES_MAX: Final = 8 * KIB
_SPLIT_PAUSE_US: Final = SECOND  # the longest that a split pauses the clients, as the manual says
_STALL_RECOVERY_US: Final = 200 * MS  # a node rejects writes for so long after a very slow turn
_OVERLOAD_US: Final = 12 * SECOND
_IDLE_US: Final = 2 * SECOND
_IDLE_BYTES_PER_SECOND_MAX: Final = 2 * KIB  # for each pair of nodes


class LoadWalk(Walk):
    """A walk with impaired followers, planned changes, and more load than the cluster can take."""

    level = "load-walk"
    main_checks = (
        GETS_REAL_RESULT,
        NO_NEEDLESS_ERROR,
        ANSWERS_IN_TIME,
        BACKLOG_IS_BOUNDED,
        BOUNDED_TRAFFIC,
        SICK_NODE_IS_HARMLESS,
    )
    system: KeyValueSystem
    node_counts = (VOTER_COUNT,)
    step_counts = (4, 6)
    limit_choices = LOAD_LIMITS

    def __init__(self, scenario: WalkScenario, system: SystemUnderTest, *, traced: bool) -> None:
        super().__init__(scenario, system, traced=traced)
        self._cluster, self._nemesis = self.system.cluster, self.system.nemesis
        self._cluster.event_recorder = TurnRecorder(self.journal)
        self.system.heals_quorum_first = False  # that would pause nodes with pending requests
        self._clients = ModelClients(self.system, trusts_clocks=True)
        may_wait = bool(scenario.option("requests_wait"))
        self._load = Load(self.system, self._clients, may_wait=may_wait)
        self.system.clients += (self._load, self._clients)

    @classmethod
    @cache
    def as_level(cls) -> Level[WalkScenario]:
        """Return the level that has the runs of this class, and those with a sick node or shard."""
        usual = super().as_level()
        intervals = {SickShardWalk: _SICK_SHARD_INTERVAL, SickNodeWalk: _SICK_NODE_INTERVAL}

        def draw(seed: int, **options: Any) -> WalkScenario:  # noqa: ANN401 - those of `Level.draw`
            for walk, interval in intervals.items():
                if (seed + 1) % interval == 0:
                    return walk.as_level().draw(seed, **options)
            return usual.draw(seed, **options)

        def level_of(scenario: WalkScenario) -> Level[WalkScenario]:
            names = {step.action for step in scenario.plan} | {
                each.name for each in scenario.limits if each.name not in cls.limit_choices
            }
            for walk in intervals:
                if not names.isdisjoint([*walk.actions(), *walk.limit_choices]):
                    return walk.as_level()
            return usual

        return attrs.evolve(
            usual,
            draw=draw,
            new_run=lambda scenario, *args, **options: level_of(scenario).new_run(
                scenario, *args, **options
            ),
            validate=lambda scenario: level_of(scenario).validate(scenario),
        )

    def _create_system(self, scenario: WalkScenario, *, traced: bool) -> KeyValueSystem:
        settings = load_scenario(scenario)
        kind = ShardedSystem if settings.planned_splits else KeyValueSystem
        return create_servers(kind, settings, scenario, KEYS_AND_VALUES, traced=traced)

    def start(self) -> None:
        """Form the cluster, and start the load and the check of the leader's bytes."""
        system = self.system
        system.run_until(lambda: system.operator.is_idle, "no cluster is formed")
        if self.scenario.option("requests_wait"):
            system.execute((b"CONFIG", b"SET", b"overload-policy", b"wait"))
        self._load.start()
        self._measure_disks()
        system.checkers.add(
            TrafficChecker(system.scenario.config, _ENTRY_BYTES_MAX, lambda: self.scheduler.now)
        )

    def _measure_disks(self) -> None:
        """Report the free space every second, as the real runtime does."""
        self._cluster.measure_disks()
        self.scheduler.after(SECOND, self._measure_disks)

    def finish(self) -> None:
        """Make the planned split under load, run the usual ending, and watch the idle cluster."""
        self._split()
        self.system.finish()
        network, hosts = self._cluster.network, [each.host for each in self._cluster.machines]
        links = [(source, target) for source in hosts for target in hosts if source != target]
        network.sent_bytes.clear()
        self.system.run_for(_IDLE_US)
        for link in links:
            if network.sent_bytes[link] * SECOND > _IDLE_BYTES_PER_SECOND_MAX * _IDLE_US:
                sent = f"{network.sent_bytes[link]} bytes in {format_duration(_IDLE_US)}"
                raise PropertyViolated(IDLE_TRAFFIC_IS_LOW, f"{link[0]} sends {link[1]} {sent}")

    # --- Faults ---

    @action(share=0.8, weight=3)
    def impair_follower(self, rng: Random) -> None:
        """Give a follower one or two faults, for less or for more than a write may be delayed."""
        victim = rng.choice([machine for machine in self._voters if not machine.is_leader])
        index, for_us = self._cluster.machines.index(victim), rng.choice((2, 6, 16, 16)) * SECOND
        others = (1 << len(self._cluster.machines)) - 1 - (1 << index)
        disk_faults = (
            faults.SlowDisk(index, 800 * MS, for_us),
            faults.FillDisk(index, for_us),
            faults.FillDisk(index, for_us, including_reserve=True),
            faults.SlowMachine(index, 500 * MS, for_us),
        )
        link_faults = (
            faults.ThrottleLinks(1 << index, others, rng.choice((10, 10, 200)), for_us),
            faults.ThrottleLinks(others, 1 << index, rng.choice((10, 1_000)), for_us),
        )
        disk_fault, link_fault = rng.choice(disk_faults), rng.choice(link_faults)
        crash = rng.choice((faults.Kill, faults.CutPower))(index, for_us)
        self._load.set_impaired(victim)
        choices = (
            [disk_fault, link_fault],
            [disk_fault, link_fault],
            [disk_fault],
            [link_fault],
            [crash],
        )
        for fault in rng.choice(choices):
            self._nemesis.log_and_inject(fault)
        self._load.send_writes(rng, victim, 6)
        self.system.run_for(for_us // 2)
        rng.choice((self.transfer, self.snapshot, self.back_up, self.wait))(rng)
        self.system.run_for(for_us // 2)
        self._await_catch_up(victim)

    @action(share=0.6, weight=2)
    def overload(self, rng: Random) -> None:
        """Send one very slow transaction, or let many clients send slow ones for a while."""
        now, load = self.scheduler.now, self._load
        client_count, each_us = rng.choice(((1, 7 * SECOND), (12, 500 * MS), (24, 300 * MS)))
        self.journal.log_event(f"{client_count} clients send writes of {format_duration(each_us)}")
        load.begin_overload()
        machines = rng.choice((self._cluster.machines, [rng.choice(self._cluster.machines)]))
        for _ in range(client_count):
            until = now + _OVERLOAD_US * (client_count > 1)
            load.send_slow_writes(rng.choice(machines), each_us, until)
        self.system.run_for(2 * SECOND)
        load.send_writes(rng, rng.choice(self._cluster.machines), 3)
        self.system.run_until(lambda: not load.has_slow_clients, "slow writes are not answered")
        first_writes_end_at = now + client_count * each_us
        timeout_us = self.system.scenario.limits.reply_within_us
        timeout_us += max(0, first_writes_end_at - self.scheduler.now)
        self._await(BACKLOG_IS_BOUNDED, self._has_no_backlog, timeout_us, "entries are unapplied")
        load.end_overload()

    @action(share=0.8, weight=4)
    def mix_loads(self, rng: Random) -> None:
        """Mix cheap and slow commands, with any round trip, sync time and socket buffer."""
        cluster, nemesis = self._cluster, self._nemesis
        assert isinstance(nemesis, ServerNemesis), "this walk runs servers"
        usual_network, usual_disk = cluster.network.conditions, cluster.disk_timing
        network = attrs.evolve(
            usual_network,
            delay_least_us=rng.choice((100, MS, 15 * MS, 40 * MS)),
            window_bytes=rng.choice((8 * KIB, 8 * KIB, 256 * KIB)),
            bytes_per_second=0,
        )
        disk = attrs.evolve(usual_disk, sync_least_us=rng.choice((200, 2 * MS, 20 * MS)))
        one_way_us = network.delay_least_us + network.delay_tail_us + cluster.scenario.round_us
        nemesis.set_speeds(network, disk)
        self._load.wait_max_us += TOTAL_MAX_US
        MixedLoad(self.system, rng, 2 * one_way_us + disk.sync_least_us + disk.sync_tail_us).run()
        self.system.run_for(SECOND)  # the steady clients may still wait behind the last burst
        self._load.wait_max_us -= TOTAL_MAX_US
        nemesis.set_speeds(usual_network, usual_disk)

    def _has_no_backlog(self) -> bool:
        nodes = filter(None, (machine.incarnation for machine in self._cluster.machines))
        return all(node.status.last_applied == node.status.last_log.index for node in nodes)

    # --- Planned changes ---

    @action(share=0.3)
    def wait(self, rng: Random) -> None:
        self.system.run_for(rng.randrange(SECOND))

    @action(weight=1.5)
    def transfer(self, rng: Random) -> None:
        """Let the leader hand over to a node of its choice."""
        self._change(
            rng, lambda: self._nemesis.log_and_inject(faults.TransferLeadership(faults.LEADER))
        )

    @action(share=0.3)
    def snapshot(self, rng: Random) -> None:
        self._change(
            rng, lambda: self._nemesis.log_and_inject(faults.TakeSnapshotNow(faults.LEADER))
        )

    @action(share=0.2)
    def back_up(self, rng: Random) -> None:
        self._change(rng, lambda: self._clients.back_up(rng.choice(self._cluster.machines)))

    @action(weight=1.5)
    def restart(self, rng: Random) -> None:
        """Stop the leader or another voter gracefully, and wait until it is back."""
        leaders = [machine for machine in self._voters if machine.is_leader]
        victim = rng.choice([*self._voters, *leaders * 2])
        start_count, stop = (
            victim.incarnation_count,
            faults.StopServer(self._cluster.machines.index(victim), 0),
        )
        self._load.set_impaired(victim)
        self._change(rng, lambda: self._nemesis.log_and_inject(stop))
        self._await(
            CATCHES_UP,
            lambda: victim.incarnation_count > start_count,
            _CATCH_UP_US,
            f"{victim.name} has not restarted",
        )
        self._await_catch_up(victim)

    @action(share=0.4)
    def replace_member(self, rng: Random) -> None:
        """Add a voter, and then remove the leader or another one, unless there are shards."""
        cluster, operator = self._cluster, self.system.operator
        if cluster.scenario.planned_splits:
            return
        self._await(CATCHES_UP, lambda: operator.is_idle, _CATCH_UP_US, "a change is pending")
        operator.add_node()
        self._load.set_impaired(cluster.machines[-1])
        self._await(CATCHES_UP, lambda: operator.is_idle, _CATCH_UP_US, "a node has not joined")
        self._await_catch_up(cluster.machines[-1])
        leaving = rng.choice([*cluster.machines, *self.system.leaders(), *self.system.leaders()])
        self._load.set_impaired(leaving)
        self._change(rng, lambda: operator.remove_node(leaving))
        self._await(CATCHES_UP, lambda: operator.is_idle, _CATCH_UP_US, "a node has not left")
        self._load.set_impaired(None)

    @action(share=1, weight=3)
    def split(self, _: Random) -> None:
        self._split()

    def _split(self) -> None:
        """Make the planned split, if there is one and it has not been made."""
        system, load = self.system, self._load
        if isinstance(system, ShardedSystem) and system.nemesis.pending_splits:
            load.wait_max_us += _SPLIT_PAUSE_US
            system.begin_splitting()
            load.send_everywhere()
            self._await(
                CATCHES_UP,
                lambda: not system.nemesis.pending_splits,
                _CATCH_UP_US,
                "the split has not ended",
            )
            system.run_for(load.wait_max_us)
            load.wait_max_us -= _SPLIT_PAUSE_US

    def _change(self, rng: Random, begin: Callable[[], None]) -> None:
        """Begin a planned change, and keep requests under way at all nodes while it is made."""
        begin()
        for _ in range(4):
            self._load.send_everywhere()
            self.system.run_for(rng.randrange(30 * MS))
        self.system.run_for(self._load.wait_max_us // 2)

    # --- Waiting ---

    @property
    def _voters(self) -> list[ServerMachine]:
        """The machines of which the cluster can do without any one."""
        return self._cluster.machines[:VOTER_COUNT]

    def _await_catch_up(self, machine: ServerMachine) -> None:
        """Run until a node has applied all that is committed, and then count it as healthy."""

        def has_caught_up() -> bool:
            node = machine.incarnation
            return (
                node is not None
                and node.has_started
                and node.status.leader is not None
                and node.status.last_applied >= self.system.checkers.commits
                and not node.connection_checker.has_pending_write(is_proxied=False)
            )

        self._await(CATCHES_UP, has_caught_up, _CATCH_UP_US, f"{machine.name} is behind")
        self.system.run_for(_STALL_RECOVERY_US)
        self._load.set_impaired(None)

    def _await(
        self, rule: str, is_done: Callable[[], bool], timeout_us: Micros, problem: str
    ) -> None:
        deadline = self.scheduler.now + timeout_us
        while not is_done():
            if self.scheduler.now > deadline:
                raise PropertyViolated(rule, f"after {format_duration(timeout_us)}, {problem}")
            self.system.run_for(_POLL_INTERVAL_US)
