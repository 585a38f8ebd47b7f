"""Fault injection for both simulation levels (bare Raft nodes, and complete servers).

A run has a fault phase, in which the nemesis injects faults, and then heals the cluster. A fault's
victim is a node's index, or a role such as `LEADER` that is resolved when the fault is injected.

The nemesis injects the faults of a scenario's plan, and those that a user's test requests. This
module adds to `interpreter` the faults that need Raft; each level's own `nemesis` adds the rest.
"""

from abc import abstractmethod
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from random import Random
from typing import Any, Final, TypeAlias, assert_never

import attrs

from leto.raft.types import Micros
from leto_sim import faults as f
from leto_sim.checkers.coverage import CoveragePoint
from leto_sim.nemesis.cluster_view import ClusterView, NodeView
from leto_sim.nemesis.interpreter import (
    FaultInterpreter,
    Link,
    links_of,
    select_by_mask,
    with_reverse_links,
)
from leto_sim.nemesis.operator import OperatedCluster, OperatedMachine, Operator
from leto_sim.world.randomness import Draws
from leto_sim.world.time import MS, TRUE_RATE

_RaftNodeFault: TypeAlias = (
    f.DriftClock | f.TakeSnapshotNow | f.FailReads | f.LoseDisk | f.MemberFault
)
_IMMEDIATE_US: Final = 1
_JOIN_POLL_INTERVAL_US: Final = 5 * MS  # shorter than a promotion, which takes two heartbeats
_STARVED_LEADER_PROBABILITY: Final = 0.3  # probability; see `Nemesis.heal_quorum`
_FULL_LEADER_PROBABILITY: Final = 0.5  # probability that an unhealed leader gets a full disk


class Nemesis[MachineT: OperatedMachine](ClusterView, FaultInterpreter):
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
                node_names[field] = f"{{{', '.join(select_by_mask(names, value))}}}"
        return f.describe_fault(fault, node_names)

    def _inject_common(self, fault: f.CommonFault | f.BasicFault) -> None:
        """Inject a fault that is not specific to one simulation level."""
        if isinstance(fault, f.BasicFault):
            self.interpret(fault)
            return
        match fault:
            case f.IsolateLeaderAndRestart(node_mask, for_us):
                leader = self.resolve_victim(f.LEADER)
                if leader is not None:
                    self._partition_for([leader], for_us)
                    for name in select_by_mask(self._node_names, node_mask):
                        if name != leader:
                            self._crash_and_restart(name, _IMMEDIATE_US)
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

    def _inject_on_node(self, fault: _RaftNodeFault, name: str) -> None:
        """Inject a fault into the named node, and schedule its end if it is temporary.

        The caller has already resolved the fault's first field, its victim, to `name`.
        """
        match fault:
            case f.DriftClock(_, rate, for_us):
                if self._reserve_clock_fault_if_safe(rate):
                    self.set_clock_rate(name, rate)
                    self._schedule_on_node(
                        for_us, partial(self.set_clock_rate, rate=TRUE_RATE), name
                    )
            case f.TakeSnapshotNow():
                self.take_snapshot(name)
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
            case _:
                assert_never(fault)

    def _partition_leader_with_joiners(self, for_us: Micros) -> None:
        """Wait until a node is joining, then partition it and the leader from the others."""
        leader = self.leader
        if leader is not None and leader.joining:
            self._partition_for([leader.name, *leader.joining], for_us)
        elif self.is_changing:  # a membership change is in progress
            self.after(_JOIN_POLL_INTERVAL_US, self._partition_leader_with_joiners, for_us)

    def _reserve_clock_fault_if_safe(self, rate: int) -> bool:
        """Return whether a clock may run at `rate` now without breaking the lease assumptions."""
        raise NotImplementedError

    # --- Choosing victims and scheduling ---

    def resolve_victim(self, victim: f.Victim) -> str | None:
        """Return the name of the node that `victim` refers to now, or None if there is none."""
        if victim == f.LEADER:
            return None if self.leader is None else self.leader.name
        return super().resolve_victim(victim)

    def _draws_for(self, purpose: str) -> Draws:
        return Draws(self.cluster.scenario.seed, purpose, self.now_us)

    def after[*Arguments](
        self, after_us: Micros, callback: Callable[[*Arguments], None], *arguments: *Arguments
    ) -> None:
        """Call `callback` after `after_us`, unless the fault phase has ended by then."""

        def call_unless_healed() -> None:
            if not self._has_fault_phase_ended:
                callback(*arguments)

        self.cluster.scheduler.after(after_us, call_unless_healed)

    def _crash_and_restart(self, name: str, down_us: Micros, *, with_power: bool = False) -> None:
        """Crash a node, and restart it after `down_us` even if the fault phase has ended.

        With `with_power` the machine loses power; otherwise only the process is killed.
        """
        if self.process(name) is not None:  # otherwise a restart is already scheduled
            self.crash(name, with_power=with_power)
            self.cluster.scheduler.after(down_us, self._call_if_present, self.start, name)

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
        self._cut_links_for(with_reverse_links(links), for_us)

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
            self.sever(links_of(leader, list(quorum)[1:], f.Direction.BOTH))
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
                self.sever(links_of(name, quorum, failure_mode))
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
    def _endpoint(self, name: str) -> object:
        """Return the key by which this level's network identifies the named node or client."""
