"""The meaning of each fault that needs no Raft, in terms of links, processes, disks and clocks.

A simulated system implements the abstract methods. Cores, servers and hosts then agree on what a
fault's fields mean, and on when it ends.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import product
from typing import Final, TypeAlias, assert_never

from leto.raft.types import Micros
from leto_sim import faults as f
from leto_sim.world.randomness import Draws, exponential_us
from leto_sim.world.time import MS

Link: TypeAlias = tuple[str, str]  # a directed link: (source name, target name)
type Undo = Callable[[], None]
_RETRY_INTERVAL_US: Final = 20 * MS


class FaultInterpreter(ABC):
    """The base class of all that injects faults. A node is known by its name."""

    def interpret(self, fault: f.BasicFault) -> None:
        """Inject a fault, and schedule its end."""
        match fault:
            case f.Freeze(node_mask, for_us):
                for name in select_by_mask(self._node_names, node_mask):
                    self._pause_for(name, for_us)
            case f.CutAllPower(down_us):
                for name in self._node_names:
                    self._crash_and_restart(name, down_us, with_power=True)
            case f.OnNode():
                self._with_victim(fault.victim, partial(self._interpret_on_node, fault))
            case _:
                self._interpret_on_links(fault)

    def _interpret_on_node(self, fault: f.BasicNodeFault, name: str) -> None:
        """Inject a fault into the named node, to which the caller has resolved its victim."""
        match fault:
            case f.Kill(_, down_us):
                self._crash_and_restart(name, down_us)
            case f.CutPower(_, down_us):
                self._crash_and_restart(name, down_us, with_power=True)
            case f.CutPowerWhileSaving(_, down_us):
                crash = partial(self._crash_and_restart, name, down_us, with_power=True)
                self._when_saving(name, crash)
            case f.Pause(_, for_us):
                self._pause_for(name, for_us)
            case f.SlowDown(_, event_us, for_us):
                self.slow_down(name, event_us)
                self._schedule_on_node(for_us, partial(self.slow_down, event_us=0), name)
            case f.JumpClock(_, by_ms):
                self._jump_wall_clock(name, by_ms)
            case f.StallDisk(_, for_us):
                self.stall_disk(name, for_us)
            case f.SlowDisk(_, delay_us, for_us):
                self._slow_disk_for(name, delay_us, for_us)
            case f.FailDisk(_, down_us):
                self._fail_disk_for(name, down_us)
            case f.FillDisk(_, for_us, including_reserve):
                self.set_disk_full(name, is_full=True, including_reserve=including_reserve)
                free = partial(self.set_disk_full, is_full=False, including_reserve=False)
                self._schedule_on_node(for_us, free, name)
            case f.Isolate(_, direction, for_us):
                self._cut_links_for(links_of(name, self._peers_of(name), direction), for_us)
            case f.ResetConnections():
                self._reset_connections(name)
            case _:
                assert_never(fault)

    def _interpret_on_links(self, fault: f.LinkFault | f.ThrottleLinks) -> None:
        match fault:
            case f.CutLinks(source_mask, target_mask, one_way, for_us):
                links = self._links_between(source_mask, target_mask)
                self._cut_links_for(links if one_way else with_reverse_links(links), for_us)
            case f.CutRing(for_us):
                names = self._node_names
                non_adjacent = [
                    (source, names[(position + distance) % len(names)])
                    for position, source in enumerate(names)
                    for distance in range(2, len(names) - 1)
                ]
                self._cut_links_for(non_adjacent, for_us)
            case f.FlapLinks(source_mask, target_mask, one_way, period_us, times):
                cut = f.CutLinks(source_mask, target_mask, one_way, period_us)
                for index in range(times):
                    self.after(2 * index * period_us, self.interpret, cut)
            case f.Swizzle(victims, healing_order, step_us):
                for index, victim in enumerate(victims):
                    healing_step = [*healing_order, victim].index(victim) % len(victims)
                    isolated_us = (len(victims) - index + healing_step) * step_us
                    isolate = f.Isolate(victim, f.Direction.BOTH, isolated_us)
                    self.after(index * step_us, self.interpret, isolate)
            case f.ClogLinks(source_mask, target_mask, mean_us):
                draws = self._draws_for("clog")
                links = with_reverse_links(self._links_between(source_mask, target_mask))
                for index, link in enumerate(links):
                    self.clog(*link, exponential_us(mean_us, draws.roll(index)[0]))
            case f.SlowLinks(source_mask, target_mask, factor, for_us):
                links = self._links_between(source_mask, target_mask)
                self.after(for_us, self.slow_links(links, factor))
            case f.ThrottleLinks(source_mask, target_mask, bytes_per_second, for_us):
                links = self._links_between(source_mask, target_mask)
                self.after(for_us, self._throttle_links(links, bytes_per_second))
            case _:
                assert_never(fault)

    def _pause_for(self, name: str, for_us: Micros) -> None:
        self.pause(name)
        self._schedule_on_node(for_us, self.resume, name)

    def _cut_links_for(self, links: Iterable[Link], for_us: Micros) -> None:
        self.after(for_us, self.sever(links))

    # --- Choosing victims and scheduling ---

    def resolve_victim(self, victim: f.Victim) -> str | None:
        """Return the name of the node that `victim` refers to now, or None if there is none."""
        return self._node_names[victim % len(self._node_names)]

    def _with_victim(self, victim: f.Victim, inject: Callable[[str], None]) -> None:
        """Call `inject` with the name of the node that `victim` refers to.

        If no node is a snapshot's `RECEIVER` or `SENDER` yet, retry later. If the victim is
        `LEADER` and there is no leader, do nothing.
        """
        name = self.resolve_victim(victim)
        if name is not None:
            inject(name)
        elif victim != f.LEADER:
            self.after(_RETRY_INTERVAL_US, self._with_victim, victim, inject)

    @property
    def endpoint_names(self) -> Sequence[str]:
        """The names of all link endpoints: the nodes, and any clients that have their own links."""
        return self._node_names

    def _peers_of(self, name: str) -> Sequence[str]:
        """Return the endpoints from which `Isolate` cuts a node off."""
        return [peer for peer in self._node_names if peer != name]

    def _links_between(self, source_mask: int, target_mask: int) -> Sequence[Link]:
        """Return the links from each endpoint in one bit mask to each endpoint in the other."""
        pairs = product(
            select_by_mask(self.endpoint_names, source_mask),
            select_by_mask(self.endpoint_names, target_mask),
        )
        return [(source, target) for source, target in pairs if source != target]

    def _schedule_on_node(
        self, after_us: Micros, callback: Callable[[str], None], name: str
    ) -> None:
        """Call `callback` with the node's name after `after_us`, if the node still exists."""
        self.after(after_us, self._call_if_present, callback, name)

    def _call_if_present(self, callback: Callable[[str], None], name: str) -> None:
        if name in self._node_names:
            callback(name)

    # --- What every system provides. `ClusterView` documents the public methods. ---

    @property
    @abstractmethod
    def _node_names(self) -> Sequence[str]: ...

    @abstractmethod
    def after[*Arguments](
        self, after_us: Micros, callback: Callable[[*Arguments], None], *arguments: *Arguments
    ) -> None:
        """Call `callback` after `after_us`, unless all faults have been healed by then."""

    @abstractmethod
    def _draws_for(self, purpose: str) -> Draws:
        """Return random numbers that depend only on the seed, the purpose and the time."""

    @abstractmethod
    def sever(self, links: Iterable[Link]) -> Undo: ...

    @abstractmethod
    def clog(self, source: str, target: str, for_us: Micros) -> None: ...

    @abstractmethod
    def slow_links(self, links: Iterable[Link], factor: int) -> Undo: ...

    @abstractmethod
    def _crash_and_restart(self, name: str, down_us: Micros, *, with_power: bool = False) -> None:
        """Kill a node's process, or cut its power, and restart it after `down_us`."""

    @abstractmethod
    def pause(self, name: str) -> None: ...

    @abstractmethod
    def resume(self, name: str) -> None: ...

    @abstractmethod
    def slow_down(self, name: str, event_us: Micros) -> None: ...

    @abstractmethod
    def stall_disk(self, name: str, for_us: Micros) -> None: ...

    @abstractmethod
    def set_disk_full(self, name: str, *, is_full: bool, including_reserve: bool) -> None: ...

    @abstractmethod
    def _fail_disk_for(self, name: str, down_us: Micros) -> None:
        """Make a node's disk fail, so that the node is out of service for about `down_us`."""

    # --- What needs an operating system. Bare cores reject these faults before they get here. ---

    def _throttle_links(self, links: Sequence[Link], bytes_per_second: int) -> Undo:
        raise NotImplementedError

    def _reset_connections(self, name: str) -> None:
        raise NotImplementedError

    def _jump_wall_clock(self, name: str, by_ms: int) -> None:
        raise NotImplementedError

    def _slow_disk_for(self, name: str, delay_us: Micros, for_us: Micros) -> None:
        raise NotImplementedError

    def _when_saving(self, name: str, action: Callable[[], None]) -> None:
        """Call `action` in the middle of the node's next attempt to make files durable."""
        raise NotImplementedError


def select_by_mask(names: Iterable[str], mask: int) -> Sequence[str]:
    """Return the names whose position is a set bit in `mask`."""
    return [name for index, name in enumerate(names) if mask >> index & 1]


def with_reverse_links(links: Iterable[Link]) -> Sequence[Link]:
    return [link for source, target in links for link in ((source, target), (target, source))]


def links_of(name: str, peers: Iterable[str], direction: f.Direction) -> Sequence[Link]:
    """Return the links between the named node and `peers` that run in `direction`."""
    incoming = [(peer, name) for peer in peers]
    outgoing = [(target, source) for source, target in incoming]
    one_way = {f.Direction.TO_IT: incoming, f.Direction.FROM_IT: outgoing}
    return one_way.get(direction, incoming + outgoing)
