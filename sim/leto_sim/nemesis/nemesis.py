"""Fault injection for both simulation levels (bare Raft nodes, and complete servers).

A run has a fault phase, in which the nemesis injects faults, and then heals the cluster. A fault's
victim is a node's index, or a role such as `LEADER` that is resolved when the fault is injected.

The nemesis injects the faults of a scenario's plan, and those that a user's test requests. This
module implements the faults that both levels have; each level's own `nemesis` module adds the rest.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from itertools import product
from random import Random
from typing import Any, Final, Generic, TypeVarTuple, assert_never

import attrs

from leto.raft.types import Micros
from leto_sim import faults as f
from leto_sim.checkers.coverage import CoveragePoint
from leto_sim.nemesis.cluster_view import ClusterView, Link, NodeView
from leto_sim.nemesis.operator import MachineT, OperatedCluster, Operator
from leto_sim.world.randomness import Draws, exponential_us
from leto_sim.world.time import MS, TRUE_RATE

Arguments = TypeVarTuple("Arguments")
_IMMEDIATE_US: Final = 1
_RETRY_INTERVAL_US: Final = 20 * MS
_JOIN_POLL_INTERVAL_US: Final = 5 * MS  # shorter than a promotion, which takes two heartbeats
_STARVED_LEADER_PROBABILITY: Final = 0.3  # probability; see `Nemesis.heal_quorum`
_FULL_LEADER_PROBABILITY: Final = 0.5  # probability that an unhealed leader gets a full disk


class Nemesis(ClusterView, ABC, Generic[MachineT]):
    """The base class for injecting faults into a simulated cluster and healing them."""

    cluster: OperatedCluster
    operator: Operator[Any]

    def __init__(self) -> None:
        """Start in the fault phase. The nemesis is also the injector behind its own view."""
        super().__init__(self)
        # Callbacks for `heal_links`; each restores some links that a user's test has cut.
        self.link_healers: list[Callable[[], None]] = []
        self._has_fault_phase_ended = False  # once set, the callbacks of `after` are skipped

    # --- Fault injection ---

    @property
    @abstractmethod
    def inject(self) -> Callable[[Any], None]:
        """The function that injects a fault now, and schedules its end if it is temporary."""

    def _schedule_plan(self, plan: Iterable[f.PlannedFault | f.PlannedServerFault]) -> None:
        """Schedule each fault of the plan for its planned time."""
        for planned in plan:
            self.after(planned.at_us, self.log_and_inject, planned.fault)

    def log_and_inject(self, fault: attrs.AttrsInstance) -> None:
        """Record a fault in the journal, and inject it."""
        describe = partial(self._describe_with_names, fault)
        self.cluster.journal.log_fault(type(fault).__name__, str(fault), describe)
        self.inject(fault)

    def _describe_with_names(self, fault: attrs.AttrsInstance) -> str:
        """Format a fault for a trace, with the names of the nodes that it selects right now."""
        node_names = {}
        for field, value in attrs.asdict(fault, recurse=False).items():
            if field == "victim" and (victim := self.resolve_victim(value)) is not None:
                node_names[field] = f"leader {victim}" if value == f.LEADER else victim
            elif field in {"left", "right"}:
                names = self.endpoint_names if isinstance(fault, f.OnLinks) else self._node_names
                node_names[field] = f"{{{', '.join(_select_by_mask(names, value))}}}"
        return f.describe_fault(fault, node_names)

    def _inject_common(self, fault: f.CommonFault | f.CutPower | f.CutAllPower) -> None:
        """Inject a fault that both simulation levels support.

        A `node_mask` selects nodes by their index. The victim 0 in `Pause` is a placeholder,
        because `_inject_on_node` is given the node's name.
        """
        match fault:
            case (
                f.CutLinks()
                | f.CutRing()
                | f.FlapLinks()
                | f.Swizzle()
                | f.ClogLinks()
                | f.SlowLinks()
            ):
                self._inject_on_links(fault)
            case f.Freeze(node_mask, for_us):
                for name in _select_by_mask(self._node_names, node_mask):
                    self._inject_on_node(f.Pause(0, for_us), name)
            case f.IsolateLeaderAndRestart(node_mask, for_us):
                leader = self.resolve_victim(f.LEADER)
                if leader is not None:
                    self._partition_for([leader], for_us)
                    for name in _select_by_mask(self._node_names, node_mask):
                        if name != leader:
                            self._crash_and_restart(name, _IMMEDIATE_US)
            case f.CutPower(victim, down_us):
                cut_power = partial(self._crash_and_restart, down_us=down_us, with_power=True)
                self._with_victim(victim, cut_power)
            case f.CutAllPower(down_us):
                for name in self._node_names:
                    self._crash_and_restart(name, down_us, with_power=True)
            case f.AddNode():
                self.add_node()
            case f.IsolateLeaderWithJoiner(for_us):
                self.add_node()  # does nothing if a node is already joining
                self._partition_leader_with_joiners(for_us)
            case f.LoseQuorum(victims, best_first):
                victim_names = [
                    name for name in map(self.resolve_victim, victims) if name is not None
                ]
                self.lose_quorum(victim_names, best_first=best_first)
            case _:
                self._with_victim(fault.victim, partial(self._inject_on_node, fault))

    def _inject_on_links(self, fault: f.LinkFault) -> None:
        """Inject a network fault, and schedule its end.

        A mask selects endpoints by their index. `CutRing` leaves each node connected only to its
        two neighbors. `Swizzle` isolates one victim every `step_us`, and then reconnects them at
        the same pace in `healing_order`. `ClogLinks` holds traffic back for a random time.
        """
        match fault:
            case f.CutLinks(source_mask, target_mask, one_way, for_us):
                links = self._links_between(source_mask, target_mask)
                self._cut_links_for(links if one_way else _with_reverse_links(links), for_us)
            case f.CutRing(for_us):
                names = self._node_names
                non_adjacent_distances = range(2, len(names) - 1)
                non_adjacent_pairs = [
                    (source, (position + distance) % len(names))
                    for position, source in enumerate(names)
                    for distance in non_adjacent_distances
                ]
                self._cut_links_for(
                    [(name, names[index]) for name, index in non_adjacent_pairs], for_us
                )
            case f.FlapLinks(source_mask, target_mask, one_way, period_us, times):
                cut = f.CutLinks(source_mask, target_mask, one_way, period_us)
                for index in range(times):
                    self.after(2 * index * period_us, self._inject_on_links, cut)
            case f.Swizzle(victims, healing_order, step_us):
                for index, victim in enumerate(victims):
                    isolated_steps = (
                        len(victims) - index + [*healing_order, victim].index(victim) % len(victims)
                    )
                    isolate = f.Isolate(victim, f.Direction.BOTH, isolated_steps * step_us)
                    self.after(index * step_us, self._inject_common, isolate)
            case f.ClogLinks(source_mask, target_mask, mean_us):
                draws = Draws(self.cluster.scenario.seed, "clog", self.now_us)
                for index, link in enumerate(
                    _with_reverse_links(self._links_between(source_mask, target_mask))
                ):
                    self.clog(*link, exponential_us(mean_us, draws.roll(index)[0]))
            case f.SlowLinks(source_mask, target_mask, factor, for_us):
                links = self._links_between(source_mask, target_mask)
                restore_speed = self.slow_links(links, factor)
                self.after(for_us, restore_speed)
            case _:
                assert_never(fault)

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

    def _inject_on_node(self, fault: f.NodeFault, name: str) -> None:
        """Inject a fault into the named node, and schedule its end if it is temporary.

        The caller has already resolved the fault's first field, its victim, to `name`.
        """
        match fault:
            case f.Kill(_, down_us):
                self._crash_and_restart(name, down_us)
            case f.Pause(_, for_us):
                self.pause(name)
                self._schedule_on_node(for_us, self.resume, name)
            case f.SlowDown(_, time_per_event_us, for_us):
                self.slow_down(name, time_per_event_us)
                restore_speed = partial(self.slow_down, event_us=0)
                self._schedule_on_node(for_us, restore_speed, name)
            case f.DriftClock(_, rate, for_us):
                if self._reserve_clock_fault_if_safe(rate):
                    self.set_clock_rate(name, rate)
                    self._schedule_on_node(
                        for_us, partial(self.set_clock_rate, rate=TRUE_RATE), name
                    )
            case f.TakeSnapshotNow():
                self.take_snapshot(name)
            case f.StallDisk(_, for_us):
                self.stall_disk(name, for_us)
            case f.FailDisk(_, down_us):
                self.fail_disk(name)
                self._restart_after_disk_failure(name, down_us)
            case f.FillDisk(_, for_us, including_reserve):
                self.fill_disk(name, including_reserve=including_reserve)
                self._schedule_on_node(for_us, partial(self.fill_disk, is_full=False), name)
            case f.FailReads(_, failing_startup_count):
                self.fail_reads(name, failing_startup_count)
            case f.LoseDisk(_, in_one_membership_change):
                self.lose_disk(name, at_once=in_one_membership_change)
            case f.RemoveNode():
                self.remove_node(name)
            case f.TransferLeadership(victim):
                self.transfer_leadership(None if victim == f.LEADER else name)
            case f.AttemptNeedlessRecovery():
                self.attempt_needless_recovery(name)
            case f.Isolate(_, direction, for_us):
                peers = [peer for peer in self._node_names if peer != name]
                self._cut_links_for(_links_of(name, peers, direction), for_us)
            case _:
                assert_never(fault)

    def _partition_leader_with_joiners(self, for_us: Micros) -> None:
        """Wait until a node is joining, then partition it and the leader from the others."""
        leader = self.leader
        if leader is not None and leader.joining:
            self._partition_for([leader.name, *leader.joining], for_us)
        elif self.is_changing:  # a membership change is in progress
            self.after(_JOIN_POLL_INTERVAL_US, self._partition_leader_with_joiners, for_us)

    def _restart_after_disk_failure(self, name: str, down_us: Micros) -> None:
        """Restart a node once its failed disk has stopped it.

        The default does nothing, for levels at which the operator restarts nodes.
        """

    def _reserve_clock_fault_if_safe(self, rate: int) -> bool:
        """Return whether a clock may run at `rate` now without breaking the lease assumptions."""
        raise NotImplementedError

    # --- Choosing victims and scheduling ---

    def resolve_victim(self, victim: f.Victim) -> str | None:
        """Return the name of the node that `victim` refers to now, or None if there is none."""
        if victim == f.LEADER:
            return None if self.leader is None else self.leader.name
        return self.machines[victim % len(self.machines)].name

    def _links_between(self, source_mask: int, target_mask: int) -> Sequence[Link]:
        """Return the links from each endpoint in one bit mask to each endpoint in the other."""
        pairs = product(
            _select_by_mask(self.endpoint_names, source_mask),
            _select_by_mask(self.endpoint_names, target_mask),
        )
        return [(source, target) for source, target in pairs if source != target]

    def after(
        self, after_us: Micros, callback: Callable[[*Arguments], None], *arguments: *Arguments
    ) -> None:
        """Call `callback` after `after_us`, unless the fault phase has ended by then."""

        def call_unless_healed() -> None:
            if not self._has_fault_phase_ended:
                callback(*arguments)

        self.cluster.scheduler.after(after_us, call_unless_healed)

    def _schedule_on_node(
        self, after_us: Micros, callback: Callable[[str], None], name: str
    ) -> None:
        """Call `callback` with the node's name after `after_us`, if the node still exists."""
        self.after(after_us, self._call_if_present, callback, name)

    def _call_if_present(self, callback: Callable[[str], None], name: str) -> None:
        """Call `callback` with the node's name, unless the node has been removed meanwhile."""
        if name in self._node_names:
            callback(name)

    def _crash_and_restart(self, name: str, down_us: Micros, *, with_power: bool = False) -> None:
        """Crash a node, and restart it after `down_us` even if the fault phase has ended.

        With `with_power` the machine loses power; otherwise only the process is killed.
        """
        if self.process(name) is not None:  # otherwise a restart is already scheduled
            self.crash(name, with_power=with_power)
            self.cluster.scheduler.after(down_us, self._call_if_present, self.start, name)

    def _cut_links_for(self, links: Iterable[Link], for_us: Micros) -> None:
        """Cut the links now, and restore them after `for_us`."""
        restore_links = self.sever(links)
        self.after(for_us, restore_links)

    def _partition_for(self, side: Collection[str], for_us: Micros) -> None:
        """Cut all links between the nodes in `side` and the other nodes for `for_us`."""
        names = self._node_names
        links = [
            (inside, outside)
            for inside in names
            if inside in side
            for outside in names
            if outside not in side
        ]
        self._cut_links_for(_with_reverse_links(links), for_us)

    # --- Ending the fault phase ---

    def stop_faults(self) -> None:
        """Cancel all scheduled faults and scheduled repairs, and reset the links."""
        self._has_fault_phase_ended = True
        self.clear_links()

    def heal_all(self) -> None:
        """End the fault phase and heal every node."""
        self.stop_faults()
        self.heal()
        self.cluster.log_event("everything is healed")

    def heal_quorum(self, quorum: Collection[str], rng: Random) -> None:
        """End the fault phase, but heal only the nodes in `quorum`; the other nodes stay faulty.

        This checks that a healthy quorum is enough for the cluster to make progress. A leader
        outside `quorum` is sometimes starved instead: it keeps running, but the followers that it
        can reach have too few working disks to commit an entry.
        """
        self.stop_faults()
        for name in quorum:
            self.heal_node(name)
        leader, unhealed = (
            self.resolve_victim(f.LEADER),
            [name for name in self._node_names if name not in quorum],
        )
        if (
            leader in unhealed
            and not self.is_changing
            and rng.random() < _STARVED_LEADER_PROBABILITY
        ):
            # The leader reaches only followers with full disks and one healed node. It cannot
            # commit, so it must transfer its leadership.
            for name in unhealed:
                self.heal_node(name)
                self.fill_disk(name, is_full=name != leader)
            self.sever(_links_of(leader, list(quorum)[1:], f.Direction.BOTH))
        else:
            for name in unhealed:
                self._leave_broken(name, list(quorum), rng)
        self.cluster.checker_set.coverage.record(CoveragePoint.CORE_ALONE_HEALED)
        self.cluster.log_event(f"only {', '.join(quorum)} are healed")

    def _leave_broken(self, name: str, quorum: Sequence[str], rng: Random) -> None:
        """Give a node outside the healed `quorum` a random permanent fault.

        The node is crashed ("down"), paused, cut off from `quorum` in a `Direction`, or given a
        full disk ("full").
        """
        # A node whose only fault is a full disk can still admit joining nodes, after which the
        # healed nodes would no longer be a quorum. So exclude "full" during a membership change.
        failure_modes = ("down", "paused", *f.Direction, *(() if self.is_changing else ("full",)))
        failure_mode = rng.choice(failure_modes)
        if (
            name == self.resolve_victim(f.LEADER)
            and "full" in failure_modes
            and rng.random() < _FULL_LEADER_PROBABILITY
        ):
            failure_mode = "full"  # the leader must then transfer its leadership
        self.cluster.log_event(f"{name} stays {failure_mode}")
        match failure_mode:
            case f.Direction():
                self.sever(_links_of(name, quorum, failure_mode))
            case "down":
                self.crash(name, with_power=False)
            case "paused":
                self.pause(name)
            case _:
                self.heal_node(name)
                self.fill_disk(name)

    # --- Access to the level's machines ---

    @property
    @abstractmethod
    def machines(self) -> Sequence[MachineT]:
        """The machines of all nodes that have not been permanently removed, in creation order."""

    @property
    def _node_names(self) -> Sequence[str]:
        return [machine.name for machine in self.machines]

    @property
    def endpoint_names(self) -> Sequence[str]:
        """The names of all link endpoints: the nodes, and any clients that have their own links."""
        return self._node_names

    def machine(self, name: str) -> MachineT:
        """Return the machine of the named node, or raise `KeyError`."""
        for machine in self.machines:
            if machine.name == name:
                return machine
        raise KeyError(f"unknown node {name}; the nodes are {', '.join(self._node_names)}")

    def node(self, name: str) -> NodeView:
        return NodeView(name, partial(self.operator.machine_state, self.machine(name)))

    @property
    @abstractmethod
    def process(self) -> Callable[[str], Any]:
        """The function that returns the named node's process, or None if the node is down."""

    def endpoints_of(self, links: Iterable[Link]) -> Sequence[tuple[object, object]]:
        """Convert links between names into links between this level's network endpoints."""
        return [(self._endpoint(source), self._endpoint(target)) for source, target in links]

    @abstractmethod
    def set_disk_full(self, name: str, *, is_full: bool, including_reserve: bool) -> None:
        """Fill or free the named node's disk; see `ClusterView.fill_disk`."""

    @abstractmethod
    def _endpoint(self, name: str) -> object:
        """Return the key by which this level's network identifies the named node or client."""


def _select_by_mask(names: Iterable[str], mask: int) -> Sequence[str]:
    """Return the names whose position is a set bit in `mask`."""
    return [name for index, name in enumerate(names) if mask >> index & 1]


def _with_reverse_links(links: Iterable[Link]) -> Sequence[Link]:
    return [link for source, target in links for link in ((source, target), (target, source))]


def _links_of(name: str, peers: Iterable[str], direction: f.Direction) -> Sequence[Link]:
    """Return the links between the named node and `peers` that run in `direction`."""
    incoming = [(peer, name) for peer in peers]
    outgoing = [(target, source) for source, target in incoming]
    one_way = {f.Direction.TO_IT: incoming, f.Direction.FROM_IT: outgoing}
    return one_way.get(direction, incoming + outgoing)
