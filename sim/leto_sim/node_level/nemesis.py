"""How a cluster of cores is looked at, hurt and healed (`leto_sim.nemesis`)."""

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
from leto_sim.node_level.cluster import Cluster, Host
from leto_sim.node_level.network import CALM_NETWORK
from leto_sim.node_level.operator import NodeOperator
from leto_sim.node_level.process import Process, ignore_outcome
from leto_sim.world.time import MS, TRUE_RATE

_POLL_INTERVAL_US: Final = 500  # a node that joins is told within two messages
_MUTED_HEARTBEATS: Final = 3
_SYNC_TAILS_PER_TIMEOUT: Final = (
    20  # times the mean tail of a sync are an election timeout, once all is healed
)


class Nemesis(nemesis.Nemesis[Host]):
    def __init__(self, cluster: Cluster, operator: NodeOperator) -> None:
        super().__init__()
        self.cluster: Cluster = cluster
        self.operator: NodeOperator = operator
        self._election_hooks: list[Callable[[Host], None]] = []  # each at one of the next ones
        self._next_clock_fault_at: Micros = 0
        cluster.on_elected = self._on_elected
        self._schedule_plan(cluster.scenario.plan)

    # --- faults ---------------------------------------------------------------------------

    def inject(self, fault: Fault) -> None:
        leader = self.cluster.leader
        match fault:
            case f.Storm(loss, duplication, delay_tail_us, for_us):
                usual, network = self.cluster.scenario.weather, self.cluster.network
                network.conditions = attrs.evolve(
                    usual, loss=loss, duplication=duplication, delay_tail_us=delay_tail_us
                )
                self.after(for_us, setattr, network, "conditions", usual)
            case f.Reshape():
                self.operator.reshape(fault, self._victim_host)
            case f.Blunder(impossible):
                self.operator.request_invalid_change(impossible)
            case f.SetLease(lease_us):
                self.operator.set_lease(lease_us)
            case f.CorruptDisk(victim):
                host = self._victim_host(victim)
                if host is not None:
                    self.operator.corrupt_disk(host)
            case f.Oust(for_us):
                self.inject(f.CutOffWhenSending(f.LEADER, "TimeoutNow", for_us))
                self.transfer_leadership()
            case f.AskInVain(for_us):
                if leader is not None:
                    self._set_trap(
                        leader, "TimeoutNow", partial(self._pause_transfer_target, leader, for_us)
                    )
                    self.transfer_leadership()
            case f.Ambush(leaders=leaders):
                self._election_hooks += [partial(self._crash_new_leader, fault)] * leaders
            case f.AskLeaders(elections=0):
                self._read_from_leaders(fault)
            case f.AskLeaders(elections=elections):
                self._election_hooks += [lambda _: self._read_from_leaders(fault)] * elections
            case f.Strand(for_us):
                if leader is not None:
                    self._isolate_stale_leader(leader, for_us)
            case f.BareQuorum(for_us):
                self.inject(f.Reshape(1, 0, (), (), ()))  # unless something is changing already
                self._partition_to_minimal_quorum(for_us)
            case _:
                if not isinstance(fault, CoreFault):
                    self._inject_common(fault)
                elif (
                    host := self._victim_host(fault.victim)
                ) is not None and host.live_process is not None:
                    self._inject_on_process(fault, host.live_process)

    def _inject_on_process(self, fault: CoreFault, process: Process) -> None:
        name = process.name
        match fault:
            case f.CrashWhileWriting(_, down_us):
                self._set_trap(process, "writes", partial(self._crash_writer, name, down_us))
            case f.CrashWhenSending(_, message, down_us):
                self._set_trap(process, message, partial(self._crash_and_restart, name, down_us))
            case f.CutOffWhenSending(_, message, for_us):
                self._set_trap(process, message, partial(self._partition_for, [name], for_us))
            case f.TakeSnapshotWhileBusy():
                self._set_trap(process, "works", partial(self.take_snapshot, name))
            case f.AdvanceClock(_, by_us):
                if self._allows_clock_fault(0):
                    process.clock.offset_us += by_us
                    process.on_clock_changed()
            case f.StopClock(victim, for_us):
                self._inject_on_node(f.DriftClock(victim, 0, for_us), name)
            case f.StallMachine(_, for_us):
                process.machine_runner.stall_until(self.now_us + for_us)
            case f.SpoilChunks(_, chunks):
                process.machine_runner.chunks_to_corrupt += chunks
            case _:
                assert_never(fault)

    def _set_trap(self, process: Process, event: str, act: Callable[[], None]) -> None:
        """Calls that once the process sends such a message, "writes", or its machine "works"."""

        def spring() -> None:
            self.after(0, lambda: None if process.has_ended else act())

        if event == "writes":
            process.disk.set_trap(spring)
        elif event == "works":
            process.machine_runner.trap = spring
        else:
            self.cluster.traps[process.node_id] = event, spring

    def _on_elected(self, elected: Process) -> None:
        if self._election_hooks and not self._is_over:
            self._election_hooks.pop(0)(self.machine(elected.name))

    def _crash_new_leader(self, ambush: f.Ambush, leader: Host) -> None:
        if ambush.unheard:
            self.cluster.muted_nodes.add(leader.node_id)
        self._schedule_on_node(
            ambush.delay_us, partial(self._crash_and_restart, down_us=ambush.down_us), leader.name
        )

    def _crash_writer(self, name: str, down_us: Micros) -> None:
        self.cluster.checker_set.coverage.record(CoveragePoint.CRASHED_WHILE_WRITING)
        self._crash_and_restart(name, down_us)

    def _pause_transfer_target(self, leader: Process, for_us: Micros) -> None:
        target = leader.status.transfer_target
        if target is not None and self.cluster.process_of(target) is not None:
            self._inject_on_node(f.Pause(0, for_us), self.cluster.name_of(target))

    def _read_from_leaders(self, fault: f.AskLeaders) -> None:
        policy = ev.ReadPolicy.LEASE if fault.by_lease else ev.ReadPolicy.INDEX

        def ask() -> None:
            for process in self.cluster.running:
                if process.status.role is RoleName.LEADER:
                    number = self.cluster.new_request_id()
                    process.request(ev.ReadRequested(number, policy), {number: ignore_outcome})

        for number in range(fault.times):
            self.after(number * fault.every_us, ask)

    def _isolate_stale_leader(self, leader: Process, for_us: Micros) -> None:
        # The old leader hears the next leader before any node hears the old one and tells it the term.
        beat_us = self.cluster.scenario.config.heartbeat_interval_us
        silent_us = for_us + _MUTED_HEARTBEATS * beat_us
        self._partition_for([leader.name], for_us)
        self._inject_on_node(f.Isolate(0, f.Direction.FROM_IT, silent_us), leader.name)
        if not self._trusts_clocks:
            self._inject_on_process(f.StopClock(0, silent_us), leader)

    def _partition_to_minimal_quorum(self, for_us: Micros) -> None:
        """Waits for voters that answer the leader, and have yet to be told that they are voters."""
        leader = self.cluster.leader
        if leader is None:
            return
        configuration = leader.status.configuration
        joined = [
            process
            for process in self.cluster.live_processes
            if process.node_id in configuration.voters
            and process.status.configuration.member(process.node_id) is None
            and process.status.leader == leader.node_id
            and not process.status.writes_outstanding  # else its answers wait
        ]
        if joined:
            together = [leader.node_id, *(process.node_id for process in joined)]
            for voter in configuration.voters:
                if voter not in together and not configuration.has_quorum(together.__contains__):
                    together.append(voter)
            self._partition_for(list(map(self.cluster.name_of, together)), for_us)
            for process in joined:
                self.stall_disk(process.name, for_us)
        elif self.is_changing:
            self.after(_POLL_INTERVAL_US, self._partition_to_minimal_quorum, for_us)

    def _restart_after_disk_failure(self, name: str, down_us: Micros) -> None:
        """The disk fails with its next sync, whenever that is."""
        if self.process(name) is None:
            self.start(name)
        else:
            again = partial(self._restart_after_disk_failure, down_us=down_us)
            self._schedule_on_node(max(down_us, MS) + 1, again, name)

    @property
    def _trusts_clocks(self) -> bool:
        scenario = self.cluster.scenario
        return bool(scenario.lease_us) and not scenario.breaks_clock_bound

    def _allows_clock_fault(self, rate: int) -> bool:
        """What is assumed of clocks is assumed of all of them together: one errs at a time."""
        del rate
        if self._trusts_clocks:
            if self.now_us < self._next_clock_fault_at:
                return False
            self._next_clock_fault_at = self.now_us + 3 * self.cluster.scenario.lease_us
        return True

    def stop_faults(self) -> None:
        """No disk that is well takes an election timeout for a sync: its node could not lead."""
        super().stop_faults()
        election_us = self.cluster.scenario.config.election_timeout_min_us
        self.cluster.network.conditions = CALM_NETWORK
        self.cluster.disk_speed = self.cluster.scenario.disk.with_tail_capped(
            election_us // _SYNC_TAILS_PER_TIMEOUT
        )
        for process in self.cluster.live_processes:
            process.disk.speed = self.cluster.disk_speed

    # --- what is done by name -------------------------------------------------------------

    @property
    def machines(self) -> Sequence[Host]:
        return [host for host in self.cluster.hosts if not host.is_gone]

    def process(self, name: str) -> Process | None:
        return self.machine(name).live_process

    def crash(self, name: str, *, with_power: bool = True) -> None:
        del with_power  # a core has no operating system
        self.cluster.crash(self.machine(name))

    def run_clock(self, name: str, rate: int) -> None:
        if process := self.process(name):
            process.clock.set_rate(rate, self.now_us)
            process.on_clock_changed()

    def take_snapshot(self, name: str) -> None:
        if process := self.process(name):
            number = self.cluster.new_request_id()
            process.request(ev.SnapshotRequested(number), {number: ignore_outcome})

    def fail_disk(self, name: str) -> None:
        if process := self.process(name):
            process.disk.fail()

    def fail_reads(self, name: str, starts: int) -> None:
        self.machine(name).starts_to_fail += starts

    def stall_disk(self, name: str, for_us: Micros) -> None:
        if process := self.process(name):
            process.disk.stall_until(self.now_us + for_us)

    def fill_disk(self, name: str, *, is_full: bool = True, to_the_brim: bool = False) -> None:
        del to_the_brim  # a core has but one threshold
        if process := self.process(name):
            process.deliver(ev.DiskSpaceChanged(has_room=not is_full))

    def _victim_host(self, victim: f.Victim) -> Host | None:
        name = self.resolve_victim(victim)
        return None if name is None else self.machine(name)

    def _endpoint(self, name: str) -> NodeId:
        return self.machine(name).node_id

    def heal_node(self, name: str) -> None:
        host = self.machine(name)
        host.starts_to_fail = 0
        if host.live_process is not None:
            self.cluster.traps.pop(host.node_id, None)
            self.cluster.muted_nodes.discard(host.node_id)
            host.live_process.disk.heal()
            host.live_process.machine_runner.heal()
            self.fill_disk(name, is_full=False)
            self.slow_down(name, 0)
            self.resume(name)
            self.run_clock(name, TRUE_RATE)
        # What it has missed may be the end of its disk.
        self.cluster.start(host)

    def transfer_leadership(self, to: str | None = None) -> None:
        leader = self.cluster.leader
        if leader is not None:
            number = self.cluster.new_request_id()
            target = None if to is None else self._endpoint(to)
            leader.request(ev.TransferRequested(number, target), {number: ignore_outcome})
