"""The injection of the values of `leto_sim.faults` into hosts, now or at a random point.

Each injected fault ends by itself after its duration. `heal` ends them all at once.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random
from typing import Final

import attrs

from leto.raft.types import Micros
from leto_sim import faults
from leto_sim.hosts.crash_points import RareCallRule, after_calls, at_random_call
from leto_sim.hosts.host import Host
from leto_sim.hosts.journal import HostJournal
from leto_sim.hosts.links import HostLinks
from leto_sim.hosts.points import Point
from leto_sim.hosts.process import Kernel
from leto_sim.hosts.supervisor import POINT_TIMEOUT_US, HostProcess, wait_for_effect
from leto_sim.hosts.threads import TURN_US, injecting_fault
from leto_sim.nemesis.interpreter import FaultInterpreter, Link, Undo, select_by_mask
from leto_sim.world.randomness import Draws
from leto_sim.world.time import MS, SECOND

_POINT_PROBABILITY: Final = 2 / 3
_SEND_PROBABILITY: Final = 1 / 3  # that a waiting partition begins at a send which it affects
_SHORT_WRITE_PROBABILITY: Final = 0.5
_RARE_CALL_SEED_INTERVAL: Final = 4  # with every fourth seed, crashes wait for rare calls
_RARE_CALL_TIMEOUT_US: Final = 120 * SECOND
_SYSTEM: Final = "simulated hosts"


@attrs.define(eq=False)
class Injector:
    """The faults of one world.

    Attributes:
        hosts: The world's hosts, which a fault's `victim`, `left` and `right` refer to by position.
        uses_points: Whether random faults may wait for a point.
        slowed: The hosts that a fault has slowed down.
        faulty_until_us: When the last of the faults in effect will end.
        awaits_rare_call: Whether a fault is waiting for one. Other faults might prevent that call.
        rare_call_attempts: The number of faults that have waited for one.
    """

    hosts: Sequence[Host]
    kernel: Kernel
    links: HostLinks
    journal: HostJournal
    uses_points: bool
    slowed: list[Host] = attrs.Factory(list)
    faulty_until_us: Micros = 0
    awaits_rare_call: bool = False
    rare_call_attempts: int = 0
    _epoch: int = 0  # `heal` increments it, which cancels all that is scheduled

    def schedule(self, delay_us: Micros, action: Callable[[], None]) -> None:
        """Schedule `action` after a delay. It is skipped if `heal` is called in the meantime."""
        self.kernel.scheduler.after(delay_us, self.unless_healed(action))

    def unless_healed(self, action: Callable[..., None]) -> Callable[..., None]:
        """Return a function that calls `action`, but does nothing after the next `heal`."""
        epoch = self._epoch
        return lambda *arguments: action(*arguments) if epoch == self._epoch else None

    def heal(self) -> None:
        """Cancel the faults that are waiting, undo those in effect, and restart killed programs."""
        self._epoch += 1
        self.faulty_until_us, self.awaits_rare_call = 0, False
        self.links.heal()
        while self.slowed:
            self.slowed.pop().slow_down()
        for host in self.hosts:
            host.points.pending.clear()
            host.repair_disk()
            host.resume()
            host.restart()

    def inject(
        self,
        fault: object,
        rng: Random | None = None,
        on_begun: Callable[[bool], None] = lambda _has_effect: None,
        remaining_us: Micros = 0,
    ) -> None:
        """Inject a fault, and schedule the recovery from it.

        Args:
            fault: A value of `leto_sim.faults`.
            rng: For a random fault, the source of its details, such as its point.
            on_begun: Called when the fault begins, with whether it has had an effect.
            remaining_us: The rest of its storm, which limits a random fault's wait for a point.

        Raises:
            UnsupportedFault: Hosts cannot have this fault.
        """
        if not isinstance(fault, faults.HostFault):
            raise faults.UnsupportedFault(fault, _SYSTEM)
        victims = [fault.victim] if isinstance(fault, faults.OnNode) else []
        victims += fault.victims if isinstance(fault, faults.Swizzle) else ()
        if victims and (min(victims) < 0 or not self.hosts):  # a role, such as the leader
            raise faults.UnsupportedFault(fault, f"{_SYSTEM}, unless the victim is a host's number")
        with injecting_fault():
            _Injection(self, fault, rng, on_begun).start(remaining_us)

    def inject_after_calls(
        self,
        crash: faults.Kill | faults.CutPower,
        rng: Random,
        on_begun: Callable[[bool], None],
        call_count: int,
    ) -> None:
        """Inject a random crash like `inject`, but after this many effects of its victim."""
        with injecting_fault():
            _Injection(self, crash, rng, on_begun).start_after_calls(crash, call_count)


class _Injection(FaultInterpreter):
    """One fault, from its wait for a point to its end."""

    def __init__(
        self,
        injector: Injector,
        fault: faults.HostFault,
        rng: Random | None,
        on_begun: Callable[[bool], None],
    ) -> None:
        self._injector, self._fault, self._rng, self._on_begun = injector, fault, rng, on_begun
        self._links, self._hosts = injector.links, {host.name: host for host in injector.hosts}
        is_crash = isinstance(fault, faults.EndsProcess)
        self._loss_seed = rng.getrandbits(64) if rng is not None and is_crash else None
        self._process: HostProcess | None = None  # the only one that a kill or pause hits

    def start(self, remaining_us: Micros) -> None:
        """Begin the fault now, or let it wait for a point."""
        fault, rng, injector = self._fault, self._rng, self._injector
        if rng is None:
            self._begin(None)
            return
        is_crash = isinstance(fault, faults.Kill | faults.CutPower)
        timeout_us = POINT_TIMEOUT_US if is_crash else min(remaining_us // 2, POINT_TIMEOUT_US)
        can_wait = injector.uses_points and timeout_us and all(h.disk for h in injector.hosts)
        waits = can_wait and rng.random() < _POINT_PROBABILITY
        is_long = can_wait and injector.kernel.stalls.has_long_delays
        seeks_rare_call = (injector.kernel.seed + 1) % _RARE_CALL_SEED_INTERVAL == 0
        hosts, is_due = injector.hosts, None
        match fault:
            case faults.CutLinks() if is_long:
                self._cut_one_by_one(fault, rng, timeout_us)
                return
            case faults.Pause() if is_long and len(hosts) > 1 and rng.randrange(3):
                # It will wake up to a message that is long out of date.
                victim = self._victim_of(fault)
                sender = rng.choice([host for host in hosts if host is not victim])
                is_due = partial(_is_send, sender.name, victim.address)
            case faults.Kill() | faults.CutPower() if can_wait and seeks_rare_call:
                self._wait_for_rare_call(self._victim_of(fault), rng, remaining_us)
                return
            case faults.Kill() | faults.CutPower() | faults.Pause() if waits:
                hosts = [self._victim_of(fault)]
                is_due = partial(_follows_rule, at_random_call(rng))
            case faults.OnLinks(left, right) if waits:
                is_due = partial(self._is_due_at_send, self._links_between(left, right), rng)
        if is_due is None:
            self._begin(None)
        else:
            begin = injector.unless_healed(self._begin)
            wait_for_effect(injector.kernel, hosts, is_due, begin, timeout_us)

    def start_after_calls(self, crash: faults.OnNode, call_count: int) -> None:
        victims, begin = [self._victim_of(crash)], self._injector.unless_healed(self._begin)
        wait_for_effect(self._injector.kernel, victims, after_calls(call_count), begin)

    def _wait_for_rare_call(self, victim: Host, rng: Random, remaining_us: Micros) -> None:
        injector = self._injector

        def begin(point: Point | None) -> None:
            injector.awaits_rare_call = False
            self._begin(point)

        attempt = injector.kernel.seed // _RARE_CALL_SEED_INTERVAL + injector.rare_call_attempts
        injector.rare_call_attempts += 1
        injector.awaits_rare_call = True
        # Without a rare call, the crash still happens before the storm ends.
        timeout_us = min(remaining_us * 7 // 8, _RARE_CALL_TIMEOUT_US)
        rule, action = RareCallRule(rng, attempt), injector.unless_healed(begin)
        wait_for_effect(injector.kernel, [victim], rule, action, timeout_us)

    def _cut_one_by_one(self, fault: faults.CutLinks, rng: Random, timeout_us: Micros) -> None:
        """Cut each link at a send of its own, so that each delivers an old message afterwards."""
        injector, links = self._injector, self._links_between(fault.left, fault.right)
        intact = list(links)

        def cut(link: Link, point: Point | None) -> None:
            self._record_point(point)
            self._cut_links_for([link] if fault.one_way else [link, link[::-1]], fault.for_us)
            intact.remove(link)
            if len(intact) == len(links) - 1:
                self._on_begun(True)  # noqa: FBT003

        for link in links:
            sender, receiver = link if fault.one_way else rng.sample(link, 2)
            is_due = partial(_is_send, sender, self._links.addresses[receiver])
            begin = injector.unless_healed(partial(cut, link))
            wait_for_effect(injector.kernel, injector.hosts, is_due, begin, timeout_us)
        if not links:
            self._on_begun(False)  # noqa: FBT003

    def _record_point(self, point: Point | None) -> None:
        if point is not None:
            self._injector.journal.record(point.thread.process.name, f"is about to call {point}")

    def _is_due_at_send(self, links: Sequence[Link], rng: Random, point: Point) -> bool:
        addresses = self._links.addresses
        ends = {addresses[point.thread.process.name], point.peer}
        is_affected = any(ends == {addresses[one], addresses[other]} for one, other in links)
        return is_affected and rng.random() < _SEND_PROBABILITY

    def _begin(self, point: Point | None) -> None:
        fault, journal = self._fault, self._injector.journal
        self._record_point(point)
        if self._rng is not None and isinstance(fault, faults.Kill | faults.Pause):
            running = [one for one in self._victim_of(fault).processes if one.is_running]
            at_point = [one for one in running if point and one.incarnation is point.thread.process]
            self._process = self._rng.choice(at_point or running) if running else None
        entry_count = len(journal.entries)
        if isinstance(fault, faults.DegradeNetwork):
            self._links.degrade(fault.loss, fault.duplication, fault.delay_tail_us)
            self.after(fault.for_us, self._links.end_degradation)
        else:
            self.interpret(fault)
        if not isinstance(fault, faults.CutPowerWhileSaving):  # see `_when_saving`
            self._on_begun(len(journal.entries) > entry_count)

    def _victim_of(self, fault: faults.OnNode) -> Host:
        return self._injector.hosts[fault.victim % len(self._injector.hosts)]

    @property
    def _node_names(self) -> Sequence[str]:
        return list(self._hosts)

    def after[*Arguments](
        self, after_us: Micros, callback: Callable[[*Arguments], None], *arguments: *Arguments
    ) -> None:
        injector, end_us = self._injector, self._injector.kernel.scheduler.now + after_us
        injector.faulty_until_us = max(injector.faulty_until_us, end_us)
        injector.schedule(after_us, lambda: callback(*arguments))

    def _draws_for(self, purpose: str) -> Draws:
        return Draws(self._injector.kernel.seed, purpose, self._injector.kernel.scheduler.now)

    # --- Links. The simulated servers count as part of `right`. ---

    def _peers_of(self, name: str) -> Sequence[str]:
        return self._links.peers_of(name)

    def _links_between(self, source_mask: int, target_mask: int) -> Sequence[Link]:
        sources = select_by_mask(self._hosts, source_mask)
        to_servers = [(source, server) for source in sources for server in self._links.servers]
        return [*super()._links_between(source_mask, target_mask), *to_servers]

    def sever(self, links: Iterable[Link]) -> Undo:
        return self._links.cut(list(links))

    def clog(self, source: str, target: str, for_us: Micros) -> None:
        self._links.clog((source, target), for_us)

    def slow_links(self, links: Iterable[Link], factor: int) -> Undo:
        return self._links.slow_down(list(links), factor)

    def _throttle_links(self, links: Sequence[Link], bytes_per_second: int) -> Undo:
        return self._links.throttle(links, bytes_per_second)

    def _reset_connections(self, name: str) -> None:
        self._links.reset_connections(name)

    # --- Processes and clocks ---

    def _crash_and_restart(self, name: str, down_us: Micros, *, with_power: bool = False) -> None:
        victim = self._process or self._hosts[name]
        self.after(down_us, victim.restart)
        if with_power:
            self._hosts[name].cut_power(seed=self._loss_seed)
        else:
            victim.kill()

    def _pause_for(self, name: str, for_us: Micros) -> None:
        if self._hosts[name].is_running:  # or its end would cut a later pause short
            super()._pause_for(name, for_us)

    def pause(self, name: str) -> None:
        (self._process or self._hosts[name]).pause()

    def resume(self, name: str) -> None:
        (self._process or self._hosts[name]).resume()

    def slow_down(self, name: str, event_us: Micros) -> None:
        self._hosts[name].slow_down(max(event_us, TURN_US))
        self._injector.slowed.append(self._hosts[name])
        text = f"takes {event_us / MS:g} ms for each step" if event_us else "runs at normal speed"
        self._injector.journal.record(name, text)

    def _jump_wall_clock(self, name: str, by_ms: int) -> None:
        self._hosts[name].jump_clock(by_ms * MS / SECOND)

    # --- Disks ---

    def stall_disk(self, name: str, for_us: Micros) -> None:
        self._hosts[name].stall_disk()
        self.after(for_us, self._hosts[name].repair_disk)

    def _slow_disk_for(self, name: str, delay_us: Micros, for_us: Micros) -> None:
        self._hosts[name].slow_disk(delay_us / SECOND)
        self.after(for_us, self._hosts[name].slow_disk, 0)

    def _fail_disk_for(self, name: str, down_us: Micros) -> None:
        self._hosts[name].fail_disk()
        self.after(down_us, self._hosts[name].repair_disk)

    def set_disk_full(self, name: str, *, is_full: bool, including_reserve: bool) -> None:
        del including_reserve  # a program keeps its reserve in files of its own
        if is_full:
            is_short = self._rng is not None and self._rng.random() < _SHORT_WRITE_PROBABILITY
            self._hosts[name].fill_disk(short_write=is_short)
        else:
            self._hosts[name].repair_disk()

    def _when_saving(self, name: str, action: Callable[[], None]) -> None:
        disk = self._hosts[name].disk
        if disk is None:
            raise faults.UnsupportedFault(self._fault, "programs without a simulated disk")

        def begin() -> None:
            action()
            self._on_begun(True)  # noqa: FBT003

        disk.on_next_sync = self._injector.unless_healed(begin)


def _follows_rule(rule: Callable[[str, float], bool], point: Point) -> bool:
    return rule(point.name, point.rarity)


def _is_send(sender: str, receiver_address: str, point: Point) -> bool:
    return (point.thread.process.name, point.peer) == (sender, receiver_address)
