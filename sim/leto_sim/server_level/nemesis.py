"""How a cluster of whole servers is looked at, hurt and healed (`leto_sim.nemesis`)."""

from collections.abc import Sequence
from functools import partial
from typing import Final, assert_never

from leto.kv import KeyValueMachine
from leto.raft.leases import DRIFT_TOLERANCE
from leto.raft.types import Micros
from leto.resp import Reply
from leto.server import ReadMode
from leto.server.world import StopRequested
from leto_sim import faults as f
from leto_sim.faults import MachineFault, ServerFault
from leto_sim.nemesis.nemesis import Nemesis
from leto_sim.server_level.cluster import ServerCluster, ServerMachine
from leto_sim.server_level.disk import DiskQueue, DiskTiming, FreeSpace
from leto_sim.server_level.network import StreamConditions
from leto_sim.server_level.operator import ServerOperator, is_acknowledged, is_not_rejected
from leto_sim.server_level.process import HostClock, Process
from leto_sim.world.time import MS, TRUE_RATE

CORRUPTED_KEY: Final = b"changed"
"""The key whose value is wrong on one node."""
_SEVERAL_CHUNKS: Final = 3  # the last one may be torn, the first one is always sent
# By so much one clock may be too fast while another is too slow, and leases hold.
_TOLERATED_DRIFT_PPM: Final = int(TRUE_RATE * DRIFT_TOLERANCE / 3)


class ServerNemesis(Nemesis[ServerMachine]):
    def __init__(self, cluster: ServerCluster, operator: ServerOperator) -> None:
        super().__init__()
        self.cluster: ServerCluster = cluster
        self.operator: ServerOperator = operator
        self._schedule_plan(cluster.scenario.plan)

    def inject(self, fault: ServerFault) -> None:
        match fault:
            case f.TypeCommand(words):
                self._send_command(self.cluster.addresses, *words)
            case f.PassHours(by_ms):
                told_ms = self.cluster.reply_checker.stamp_ms
                unix_ms = max(told_ms, HostClock().unix_ms(self.now_us))  # at first it is told none
                for machine in self.machines:
                    clock = machine.clock
                    clock.unix_offset_ms += unix_ms + by_ms - clock.unix_ms(self.now_us)
                self.inject(f.StopServer(f.LEADER, 0))
            case f.RemoveNode(victim):  # the machine comes back as another node
                self._with_victim(
                    victim, lambda name: self.operator.replace_node(self.machine(name))
                )
            case _:
                if isinstance(fault, MachineFault):
                    self._with_victim(fault.victim, partial(self._inject_on_machine, fault))
                else:
                    self._inject_common(fault)

    def _inject_on_machine(self, fault: MachineFault, name: str) -> None:
        machine = self.machine(name)
        match fault:
            case f.CutPower(_, down_us):
                self._crash_and_restart(name, down_us, with_power=True)
            case f.CutPowerWhileSaving(_, down_us):
                if lane := machine.disk_queue:
                    lane.on_rename_or_delete = partial(
                        self._crash_and_restart, name, down_us, with_power=True
                    )
            case f.StopServer():
                machine.may_stop = True
                if machine.process is not None:
                    machine.process.deliver(StopRequested("the operator wants it"))
            case f.MoveServer(_, down_us):
                if self.operator.move_server(machine):
                    self._crash_and_restart(name, down_us)
            case f.DamageDisk(_, damage, dies):
                if not self.operator.damage_disk(machine, damage):
                    self.after(20 * MS, self.inject, fault)
                elif dies:
                    self._crash_and_restart(name, 0)
            case f.ResetStreams():
                for other in self.endpoint_names:
                    self.cluster.network.reset(machine.host, self._endpoint(other))
            case f.ChangeKey():
                change = partial(self._corrupt_key, name)
                words = (b"HSETNX", CORRUPTED_KEY, b"field", b"right")
                self.operator.send_command(self.cluster.addresses, words, is_acknowledged, change)
            case f.JumpClock(_, by_ms):
                machine.clock.unix_offset_ms += by_ms
            case _:
                assert_never(fault)

    def _corrupt_key(self, name: str, reply: Reply) -> None:
        life = self.machine(name).incarnation
        held = life and life.server.status.machine
        if isinstance(held, KeyValueMachine) and held.type_of(0, CORRUPTED_KEY).text == "hash":
            self.cluster.checker_set.safety.may_differ = True
            held.apply((b"HSET", CORRUPTED_KEY, b"field", b"wrong"), held.stamp_ms)
        else:  # it does not hold the key yet
            self.cluster.scheduler.after(20 * MS, self._corrupt_key, name, reply)

    def resolve_victim(self, victim: f.Victim) -> str | None:
        if victim not in {f.RECEIVER, f.SENDER}:
            return super().resolve_victim(victim)
        lives = [machine.incarnation for machine in self.machines]
        receiving = [one.name for one in lives if one and one.chunks_received >= _SEVERAL_CHUNKS]
        if not receiving:
            return None
        return receiving[0] if victim == f.RECEIVER else super().resolve_victim(f.LEADER)

    def _allows_clock_fault(self, rate: int) -> bool:
        """Unless clients rely on leases, and those on clocks."""
        reads_by_lease = self.cluster.scenario.reads is ReadMode.LEASE
        return not reads_by_lease or abs(rate - TRUE_RATE) <= _TOLERATED_DRIFT_PPM

    def stop_faults(self) -> None:
        """Disks are fast, too: with the slowest ones every term might end by one that hangs."""
        super().stop_faults()
        self.set_speeds(StreamConditions(), DiskTiming())

    def set_speeds(self, weather: StreamConditions, disk: DiskTiming) -> None:
        self.cluster.network.conditions, self.cluster.disk_timing = weather, disk
        for machine in self.machines:
            if machine.disk_queue:
                machine.disk_queue.timing = disk

    @property
    def machines(self) -> Sequence[ServerMachine]:
        return self.cluster.machines

    def process(self, name: str) -> Process | None:
        return self.machine(name).process

    @property
    def endpoint_names(self) -> Sequence[str]:
        return [*super().endpoint_names, *self.cluster.clients]

    def crash(self, name: str, *, with_power: bool = True) -> None:
        if self.process(name):
            (self.cluster.cut_power if with_power else self.cluster.kill)(self.machine(name))

    def run_clock(self, name: str, rate: int) -> None:
        machine = self.machine(name)
        machine.clock.set_drift(rate - TRUE_RATE, self.now_us)
        if machine.process:
            machine.process.on_clock_changed()

    def take_snapshot(self, name: str) -> None:
        self._send_command([self.machine(name).client_address], "SNAPSHOT")

    def fail_disk(self, name: str) -> None:
        if lane := self._prepare_disk_failure(name):
            lane.fail()

    def fail_reads(self, name: str, starts: int) -> None:
        self.machine(name).starts_to_fail += starts
        if lane := self._prepare_disk_failure(name):  # snapshots that are to be sent, too
            lane.cannot_read = True

    def stall_disk(self, name: str, for_us: Micros) -> None:
        if lane := self.machine(name).disk_queue:
            lane.stall(for_us)

    def fill_disk(self, name: str, *, is_full: bool = True, to_the_brim: bool = False) -> None:
        room = FreeSpace.NONE if to_the_brim else FreeSpace.RESERVE
        self.cluster.set_disk_space(self.machine(name), room if is_full else FreeSpace.ENOUGH)

    def _prepare_disk_failure(self, name: str) -> DiskQueue | None:
        machine = self.machine(name)
        if machine.disk_queue:
            machine.may_stop = True
        return machine.disk_queue

    def _endpoint(self, name: str) -> str:
        client = self.cluster.clients.get(name)
        return self.machine(name).host if client is None else client.sockets.host

    def heal_node(self, name: str) -> None:
        machine = self.machine(name)
        machine.starts_to_fail = 0
        if machine.disk_queue:
            machine.disk_queue.cannot_read, machine.disk_queue.on_rename_or_delete = False, None
        self.run_clock(name, TRUE_RATE)
        self.slow_down(name, 0)
        self.resume(name)
        self.fill_disk(name, is_full=False)
        # It may have learnt of its disk's failure only now, and have ended.
        if not machine.awaits_old_member_removal:  # those are the operator's
            self.start(name)

    def transfer_leadership(self, to: str | None = None) -> None:
        self._send_command(
            self.cluster.addresses, "RAFT", "TRANSFER", *(() if to is None else (to,))
        )

    def _send_command(self, addresses: Sequence[str], *words: str) -> None:
        typed = tuple(word.encode() for word in words)
        self.operator.send_command(addresses, typed, is_not_rejected, lambda _: None)
