"""The runs of the load walk that compare a sick shard with a dead one.

The cluster has two shards with the default settings. A client of the first one publishes a megabyte
per second, which its leader relays to the second. A step makes all nodes of the second shard sick.
It measures the rates of the first shard's other clients, kills those nodes, and measures again.

Invariant: these clients keep 0.8 of the rate that they have with the sick shard dead.
"""

from random import Random
from typing import Final

from leto.raft.config import KIB
from leto.raft.types import Micros
from leto.server import Limits, WriteMode
from leto.server.settings import DEFAULT_RAFT_CONFIG
from leto_sim import faults
from leto_sim.runs.system_under_test import KEYS_AND_VALUES
from leto_sim.runs.walk import Walk, action
from leto_sim.runs.walk_scenario import Step, WalkScenario
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.load_walk.busy_clients import BusyClients
from leto_sim.systems.servers.load_walk.sick_node import Sickness, find_slowed_rate
from leto_sim.systems.servers.model.connection import ClientCall, Connection
from leto_sim.systems.servers.network import StreamConditions
from leto_sim.systems.servers.scenario import ServerScenario
from leto_sim.systems.servers.server_walk.faults import create_servers
from leto_sim.systems.servers.sharding.splits import PlannedSplit
from leto_sim.systems.servers.sharding.system import ShardedSystem
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, SECOND

SICK_SHARD_IS_HARMLESS: Final = "a sick shard slows the others little more than a dead one"

_PUBLISH: Final = (b"PUBLISH", b"results", b"x" * 100_000)
_PUBLISH_INTERVAL_US: Final = 100 * MS
# For each node. That gives enough requests that chance changes a rate by only a few percent.
_THINK_MAX_US: Final = 25 * MS
_WARM_UP_US: Final = 3 * SECOND  # the backlog is then larger than a healthy shard's may be
_MEASURED_US: Final = 3 * SECOND
_SICKNESSES: Final = (Sickness.SLOW_DISK, Sickness.STALLED_DISK, Sickness.SLOW_PROCESSOR)


class SickShardWalk(Walk):
    """A run in which one of two shards is first sick, and then dead."""

    level = "load-walk"
    system: ShardedSystem
    node_counts = (1, 1, 3)  # of the healthy shard
    limit_choices = {"sick_shard_nodes": (1, 1, 3)}  # noqa: RUF012 - declared in the base class

    @classmethod
    def _draw_steps(cls, rng: Random, favourites_rng: Random) -> tuple[Step, ...]:
        """Draw a single step, because it takes as long as a whole run of other walks."""
        return super()._draw_steps(rng, favourites_rng)[:1]

    def _create_system(self, scenario: WalkScenario, *, traced: bool) -> ShardedSystem:
        split = PlannedSplit(nodes=tuple(range(scenario.option("sick_shard_nodes", 1))))
        settings = ServerScenario(
            seed=scenario.seed,
            nodes=scenario.nodes,
            config=DEFAULT_RAFT_CONFIG,
            limits=Limits(log_ahead_bytes=32 * KIB),
            writes=WriteMode.FORWARD,
            weather=StreamConditions(cut_chance=0),
            divisions=(split,),
        )
        return create_servers(ShardedSystem, settings, scenario, KEYS_AND_VALUES, traced=traced)

    def start(self) -> None:
        self.system.form_cluster()
        self.system.begin_splitting()
        self._await_catch_up()

    @action(share=1)
    def sicken_shard(self, rng: Random) -> None:
        """Measure the clients' rates with the second shard sick and dead, and then heal it."""
        system, cluster = self.system, self.system.cluster
        healthy, victims = cluster.machines_of(cluster.first_shard), cluster.extra_machines
        clients = BusyClients(system, rng, lambda: _THINK_MAX_US * len(healthy))
        for machine in healthy:
            clients.start_at(machine)  # their key is in this shard
        publisher, sickness = Connection(cluster, rng.choice(healthy)), rng.choice(_SICKNESSES)

        for victim in victims:
            self._sicken(rng, victim, sickness, _WARM_UP_US + _MEASURED_US)
        self._publish(publisher, _WARM_UP_US + 2 * _MEASURED_US)
        system.run_for(_WARM_UP_US)
        with_sick = clients.measure(_MEASURED_US)
        for victim in victims:
            system.nemesis.crash(victim.name, with_power=False)
        with_dead = clients.measure(_MEASURED_US)

        names = [machine.name for machine in healthy]
        fault = f"the second shard has {sickness.value}"
        if rates := find_slowed_rate(self.journal, names, with_sick, with_dead, fault):
            raise PropertyViolated(SICK_SHARD_IS_HARMLESS, rates)
        clients.stop()
        publisher.close()
        for victim in victims:
            system.nemesis.heal_node(victim.name)
        self._await_catch_up()

    def _sicken(
        self, rng: Random, victim: ServerMachine, sickness: Sickness, for_us: Micros
    ) -> None:
        index = self.system.cluster.machines.index(victim)
        inject = self.system.nemesis.log_and_inject
        if sickness is Sickness.SLOW_DISK:
            inject(faults.SlowDisk(index, rng.choice((100, 300, 800)) * MS, for_us))
        elif sickness is Sickness.STALLED_DISK:
            inject(faults.StallDisk(index, for_us))
        else:
            inject(faults.SlowDown(index, rng.choice((50, 200)) * MS, for_us))

    def _publish(self, publisher: Connection, for_us: Micros) -> None:
        """Send messages at a steady rate, without waiting for the replies."""

        def send() -> None:
            publisher.queue(ClientCall([_PUBLISH]))
            publisher.flush()

        for after_us in range(0, for_us, _PUBLISH_INTERVAL_US):
            self.scheduler.after(after_us, send)

    def _await_catch_up(self) -> None:
        self.system.run_until(lambda: self.system.is_converged, "the shards do not converge")
