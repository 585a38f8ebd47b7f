"""The injection of the values of `leto_sim.faults` into hosts, and the faults of their network.

Each injected fault ends by itself after its duration. `heal` ends them all at once.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final, NamedTuple, Protocol

import attrs

from leto.raft.types import Micros
from leto_sim import faults
from leto_sim.hosts.crash_points import at_random_call
from leto_sim.hosts.host import Host
from leto_sim.hosts.journal import HostJournal
from leto_sim.hosts.network.base import Network
from leto_sim.world.time import MS, SECOND

NETWORK: Final = "network"
"""The source of the journal's entries about links."""

_CRASH_POINT_PROBABILITY: Final = 2 / 3
_CRASH_POINT_TIMEOUT_US: Final = SECOND
_SHORT_WRITE_PROBABILITY: Final = 0.5
_SYSTEM: Final = "simulated hosts"


class Machine(Protocol):
    """One end of a link: a host, or a simulated server."""

    @property
    def name(self) -> str: ...

    @property
    def address(self) -> str: ...


class Server(NamedTuple):
    """A machine that is not a host."""

    name: str
    address: str


@attrs.define(eq=False)
class Injector:
    """The faults of one world.

    Attributes:
        hosts: The world's hosts, which a fault's `victim`, `left` and `right` refer to by position.
        servers: The other machines, from which a partition cuts the `left` hosts off too.
        uses_crash_points: Whether random crashes may wait for a crash point.
    """

    hosts: Sequence[Host]
    _network: Network
    _journal: HostJournal
    uses_crash_points: bool
    servers: Sequence[Server] = ()
    _epoch: int = 0  # `heal` increments it, which cancels all that is scheduled

    def schedule(self, delay_us: Micros, action: Callable[[], None]) -> None:
        """Schedule `action` after a delay. It is skipped if `heal` is called in the meantime."""
        self._network.scheduler.after(delay_us, self._unless_healed, self._epoch, action)

    def _unless_healed(self, epoch: int, action: Callable[[], None]) -> None:
        if epoch == self._epoch:
            action()

    def heal(self) -> None:
        """Cancel the faults that are waiting, undo those in effect, and restart killed programs."""
        self._epoch += 1
        if self._network.streams.cut_links:
            self._network.streams.heal()
            self._journal.record(NETWORK, "restores all links")
        self._stop_losing_packets()
        for host in self.hosts:
            host.crash_points.pending = None
            host.repair_disk()
            host.resume()
            host.restart()

    # --- Faults as values ---

    def inject(
        self, fault: object, rng: Random | None = None, on_hit: Callable[[], None] = lambda: None
    ) -> None:
        """Inject a fault, and schedule the recovery from it.

        Args:
            fault: A value of `leto_sim.faults`.
            rng: For a random fault, the source of its details, such as its crash point.
            on_hit: Called if and when the fault has an effect.

        Raises:
            UnsupportedFault: Hosts cannot have this fault.
        """
        match fault:
            case faults.Kill() | faults.CutPower() | faults.CutPowerWhileSaving():
                self._inject_crash(fault, self._victim_of(fault), rng, on_hit)
                return
            case faults.Pause():
                host = self._victim_of(fault)
                if not host.is_running:
                    return
                self.schedule(fault.for_us, host.resume)
                host.pause()
            case faults.CutAllPower():
                for victim in range(len(self.hosts)):
                    self.inject(faults.CutPower(victim, fault.down_us))
            case faults.JumpClock():
                self._victim_of(fault).jump_clock(fault.by_ms * MS / SECOND)
            case faults.FillDisk() | faults.FailDisk() | faults.StallDisk() | faults.SlowDisk():
                self._inject_disk_fault(fault, self._victim_of(fault), rng)
            case _:
                if not self._inject_network_fault(fault):
                    return
        on_hit()

    def _victim_of(self, fault: faults.OnNode) -> Host:
        if fault.victim < 0 or not self.hosts:  # a role, such as the leader
            raise faults.UnsupportedFault(fault, f"{_SYSTEM}, unless the victim is a host's number")
        return self.hosts[fault.victim % len(self.hosts)]

    def _inject_crash(
        self, fault: faults.EndsProcess, host: Host, rng: Random | None, on_hit: Callable[[], None]
    ) -> None:
        """Kill a process or cut the power: now, during the next sync, or at a crash point."""

        def crash() -> None:
            if host.is_running or not isinstance(fault, faults.Kill):
                on_hit()
            self.schedule(fault.down_us, host.restart)
            if isinstance(fault, faults.Kill):
                host.kill()
            else:
                host.cut_power(seed=loss_seed)

        loss_seed, points = None if rng is None else rng.getrandbits(64), host.crash_points
        can_wait = self.uses_crash_points and host.disk is not None and points.pending is None
        if isinstance(fault, faults.CutPowerWhileSaving):
            if host.disk is None:
                raise faults.UnsupportedFault(fault, "programs without a simulated disk")
            host.disk.on_next_sync = partial(self._unless_healed, self._epoch, crash)
        elif rng is not None and can_wait and rng.random() < _CRASH_POINT_PROBABILITY:
            host.crash_at_call(at_random_call(rng), crash)
            self.schedule(
                _CRASH_POINT_TIMEOUT_US, partial(_stop_waiting, host, points.pending, crash)
            )
        else:
            crash()

    def _inject_disk_fault(self, fault: faults.OnNode, host: Host, rng: Random | None) -> None:
        match fault:
            case faults.FillDisk():
                is_short = rng is not None and rng.random() < _SHORT_WRITE_PROBABILITY
                host.fill_disk(short_write=is_short)
                self.schedule(fault.for_us, host.repair_disk)
            case faults.FailDisk():
                host.fail_disk()
                self.schedule(fault.down_us, host.repair_disk)
            case faults.StallDisk():
                host.stall_disk()
                self.schedule(fault.for_us, host.repair_disk)
            case faults.SlowDisk():
                host.slow_disk(fault.delay_us / SECOND)
                self.schedule(fault.for_us, partial(host.slow_disk, 0))

    def _inject_network_fault(self, fault: object) -> bool:
        """Inject a fault of the links, and return False if it affects none."""
        match fault:
            case faults.CutLinks():
                left, right = self._hosts_in(fault.left), self._hosts_in(fault.right)
                return self._cut(left, [*right, *self.servers], fault.one_way, fault.for_us)
            case faults.Isolate():
                host = self._victim_of(fault)
                one_way = fault.direction is not faults.Direction.BOTH
                if fault.direction is faults.Direction.TO_IT:
                    return self._cut(self.peers_of(host), [host], one_way, fault.for_us)
                return self._cut([host], self.peers_of(host), one_way, fault.for_us)
            case faults.DegradeNetwork():
                self.lose_packets(fault.loss, fault.duplication)
                self.schedule(fault.for_us, self._stop_losing_packets)
                return True
            case faults.ResetConnections():
                host = self._victim_of(fault)
                for peer in self.peers_of(host):
                    self._network.streams.reset(host.address, peer.address)
                if self.peers_of(host):
                    self._journal.record(host.name, "loses its connections to other hosts")
                return bool(self.peers_of(host))
            case _:
                raise faults.UnsupportedFault(fault, _SYSTEM)

    def _cut(
        self,
        sources: Sequence[Machine],
        targets: Sequence[Machine],
        one_way: bool,  # noqa: FBT001
        for_us: Micros,
    ) -> bool:
        self.schedule(for_us, self.partition(sources, targets, one_way=one_way))
        return bool(sources and targets)

    def _hosts_in(self, mask: int) -> list[Host]:
        return [host for position, host in enumerate(self.hosts) if mask >> position & 1]

    # --- The network ---

    def peers_of(self, host: Host) -> list[Machine]:
        return [*(peer for peer in self.hosts if peer is not host), *self.servers]

    def partition(
        self, side: Sequence[Machine], other_side: Sequence[Machine], *, one_way: bool = False
    ) -> Callable[[], None]:
        """Cut the links between two groups, and return a function that restores them."""
        links = [(source.address, target.address) for source in side for target in other_side]
        links += [] if one_way else [(target, source) for source, target in links]
        names = (" ".join(sorted(host.name for host in group)) for group in (side, other_side))
        sides = (" to " if one_way else " and ").join(names)
        text = f"the links from {sides}" if one_way else f"the links between {sides}"
        streams = self._network.streams

        def change(apply: Callable[[Sequence[tuple[str, str]]], None], verb: str) -> None:
            if links:
                apply(links)
                self._journal.record(NETWORK, f"{verb} {text}")

        change(streams.cut, "cuts")
        return lambda: change(streams.restore, "restores")

    def lose_packets(self, probability: float, duplication: float = 0.0) -> None:
        """Lose and duplicate datagrams, and delay TCP by retransmissions."""
        network = self._network
        network.loss, network.duplication = probability, duplication
        network.streams.conditions = attrs.evolve(
            network.streams.conditions, slow_chance=probability
        )
        text = f"loses {probability:.0%} of packets" if probability else "stops losing packets"
        self._journal.record(NETWORK, text)

    def _stop_losing_packets(self) -> None:
        if self._network.loss or self._network.duplication:
            self.lose_packets(0)


def _stop_waiting(host: Host, pending: object, crash: Callable[[], None]) -> None:
    """Crash now, if the crash `pending` has not found its crash point in time."""
    if host.crash_points.pending is pending:
        host.crash_points.pending = None
        crash()
