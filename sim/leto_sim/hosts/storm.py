"""Storms: periods of a simulated run in which random faults are injected.

A storm plans all its faults when it begins, and numbers them. Each fault ends by itself and has its
own random numbers, so shrinking can leave one out without changing the others.
"""

# ruff: noqa: SLF001 - `Host` keeps the methods for storms out of the API for tests

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final

import attrs

from leto.raft.types import Micros
from leto_sim.hosts.host import Host
from leto_sim.server_level.network import StreamConditions
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS

if TYPE_CHECKING:
    from leto_sim.hosts.world import HostWorld

FAULTS: Final = (
    "kill",
    "power",
    "power_in_sync",
    "power_everywhere",
    "pause",
    "partition",
    "packet_loss",
    "full_disk",
    "failing_disk",
    "slow_disk",
)
"""The names of the faults that a storm can inject."""

_DOWNTIME_MAX_US: Final = 1_500 * MS
_DURATION_MAX_US: Final = 3_500 * MS
_SYNC_DELAY_RANGE_S: Final = (0.005, 0.05)
_LOSS_MAX: Final = 0.25
_DUPLICATION_MAX: Final = 0.1
_ONE_WAY_PROBABILITY: Final = 0.25


@attrs.frozen
class Selection:
    """The part of a seed's faults that a run injects.

    Attributes:
        faults: The numbers of the storms' faults to inject; None for all.
        spared: The hosts and paths at which a power loss loses nothing.
    """

    faults: frozenset[int] | None = None
    spared: frozenset[tuple[str, str]] = frozenset()


class Storms:
    """The scheduler of all storms (periods of random faults) in one run.

    Attributes:
        injected: The name of each fault that has been injected, by its number.
        storm_count: The number of storms that have begun.
        active_count: The number of storms that have not ended.
    """

    def __init__(self, world: "HostWorld") -> None:
        self.injected: dict[int, str] = {}
        self.active_count = 0
        self._world = world
        self._scheduler, self._network = world.kernel.scheduler, world.kernel.network
        self.storm_count = self._planned_count = 0
        self._epoch = 0  # `cancel` increments it, which voids all that is scheduled

    @property
    def counts(self) -> Counter[str]:
        """How often each kind of fault has been injected."""
        return Counter(self.injected.values())

    def begin(
        self, for_us: Micros, faults: Sequence[str], hosts: Sequence[Host], every_us: Micros
    ) -> None:
        """Schedule random `faults` on `hosts` for `for_us`, one per `every_us` on average.

        Faults that shrinking has deselected keep their numbers, but are not injected.
        """
        self.storm_count += 1
        self.active_count += 1
        rng, selected_fault_ids = (
            stream(self._world.seed, self.storm_count),
            self._world.selection.faults,
        )
        delay_us = rng.randint(1, every_us)
        while faults and hosts and delay_us < for_us:
            self._planned_count += 1
            inject = partial(self._inject, self._planned_count, rng.choice(faults), hosts)
            if selected_fault_ids is None or self._planned_count in selected_fault_ids:
                self._schedule_after(delay_us, inject)
            delay_us += rng.randint(1, 2 * every_us)
        self._schedule_after(for_us, self._end_storm)

    def cancel(self) -> None:
        """Drop all faults that are planned, and the ends of those that have begun."""
        self._epoch += 1
        self.active_count = 0

    def _end_storm(self) -> None:
        """End one storm, and heal all faults if no other storm is active."""
        self.active_count -= 1
        if not self.active_count:
            self._world.heal()

    def _schedule_after(self, delay_us: Micros, action: Callable[[], None]) -> None:
        """Schedule `action` after a delay. It is skipped if `cancel` is called in the meantime."""
        self._scheduler.after(delay_us, self._unless_cancelled, self._epoch, action)

    def _unless_cancelled(self, epoch: int, action: Callable[[], None]) -> None:
        """Run `action`, unless `cancel` has incremented the epoch since it was scheduled."""
        if epoch == self._epoch:
            action()

    def _inject(self, fault_id: int, fault_name: str, hosts: Sequence[Host]) -> None:
        """Inject the named fault into random `hosts`, and schedule the recovery from it.

        `fault_id` seeds its random choices. `power_in_sync` cuts the power during the host's next
        disk sync, and `power_everywhere` cuts it on all `hosts` at once.
        """
        self.injected[fault_id] = fault_name
        rng = stream(self._world.seed, "fault", fault_id)
        host, duration_us = rng.choice(hosts), rng.randrange(_DURATION_MAX_US)
        match fault_name:
            case "kill":
                host.kill()
                self._schedule_after(rng.randrange(_DOWNTIME_MAX_US), host._restart)
            case "power":
                self._cut_power([host], rng)
            case "power_in_sync":
                cut = partial(self._cut_power, [host], rng)
                host._disk.on_next_sync = partial(self._unless_cancelled, self._epoch, cut)
            case "power_everywhere":
                self._cut_power(hosts, rng)
            case "pause":
                host.pause()
                self._schedule_after(duration_us, host.resume)
            case "partition":
                self._schedule_after(duration_us, self._partition(hosts, rng))
            case "packet_loss":
                self._lose_packets(host, rng)
                self._schedule_after(duration_us, self._stop_losing_packets)
            case "slow_disk":
                host.slow_disk(rng.uniform(*_SYNC_DELAY_RANGE_S))
                self._schedule_after(duration_us, partial(host.slow_disk, 0))
            case _:
                host.fill_disk() if fault_name == "full_disk" else host.break_disk()
                self._schedule_after(duration_us, host.repair_disk)

    def _cut_power(self, hosts: Collection[Host], rng: Random) -> None:
        """Cut the power of each host, and schedule its restart after a random downtime."""
        for host in hosts:
            host._cut_power(rng.getrandbits(64))
            self._schedule_after(rng.randrange(_DOWNTIME_MAX_US), host._restart)

    def _partition(self, hosts: Sequence[Host], rng: Random) -> Callable[[], None]:
        """Cut up to half of the hosts off from the others; return the function that undoes it."""
        side = rng.sample(hosts, rng.randint(1, max(1, len(hosts) // 2)))
        others = [host for host in self._world.hosts if host not in side]
        if rng.random() >= _ONE_WAY_PROBABILITY:
            return self._world.partition(side, others)
        sources, targets = rng.sample([side, others], 2)
        return self._world.partition(sources, targets, one_way=True)

    def _lose_packets(self, host: Host, rng: Random) -> None:
        """Make the whole network lossy, and reset the connections of `host` to a random host."""
        self._world.lose_packets(rng.uniform(0, _LOSS_MAX), rng.uniform(0, _DUPLICATION_MAX))
        peer = rng.choice(self._world.hosts)
        if peer is not host:
            self._network.streams.reset(host.address, peer.address)
            self._world.journal.record(host.name, f"loses its connections to {peer.name}")

    def _stop_losing_packets(self) -> None:
        """Make the network reliable again, unless it already is."""
        if self._network.streams.conditions != StreamConditions():
            self._world.lose_packets(0)
