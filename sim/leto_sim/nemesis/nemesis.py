"""A cluster to be hurt, at either level: by a plan of faults, and by whatever users do to it.

How a level does these things is said in its own `nemesis`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from itertools import product
from random import Random
from typing import Any, Final, Generic, Protocol, TypeVarTuple, assert_never

import attrs

from leto.raft.types import Micros
from leto_sim import faults as f
from leto_sim.checkers.coverage import CoveragePoint
from leto_sim.cluster_view import ClusterView, Link, NodeView
from leto_sim.nemesis.operator import Machine, MachineT, Operator, World
from leto_sim.world.randomness import Draws, exponential_us
from leto_sim.world.time import MS, TRUE_RATE

Arguments = TypeVarTuple("Arguments")
_IMMEDIATE_US: Final = 1
_RETRY_INTERVAL_US: Final = 20 * MS
_JOIN_POLL_INTERVAL_US: Final = 5 * MS  # a promotion takes two heartbeats at least
_SHARE_OF_STARVED_LEADERS: Final = 0.3  # of those outside the core
_SHARE_OF_FULL_LEADERS: Final = 0.5  # of those outside the core


class Cluster(World, Protocol):
    network: Any  # its links are between what `Nemesis.endpoints_of` says

    @property
    def leader(self) -> Machine | None: ...

    @property
    def start(self) -> Callable[[Any], None]: ...

    def log_event(self, text: str, describe: Callable[[], str] | None = None) -> None: ...


class Nemesis(ClusterView, ABC, Generic[MachineT]):
    cluster: Cluster
    operator: Operator[Any]

    def __init__(self) -> None:
        super().__init__(self)
        self.link_healers: list[Callable[[], None]] = []  # of the links that users have cut
        self._is_over = False

    # --- faults ---------------------------------------------------------------------------

    @property
    @abstractmethod
    def inject(self) -> Callable[[Any], None]:
        """Lets one of the level's faults happen now; what it undoes later it undoes by itself."""

    def _schedule_plan(self, plan: Iterable[f.PlannedFault | f.PlannedServerFault]) -> None:
        for planned in plan:
            self.after(planned.at_us, self._log_and_inject, planned.fault)

    def _log_and_inject(self, fault: attrs.AttrsInstance) -> None:
        self.cluster.log_event(str(fault), lambda: f.describe_fault(fault))
        self.inject(fault)

    def _inject_common(self, fault: f.CommonFault) -> None:
        match fault:
            case f.CutLinks(left, right, one_way, for_us):
                links = self._links_between(left, right)
                self._cut_for(links if one_way else _both_ways(links), for_us)
            case f.CutRing(for_us):
                names = self._names
                far = range(2, len(names) - 1)
                chords = [(a, (n + step) % len(names)) for n, a in enumerate(names) for step in far]
                self._cut_for([(name, names[number]) for name, number in chords], for_us)
            case f.FlapLinks(left, right, one_way, period_us, times):
                cut = f.CutLinks(left, right, one_way, period_us)
                for number in range(times):
                    self.after(2 * number * period_us, self._inject_common, cut)
            case f.Swizzle(victims, healed, step_us):
                for number, victim in enumerate(victims):
                    steps = len(victims) - number + [*healed, victim].index(victim) % len(victims)
                    isolate = f.Isolate(victim, f.Direction.BOTH, steps * step_us)
                    self.after(number * step_us, self._inject_common, isolate)
            case f.ClogLinks(left, right, mean_us):
                draws = Draws(self.cluster.scenario.seed, "clog", self.now_us)
                for number, link in enumerate(_both_ways(self._links_between(left, right))):
                    self.clog(*link, exponential_us(mean_us, draws.roll(number)[0]))
            case f.SlowLinks(left, right, factor, for_us):
                self.after(for_us, self.slow_links(self._links_between(left, right), factor))
            case f.Freeze(left, for_us):
                for name in _select_by_mask(self._names, left):
                    self._inject_on_node(f.Pause(0, for_us), name)
            case f.Revolt(left, for_us):
                leader = self.resolve_victim(f.LEADER)
                if leader is not None:
                    self._partition_for([leader], for_us)
                    for name in _select_by_mask(self._names, left):
                        if name != leader:
                            self._crash_and_restart(name, _IMMEDIATE_US)
            case f.AddNode():
                self.add_node()
            case f.Secede(for_us):
                self.add_node()  # unless one joins already
                self._partition_leader_with_joiners(for_us)
            case f.LoseQuorum(victims, best_first):
                picked = [name for name in map(self.resolve_victim, victims) if name is not None]
                self.lose_quorum(picked, best_first=best_first)
            case _:
                self._with_victim(fault.victim, partial(self._inject_on_node, fault))

    def _with_victim(self, victim: f.Victim, befall: Callable[[str], None]) -> None:
        """Lets it happen to the victim, if there is one; waits for a `RECEIVER` or `SENDER`."""
        name = self.resolve_victim(victim)
        if name is not None:
            befall(name)
        elif victim != f.LEADER:
            self.after(_RETRY_INTERVAL_US, self._with_victim, victim, befall)

    def _inject_on_node(self, fault: f.NodeFault, name: str) -> None:
        match fault:
            case f.Crash(_, down_us):
                self._crash_and_restart(name, down_us)
            case f.Pause(_, for_us):
                self.pause(name)
                self._schedule_on_node(for_us, self.resume, name)
            case f.SlowDown(_, event_us, for_us):
                self.slow_down(name, event_us)
                self._schedule_on_node(for_us, partial(self.slow_down, event_us=0), name)
            case f.DriftClock(_, rate, for_us):
                if self._allows_clock_fault(rate):
                    self.run_clock(name, rate)
                    self._schedule_on_node(for_us, partial(self.run_clock, rate=TRUE_RATE), name)
            case f.TakeSnapshotNow():
                self.take_snapshot(name)
            case f.StallDisk(_, for_us):
                self.stall_disk(name, for_us)
            case f.FailDisk(_, down_us):
                self.fail_disk(name)
                self._restart_after_disk_failure(name, down_us)
            case f.FillDisk(_, for_us, to_the_brim):
                self.fill_disk(name, to_the_brim=to_the_brim)
                self._schedule_on_node(for_us, partial(self.fill_disk, is_full=False), name)
            case f.FailReads(_, starts):
                self.fail_reads(name, starts)
            case f.LoseDisk(_, at_once):
                self.lose_disk(name, at_once=at_once)
            case f.RemoveNode():
                self.remove_node(name)
            case f.TransferLeadership(victim):
                self.transfer_leadership(None if victim == f.LEADER else name)
            case f.ForceInVain():
                self.attempt_needless_recovery(name)
            case f.Isolate(_, direction, for_us):
                others = [other for other in self._names if other != name]
                self._cut_for(_links_of(name, others, direction), for_us)
            case _:
                assert_never(fault)

    def _partition_leader_with_joiners(self, for_us: Micros) -> None:
        leader = self.leader
        if leader is not None and leader.joining:
            self._partition_for([leader.name, *leader.joining], for_us)
        elif self.is_changing:
            self.after(_JOIN_POLL_INTERVAL_US, self._partition_leader_with_joiners, for_us)

    def _restart_after_disk_failure(self, name: str, down_us: Micros) -> None:
        """Starts the node when a failed disk has ended it, unless an operator does so."""

    def _allows_clock_fault(self, rate: int) -> bool:
        """Whether a clock may run at that rate now: leases may rest on it."""
        raise NotImplementedError

    # --- whom faults strike, and for how long ---------------------------------------------

    def resolve_victim(self, victim: f.Victim) -> str | None:
        """The name of the node that a fault means; None if there is none now."""
        if victim == f.LEADER:
            return None if self.leader is None else self.leader.name
        return self.machines[victim % len(self.machines)].name

    def _links_between(self, left: int, right: int) -> Sequence[Link]:
        pairs = product(
            _select_by_mask(self.endpoint_names, left), _select_by_mask(self.endpoint_names, right)
        )
        return [(source, target) for source, target in pairs if source != target]

    def after(
        self, after_us: Micros, act: Callable[[*Arguments], None], *arguments: *Arguments
    ) -> None:
        """Calls that after so long, unless the storm is over by then."""

        def unless_over() -> None:
            if not self._is_over:
                act(*arguments)

        self.cluster.scheduler.after(after_us, unless_over)

    def _schedule_on_node(self, after_us: Micros, act: Callable[[str], None], name: str) -> None:
        """Act on a node after this time, unless the node is gone by then."""
        self.after(after_us, self._call_if_present, act, name)

    def _call_if_present(self, act: Callable[[str], None], name: str) -> None:
        if name in self._names:
            act(name)

    def _crash_and_restart(self, name: str, down_us: Micros, *, with_power: bool = False) -> None:
        """Ends its process, or cuts the power; starts it again later, also if the storm is over."""
        if self.process(name) is not None:  # else it is to be started already
            self.crash(name, with_power=with_power)
            self.cluster.scheduler.after(down_us, self._call_if_present, self.start, name)

    def _cut_for(self, links: Iterable[Link], for_us: Micros) -> None:
        self.after(for_us, self.sever(links))

    def _partition_for(self, together: Collection[str], for_us: Micros) -> None:
        names = self._names
        links = [(a, b) for a in names if a in together for b in names if b not in together]
        self._cut_for(_both_ways(links), for_us)

    # --- the end of the storm ------------------------------------------------------------

    def stop_faults(self) -> None:
        """No fault strikes any more, and none ends by itself. Network and disks are calm."""
        self._is_over = True
        self.clear_links()

    def heal_all(self) -> None:
        self.stop_faults()
        self.heal()
        self.cluster.log_event("everything is healed")

    def heal_quorum(self, core: Collection[str], rng: Random) -> None:
        self.stop_faults()
        for name in core:
            self.heal_node(name)
        leader, others = (
            self.resolve_victim(f.LEADER),
            [name for name in self._names if name not in core],
        )
        if leader in others and not self.is_changing and rng.random() < _SHARE_OF_STARVED_LEADERS:
            # The leader hears full nodes and one node of the core, so the leader must hand over.
            for name in others:
                self.heal_node(name)
                self.fill_disk(name, is_full=name != leader)
            self.sever(_links_of(leader, list(core)[1:], f.Direction.BOTH))
        else:
            for name in others:
                self._leave_broken(name, list(core), rng)
        self.cluster.checker_set.coverage.record(CoveragePoint.CORE_ALONE_HEALED)
        self.cluster.log_event(f"only {', '.join(core)} are healed")

    def _leave_broken(self, name: str, core: Sequence[str], rng: Random) -> None:
        """Leaves a node outside of the core in a way in which it may be a nuisance."""
        # With but a full disk it may admit others that join: then the core is not a quorum.
        ways = ("down", "paused", *f.Direction, *(() if self.is_changing else ("full",)))
        way = rng.choice(ways)
        if (
            name == self.resolve_victim(f.LEADER)
            and "full" in ways
            and rng.random() < _SHARE_OF_FULL_LEADERS
        ):
            way = "full"  # it is to hand over
        self.cluster.log_event(f"{name} stays {way}")
        match way:
            case f.Direction():
                self.sever(_links_of(name, core, way))
            case "down":
                self.crash(name, with_power=False)
            case "paused":
                self.pause(name)
            case _:
                self.heal_node(name)
                self.fill_disk(name)

    # --- the machines of the level --------------------------------------------------------

    @property
    @abstractmethod
    def machines(self) -> Sequence[MachineT]:
        """Those of all nodes that are not gone for good, in the order of their numbers."""

    @property
    def _names(self) -> Sequence[str]:
        return [machine.name for machine in self.machines]

    @property
    def endpoint_names(self) -> Sequence[str]:
        """The names of all ends of links: the nodes, and clients that have links of their own."""
        return self._names

    def machine(self, name: str) -> MachineT:
        for machine in self.machines:
            if machine.name == name:
                return machine
        raise KeyError(f"no node {name}; there are {', '.join(self._names)}")

    def node(self, name: str) -> NodeView:
        return NodeView(name, partial(self.operator.machine_state, self.machine(name)))

    @property
    @abstractmethod
    def process(self) -> Callable[[str], Any]:
        """Gives the process of a node, if it lives."""

    def endpoints_of(self, links: Iterable[Link]) -> Sequence[tuple[object, object]]:
        """Translate links between names into the ends that this level's network uses."""
        return [(self._endpoint(source), self._endpoint(target)) for source, target in links]

    @abstractmethod
    def _endpoint(self, name: str) -> object: ...


def _select_by_mask(names: Iterable[str], mask: int) -> Sequence[str]:
    return [name for number, name in enumerate(names) if mask >> number & 1]


def _both_ways(links: Iterable[Link]) -> Sequence[Link]:
    return [one for source, target in links for one in ((source, target), (target, source))]


def _links_of(name: str, others: Iterable[str], lost: f.Direction) -> Sequence[Link]:
    """Those between a node and others, in the direction in which messages are to be lost."""
    to_it = [(other, name) for other in others]
    from_it = [(target, source) for source, target in to_it]
    one_way = {f.Direction.TO_IT: to_it, f.Direction.FROM_IT: from_it}
    return one_way.get(lost, to_it + from_it)
