"""Storms: periods of a simulated run in which random faults are injected.

A storm plans all its faults when it begins, and numbers them. Each fault ends by itself and has its
own random numbers, so shrinking can leave one out without changing the others.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final, TypeAlias

import attrs

from leto.raft.types import Micros
from leto_sim import faults
from leto_sim.hosts.host import Host
from leto_sim.hosts.injection import Injector
from leto_sim.world.randomness import stream
from leto_sim.world.time import MS

_DOWNTIME_MAX_US: Final = 1_500 * MS
_DURATION_MAX_US: Final = 3_500 * MS
_SYNC_DELAY_RANGE_US: Final = (5 * MS, 50 * MS)
_CLOCK_JUMP_MAX_MS: Final = 3_600_000
_LOSS_MAX: Final = 0.25
_DUPLICATION_MAX: Final = 0.1
_ONE_WAY_PROBABILITY: Final = 0.25
_RESET_PROBABILITY: Final = 0.5  # that packet loss also resets a host's connections


@attrs.define
class _Choices:
    """The random parameters of one fault.

    Attributes:
        victims: The positions of the hosts that the storm may hit.
        host_count: The number of hosts in the world.
    """

    rng: Random
    victims: Sequence[int]
    host_count: int

    def victim(self) -> int:
        return self.rng.choice(self.victims)

    def downtime_us(self) -> Micros:
        return self.rng.randrange(_DOWNTIME_MAX_US)

    def duration_us(self) -> Micros:
        return self.rng.randrange(_DURATION_MAX_US)

    def partition(self) -> faults.CutLinks:
        """Cut up to half of the victims off from all other hosts, sometimes in one direction."""
        side = self.rng.sample(self.victims, self.rng.randint(1, max(1, len(self.victims) // 2)))
        masks = [sum(1 << victim for victim in side)]
        masks.append((1 << self.host_count) - 1 - masks[0])
        one_way = self.rng.random() < _ONE_WAY_PROBABILITY
        if one_way and masks[1]:
            self.rng.shuffle(masks)
        return faults.CutLinks(masks[0], masks[1], one_way, self.duration_us())

    def packet_loss(self) -> list[faults.AnyFault]:
        loss, duplication = self.rng.uniform(0, _LOSS_MAX), self.rng.uniform(0, _DUPLICATION_MAX)
        resets = [faults.ResetConnections(self.victim())] * (self.rng.random() < _RESET_PROBABILITY)
        return [faults.DegradeNetwork(loss, duplication, 0, self.duration_us()), *resets]

    def clock_jump_ms(self) -> int:
        return self.rng.choice((-1, 1)) * int(_CLOCK_JUMP_MAX_MS ** self.rng.random())


_Draw: TypeAlias = Callable[[_Choices], Sequence[faults.AnyFault]]


@attrs.frozen
class _Kind:
    """A kind of fault in storms.

    Attributes:
        name: Its name in `FAULTS` and in reports.
        fault: Its class, whose `fault_name` is accepted too.
        draw: Returns the values to inject.
        is_default: Whether storms inject it unless the test lists the faults.
    """

    name: str
    fault: type
    draw: _Draw
    needs_disk: bool = False
    is_default: bool = True


def _crash(name: str, cls: type[faults.EndsProcess], *, needs_disk: bool = False) -> _Kind:
    return _Kind(name, cls, lambda c: [cls(c.victim(), c.downtime_us())], needs_disk)  # type: ignore[list-item]


def _disk_fault(name: str, cls: Callable[[int, Micros], faults.AnyFault]) -> _Kind:
    return _Kind(name, cls, lambda c: [cls(c.victim(), c.duration_us())], needs_disk=True)  # type: ignore[arg-type]


_KINDS: Final = (
    _crash("kill", faults.Kill),
    _crash("power", faults.CutPower),
    _crash("power_in_sync", faults.CutPowerWhileSaving, needs_disk=True),
    _Kind(
        "power_everywhere",
        faults.CutAllPower,
        lambda c: [faults.CutPower(victim, c.downtime_us()) for victim in c.victims],
    ),
    _Kind("pause", faults.Pause, lambda c: [faults.Pause(c.victim(), c.duration_us())]),
    _Kind("partition", faults.CutLinks, lambda c: [c.partition()]),
    _Kind("packet_loss", faults.DegradeNetwork, _Choices.packet_loss),
    _disk_fault("full_disk", faults.FillDisk),
    _disk_fault("failing_disk", faults.FailDisk),
    _disk_fault("stall_disk", faults.StallDisk),
    _Kind(
        "slow_disk",
        faults.SlowDisk,
        lambda c: [
            faults.SlowDisk(c.victim(), c.rng.randint(*_SYNC_DELAY_RANGE_US), c.duration_us())
        ],
        needs_disk=True,
    ),
    _Kind(  # many correct programs rely on clocks that are synchronized
        "jump_clock",
        faults.JumpClock,
        lambda c: [faults.JumpClock(c.victim(), c.clock_jump_ms())],
        is_default=False,
    ),
)
_KINDS_BY_NAME: Final = {kind.name: kind for kind in _KINDS} | {
    faults.fault_name(kind.fault): kind for kind in _KINDS
}

FAULTS: Final = tuple(kind.name for kind in _KINDS if kind.is_default)
"""The names of the faults that a storm injects by default."""


class Storms:
    """The scheduler of all storms in one run.

    Args:
        injector: Injects the faults.
        seed: The seed of the run.
        selected: The numbers of the faults to inject; None for all.

    Attributes:
        injected: The numbers of the faults that have been injected.
        counts: How often each kind of fault has had an effect.
        storm_count: The number of storms that have begun.
        active_count: The number of storms that have not ended.
    """

    def __init__(self, injector: Injector, seed: int, selected: frozenset[int] | None) -> None:
        self.injected: list[int] = []
        self.counts = Counter[str]()
        self.storm_count = self.active_count = 0
        self._injector, self._seed, self._selected = injector, seed, selected
        self._planned_count = 0

    def begin(
        self, for_us: Micros, fault_names: Sequence[str], hosts: Sequence[Host], every_us: Micros
    ) -> None:
        """Schedule random faults on `hosts` for `for_us`, one per `every_us` on average.

        Raises:
            ValueError: A fault's name is unknown.
        """
        if unknown := [name for name in fault_names if name not in _KINDS_BY_NAME]:
            known = ", ".join(kind.name for kind in _KINDS)
            raise ValueError(f"unknown fault {unknown[0]!r}; the faults are {known}")
        has_disks = all(host.disk for host in hosts)
        kinds = sorted(map(_KINDS_BY_NAME.__getitem__, fault_names), key=lambda kind: kind.name)
        kinds = [kind for kind in kinds if has_disks or not kind.needs_disk]
        victims = [self._injector.hosts.index(host) for host in hosts]
        self.storm_count += 1
        self.active_count += 1
        rng = stream(self._seed, self.storm_count)
        delay_us = rng.randint(1, every_us)
        while kinds and hosts and delay_us < for_us:
            self._planned_count += 1
            inject = partial(self._inject, self._planned_count, rng.choice(kinds), victims)
            if self._selected is None or self._planned_count in self._selected:
                self._injector.schedule(delay_us, inject)
            delay_us += rng.randint(1, 2 * every_us)
        self._injector.schedule(for_us, self._end_storm)

    def end_all(self) -> None:
        """End all storms and faults."""
        self.active_count = 0
        self._injector.heal()

    def _end_storm(self) -> None:
        """End one storm, and heal all faults if no other storm is active."""
        self.active_count -= 1
        if not self.active_count:
            self.end_all()

    def _inject(self, number: int, kind: _Kind, victims: Sequence[int]) -> None:
        self.injected.append(number)
        rng = stream(self._seed, "fault", number)
        first, *others = kind.draw(_Choices(rng, victims, len(self._injector.hosts)))
        is_simultaneous = kind.fault is faults.CutAllPower  # so none waits for a crash point
        self._injector.inject(
            first, None if is_simultaneous else rng, lambda: self.counts.update([kind.name])
        )
        for fault in others:
            self._injector.inject(fault)
