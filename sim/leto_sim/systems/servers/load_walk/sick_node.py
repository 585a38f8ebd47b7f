"""The runs of the load walk that compare a sick node with a dead one.

Servers or replicated objects run with their default settings. Each node has its own speeds of disk,
links and processor, and its own clients. A step makes one node sick, in ways that change every few
seconds. It measures the other nodes' rates after ten seconds, kills the node, and measures again.

Invariants:
    1. The clients of the healthy nodes keep 0.8 of the rate that they have with the sick node dead.
       If the leader's processor or links are slow, the rates are only recorded in the trace.
    2. At a follower whose only fault is a slow disk, the median read takes at most four syncs.
"""

from collections.abc import Callable, Sequence
from enum import Enum
from random import Random
from statistics import median_low
from typing import Final, assert_never

import attrs

from leto.raft.config import KIB
from leto.raft.types import Micros
from leto.server import Limits, WriteMode
from leto.server.settings import DEFAULT_RAFT_CONFIG
from leto_sim import faults
from leto_sim.reports.trace import Journal
from leto_sim.runs.system_under_test import KEYS_AND_VALUES, replicated_object
from leto_sim.runs.walk import Walk, action
from leto_sim.runs.walk_scenario import Step, WalkScenario
from leto_sim.systems.servers.cluster import ServerMachine
from leto_sim.systems.servers.disk import DiskTiming
from leto_sim.systems.servers.key_value_system import KeyValueSystem
from leto_sim.systems.servers.load_walk.busy_clients import Access, BusyClients, Latencies
from leto_sim.systems.servers.load_walk.limits import VOTER_COUNT
from leto_sim.systems.servers.network import StreamConditions
from leto_sim.systems.servers.program_systems import ObjectSystem
from leto_sim.systems.servers.scenario import ServerScenario
from leto_sim.systems.servers.server_walk.faults import create_servers
from leto_sim.systems.servers.system import ServerSystem
from leto_sim.world.result import PropertyViolated
from leto_sim.world.time import MS, SECOND, format_duration

SICK_NODE_IS_HARMLESS: Final = "a sick node slows the others little more than a dead one"
SLOW_DISK_HAS_NO_QUEUE: Final = "a read at a slow follower waits for only a few syncs"

_RATE_SHARE_MIN: Final = 0.8
_SYNCS_PER_READ_MAX: Final = 4
_PERIODS_US: Final = (3 * SECOND, 3 * SECOND, 2 * SECOND)  # each has another severity
_WARM_UP_US: Final = 2 * SECOND  # the rest of the ten seconds
_MEASURED_SYNCS: Final = 100  # enough requests that chance changes a rate by only a few percent
_RELAXED_THINK_US: Final = SECOND


class Sickness(Enum):
    """The fault of a sick node."""

    SLOW_DISK = "a slow disk"
    THROTTLED_DISK = "a disk that works for a part of each second"
    STALLED_DISK = "a disk that stalls for seconds"
    FULL_DISK = "a full disk"
    SLOW_LINKS = "slow links"
    THROTTLED_LINKS = "links with little bandwidth"
    SLOW_PROCESSOR = "a slow processor"


_ONLY_MEASURED_AT_LEADER: Final = frozenset(
    {Sickness.SLOW_LINKS, Sickness.THROTTLED_LINKS, Sickness.SLOW_PROCESSOR}
)


def find_slowed_rate(
    journal: Journal, healthy: Sequence[str], with_sick: Latencies, with_dead: Latencies, fault: str
) -> str | None:
    """Log the rates of the healthy nodes' clients, and describe one that is too low, if any is."""
    slowed = None
    for access in Access:
        sick_count, dead_count = (
            sum(len(latencies[each, access]) for each in healthy)
            for latencies in (with_sick, with_dead)
        )
        rates = (
            f"the other nodes complete {sick_count} {access.value} while {fault}, and"
            f" {dead_count} while it is dead"
        )
        journal.log_event(rates)
        if not dead_count or sick_count < _RATE_SHARE_MIN * dead_count:
            slowed = slowed or rates
    return slowed


class SickNodeWalk(Walk):
    """A run in which one node is first sick, and then dead."""

    level = "load-walk"
    system: ServerSystem
    node_counts = (3, 3, 3, 3, 5)
    limit_choices = {  # noqa: RUF012 - declared in the base class
        "replicates_object": (None, None, 1),
        # Faster disks and busier clients make a run more expensive, so they are rare.
        "sync_us": (5 * MS, *[20 * MS] * 3, *[40 * MS] * 8),
        "is_always_busy": (1, *[None] * 7),
        "raft.snapshot_after_entries": (None, None, 100),
        "raft.trailing_entries": (None, 20),
    }
    _clients: BusyClients
    _victim: ServerMachine
    _busy_from: Micros
    _sick_sync_us: Micros  # the longest time of a sync, if the victim has a slow disk

    @classmethod
    def _draw_steps(cls, rng: Random, favourites_rng: Random) -> tuple[Step, ...]:
        """Draw a single step, because it takes as long as a whole run of other walks."""
        return super()._draw_steps(rng, favourites_rng)[:1]

    def _create_system(self, scenario: WalkScenario, *, traced: bool) -> ServerSystem:
        settings = ServerScenario(
            seed=scenario.seed,
            nodes=max(scenario.nodes, VOTER_COUNT),
            config=scenario.settings("raft", DEFAULT_RAFT_CONFIG),
            limits=Limits(log_ahead_bytes=32 * KIB),
            writes=WriteMode.FORWARD,
            weather=StreamConditions(cut_chance=0),
        )
        if scenario.option("replicates_object"):
            under_test = attrs.evolve(KEYS_AND_VALUES, machine=replicated_object)
            return create_servers(ObjectSystem, settings, scenario, under_test, traced=traced)
        return create_servers(KeyValueSystem, settings, scenario, KEYS_AND_VALUES, traced=traced)

    @property
    def _sync_us(self) -> Micros:
        """The time of a sync on the fastest healthy disk."""
        return self.scenario.option("sync_us", 40 * MS)

    @property
    def _measured_us(self) -> Micros:
        return max(SECOND, _MEASURED_SYNCS * self._sync_us)

    def start(self) -> None:
        self.system.form_cluster()
        self._await_catch_up()

    @action(share=1)
    def sicken_leader(self, rng: Random) -> None:
        self._compare(rng, self.system.leaders()[0])

    @action(share=1)
    def sicken_follower(self, rng: Random) -> None:
        followers = [each for each in self.system.cluster.machines if not each.is_leader]
        self._compare(rng, rng.choice(followers))

    def _compare(self, rng: Random, victim: ServerMachine) -> None:
        """Measure the clients' rates with `victim` sick and with it dead, and then heal it."""
        system, was_leader = self.system, victim.is_leader
        self._victim, self._busy_from = victim, self.scheduler.now + sum(_PERIODS_US)
        self._sick_sync_us = self._sync_us * rng.choice((3, 5, 10))
        self._clients = BusyClients(system, rng, self._think_max_us)
        undo_steps = [self._draw_speeds(rng, machine) for machine in system.cluster.machines]
        for machine in system.cluster.machines:
            self._clients.start_at(machine)
        sicknesses = rng.sample([*Sickness], rng.choice((1, 1, 2)))
        if not rng.randrange(4):  # the most common case in production
            sicknesses = [Sickness.SLOW_DISK]
        description = " and ".join(sickness.value for sickness in sicknesses)
        self.journal.log_event(f"{victim.name} gets {description}")

        catches_up = rng.randrange(6) == 0
        if catches_up:
            self._keep_down(sum(_PERIODS_US))
        else:
            for period_us in _PERIODS_US:
                self._sicken(rng, sicknesses, period_us)
                system.run_for(period_us)
        self._sicken(rng, sicknesses, _WARM_UP_US + self._measured_us)
        leaders = system.leaders()
        system.run_for(_WARM_UP_US)
        # A victim counts as leader if it leads now, or wins an election that is still under way. So
        # does a former leader that has no successor yet.
        leaders = leaders or system.leaders()
        is_leading = victim in leaders if leaders else was_leader
        is_excused = is_leading and not _ONLY_MEASURED_AT_LEADER.isdisjoint(sicknesses)
        with_sick = self._clients.measure(self._measured_us)
        with_dead = self._measure_without_victim()

        self._check_rates(with_sick, with_dead, description, is_excused=is_excused)
        if sicknesses == [Sickness.SLOW_DISK] and not catches_up:
            self._check_reads(with_sick[victim.name, Access.READ])
        self._clients.stop()
        for undo in undo_steps:
            undo()
        system.nemesis.heal_node(victim.name)
        self._await_catch_up()

    def _think_max_us(self) -> Micros:
        """Return the clients' longest pause. To save events, most runs begin with little load."""
        remaining_us = self._busy_from - self.scheduler.now
        if self._victim.is_leader or self.scenario.option("is_always_busy"):
            remaining_us = 0
        return max(3 * self._sync_us, min(remaining_us, _RELAXED_THINK_US))

    # --- Speeds and faults ---

    def _draw_speeds(self, rng: Random, machine: ServerMachine) -> Callable[[], None]:
        """Give a node healthy speeds of its own. Return the function that restores its links."""
        assert machine.disk_queue is not None, "all nodes run"
        machine.disk_queue.timing = DiskTiming(
            sync_least_us=int(self._sync_us * rng.uniform(1, 1.3)),
            sync_tail_us=self._sync_us // rng.choice((10, 30)),
        )
        machine.entry_us = rng.choice((0, 0, 200))
        links = [(machine.name, name) for name in self.system.node_names if name != machine.name]
        return self.system.nemesis.slow_links(links, rng.randint(1, 4))

    def _sicken(self, rng: Random, sicknesses: Sequence[Sickness], for_us: Micros) -> None:
        """Inject the faults of each sickness, with a newly drawn severity."""
        machines, nemesis = self.system.cluster.machines, self.system.nemesis
        index, inject = machines.index(self._victim), nemesis.log_and_inject
        ends = [1 << index, (1 << len(machines)) - 1 - (1 << index)]
        rng.shuffle(ends)
        for_us -= 1  # the end of this fault must not undo the next one
        for sickness in sicknesses:
            match sickness:
                case Sickness.SLOW_DISK:
                    delay_us = int(self._sick_sync_us * rng.uniform(0.8, 1)) - self._sync_us
                    inject(faults.SlowDisk(index, delay_us, for_us))
                case Sickness.THROTTLED_DISK:
                    stall = faults.StallDisk(index, rng.choice((500, 800)) * MS)
                    for after_us in range(0, for_us, SECOND):
                        nemesis.after(after_us, inject, stall)
                case Sickness.STALLED_DISK:
                    inject(faults.StallDisk(index, rng.choice((1_300 * MS, for_us))))
                case Sickness.FULL_DISK:
                    inject(faults.FillDisk(index, for_us, including_reserve=not rng.randrange(2)))
                case Sickness.SLOW_LINKS:
                    inject(faults.SlowLinks(ends[0], ends[1], rng.choice((20, 200)), for_us))
                case Sickness.THROTTLED_LINKS:
                    inject(faults.ThrottleLinks(ends[0], ends[1], rng.choice((100, 3_000)), for_us))
                case Sickness.SLOW_PROCESSOR:
                    inject(faults.SlowDown(index, rng.choice((2, 10, 50)) * MS, for_us))
                case _:
                    assert_never(sickness)

    def _keep_down(self, for_us: Micros) -> None:
        """Stop the victim for a while, so that it must catch up while it is sick."""
        system, victim = self.system, self._victim
        system.nemesis.crash(victim.name)
        system.run_for(for_us)
        system.nemesis.start(victim.name)
        system.run_until(lambda: victim.is_active, f"{victim.name} does not start")
        self._clients.start_at(victim)

    def _measure_without_victim(self) -> Latencies:
        system = self.system
        system.nemesis.crash(self._victim.name, with_power=False)
        system.run_until(lambda: bool(system.leaders()), "no leader is elected")
        system.run_for(10 * self._sync_us)
        return self._clients.measure(self._measured_us)

    def _await_catch_up(self) -> None:
        self.system.run_until(lambda: self.system.are_nodes_caught_up, "the nodes do not converge")

    # --- Judging ---

    def _check_rates(
        self, with_sick: Latencies, with_dead: Latencies, description: str, *, is_excused: bool
    ) -> None:
        name = self._victim.name
        healthy = [each for each in self.system.node_names if each != name]
        fault = f"{name} has {description}"
        rates = find_slowed_rate(self.journal, healthy, with_sick, with_dead, fault)
        if rates is not None and not is_excused:
            raise PropertyViolated(SICK_NODE_IS_HARMLESS, rates, node=name)

    def _check_reads(self, latencies: Sequence[Micros]) -> None:
        name, median_us = self._victim.name, median_low(latencies or [self._measured_us])
        if median_us > _SYNCS_PER_READ_MAX * self._sick_sync_us:
            problem = (
                f"{name} syncs in {format_duration(self._sick_sync_us)}, but half of its reads take"
                f" {format_duration(median_us)} or more"
            )
            raise PropertyViolated(SLOW_DISK_HAS_NO_QUEUE, problem, node=name)
