"""The steps that the walks over cores and over servers share.

Each step makes one request or injects one fault, and then lets the cluster run for some turns. A
*turn* is a node's reaction to its input, and its *signature* says what kind of reaction that was. A
step most likely ends after a turn whose signature this walk has seldom seen, and the next fault
most likely hits the node that took that turn. So faults strike in the short windows where the bugs
are.
"""

from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, Hashable
from random import Random
from typing import ClassVar, Final

from leto.raft.types import Micros
from leto_sim import faults
from leto_sim.runs.cluster_system import ClusterSystem
from leto_sim.runs.system_under_test import SystemUnderTest
from leto_sim.runs.walk import Walk, action
from leto_sim.runs.walk_scenario import Step, WalkScenario
from leto_sim.world.time import MS

HEARTBEAT_US: Final = 50 * MS


class ClusterWalk(Walk):
    """The base class of walks over a cluster, with the faults that every cluster can have.

    Attributes:
        turns_per_step_max: The most turns after a step's action.
        stop_chances: A step ends after a turn with the first probability, plus the second divided
            by the number of turns that have had its signature.
        duration_heartbeats: The candidates for the longest duration of a fault.
    """

    system: ClusterSystem
    has_cluster = True
    turns_per_step_max: ClassVar[int]
    stop_chances: ClassVar[tuple[float, float]]
    duration_heartbeats: ClassVar[tuple[int, ...]]

    def __init__(self, scenario: WalkScenario, system: SystemUnderTest, *, traced: bool) -> None:
        super().__init__(scenario, system, traced=traced)
        self._nemesis = self.system.nemesis
        self._is_fault_free = bool(scenario.option("is_calm"))
        self._signature_counts = Counter[Hashable]()

    @abstractmethod
    def _run_next_turn(self) -> Hashable:
        """Run until some node has taken a turn, if one does soon. Return the turn's signature."""

    @abstractmethod
    def _choose_victim_index(self, rng: Random) -> int:
        """Choose the node that took the last turn, a leader, or any node."""

    def take(self, step: Step, rng: Random) -> None:
        """Perform the step's action, and then run the cluster for a random number of turns."""
        super().take(step, rng)
        stop_factor, (always, when_rare) = rng.choice((0, 0.2, 0.5, 1, 1)), self.stop_chances
        counts = self._signature_counts
        for _ in range(self.turns_per_step_max if stop_factor else 0):
            signature = self._run_next_turn()
            count = counts[signature] = counts.get(signature, 0) + 1
            if rng.random() < stop_factor * (always + when_rare / count):
                return

    def _wait_until(self, is_reached: Callable[[], bool], turns_max: int = 0) -> None:
        """Run the cluster until the condition holds, but only for a bounded number of turns."""
        for _ in range(turns_max or self.turns_per_step_max):
            if is_reached():
                return
            self._run_next_turn()

    def _inject_fault(self, fault: faults.AnyFault) -> None:
        """Log and inject a fault, unless the walk has no faults."""
        if not self._is_fault_free:
            self._nemesis.log_and_inject(fault)

    def _inject_at_victim(
        self, rng: Random, fault: Callable[..., faults.AnyFault], *fields: object
    ) -> None:
        """Inject `fault(index of a random node, *fields)`."""
        self._inject_fault(fault(self._choose_victim_index(rng), *fields))

    def _draw_duration_us(self, rng: Random) -> Micros:
        """Draw the duration of a fault: from a few messages to a few elections."""
        return 1 + rng.randrange(rng.choice(self.duration_heartbeats) * HEARTBEAT_US)

    def _draw_downtime_us(self, rng: Random) -> Micros:
        """Draw how long a node stays down: an immediate restart, or a fault's usual duration."""
        return rng.choice((1, self._draw_duration_us(rng)))

    def _draw_sides(self, rng: Random) -> tuple[int, int]:
        """Draw the two sides of a network fault, as bit masks of node indexes, in random order.

        One side is a single node, and the other is all or some of the rest.
        """
        count, victim_mask = len(self._nemesis.machines), 1 << self._choose_victim_index(rng)
        all_mask = (1 << count) - 1
        others_mask = all_mask & ~victim_mask & rng.choice((all_mask, rng.getrandbits(count)))
        return (victim_mask, others_mask) if rng.randrange(2) else (others_mask, victim_mask)

    @action(share=0.6, weight=1.5)
    def wait(self, rng: Random) -> None:
        """Let the cluster run for a random duration, but for a bounded number of turns."""
        until = self.scheduler.now + self._draw_duration_us(rng)
        self._wait_until(lambda: self.scheduler.now >= until, 2 * self.turns_per_step_max)

    @action(share=0.5)
    def crash(self, rng: Random) -> None:
        """Kill a random node's process or cut its power. It restarts later."""
        fault = rng.choice((faults.Kill, faults.CutPower))
        self._inject_at_victim(rng, fault, self._draw_downtime_us(rng))

    @action(share=0.1, weight=0.3)
    def cut_all_power(self, rng: Random) -> None:
        self._inject_fault(faults.CutAllPower(self._draw_downtime_us(rng)))

    @action(share=0.2)
    def pause(self, rng: Random) -> None:
        self._inject_at_victim(rng, faults.Pause, self._draw_duration_us(rng))

    @action(share=0.15)
    def slow_down(self, rng: Random) -> None:
        event_us = rng.choice((MS, 10 * MS))
        self._inject_at_victim(rng, faults.SlowDown, event_us, self._draw_duration_us(rng))

    @action(share=0.6, weight=1.5)
    def cut_links(self, rng: Random) -> None:
        """Partition one node from some others, sometimes in one direction only."""
        sides, is_one_way = self._draw_sides(rng), not rng.randrange(3)
        self._inject_fault(faults.CutLinks(*sides, is_one_way, self._draw_duration_us(rng)))

    @action(share=0.3)
    def stall_links(self, rng: Random) -> None:
        """Hold back all traffic between one node and some others."""
        self._inject_fault(faults.ClogLinks(*self._draw_sides(rng), self._draw_duration_us(rng)))

    @action(share=0.25)
    def slow_links(self, rng: Random) -> None:
        """Delay the traffic of some links. Where messages can overtake others, later ones do."""
        factor = 1 + self._draw_duration_us(rng) // MS
        for_us = rng.choice((rng.randrange(HEARTBEAT_US), self._draw_duration_us(rng)))
        self._inject_fault(faults.SlowLinks(*self._draw_sides(rng), factor, for_us))

    @action(share=0.4)
    def stall_disk(self, rng: Random) -> None:
        self._inject_at_victim(rng, faults.StallDisk, self._draw_duration_us(rng))

    @action(share=0.2)
    def fill_disk(self, rng: Random) -> None:
        for_us, including_reserve = self._draw_duration_us(rng), bool(rng.randrange(2))
        self._inject_at_victim(rng, faults.FillDisk, for_us, including_reserve)

    @action(share=0.1, weight=0.5)
    def fail_disk(self, rng: Random) -> None:
        """Make a random node's next disk sync fail, or the reads of its next start."""
        if rng.randrange(2):
            self._inject_at_victim(rng, faults.FailDisk, self._draw_downtime_us(rng))
        else:
            self._inject_at_victim(rng, faults.FailReads, 1)
