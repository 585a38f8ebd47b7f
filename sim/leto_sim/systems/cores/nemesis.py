"""Fault injection and healing for a cluster of bare Raft nodes.

See `leto_sim.nemesis`.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, assert_never

import attrs

from leto.raft import events as ev
from leto.raft.actions import RoleName
from leto.raft.types import Micros, NodeId
from leto_sim import faults as f
from leto_sim.checkers.coverage import CoveragePoint
from leto_sim.faults import CoreFault, Fault
from leto_sim.nemesis import nemesis
from leto_sim.systems.cores.cluster import CoreCluster, CoreHost
from leto_sim.systems.cores.network import CALM_NETWORK
from leto_sim.systems.cores.operator import NodeOperator
from leto_sim.systems.cores.process import CoreProcess, ignore_outcome
from leto_sim.world.time import MS, TRUE_RATE

_POLL_INTERVAL_US: Final = 500  # short: a joining node learns its role within two messages
_EXTRA_OUTGOING_CUT_HEARTBEATS: Final = 3
# After healing, this many mean sync tails fit into an election timeout.
_SYNC_TAILS_PER_TIMEOUT: Final = 20

_SNAPSHOT_BYTES_IN_RESERVE: Final = (
    200  # so that some snapshots fit on a full disk, and some do not
)


class CoreNemesis(nemesis.Nemesis[CoreHost]):
    """The nemesis of node-level runs, which adds faults that are timed by Raft's own events."""

    def __init__(self, cluster: CoreCluster, operator: NodeOperator) -> None:
        """Schedule the faults of the scenario's plan, and subscribe to elections."""
        super().__init__()
        self.cluster: CoreCluster = cluster
        self.operator: NodeOperator = operator
        self._election_hooks: list[
            Callable[[CoreHost], None]
        ] = []  # faults waiting for a new leader
        self._next_clock_fault_at: Micros = 0
        cluster.on_elected = self._on_elected
        self._schedule_plan(cluster.scenario.plan)

    # --- Fault injection ---

    def inject(self, fault: object) -> None:
        """Inject a fault now, or set a trap that injects it at the right moment.

        A fault that waits for elections adds one callback per election to `_election_hooks`. A
        `CoreFault` needs its victim's live process, and is skipped if the victim is down.
        """
        if not isinstance(fault, Fault):
            raise f.UnsupportedFault(fault, 'level="node"')
        leader = self.cluster.leader
        match fault:
            case f.DegradeNetwork(loss, duplication, delay_tail_us, for_us):
                normal_conditions, network = (
                    self.cluster.scenario.network_conditions,
                    self.cluster.network,
                )
                network.conditions = attrs.evolve(
                    normal_conditions,
                    loss=loss,
                    duplication=duplication,
                    delay_tail_us=delay_tail_us,
                )
                self.after(for_us, setattr, network, "conditions", normal_conditions)
            case f.ChangeMembers():
                self.operator.change_members(fault, self._victim_host)
            case f.RequestInvalidChange(invalid_change):
                self.operator.request_invalid_change(invalid_change)
            case f.SetLease(lease_us):
                self.operator.set_lease(lease_us)
            case f.CorruptDisk(victim):
                host = self._victim_host(victim)
                if host is not None:
                    self.operator.corrupt_disk(host)
            case f.IsolateDuringTransfer(for_us):
                self.inject(f.CutOffWhenSending(f.LEADER, "TimeoutNow", for_us))
                self.transfer_leadership()
            case f.PauseTransferTarget(for_us):
                if leader is not None:
                    self._set_trap(
                        leader, "TimeoutNow", partial(self._pause_transfer_target, leader, for_us)
                    )
                    self.transfer_leadership()
            case f.CrashNewLeaders(leaders=leader_count):
                self._election_hooks += [partial(self._crash_new_leader, fault)] * leader_count
            case f.ReadFromLeaders(elections=0):
                self._read_from_leaders(fault)
            case f.ReadFromLeaders(elections=election_count):
                self._election_hooks += [lambda _: self._read_from_leaders(fault)] * election_count
            case f.IsolateWithStoppedClock(for_us):
                if leader is not None:
                    self._isolate_stale_leader(leader, for_us)
            case f.AddSlowVoter(for_us):
                # Add one voter, unless a change is pending.
                self.inject(
                    f.ChangeMembers(joining=1, learning=0, leaving=(), demoted=(), priorities=())
                )
                self._partition_to_minimal_quorum(for_us)
            case _:
                if not isinstance(fault, CoreFault):
                    self._inject_common(fault)
                elif (
                    host := self._victim_host(fault.victim)
                ) is not None and host.live_process is not None:
                    self._inject_on_process(fault, host.live_process)

    def _inject_on_process(self, fault: CoreFault, process: CoreProcess) -> None:
        """Inject a fault that needs access to the node's live process.

        The trap "writes" waits for a disk write, and "works" for the state machine to apply or
        restore. A clock rate of 0 stops the clock; a clock jump is admitted like such a stop.
        """
        name = process.name
        match fault:
            case f.CrashWhileWriting(_, down_us):
                self._set_trap(process, "writes", partial(self._crash_during_write, name, down_us))
            case f.CrashWhenSending(_, message, down_us):
                self._set_trap(process, message, partial(self._crash_and_restart, name, down_us))
            case f.CutOffWhenSending(_, message, for_us):
                self._set_trap(process, message, partial(self._partition_for, [name], for_us))
            case f.TakeSnapshotWhileBusy():
                self._set_trap(process, "works", partial(self.take_snapshot, name))
            case f.AdvanceClock(_, by_us):
                if self._reserve_clock_fault_if_safe(0):
                    process.clock.offset_us += by_us
                    process.on_clock_changed()
            case f.StopClock(victim, for_us):
                self._inject_on_node(f.DriftClock(victim, 0, for_us), name)
            case f.StallMachine(_, for_us):
                process.machine_runner.stall_until(self.now_us + for_us)
            case f.CorruptChunks(_, chunks):
                process.machine_runner.chunks_to_corrupt += chunks
            case _:
                assert_never(fault)

    def _set_trap(
        self, process: CoreProcess, trigger_name: str, callback: Callable[[], None]
    ) -> None:
        """Call `callback` when the named trigger next occurs in the process, unless that has ended.

        `trigger_name` is a message type that the process sends, "writes" for a disk write, or
        "works" for a job of its state machine.
        """

        def trigger() -> None:
            self.after(0, lambda: None if process.has_ended else callback())

        if trigger_name == "writes":
            process.disk.set_trap(trigger)
        elif trigger_name == "works":
            process.machine_runner.trap = trigger
        else:
            self.cluster.traps[process.node_id] = trigger_name, trigger

    def _on_elected(self, elected: CoreProcess) -> None:
        """Inject the next fault that is waiting for an election, if any, at the new leader."""
        if self._election_hooks and not self._has_fault_phase_ended:
            self._election_hooks.pop(0)(self.machine(elected.name))

    def _crash_new_leader(self, fault: f.CrashNewLeaders, leader: CoreHost) -> None:
        """Crash a newly elected leader after the fault's delay, and optionally mute it now."""
        if fault.drops_messages:
            self.cluster.muted_nodes.add(leader.node_id)
        self._schedule_on_node(
            fault.delay_us, partial(self._crash_and_restart, down_us=fault.down_us), leader.name
        )

    def _crash_during_write(self, name: str, down_us: Micros) -> None:
        self.cluster.checker_set.coverage.record(CoveragePoint.CRASHED_WHILE_WRITING)
        self._crash_and_restart(name, down_us)

    def _pause_transfer_target(self, leader: CoreProcess, for_us: Micros) -> None:
        """Pause the node to which `leader` is transferring its leadership, if there is one."""
        target = leader.status.transfer_target
        if target is not None and self.cluster.process_of(target) is not None:
            self._pause_for(self.cluster.name_of(target), for_us)

    def _read_from_leaders(self, fault: f.ReadFromLeaders) -> None:
        """Schedule repeated reads at every node that believes that it is the leader."""
        policy = ev.ReadPolicy.LEASE if fault.by_lease else ev.ReadPolicy.INDEX

        def send_reads() -> None:
            for process in self.cluster.running:
                if process.status.role is RoleName.LEADER:
                    request_id = self.cluster.new_request_id()
                    process.request(
                        ev.ReadRequested(request_id, policy), {request_id: ignore_outcome}
                    )

        for read_index in range(fault.times):
            self.after(read_index * fault.every_us, send_reads)

    def _isolate_stale_leader(self, leader: CoreProcess, for_us: Micros) -> None:
        """Partition the leader so that it still believes that it leads after being replaced.

        Unless the run's lease reads rely on accurate clocks, also stop the leader's clock, so that
        it does not time out. The victim 0 in the faults is a placeholder for `leader`.
        """
        # Its outgoing links stay cut for longer. It thus receives a message from the new leader
        # before any node can respond to it with the new term.
        heartbeat_us = self.cluster.scenario.config.heartbeat_interval_us
        outgoing_cut_us = for_us + _EXTRA_OUTGOING_CUT_HEARTBEATS * heartbeat_us
        self._partition_for([leader.name], for_us)
        self._interpret_on_node(f.Isolate(0, f.Direction.FROM_IT, outgoing_cut_us), leader.name)
        if not self._trusts_clocks:
            self._inject_on_process(f.StopClock(0, outgoing_cut_us), leader)

    def _partition_to_minimal_quorum(self, for_us: Micros) -> None:
        """Partition the leader with a minimal quorum that depends on newly added voters.

        Wait for voters that follow the leader but do not know yet that they are members. Their
        disks are stalled, so that they remain unaware.
        """
        leader = self.cluster.leader
        if leader is None:
            return
        configuration = leader.status.configuration
        new_voters = [
            process
            for process in self.cluster.live_processes
            if process.node_id in configuration.voters
            and process.status.configuration.member(process.node_id) is None
            and process.status.leader == leader.node_id
            and not process.status.writes_outstanding  # otherwise its responses are delayed
        ]
        if new_voters:
            quorum = [leader.node_id, *(process.node_id for process in new_voters)]
            for voter in configuration.voters:
                if voter not in quorum and not configuration.has_quorum(quorum.__contains__):
                    quorum.append(voter)
            self._partition_for(list(map(self.cluster.name_of, quorum)), for_us)
            for process in new_voters:
                self.stall_disk(process.name, for_us)
        elif self.is_changing:
            self.after(_POLL_INTERVAL_US, self._partition_to_minimal_quorum, for_us)

    def _fail_disk_for(self, name: str, down_us: Micros) -> None:
        self.fail_disk(name)
        self._restart_after_disk_failure(name, down_us)

    def _restart_after_disk_failure(self, name: str, down_us: Micros) -> None:
        """Poll until the failed disk has stopped the node at its next sync, then restart it."""
        if self.process(name) is None:
            self.start(name)
        else:
            retry = partial(self._restart_after_disk_failure, down_us=down_us)
            self._schedule_on_node(max(down_us, MS) + 1, retry, name)

    @property
    def _trusts_clocks(self) -> bool:
        """True if the run relies on leases, so that clock errors must stay within their bound."""
        scenario = self.cluster.scenario
        return bool(scenario.lease_us) and not scenario.breaks_clock_bound

    def _reserve_clock_fault_if_safe(self, rate: int) -> bool:
        """Return whether a clock fault is allowed now, and if so start a cooldown.

        Leases assume a bound on the error of all clocks together. Runs that rely on leases
        (`_trusts_clocks`) therefore wait three lease durations between clock faults, whatever the
        `rate`.
        """
        del rate
        if self._trusts_clocks:
            if self.now_us < self._next_clock_fault_at:
                return False
            self._next_clock_fault_at = self.now_us + 3 * self.cluster.scenario.lease_us
        return True

    def stop_faults(self) -> None:
        """Stop injecting faults, and make the network and the disks fast.

        A node whose syncs take as long as an election timeout could not remain the leader.
        """
        super().stop_faults()
        election_us = self.cluster.scenario.config.election_timeout_min_us
        self.cluster.network.conditions = CALM_NETWORK
        self.cluster.disk_speed = self.cluster.scenario.disk.with_tail_capped(
            election_us // _SYNC_TAILS_PER_TIMEOUT
        )
        for process in self.cluster.live_processes:
            process.disk.speed = self.cluster.disk_speed

    # --- Operations on a named node ---

    @property
    def machines(self) -> Sequence[CoreHost]:
        return [host for host in self.cluster.hosts if not host.is_gone]

    def process(self, name: str) -> CoreProcess | None:
        return self.machine(name).live_process

    def crash(self, name: str, *, with_power: bool = True) -> None:
        del with_power  # there is no operating system at this level: every crash is a power cut
        self.cluster.crash(self.machine(name))

    def set_clock_rate(self, name: str, rate: int) -> None:
        """Make the named node's clock run at `rate` millionths of true time, if it is running."""
        if process := self.process(name):
            process.clock.set_rate(rate, self.now_us)
            process.on_clock_changed()

    def take_snapshot(self, name: str) -> None:
        """Request a snapshot from the named node if it is running, and ignore the outcome."""
        if process := self.process(name):
            request_id = self.cluster.new_request_id()
            process.request(ev.SnapshotRequested(request_id), {request_id: ignore_outcome})

    def fail_disk(self, name: str) -> None:
        if process := self.process(name):
            process.disk.fail()

    def fail_reads(self, name: str, starts: int) -> None:
        self.machine(name).failing_startup_count += starts

    def stall_disk(self, name: str, for_us: Micros) -> None:
        if process := self.process(name):
            process.disk.stall_until(self.now_us + for_us)

    def set_disk_full(self, name: str, *, is_full: bool, including_reserve: bool) -> None:
        """Tell the named node, if it is running, whether its disk is full."""
        if process := self.process(name):
            space = ev.DiskSpaceChanged(
                has_room=not is_full,
                has_reserve=not including_reserve,
                snapshot_bytes_max=0 if including_reserve else _SNAPSHOT_BYTES_IN_RESERVE,
            )
            process.deliver(space)

    def _victim_host(self, victim: f.Victim) -> CoreHost | None:
        name = self.resolve_victim(victim)
        return None if name is None else self.machine(name)

    def _endpoint(self, name: str) -> NodeId:
        return self.machine(name).node_id

    def heal_node(self, name: str) -> None:
        """Undo all faults of the named node, and start it if it is down."""
        host = self.machine(name)
        host.failing_startup_count = 0
        if host.live_process is not None:
            self.cluster.traps.pop(host.node_id, None)
            self.cluster.muted_nodes.discard(host.node_id)
            host.live_process.disk.heal()
            host.live_process.machine_runner.heal()
            self.fill_disk(name, is_full=False)
            self.slow_down(name, 0)
            self.resume(name)
            self.set_clock_rate(name, TRUE_RATE)
        # Start it last: an event that it handled on resuming may have been a disk failure.
        self.cluster.start(host)

    def transfer_leadership(self, to: str | None = None) -> None:
        """Request that the leader, if any, transfers leadership to node `to`, or to any voter."""
        leader = self.cluster.leader
        if leader is not None:
            request_id = self.cluster.new_request_id()
            target = None if to is None else self._endpoint(to)
            leader.request(ev.TransferRequested(request_id, target), {request_id: ignore_outcome})
